//! Directory operations: path lookup, changes to entries, and directory syncs.

use std::{
    collections::BTreeMap,
    io::{ErrorKind, Result},
    path::{Component, Path},
};

use ottla_core::journal::GUARD_DIR;
use ottla_core::log::FileName;
use ottla_io::{OpenMode, disk::Entry};

use super::{
    of_kind,
    state::{DirectoryImages, DiskState, FileImages, Inode, ROOT},
};

/// A change to directory entries that may not be durable yet.
#[derive(Clone, Debug)]
pub(super) enum DirectoryChange {
    Link {
        directory: u64,
        name: String,
        inode: u64,
    },
    Unlink {
        directory: u64,
        name: String,
    },
    /// A single change, because a rename is atomic on every journaling file system.
    Rename {
        from: u64,
        old: String,
        to: u64,
        new: String,
        inode: u64,
    },
}

impl DirectoryChange {
    pub(super) fn inode(&self) -> Option<u64> {
        match self {
            Self::Link { inode, .. } | Self::Rename { inode, .. } => Some(*inode),
            Self::Unlink { .. } => None,
        }
    }

    /// The directory that loses an entry, or else the one that gains it.
    pub(super) fn directory(&self) -> u64 {
        match self {
            Self::Link { directory, .. } | Self::Unlink { directory, .. } => *directory,
            Self::Rename { from, .. } => *from,
        }
    }

    fn affects(&self, of: u64) -> bool {
        match self {
            Self::Link { directory, .. } | Self::Unlink { directory, .. } => *directory == of,
            Self::Rename { from, to, .. } => *from == of || *to == of,
        }
    }
}

/// A resolved path: the parent directory, the last component, and its inode if it exists.
struct ResolvedPath {
    directory: u64,
    name: String,
    inode: Option<u64>,
}

impl DiskState {
    pub(super) fn open(&mut self, path: &Path, mode: OpenMode) -> Result<u64> {
        let resolve = self.resolve(path)?;
        let inode = match (resolve.inode, mode) {
            (Some(_), OpenMode::CreateNew) => return of_kind(ErrorKind::AlreadyExists),
            (Some(inode), _) => inode,
            (None, OpenMode::Create | OpenMode::CreateNew) => self.create_file(resolve),
            (None, OpenMode::Read | OpenMode::ReadWrite) => return of_kind(ErrorKind::NotFound),
        };
        match self.file(inode) {
            Some(file) => {
                file.opens += 1;
                Ok(inode)
            }
            None => of_kind(ErrorKind::IsADirectory),
        }
    }

    fn create_file(&mut self, resolve: ResolvedPath) -> u64 {
        let file = FileImages {
            is_linked: true,
            ..FileImages::default()
        };
        let inode = self.add_inode(Inode::File(file));
        self.apply_cached(DirectoryChange::Link {
            directory: resolve.directory,
            name: resolve.name,
            inode,
        });
        inode
    }

    pub(super) fn take_lock(&mut self, path: &Path) -> Result<u64> {
        let resolve = self.resolve(path)?;
        let inode = match resolve.inode {
            Some(inode) => inode,
            None => self.create_file(resolve),
        };
        if self.file(inode).is_none() {
            return of_kind(ErrorKind::IsADirectory);
        }
        if self.locks.insert(inode) {
            Ok(inode)
        } else {
            of_kind(ErrorKind::WouldBlock)
        }
    }

    pub(super) fn release_lock(&mut self, inode: u64) {
        self.locks.remove(&inode);
    }

    pub(super) fn create_dir_all(&mut self, path: &Path) -> Result<()> {
        let mut directory = ROOT;
        let names = names(path)?;
        for (index, name) in names.iter().enumerate() {
            directory = match self.directory(directory)?.cached.get(name) {
                Some(inode) => match self.inodes.get(inode) {
                    Some(Inode::Directory(_)) => *inode,
                    _ if index + 1 == names.len() => return of_kind(ErrorKind::AlreadyExists),
                    _ => return of_kind(ErrorKind::NotADirectory),
                },
                None => {
                    let inode = self.add_inode(Inode::Directory(DirectoryImages::default()));
                    self.apply_cached(DirectoryChange::Link {
                        directory,
                        name: name.clone(),
                        inode,
                    });
                    inode
                }
            };
        }
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> Result<()> {
        let (source, target) = (self.resolve(from)?, self.resolve(to)?);
        let Some(inode) = source.inode else {
            return of_kind(ErrorKind::NotFound);
        };
        let moves_directory = self.file(inode).is_none();
        if moves_directory && self.is_descendant(target.directory, inode) {
            return of_kind(ErrorKind::InvalidInput);
        }
        if let Some(replaced) = target.inode {
            if replaced == inode {
                return Ok(());
            }
            match self.inodes.get(&replaced) {
                Some(Inode::Directory(directory)) => {
                    if !moves_directory {
                        return of_kind(ErrorKind::IsADirectory);
                    }
                    if !directory.cached.is_empty() {
                        return of_kind(ErrorKind::DirectoryNotEmpty);
                    }
                }
                _ if moves_directory => return of_kind(ErrorKind::NotADirectory),
                _ => {}
            }
        }
        self.apply_cached(DirectoryChange::Rename {
            from: source.directory,
            old: source.name,
            to: target.directory,
            new: target.name,
            inode,
        });
        if let Some(replaced) = target.inode {
            self.on_unlinked(replaced);
        }
        Ok(())
    }

    pub(super) fn remove_file(&mut self, path: &Path) -> Result<()> {
        let resolve = self.resolve(path)?;
        let Some(inode) = resolve.inode else {
            return of_kind(ErrorKind::NotFound);
        };
        if self.file(inode).is_none() {
            return of_kind(ErrorKind::IsADirectory);
        }
        self.apply_cached(DirectoryChange::Unlink {
            directory: resolve.directory,
            name: resolve.name,
        });
        self.on_unlinked(inode);
        Ok(())
    }

    pub(super) fn remove_dir_all(&mut self, path: &Path) -> Result<()> {
        let resolve = self.resolve(path)?;
        let Some(inode) = resolve.inode else {
            return of_kind(ErrorKind::NotFound);
        };
        self.directory(inode)?;
        self.remove_contents(inode);
        self.apply_cached(DirectoryChange::Unlink {
            directory: resolve.directory,
            name: resolve.name,
        });
        Ok(())
    }

    fn remove_contents(&mut self, directory: u64) {
        let Some(Inode::Directory(images)) = self.inodes.get(&directory) else {
            return;
        };
        let entries: Vec<(String, u64)> = images
            .cached
            .iter()
            .map(|(name, inode)| (name.clone(), *inode))
            .collect();
        for (name, inode) in entries {
            self.remove_contents(inode);
            self.apply_cached(DirectoryChange::Unlink { directory, name });
            self.on_unlinked(inode);
        }
    }

    pub(super) fn list(&mut self, path: &Path) -> Result<Vec<Entry>> {
        let Some(inode) = self.lookup_inode(path)? else {
            return of_kind(ErrorKind::NotFound);
        };
        let entries = self.directory(inode)?.cached.clone();
        Ok(entries
            .into_iter()
            .map(|(name, inode)| self.entry(name, inode))
            .collect())
    }

    /// The cached contents of the files in every directory called `name`.
    pub(super) fn dir_contents(&self, name: &str) -> BTreeMap<String, Vec<u8>> {
        let directories = |inode: &u64| self.directory(*inode).ok();
        let parents = self.inodes.keys().filter_map(directories);
        let dirs = parents.filter_map(|it| it.cached.get(name));
        let files = dirs.flat_map(|dir| {
            let files = directories(dir).into_iter().flat_map(|it| &it.cached);
            files.filter_map(|(name, inode)| {
                Some((
                    name.clone(),
                    self.with_tail(*dir, name, *inode)?.into_owned(),
                ))
            })
        });
        files.collect()
    }

    /// Whether a directory called `name` has a segment at `start`, and durably an earlier one.
    pub(super) fn is_deleting_below(&self, name: &str, start: i64) -> bool {
        let directories = |inode: &u64| self.directory(*inode).ok();
        let parents = self.inodes.keys().filter_map(directories);
        let mut dirs = parents.filter_map(|it| directories(it.cached.get(name)?));
        let base = |file: &String| ottla_core::log::FileName::segment_base(file);
        dirs.any(|dir| {
            dir.cached.keys().filter_map(base).any(|it| it == start)
                && dir.durable.keys().filter_map(base).any(|it| it < start)
        })
    }

    /// The cached contents of a file, or an empty slice if it does not exist.
    pub(super) fn contents(&self, path: &Path) -> &[u8] {
        let inode = self.resolve(path).ok().and_then(|resolve| resolve.inode);
        match inode.and_then(|inode| self.inodes.get(&inode)) {
            Some(Inode::File(file)) => &file.cached,
            _ => &[],
        }
    }

    /// Visits the segment that contains offset `from` and all later ones. `dir` is a subdirectory
    /// of a log directory.
    pub(super) fn visit_segments(&self, dir: &str, from: i64, mut visit: impl FnMut(&[u8])) {
        let roots = self.subdirectories(ROOT).into_iter();
        let mut found = roots.filter_map(|(_, root)| {
            let inode = *self.directory(root).ok()?.cached.get(dir)?;
            Some((inode, self.directory(inode).ok()?))
        });
        let Some((dir, found)) = found.next() else {
            return;
        };
        let files = found.cached.iter();
        let segments = files.filter_map(|(name, inode)| match FileName::parse(name) {
            Some((FileName::Log(base), None)) => Some((base, (name, *inode))),
            _ => None,
        });
        let segments: BTreeMap<i64, _> = segments.collect();
        let first = segments.range(..=from).next_back();
        let first = first.map_or(from, |(base, _)| *base);
        for (_, (name, inode)) in segments.range(first..) {
            if let Some(bytes) = self.with_tail(dir, name, *inode) {
                visit(&bytes);
            }
        }
    }

    /// The names of the subdirectories of all log directories, except the journals' guards.
    pub(super) fn partition_dirs(&self) -> Vec<String> {
        let roots = self.subdirectories(ROOT).into_iter();
        let dirs = roots.flat_map(|(_, root)| self.subdirectories(root));
        let dirs = dirs.filter(|(name, _)| name.as_str() != GUARD_DIR);
        dirs.map(|(name, _)| name.clone()).collect()
    }

    /// The log segments with unsynced data, by path, each with the sequence number of its oldest
    /// write that is durable neither there nor in the journal. Skips deleted, future and stray
    /// replicas.
    pub(super) fn unsynced_logs(&self) -> BTreeMap<String, u64> {
        const INACTIVE_SUFFIXES: [&str; 3] = ["-delete", "-future", "-stray"];
        let roots = self.subdirectories(ROOT).into_iter();
        let dirs = roots.flat_map(|(_, root)| self.subdirectories(root));
        let in_use =
            dirs.filter(|(name, _)| !INACTIVE_SUFFIXES.iter().any(|end| name.ends_with(end)));
        let files = in_use.flat_map(|(dir, inode)| {
            let files = self.directory(inode).into_iter();
            let files = files.flat_map(|directory| &directory.cached);
            files.filter_map(move |(name, file)| {
                let write = self.oldest_unprotected_write(inode, name, *file)?;
                Some((format!("{dir}/{name}"), write))
            })
        });
        files.collect()
    }

    fn subdirectories(&self, directory: u64) -> Vec<(&String, u64)> {
        let Ok(directory) = self.directory(directory) else {
            return Vec::new();
        };
        let entries = directory.cached.iter().map(|(name, inode)| (name, *inode));
        let dirs = entries.filter(|(_, inode)| self.directory(*inode).is_ok());
        dirs.collect()
    }

    pub(super) fn metadata(&mut self, path: &Path) -> Result<Entry> {
        let Some(inode) = self.lookup_inode(path)? else {
            return of_kind(ErrorKind::NotFound);
        };
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        Ok(self.entry(name, inode))
    }

    pub(super) fn identity(&mut self, path: &Path) -> Result<u128> {
        let Some(inode) = self.lookup_inode(path)? else {
            return of_kind(ErrorKind::NotFound);
        };
        Ok(u128::from(self.generation) << 64 | u128::from(inode))
    }

    fn entry(&mut self, name: String, inode: u64) -> Entry {
        let is_dir = self.file(inode).is_none();
        Entry {
            name,
            is_dir,
            len: self.len(inode),
        }
    }

    /// Makes a directory's changes before operation number `barrier` durable.
    pub(super) fn sync_dir(&mut self, path: &Path, barrier: u64) -> Result<()> {
        let Some(inode) = self.lookup_inode(path)? else {
            return of_kind(ErrorKind::NotFound);
        };
        self.directory(inode)?;
        let unsynced = std::mem::take(&mut self.unsynced_entries);
        for (operation, change) in unsynced {
            if operation < barrier && change.affects(inode) {
                self.apply_durable(&change);
            } else {
                self.unsynced_entries.push((operation, change));
            }
        }
        self.forget_unused();
        Ok(())
    }

    /// Makes all directories' changes before operation number `barrier` durable.
    pub(super) fn sync_all_dirs(&mut self, barrier: u64) {
        let unsynced = std::mem::take(&mut self.unsynced_entries);
        for (operation, change) in unsynced {
            match operation < barrier {
                true => self.apply_durable(&change),
                false => self.unsynced_entries.push((operation, change)),
            }
        }
        self.forget_unused();
    }

    /// Fails unless `path` is a directory.
    pub(super) fn check_dir(&self, path: &Path) -> Result<()> {
        match self.lookup_inode(path)? {
            Some(inode) => self.directory(inode).map(drop),
            None => of_kind(ErrorKind::NotFound),
        }
    }

    fn apply_cached(&mut self, change: DirectoryChange) {
        self.apply(&change, |directory| &mut directory.cached);
        let operation = self.operation();
        self.unsynced_entries.push((operation, change));
    }

    pub(super) fn apply_durable(&mut self, change: &DirectoryChange) {
        self.apply(change, |directory| &mut directory.durable);
    }

    fn apply(
        &mut self,
        change: &DirectoryChange,
        image: fn(&mut DirectoryImages) -> &mut BTreeMap<String, u64>,
    ) {
        match change {
            DirectoryChange::Link {
                directory,
                name,
                inode,
            } => {
                if let Some(directory) = self.directory_mut(*directory) {
                    image(directory).insert(name.clone(), *inode);
                }
            }
            DirectoryChange::Unlink { directory, name } => {
                if let Some(directory) = self.directory_mut(*directory) {
                    image(directory).remove(name);
                }
            }
            DirectoryChange::Rename {
                from,
                old,
                to,
                new,
                inode,
            } => {
                if let Some(directory) = self.directory_mut(*from)
                    && image(directory).get(old) == Some(inode)
                {
                    image(directory).remove(old);
                }
                if let Some(directory) = self.directory_mut(*to) {
                    image(directory).insert(new.clone(), *inode);
                }
            }
        }
    }

    fn directory_mut(&mut self, inode: u64) -> Option<&mut DirectoryImages> {
        match self.inodes.get_mut(&inode) {
            Some(Inode::Directory(directory)) => Some(directory),
            _ => None,
        }
    }

    fn on_unlinked(&mut self, inode: u64) {
        if let Some(file) = self.file(inode) {
            file.is_linked = false;
        }
        self.release_if_unused(inode);
    }

    fn directory(&self, inode: u64) -> Result<&DirectoryImages> {
        match self.inodes.get(&inode) {
            Some(Inode::Directory(directory)) => Ok(directory),
            Some(Inode::File(_)) => of_kind(ErrorKind::NotADirectory),
            None => of_kind(ErrorKind::NotFound),
        }
    }

    /// Whether `directory` is `ancestor` or one of its descendants.
    fn is_descendant(&self, directory: u64, ancestor: u64) -> bool {
        directory == ancestor
            || match self.inodes.get(&ancestor) {
                Some(Inode::Directory(images)) => images
                    .cached
                    .values()
                    .any(|child| self.is_descendant(directory, *child)),
                _ => false,
            }
    }

    fn lookup_inode(&self, path: &Path) -> Result<Option<u64>> {
        if names(path)?.is_empty() {
            return Ok(Some(ROOT));
        }
        Ok(self.resolve(path)?.inode)
    }

    fn resolve(&self, path: &Path) -> Result<ResolvedPath> {
        let mut names = names(path)?;
        let Some(last) = names.pop() else {
            return of_kind(ErrorKind::IsADirectory);
        };
        let mut directory = ROOT;
        for name in names {
            let inode = self.directory(directory)?.cached.get(&name);
            directory = match inode {
                Some(inode) => *inode,
                None => return of_kind(ErrorKind::NotFound),
            };
        }
        let inode = self.directory(directory)?.cached.get(&last).copied();
        Ok(ResolvedPath {
            directory,
            name: last,
            inode,
        })
    }
}

/// Splits a path into components. Relative paths start at the root too.
fn names(path: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::RootDir | Component::CurDir => {}
            Component::Normal(name) if name.len() > 255 => {
                return of_kind(ErrorKind::InvalidFilename);
            }
            Component::Normal(name) => names.push(name.to_string_lossy().into_owned()),
            Component::ParentDir => {
                names.pop();
            }
            Component::Prefix(_) => return of_kind(ErrorKind::InvalidInput),
        }
    }
    Ok(names)
}
