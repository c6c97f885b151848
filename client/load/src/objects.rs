//! A bucket as the loader's store.
//!
//! It has no rename, so a file is published by a server-side copy and a delete. A decision is
//! committed with a conditional put (`If-None-Match` or its equivalent), which S3, Google Cloud
//! Storage and Azure have supported since 2024.

use std::{
    io::{Error, ErrorKind},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use ottla_client::load::{Store, StoreError, StoreFile};
pub(crate) use ottla_cloud::prepare_tls;
use ottla_cloud::{CloudStore, connect, is_permanent};
use ottla_io::objects::{ObjectStore as _, ObjectWriter};
use tokio::sync::Mutex;

/// A store rooted at a prefix in a bucket.
#[derive(Clone)]
pub(crate) struct Objects(Arc<CloudStore>);

/// An object that is being written.
pub(crate) struct ObjectFile {
    /// Never locked. The mutex makes the type `Sync`.
    writer: Mutex<Box<dyn ObjectWriter>>,
    store: Objects,
    name: String,
    len: u64,
}

impl Objects {
    /// Opens a URL such as `s3://bucket/topics`. Credentials and custom endpoints come from the
    /// vendor's usual environment variables (`AWS_ACCESS_KEY_ID`, `AWS_ENDPOINT_URL`, ...).
    pub(crate) fn new(url: &str) -> Result<Self, StoreError> {
        let opened = connect(url, "hdfs, s3, gs, az, abfs and file");
        let (store, root) =
            opened.map_err(|why| StoreError::permanent(format!("use {url}"), why))?;
        Ok(Self(CloudStore::pipelined(store, root).into()))
    }

    fn failed(&self, verb: &str, name: &str) -> impl Fn(Error) -> StoreError {
        move |error| {
            let path = self.0.path(name).map_or(name.to_owned(), String::from);
            let what = format!("{verb} {path}");
            match error.kind() {
                ErrorKind::HostUnreachable => StoreError::unreachable(what, error),
                _ if is_permanent(&error) => StoreError::permanent(what, error),
                _ => StoreError::transient(what, error),
            }
        }
    }
}

impl Store for Objects {
    type File = ObjectFile;

    async fn create(&self, name: &str) -> Result<ObjectFile, StoreError> {
        let writer = self.0.create(name).await;
        Ok(ObjectFile {
            writer: Mutex::new(writer.map_err(self.failed("create", name))?),
            store: self.clone(),
            name: name.to_owned(),
            len: 0,
        })
    }

    async fn read(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        let object = self.0.get(name).await.map_err(self.failed("read", name))?;
        Ok(object.map(|(contents, _)| contents))
    }

    async fn read_part(&self, name: &str, part: Range<u64>) -> Result<Option<Bytes>, StoreError> {
        match self.0.get_range(name, part).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(self.failed("read", name)),
        }
    }

    async fn put_new(&self, name: &str, contents: Bytes) -> Result<bool, StoreError> {
        let put = self.0.put_if(name, contents, None).await;
        Ok(put.map_err(self.failed("write", name))?.is_some())
    }

    async fn replace(&self, name: &str, contents: Bytes) -> Result<(), StoreError> {
        let put = self.0.put(name, contents).await;
        put.map_err(self.failed("replace", name))
    }

    /// Some S3-compatible stores ignore the condition.
    fn needs_conditional_put_check(&self) -> bool {
        true
    }

    fn copies(&self) -> bool {
        true
    }

    async fn rename(&self, from: &str, to: &str) -> Result<bool, StoreError> {
        let moved = self.0.rename(from, to).await;
        moved.map_err(self.failed("rename to", to))
    }

    async fn list(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        let names = self.0.list(directory).await;
        names.map_err(self.failed("list", directory))
    }

    async fn remove(&self, name: &str) -> Result<(), StoreError> {
        let removed = self.0.delete(name).await;
        removed.map_err(self.failed("remove", name))
    }
}

impl StoreFile for ObjectFile {
    async fn write(&mut self, pieces: Vec<Bytes>) -> Result<(), StoreError> {
        for piece in pieces {
            self.len += piece.len() as u64;
            let written = self.writer.get_mut().write(piece).await;
            written.map_err(self.store.failed("write", &self.name))?;
        }
        Ok(())
    }

    async fn close(self) -> Result<u64, StoreError> {
        let failed = self.store.failed("close", &self.name);
        match self.writer.into_inner().finish().await {
            // The store has forgotten the upload, for example after a repeated request.
            Err(error) if error.kind() == ErrorKind::NotFound => Err(failed(Error::other(error))),
            finished => finished.map(|()| self.len).map_err(failed),
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_io::real;

    use super::*;

    #[test]
    fn rename_is_idempotent_and_replaces_partial_copy() {
        let store = Objects(CloudStore::in_memory().into());
        let moved = real::run(|_| async move {
            let put = async |name, text: &'static str| store.put_new(name, text.into()).await;
            assert!(put("whole", "abc").await? && put("part", "a").await?);
            assert!(!put("part", "b").await?);
            // Repeat the rename, as after a lost response.
            assert!(store.rename("whole", "part").await? && store.rename("whole", "part").await?);
            assert!(!store.rename("none", "nowhere").await?);
            assert_eq!(store.list("").await?, ["part"]);
            store.read("part").await
        });
        assert_eq!(moved.unwrap(), Ok(Some(Bytes::from_static(b"abc"))));
    }
}
