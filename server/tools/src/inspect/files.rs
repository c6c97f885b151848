//! Finds the partitions and segments under a path, and maps them into memory.

#![expect(
    clippy::disallowed_methods,
    reason = "an offline tool maps real files, which the broker's I/O traits do not offer"
)]

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, ErrorKind, Read as _},
    ops::Range,
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use ottla_core::{
    journal::{self, Contents, Defect, JOURNAL_FILE, Replay, Token, recovery::Replayer},
    log::{FileName, Listed},
};

use crate::tool::{self, Failure, in_file};

/// Positions in a segment are 32-bit, so no valid file is larger. This bounds a copy in memory.
const FILE_BYTES_MAX: u64 = i32::MAX as u64;

/// What a path on the command line selects.
pub(super) struct Selection {
    pub(super) log_dir: LogDir,
    /// Whether the path is the whole log directory.
    pub(super) is_log_dir: bool,
    pub(super) partitions: Vec<PathBuf>,
    /// The name of the only selected file of the partition.
    pub(super) file: Option<String>,
}

impl Selection {
    /// `force` allows the directory of a running node.
    pub(super) fn of(given: &Path, force: bool) -> Result<Self, Failure> {
        // A partition directory may be a symbolic link out of its log directory.
        let is_in_log_dir = given.file_name().is_some()
            && given.is_dir()
            && given.with_file_name("meta.properties").exists();
        let path = match is_in_log_dir {
            true => std::path::absolute(given),
            false => fs::canonicalize(given),
        };
        let path = path.map_err(|error| in_file(given, error))?;
        let metadata = fs::metadata(&path).map_err(|error| in_file(given, error))?;
        let parent = |path: &Path| path.parent().unwrap_or(path).to_owned();
        let (log_dir, partitions, file) = if !metadata.is_dir() {
            (
                parent(&parent(&path)),
                vec![parent(&path)],
                Some(name_of(&path)),
            )
        } else {
            let names = list(&path).map_err(|error| in_file(given, error))?;
            let dirs = names.iter().filter(|name| partition_of(name).is_some());
            let dirs: Vec<_> = dirs
                .map(|it| path.join(it))
                .filter(|it| it.is_dir())
                .collect();
            if !dirs.is_empty() || names.iter().any(|name| name == "meta.properties") {
                (path.clone(), dirs, None)
            } else if names.iter().any(|name| FileName::parse(name).is_some()) {
                (parent(&path), vec![path.clone()], None)
            } else {
                return Err(
                    in_file(given, "not a log directory or a partition directory")
                        .hint("name a directory of log.dirs, a partition in it, or a segment file"),
                );
            }
        };
        Ok(Self {
            is_log_dir: log_dir == path,
            log_dir: LogDir::open(log_dir, force)?,
            partitions,
            file,
        })
    }
}

pub(super) fn name_of(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// The topic and number of a partition directory, including a future or stray replica's.
pub(super) fn partition_of(name: &str) -> Option<(&str, i32)> {
    let renamed = name.strip_suffix("-future").or(name.strip_suffix("-stray"));
    let name = renamed
        .and_then(|it| Some(it.rsplit_once('.')?.0))
        .unwrap_or(name);
    let (topic, number) = name.rsplit_once('-')?;
    Some((topic, number.parse().ok()?))
}

fn list(dir: &Path) -> io::Result<Vec<String>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(name_of(&entry?.path())));
    let mut names = names.collect::<io::Result<Vec<String>>>()?;
    names.sort();
    Ok(names)
}

/// Opening a named pipe would block, so only regular files are opened.
fn open(path: &Path) -> io::Result<File> {
    match fs::metadata(path)?.is_file() {
        true => File::open(path),
        false => Err(io::Error::other("not a regular file")),
    }
}

/// Whether a process holds the lock of a log directory. This takes no lock itself, so it cannot
/// keep a node from starting.
fn is_locked(dir: &Path) -> io::Result<bool> {
    let file = match open(&dir.join(".lock")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        opened => opened?,
    };
    // SAFETY: `flock` is plain data, for which all zeros is a valid value.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as libc::c_short;
    // SAFETY: the descriptor is open, and `lock` outlives the call.
    match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETLK, &raw mut lock) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(lock.l_type != libc::F_UNLCK as libc::c_short),
    }
}

pub(super) struct LogDir {
    pub(super) path: PathBuf,
    /// Whether a node is using the directory.
    pub(super) is_live: bool,
    /// The journal, or why it cannot be read.
    pub(super) journal: Result<Contents, String>,
}

impl LogDir {
    fn open(path: PathBuf, force: bool) -> Result<Self, Failure> {
        let is_live = is_locked(&path).map_err(|error| in_file(&path.join(".lock"), error))?;
        if is_live && !force {
            return Err(in_file(&path, "a running node is using this directory")
                .hint("stop the node, or pass --force to read files that may change meanwhile"));
        }
        if is_live {
            tool::warn("a node is running, so files may be incomplete or disappear");
        }
        let mut dir = Self {
            path,
            is_live,
            journal: Ok(Contents::default()),
        };
        dir.journal = match dir.read(&dir.path.join(JOURNAL_FILE)) {
            Ok(bytes) => Contents::parse(&bytes).map_err(|error| error.to_string()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Contents::default()),
            Err(error) => Err(format!("{JOURNAL_FILE}: {error}")),
        };
        Ok(dir)
    }

    /// Maps a file. A running node may truncate it, which would end this process with SIGBUS, so
    /// then the file is copied instead.
    pub(super) fn read(&self, path: &Path) -> io::Result<Bytes> {
        let file = open(path)?;
        if file.metadata()?.len() > FILE_BYTES_MAX {
            return Err(io::Error::other("the file is larger than 2 GiB"));
        }
        if self.is_live {
            let mut bytes = Vec::new();
            file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
            return Ok(bytes.into());
        }
        // SAFETY: the mapping is read-only, and no node holds the directory's lock, so the file
        // does not change.
        let map = unsafe { memmap2::Mmap::map(&file) }?;
        // Reading the pages now turns a bad sector into an error instead of SIGBUS. Kernels before
        // 5.14 reject the advice with EINVAL.
        #[cfg(target_os = "linux")]
        if let Err(error) = map.advise(memmap2::Advice::PopulateRead)
            && matches!(error.raw_os_error(), Some(libc::EFAULT | libc::EHWPOISON))
            && !map.is_empty()
        {
            return Err(io::Error::other("the disk cannot read part of the file"));
        }
        Ok(Bytes::from_owner(map))
    }

    pub(super) fn partition(&self, path: &Path) -> io::Result<PartitionDir<'_>> {
        let files = list(path)?;
        let is_guard_whole = self.path.join(journal::GUARD_DIR).is_dir()
            && self
                .read(&self.path.join("meta.properties"))
                .is_ok_and(|it| journal::guard::is_in(&it));
        let tokens = Token::all(files.iter().map(String::as_str), is_guard_whole);
        let contents = self.journal.as_ref().ok();
        let entries = contents.map(Contents::entries);
        let mut replays: BTreeMap<i64, Vec<Replay>> = BTreeMap::new();
        for token in &tokens {
            for replay in journal::replay(entries.unwrap_or_default(), *token) {
                replays.entry(replay.segment).or_default().push(replay);
            }
        }
        let listed = files.iter().map(|name| Listed {
            name: name.clone(),
            len: fs::metadata(path.join(name)).map_or(0, |it| it.len()),
        });
        let listed: Vec<_> = listed.collect();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let replayer = Replayer::new(&name, &listed, is_guard_whole);
        Ok(PartitionDir {
            log_dir: self,
            path: path.to_owned(),
            // A running node changes the journal while it is read.
            journal_defect: contents
                .filter(|_| !self.is_live)
                .and_then(|it| replayer.defect(it)),
            files,
            replays,
        })
    }
}

pub(super) struct PartitionDir<'a> {
    pub(super) log_dir: &'a LogDir,
    pub(super) path: PathBuf,
    /// Sorted, so that segments are in the order of their offsets.
    pub(super) files: Vec<String>,
    /// Why the journal may lack records of the partition.
    pub(super) journal_defect: Option<Defect>,
    /// The journal's writes, by segment.
    replays: BTreeMap<i64, Vec<Replay>>,
}

/// A file of record batches.
pub(super) struct Segment {
    pub(super) bytes: Bytes,
    /// The byte ranges that only the journal has, in order.
    pub(super) from_journal: Vec<Range<usize>>,
}

impl Segment {
    pub(super) fn is_from_journal(&self, position: usize) -> bool {
        let next = self.from_journal.partition_point(|it| it.end <= position);
        self.from_journal
            .get(next)
            .is_some_and(|it| it.contains(&position))
    }
}

/// Whether a file is a snapshot of the metadata log, which also consists of batches.
pub(super) fn is_metadata_snapshot(name: &str) -> bool {
    name.ends_with(".checkpoint")
}

impl PartitionDir<'_> {
    pub(super) fn read(&self, name: &str) -> io::Result<Bytes> {
        self.log_dir.read(&self.path.join(name))
    }

    /// Reads a file of batches, and applies the journal's writes to a copy if they differ.
    pub(super) fn segment(&self, name: &str) -> io::Result<Segment> {
        let file = self.read(name)?;
        let replays = FileName::segment_base(name).and_then(|base| self.replays.get(&base));
        let (mut copy, mut from_journal): (Option<Vec<u8>>, _) = (None, Vec::new());
        for replay in replays.into_iter().flatten() {
            let mut end = replay.position as usize;
            for piece in &replay.pieces {
                let range = end..end + piece.len();
                end = range.end;
                if end as u64 > FILE_BYTES_MAX {
                    return Err(io::Error::other("a journal entry is beyond 2 GiB"));
                }
                if file.get(range.clone()) != Some(piece) {
                    let copy = copy.get_or_insert_with(|| file.to_vec());
                    copy.resize(copy.len().max(end), 0);
                    copy[range.clone()].copy_from_slice(piece);
                    from_journal.push(range);
                }
            }
        }
        from_journal.sort_by_key(|range| range.start);
        Ok(Segment {
            bytes: copy.map_or(file, Bytes::from),
            from_journal,
        })
    }
}
