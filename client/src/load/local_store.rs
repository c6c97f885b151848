//! A store in a local directory: a [`FolderStore`] with renames and the loader's own lock.

use std::{
    collections::BTreeSet,
    io::{Error, ErrorKind},
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use ottla_io::{
    Disk, File as _, Io, TaskLost,
    objects::{FolderStore, FolderWriter, ObjectStore as _, found, sync_parent},
};

use super::store::{Store, StoreError, StoreFile};
use crate::sync::lock;

/// Loaders of all releases must lock the same file.
const LOCK: &str = ".ottla-load.lock";
/// The retry interval while another writer holds the directory's lock.
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// A local directory, which several processes on one machine may share.
#[derive(Clone, Debug)]
pub struct LocalStore<I: Io> {
    io: I,
    root: Arc<Path>,
    /// Directories that have been created and synced.
    created_dirs: Arc<Mutex<BTreeSet<PathBuf>>>,
}

/// A file that is being written to a [`LocalStore`].
pub struct LocalFile<I: Io>(FolderWriter<I::Disk>);

impl<I: Io> LocalStore<I> {
    /// Creates a store in `root`. The directory is created on first use.
    pub fn new(io: I, root: impl Into<PathBuf>) -> Self {
        Self {
            io,
            root: root.into().into(),
            created_dirs: Arc::default(),
        }
    }

    /// As a field, it would make this type lose `UnwindSafe`.
    fn folder(&self) -> FolderStore<I> {
        FolderStore::new(self.io.clone(), self.root.to_path_buf())
    }

    /// Creates the file's parent directories, and syncs them so that they are durable.
    async fn create_parent(&self, path: &Path) -> std::io::Result<()> {
        let Some(parent) = path.parent() else {
            return Ok(());
        };
        if lock(&self.created_dirs).contains(parent) {
            return Ok(());
        }
        self.folder().create_parents(path).await?;
        lock(&self.created_dirs).insert(parent.to_owned());
        Ok(())
    }

    /// The file's size, or `None` if it does not exist.
    async fn len(&self, path: &Path) -> std::io::Result<Option<u64>> {
        found(self.io.disk().metadata(path).await.map(|it| it.len))
    }

    /// Writes a small file atomically. Returns false if it exists and `overwrite` is not set.
    async fn put(&self, path: &Path, contents: Bytes, overwrite: bool) -> std::io::Result<bool> {
        self.create_parent(path).await?;
        // A rename overwrites its target, so writers of all processes must hold the lock.
        let held = self.folder().lock(LOCK, LOCK_RETRY, None).await?;
        let (directory, path) = (self.clone(), path.to_owned());
        // The caller may time out during the write. A separate task holds the lock until the write
        // has completed.
        let put = self.io.spawn("put-file", async move {
            let _held = held;
            if !overwrite && directory.len(&path).await?.is_some() {
                return Ok(false);
            }
            directory.io.disk().replace(&path, contents).await?;
            Ok(true)
        });
        let lost = |TaskLost| Err(Error::other("the writer task was lost"));
        put.await.unwrap_or_else(lost)
    }

    async fn move_to(&self, from: &Path, to: &Path) -> std::io::Result<bool> {
        match (self.len(from).await?, self.len(to).await?) {
            (None, None) => return Ok(false),
            (None, Some(_)) => {}
            // A power loss may have left both names.
            (Some(new), Some(old)) if new != old => {
                let why = "a different file exists that no known load has written";
                return Err(Error::new(ErrorKind::AlreadyExists, why));
            }
            (Some(_), _) => {
                self.create_parent(to).await?;
                if let Err(error) = self.io.disk().rename(from, to).await {
                    // The directory may have been deleted, so a retry must create it again.
                    lock(&self.created_dirs).clear();
                    return Err(error);
                }
            }
        }
        sync_parent(self.io.disk(), to).await?;
        Ok(true)
    }
}

/// Classifies an I/O error as permanent or transient.
fn failed<'a>(verb: &'a str, path: &'a Path) -> impl Fn(Error) -> StoreError + 'a {
    move |error| {
        let what = format!("{verb} {}", path.display());
        match error.kind() {
            ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::NotADirectory
            | ErrorKind::AlreadyExists
            | ErrorKind::StorageFull => StoreError::permanent(what, error),
            _ => StoreError::transient(what, error),
        }
    }
}

impl<I: Io> Store for LocalStore<I> {
    type File = LocalFile<I>;

    async fn create(&self, name: &str) -> Result<Self::File, StoreError> {
        let path = self.root.join(name);
        let open = async {
            self.create_parent(&path).await?;
            FolderWriter::create(self.io.disk(), &path).await
        };
        open.await.map(LocalFile).map_err(failed("create", &path))
    }

    async fn read(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        let path = self.root.join(name);
        found(self.io.disk().read(&path).await).map_err(failed("read", &path))
    }

    async fn read_part(&self, name: &str, part: Range<u64>) -> Result<Option<Bytes>, StoreError> {
        let path = self.root.join(name);
        let part = part.start..part.end.max(part.start);
        found(self.folder().get_range(name, part).await).map_err(failed("read", &path))
    }

    async fn put_new(&self, name: &str, contents: Bytes) -> Result<bool, StoreError> {
        let path = self.root.join(name);
        let put = self.put(&path, contents, false).await;
        put.map_err(failed("write", &path))
    }

    async fn replace(&self, name: &str, contents: Bytes) -> Result<(), StoreError> {
        let path = self.root.join(name);
        let put = self.put(&path, contents, true).await;
        put.map(drop).map_err(failed("replace", &path))
    }

    async fn rename(&self, from: &str, to: &str) -> Result<bool, StoreError> {
        let (from, to) = (self.root.join(from), self.root.join(to));
        let moved = self.move_to(&from, &to).await;
        moved.map_err(failed("rename to", &to))
    }

    async fn list(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        let names = self.folder().list(directory).await;
        names.map_err(failed("list", &self.root.join(directory)))
    }

    async fn remove(&self, name: &str) -> Result<(), StoreError> {
        let removed = self.folder().delete(name).await;
        removed.map_err(failed("remove", &self.root.join(name)))
    }
}

impl<I: Io> StoreFile for LocalFile<I> {
    async fn write(&mut self, pieces: Vec<Bytes>) -> Result<(), StoreError> {
        let written = self.0.append(pieces).await;
        written.map_err(failed("write", &self.0.path))
    }

    async fn close(self) -> Result<u64, StoreError> {
        let (path, written) = (&self.0.path, self.0.len);
        self.0.sync().await.map_err(failed("sync", path))?;
        let len = self.0.file.len().await.map_err(failed("sync", path))?;
        match len == written {
            true => Ok(len),
            false => Err(StoreError::transient(
                format!("close {}", path.display()),
                format!("the file has {len} bytes, but {written} were written"),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_io::{Clock as _, real};

    use super::*;

    #[test]
    fn cancelled_put_completes_before_another_put_of_the_same_name() {
        let directory = tempfile::tempdir().unwrap();
        let put = real::run(|io| async move {
            let store = LocalStore::new(io.clone(), directory.path());
            let large = Bytes::from(vec![1; 32 << 20]);
            let is_written = async {
                while !directory.path().join("f.tmp").exists() {
                    io.sleep(Duration::from_micros(100)).await;
                }
            };
            tokio::select! {
                biased;
                done = store.put_new("f", large.clone()) => assert!(done.unwrap()),
                () = is_written => {}
            }
            let is_new = store.put_new("f", Bytes::from_static(b"other"));
            let is_new = is_new.await.unwrap();
            (is_new, store.read("f").await.unwrap() == Some(large))
        });
        assert_eq!(put.unwrap(), (false, true));
    }
}
