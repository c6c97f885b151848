//! An object store in a directory. Several processes may share it.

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
use tokio::sync::Mutex;

use super::{ObjectStore, ObjectWriter, Version, version_of};
use crate::{Disk, File, Io, OpenMode};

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
    async fn create_parents(&self, path: &Path) -> Result<()> {
        let directory = path.parent().unwrap_or(&self.root);
        self.io.disk().create_dir_all(directory).await?;
        let created = directory
            .ancestors()
            .take_while(|it| it.starts_with(&self.root));
        for parent in created.filter_map(Path::parent).collect::<Vec<_>>() {
            match self.io.disk().sync_dir(parent).await {
                // The root may be a mount point in a directory that this user cannot read.
                Err(_) if !parent.starts_with(&self.root) => {}
                synced => synced?,
            }
        }
        Ok(())
    }

    async fn lock(&self) -> Result<<I::Disk as Disk>::Lock> {
        let (path, deadline) = (
            self.root.join(LOCK),
            self.io.now().monotonic.after(LOCK_TIMEOUT),
        );
        loop {
            match self.io.disk().lock(&path).await {
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                Err(_) if self.io.now().monotonic < deadline => self.io.sleep(LOCK_RETRY).await,
                Err(_) => {
                    return Err(Error::other(format!(
                        "another process holds {}",
                        path.display()
                    )));
                }
                locked => return locked,
            }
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
        let _lock = self.lock().await?;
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

fn found<T>(result: Result<T>) -> Result<Option<T>> {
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
            let (disk, path) = (self.io.disk().clone(), self.root.join(name));
            let file = match found(disk.open(&path, OpenMode::CreateNew).await)? {
                Some(file) => file,
                None => {
                    self.create_parents(&path).await?;
                    disk.open(&path, OpenMode::CreateNew).await?
                }
            };
            Ok(Box::new(Writer {
                disk,
                path,
                file,
                len: 0,
                synced: 0,
            }) as _)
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

struct Writer<D: Disk> {
    disk: D,
    path: PathBuf,
    file: D::File,
    len: u64,
    synced: u64,
}

impl<D: Disk> ObjectWriter for Writer<D> {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let at = self.len;
            self.len += bytes.len() as u64;
            self.file.write_at(at, vec![bytes]).await?;
            if self.len - self.synced >= UNSYNCED_BYTES_MAX {
                self.synced = self.len;
                self.file.sync_data().await?;
            }
            Ok(())
        })
    }

    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.file.sync_data().await?;
            self.disk
                .sync_dir(self.path.parent().unwrap_or(&self.path))
                .await
        })
    }
}
