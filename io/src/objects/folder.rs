//! An object store in a directory. Several processes may share it.
//!
//! The loader's `LocalStore` is built from the hidden items.

use std::{
    fmt,
    io::{Error, ErrorKind, Result},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ottla_core::time::Instant;
use tokio::sync::Mutex;

use super::{ObjectStore, ObjectWriter, Version, version_of};
use crate::{Disk, File, Io, OpenMode, disk::sync_ancestors};

/// The file whose lock a process holds during a conditional write.
const LOCK: &str = ".lock";
const LOCK_RETRY: Duration = Duration::from_millis(5);
/// Another process holds the lock for a few syncs. One that is paused must not block this one.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// A writer syncs after this many bytes. One large sync would delay other users of the disk.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// Each object is the file of its name. The root is created by the first write.
#[derive(Clone)]
pub struct FolderStore<I> {
    io: I,
    root: Arc<Path>,
    /// A file lock does not exclude the threads of its own process.
    writing: Arc<Mutex<()>>,
}

impl<I> fmt::Debug for FolderStore<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FolderStore").field(&self.root).finish()
    }
}

impl<I: Io> FolderStore<I> {
    /// A store in the directory `root`.
    pub fn new(io: I, root: PathBuf) -> Self {
        Self {
            io,
            root: root.into(),
            writing: Arc::default(),
        }
    }

    /// Durably creates the directories above an object.
    #[doc(hidden)]
    pub async fn create_parents(&self, path: &Path) -> Result<()> {
        let directory = path.parent().unwrap_or(&self.root);
        self.io.disk().create_dir_all(directory).await?;
        let ancestors = directory.ancestors();
        for created in ancestors.take_while(|it| it.starts_with(&self.root)) {
            self.io.disk().sync_dir(created).await?;
        }
        sync_ancestors(self.io.disk(), &self.root).await
    }

    /// Locks the file `name`. While another writer holds it, tries again every `retry`.
    #[doc(hidden)]
    pub async fn lock(
        &self,
        name: &str,
        retry: Duration,
        deadline: Option<Instant>,
    ) -> Result<<I::Disk as Disk>::Lock> {
        let path = self.root.join(name);
        loop {
            match self.io.disk().lock(&path).await {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                locked => return locked,
            }
            if deadline.is_some_and(|it| self.io.now().monotonic >= it) {
                let why = format!("another process holds {}", path.display());
                return Err(Error::other(why));
            }
            self.io.sleep(retry).await;
        }
    }

    async fn replace_if(
        &self,
        path: &Path,
        contents: Bytes,
        expected: Option<Version>,
    ) -> Result<Option<Version>> {
        if expected.is_none() {
            self.create_parents(path).await?;
        }
        let deadline = self.io.now().monotonic.after(LOCK_TIMEOUT);
        let _lock = self.lock(LOCK, LOCK_RETRY, Some(deadline)).await?;
        let current = found(self.io.disk().read(path).await)?;
        if current.map(|it| version_of(&it)) != expected {
            return Ok(None);
        }
        let version = version_of(&contents);
        self.io
            .disk()
            .replace(path, contents)
            .await
            .map(|()| Some(version))
    }
}

/// Makes a name durable, if the path includes its directory.
#[doc(hidden)]
pub async fn sync_parent(disk: &impl Disk, path: &Path) -> Result<()> {
    match path.parent().filter(|it| !it.as_os_str().is_empty()) {
        Some(parent) => disk.sync_dir(parent).await,
        None => Ok(()),
    }
}

/// Turns `NotFound` into `None`.
#[doc(hidden)]
pub fn found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl<I: Io> ObjectStore for FolderStore<I> {
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<(Bytes, Version)>>> {
        Box::pin(async move {
            let contents = found(self.io.disk().read(&self.root.join(name)).await)?;
            Ok(contents.map(|it| (it.clone(), version_of(&it))))
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let file = self
                .io
                .disk()
                .open(&self.root.join(name), OpenMode::Read)
                .await?;
            file.read_at(range.start, (range.end - range.start) as usize)
                .await
        })
    }

    fn put_if<'a>(
        &'a self,
        name: &'a str,
        contents: Bytes,
        expected: Option<&'a Version>,
    ) -> BoxFuture<'a, Result<Option<Version>>> {
        Box::pin(async move {
            let guard = Arc::clone(&self.writing).lock_owned().await;
            let (this, path, expected) = (self.clone(), self.root.join(name), expected.cloned());
            // A dropped caller must not release the locks while the rename is in flight.
            let task = self.io.spawn("put-object", async move {
                let _guard = guard;
                this.replace_if(&path, contents, expected).await
            });
            task.await.map_err(|_| ErrorKind::Interrupted)?
        })
    }

    fn create<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Box<dyn ObjectWriter>>> {
        Box::pin(async move {
            let (disk, path) = (self.io.disk(), self.root.join(name));
            // A directory that exists may be the unsynced work of a killed process.
            self.create_parents(&path).await?;
            Ok(Box::new(FolderWriter::create(disk, &path).await?) as _)
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let (mut names, mut prefixes) = (Vec::new(), vec![String::new()]);
            while let Some(prefix) = prefixes.pop() {
                let path = self.root.join(directory).join(&prefix);
                for entry in found(self.io.disk().list(&path).await)?.unwrap_or_default() {
                    match entry.is_dir {
                        true => prefixes.push(format!("{prefix}{}/", entry.name)),
                        false => names.push(format!("{prefix}{}", entry.name)),
                    }
                }
            }
            Ok(names)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(
            async move { found(self.io.disk().remove_file(&self.root.join(name)).await).map(drop) },
        )
    }

    fn remove_directory<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            found(
                self.io
                    .disk()
                    .remove_dir_all(&self.root.join(directory))
                    .await,
            )
            .map(drop)
        })
    }
}

/// A new file that is written from start to end.
#[doc(hidden)]
pub struct FolderWriter<D: Disk> {
    disk: D,
    pub path: PathBuf,
    pub file: D::File,
    pub len: u64,
    synced: u64,
}

impl<D: Disk> FolderWriter<D> {
    /// Fails if the file exists, or its directory does not.
    pub async fn create(disk: &D, path: &Path) -> Result<Self> {
        Ok(Self {
            file: disk.open(path, OpenMode::CreateNew).await?,
            disk: disk.clone(),
            path: path.to_owned(),
            len: 0,
            synced: 0,
        })
    }

    /// Appends without a sync.
    pub async fn append(&mut self, pieces: Vec<Bytes>) -> Result<()> {
        let len = pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
        self.file.write_at(self.len, pieces).await?;
        self.len += len;
        Ok(())
    }

    /// Makes the contents and the name durable.
    pub async fn sync(&self) -> Result<()> {
        self.file.sync_data().await?;
        sync_parent(&self.disk, &self.path).await
    }
}

impl<D: Disk> ObjectWriter for FolderWriter<D> {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.append(vec![bytes]).await?;
            if self.len - self.synced >= UNSYNCED_BYTES_MAX {
                self.synced = self.len;
                self.file.sync_data().await?;
            }
            Ok(())
        })
    }

    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move { self.sync().await })
    }
}
