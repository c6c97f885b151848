//! Directory operations and locks on the real file system. See [`super::file`] for file I/O.

use std::{
    cell::Cell,
    collections::BTreeMap,
    fs::{self, File as StdFile, OpenOptions},
    io::{Error, ErrorKind, Result},
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use tokio::runtime::Handle;

use super::{
    file::{self, RealFile},
    os::os,
    removal,
    sync::{Activity, RealSyncs},
};
use crate::disk::{Disk, Entry, OpenMode};

/// When to use direct I/O for large writes and for large first reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DirectIo {
    /// All I/O goes through the page cache.
    Never,
    /// Use direct I/O while the measured CPU cost of the page cache is high (docs/adr/0010).
    #[default]
    WhereCheaper,
    /// Use direct I/O regardless of the page cache's cost. Intended for tests.
    Always,
}

/// The operating system's files and directories.
#[derive(Clone, Debug)]
pub struct RealDisk {
    runtime: Handle,
    shared: Arc<Shared>,
}

/// State shared by all open files.
#[derive(Debug)]
struct Shared {
    /// Whether newly opened files may use direct I/O.
    direct_io_enabled: AtomicBool,
    files: Arc<file::Shared>,
    /// The sync scheduler of each file system, by device number.
    syncs: Mutex<BTreeMap<u64, Arc<RealSyncs>>>,
    activity: Arc<Activity>,
}

impl RealDisk {
    pub(super) fn new(runtime: Handle) -> Self {
        let shared = Shared {
            direct_io_enabled: AtomicBool::new(true),
            files: Arc::default(),
            syncs: Mutex::default(),
            activity: Arc::default(),
        };
        Self {
            runtime,
            shared: Arc::new(shared),
        }
    }

    pub(super) fn use_direct_io(&self, direct: DirectIo) {
        let allowed = direct != DirectIo::Never;
        self.shared
            .direct_io_enabled
            .store(allowed, Ordering::Relaxed);
        self.shared
            .files
            .cost
            .force_direct_io(direct == DirectIo::Always);
    }

    /// Returns the sync scheduler of `device`. `path` must be a file on that device.
    fn syncs(&self, device: u64, path: &Path) -> Arc<RealSyncs> {
        let syncs = self.shared.syncs.lock();
        let mut syncs = syncs.unwrap_or_else(PoisonError::into_inner);
        let new = || {
            let dir = path.parent().and_then(|dir| StdFile::open(dir).ok());
            Arc::new(RealSyncs::new(
                self.runtime.clone(),
                dir,
                Arc::clone(&self.shared.activity),
            ))
        };
        Arc::clone(syncs.entry(device).or_insert_with(new))
    }
}

/// Guard of a directory lock. Dropping it releases the lock.
#[derive(Debug)]
pub struct RealLock {
    _held: StdFile,
}

/// The size of `blocks` on a file system; `u64::MAX` if it reports no size, as ramfs and some FUSE
/// and network file systems do.
fn space(disk: &rustix::fs::StatVfs, blocks: u64) -> u64 {
    match disk.f_blocks {
        0 => u64::MAX,
        _ => blocks.saturating_mul(disk.f_frsize),
    }
}

impl Disk for RealDisk {
    type File = RealFile;
    type Lock = RealLock;

    async fn open(&self, path: &Path, mode: OpenMode) -> Result<RealFile> {
        let owned = path.to_owned();
        let file = blocking(&self.runtime, move || {
            let mut options = OpenOptions::new();
            options.read(true).write(mode != OpenMode::Read);
            match mode {
                OpenMode::Read | OpenMode::ReadWrite => {}
                OpenMode::Create => {
                    options.create(true);
                }
                OpenMode::CreateNew => {
                    options.create_new(true);
                }
            }
            let file = options.open(owned)?;
            let metadata = file.metadata()?;
            if metadata.is_dir() {
                return Err(ErrorKind::IsADirectory.into());
            }
            Ok((file, metadata.dev()))
        })
        .await;
        let (file, device) = file?;
        let syncs = self.syncs(device, path);
        let direct_io_enabled = self.shared.direct_io_enabled.load(Ordering::Relaxed);
        let shared = direct_io_enabled.then(|| Arc::clone(&self.shared.files));
        Ok(RealFile::new(file, self.runtime.clone(), syncs, shared))
    }

    async fn create_dir_all(&self, path: &Path) -> Result<()> {
        let path = path.to_owned();
        blocking(&self.runtime, move || fs::create_dir_all(path)).await
    }

    fn expect_appends(&self) {
        self.shared.activity.on_append();
    }

    async fn sync_dir(&self, path: &Path) -> Result<()> {
        let owned = path.to_owned();
        let opened = blocking(&self.runtime, move || {
            let dir = StdFile::open(owned)?;
            let metadata = dir.metadata()?;
            if !metadata.is_dir() {
                return Err(ErrorKind::NotADirectory.into());
            }
            Ok((dir, metadata.dev()))
        });
        let (dir, device) = opened.await?;
        let syncs = self.syncs(device, &path.join("child"));
        let synced = syncs.sync(Arc::new(dir), true).await;
        synced.map_err(with_plain_kind)
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        blocking(&self.runtime, move || fs::rename(from, to)).await
    }

    async fn remove_file(&self, path: &Path) -> Result<()> {
        let path = path.to_owned();
        blocking(&self.runtime, move || fs::remove_file(path)).await
    }

    async fn remove_file_gradually(&self, path: &Path) -> Result<()> {
        removal::remove_file(&self.runtime, path.to_owned(), &self.shared.activity).await
    }

    async fn remove_dir_all(&self, path: &Path) -> Result<()> {
        removal::remove_dir_all(&self.runtime, path.to_owned(), &self.shared.activity).await
    }

    async fn list(&self, path: &Path) -> Result<Vec<Entry>> {
        let path = path.to_owned();
        blocking(&self.runtime, move || list(&path)).await
    }

    async fn metadata(&self, path: &Path) -> Result<Entry> {
        let path = path.to_owned();
        blocking(&self.runtime, move || {
            let name = path
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            Ok(entry(name, &fs::metadata(path)?))
        })
        .await
    }

    async fn identity(&self, path: &Path) -> Result<u128> {
        let path = path.to_owned();
        blocking(&self.runtime, move || {
            // Inode numbers are reused. Device numbers change with a reboot, and change times with
            // the `chown` that Kubernetes runs on each mount.
            let file = fs::metadata(path)?;
            let born = file.created().ok();
            let born = born.and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok());
            Ok(born.unwrap_or_default().as_nanos() << 64 | u128::from(file.ino()))
        })
        .await
    }

    async fn device(&self, path: &Path) -> Result<String> {
        let path = path.to_owned();
        blocking(&self.runtime, move || os().device(&path)).await
    }

    async fn free_space(&self, path: &Path) -> Result<u64> {
        let path = path.to_owned();
        blocking(&self.runtime, move || {
            let disk = rustix::fs::statvfs(&path)?;
            // Only root can use the file system's reserved blocks.
            let free = match rustix::process::geteuid().is_root() {
                true => disk.f_bfree,
                false => disk.f_bavail,
            };
            Ok(space(&disk, free))
        })
        .await
    }

    async fn total_space(&self, path: &Path) -> Result<u64> {
        let path = path.to_owned();
        blocking(&self.runtime, move || {
            let disk = rustix::fs::statvfs(&path)?;
            Ok(space(&disk, disk.f_blocks))
        })
        .await
    }

    fn open_files_max(&self) -> usize {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        let limit = limit.current.unwrap_or(u64::MAX);
        usize::try_from(limit).unwrap_or(usize::MAX)
    }

    async fn lock(&self, path: &Path) -> Result<RealLock> {
        let path = path.to_owned();
        blocking(&self.runtime, move || {
            let file = OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(path)?;
            os().lock(&file)?;
            Ok(RealLock { _held: file })
        })
        .await
    }
}

fn list(path: &Path) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for found in fs::read_dir(path)? {
        let found = found?;
        let name = found.file_name().to_string_lossy().into_owned();
        // A lookup relative to the directory is faster than one by path. Symbolic links are
        // followed, because a log directory may be a link. A dangling link is listed as itself.
        let metadata = match found.metadata() {
            Ok(link) if link.is_symlink() => fs::metadata(found.path()).or(Ok(link)),
            metadata => metadata,
        };
        match metadata {
            Ok(metadata) => entries.push(entry(name, &metadata)),
            // Removed since the directory was read.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    entries.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(entries)
}

fn entry(name: String, metadata: &fs::Metadata) -> Entry {
    let is_dir = metadata.is_dir();
    Entry {
        name,
        is_dir,
        len: if is_dir { 0 } else { metadata.len() },
    }
}

thread_local! {
    static MAY_BLOCK: Cell<bool> = const { Cell::new(false) };
}

/// While this guard exists, blocking disk calls run inline on the current thread.
pub(super) struct BlockingGuard(());

impl BlockingGuard {
    pub(super) fn enter() -> Self {
        MAY_BLOCK.set(true);
        Self(())
    }
}

impl Drop for BlockingGuard {
    fn drop(&mut self) {
        MAY_BLOCK.set(false);
    }
}

/// Runs a disk call on a blocking thread, or inline if the current thread may block.
pub(super) async fn blocking<T, C>(runtime: &Handle, call: C) -> Result<T>
where
    T: Send + 'static,
    C: FnOnce() -> Result<T> + Send + 'static,
{
    if MAY_BLOCK.get() {
        return call().map_err(with_plain_kind);
    }
    match runtime.spawn_blocking(call).await {
        Ok(result) => result.map_err(with_plain_kind),
        Err(error) => Err(Error::other(error)),
    }
}

/// Maps an exceeded quota to `StorageFull`. The broker rejects writes and recovers in the same way
/// for both.
pub(super) fn with_plain_kind(error: Error) -> Error {
    match error.kind() {
        ErrorKind::QuotaExceeded => Error::new(ErrorKind::StorageFull, error),
        _ => error,
    }
}
