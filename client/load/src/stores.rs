//! Dispatch over the stores. A single type means that the load is compiled only once.

use std::ops::Range;

use bytes::Bytes;
use ottla_client::load::{LocalFile, LocalStore, Store, StoreError, StoreFile};
use ottla_core::time::Timestamp;
use ottla_io::real::RealIo;

use crate::{
    hdfs::{Hdfs, HdfsFile},
    objects::{ObjectFile, Objects},
};

/// The store that `--to` selects.
#[derive(Clone)]
pub(crate) enum AnyStore {
    Hdfs(Hdfs),
    Objects(Objects),
    LocalStore(LocalStore<RealIo>),
}

/// A file that is being written to an [`AnyStore`].
pub(crate) enum AnyFile {
    Hdfs(Box<HdfsFile>),
    Objects(Box<ObjectFile>),
    LocalStore(LocalFile<RealIo>),
}

impl AnyStore {
    /// Opens the store for a URL. Anything without a scheme is a local path.
    pub(crate) fn open(io: &RealIo, url: &str) -> Result<Self, StoreError> {
        match url.split_once("://") {
            Some(("hdfs", _)) => Ok(Self::Hdfs(Hdfs::new(url)?)),
            Some(("file", path)) => Ok(Self::LocalStore(LocalStore::new(io.clone(), path))),
            Some(_) => Ok(Self::Objects(Objects::new(url)?)),
            None => Ok(Self::LocalStore(LocalStore::new(io.clone(), url))),
        }
    }

    /// Removes a topic's partial small files that crashed loaders left on HDFS.
    pub(crate) async fn remove_abandoned_files(&self, topic: &str, now: Timestamp) {
        if let Self::Hdfs(store) = self {
            store.remove_abandoned_files(topic, now).await;
        }
    }
}

impl Store for AnyStore {
    type File = AnyFile;

    async fn create(&self, name: &str) -> Result<AnyFile, StoreError> {
        Ok(match self {
            Self::Hdfs(store) => AnyFile::Hdfs(Box::new(store.create(name).await?)),
            Self::Objects(store) => AnyFile::Objects(Box::new(store.create(name).await?)),
            Self::LocalStore(store) => AnyFile::LocalStore(store.create(name).await?),
        })
    }

    async fn read(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        match self {
            Self::Hdfs(store) => store.read(name).await,
            Self::Objects(store) => store.read(name).await,
            Self::LocalStore(store) => store.read(name).await,
        }
    }

    async fn read_part(&self, name: &str, part: Range<u64>) -> Result<Option<Bytes>, StoreError> {
        match self {
            Self::Hdfs(store) => store.read_part(name, part).await,
            Self::Objects(store) => store.read_part(name, part).await,
            Self::LocalStore(store) => store.read_part(name, part).await,
        }
    }

    async fn put_new(&self, name: &str, contents: Bytes) -> Result<bool, StoreError> {
        match self {
            Self::Hdfs(store) => store.put_new(name, contents).await,
            Self::Objects(store) => store.put_new(name, contents).await,
            Self::LocalStore(store) => store.put_new(name, contents).await,
        }
    }

    async fn replace(&self, name: &str, contents: Bytes) -> Result<(), StoreError> {
        match self {
            Self::Hdfs(store) => store.replace(name, contents).await,
            Self::Objects(store) => store.replace(name, contents).await,
            Self::LocalStore(store) => store.replace(name, contents).await,
        }
    }

    fn needs_conditional_put_check(&self) -> bool {
        match self {
            Self::Hdfs(store) => store.needs_conditional_put_check(),
            Self::Objects(store) => store.needs_conditional_put_check(),
            Self::LocalStore(store) => store.needs_conditional_put_check(),
        }
    }

    fn copies(&self) -> bool {
        match self {
            Self::Hdfs(store) => store.copies(),
            Self::Objects(store) => store.copies(),
            Self::LocalStore(store) => store.copies(),
        }
    }

    async fn rename(&self, from: &str, to: &str) -> Result<bool, StoreError> {
        match self {
            Self::Hdfs(store) => store.rename(from, to).await,
            Self::Objects(store) => store.rename(from, to).await,
            Self::LocalStore(store) => store.rename(from, to).await,
        }
    }

    async fn list(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        match self {
            Self::Hdfs(store) => store.list(directory).await,
            Self::Objects(store) => store.list(directory).await,
            Self::LocalStore(store) => store.list(directory).await,
        }
    }

    async fn remove(&self, name: &str) -> Result<(), StoreError> {
        match self {
            Self::Hdfs(store) => store.remove(name).await,
            Self::Objects(store) => store.remove(name).await,
            Self::LocalStore(store) => store.remove(name).await,
        }
    }
}

impl StoreFile for AnyFile {
    async fn write(&mut self, pieces: Vec<Bytes>) -> Result<(), StoreError> {
        match self {
            Self::Hdfs(file) => file.write(pieces).await,
            Self::Objects(file) => file.write(pieces).await,
            Self::LocalStore(file) => file.write(pieces).await,
        }
    }

    async fn close(self) -> Result<u64, StoreError> {
        match self {
            Self::Hdfs(file) => file.close().await,
            Self::Objects(file) => file.close().await,
            Self::LocalStore(file) => file.close().await,
        }
    }
}
