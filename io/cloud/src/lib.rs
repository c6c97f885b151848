//! S3 and compatible stores, Google Cloud Storage and Azure, through the `object_store` crate. The
//! broker and the loader share this store.

mod client;
mod error;
mod variables;
mod writer;

use std::{
    io::{self, ErrorKind, Result},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{TryStreamExt as _, future::BoxFuture};
use object_store::{
    Error, ObjectMeta, ObjectStoreExt as _, PutMode, RetryConfig, UpdateVersion, path::Path,
};
use ottla_objects::{ObjectStore, ObjectWriter, Version};

pub use self::{
    client::{PART_BYTES, connect, prepare_tls},
    error::{found, is_permanent, reason},
};
use self::{
    error::{convert, optional},
    writer::Writer,
};

/// A prefix in a bucket. Its calls need a tokio runtime.
pub struct CloudStore {
    store: Arc<dyn object_store::ObjectStore>,
    /// Retries for longer, because one throttled part would fail a whole object.
    uploads: Arc<dyn object_store::ObjectStore>,
    root: Path,
    background_parts: usize,
}

/// The client's own output may have credentials.
impl std::fmt::Debug for CloudStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("CloudStore").field(&self.root).finish()
    }
}

impl CloudStore {
    /// See [`connect`].
    ///
    /// # Errors
    /// If the URL or the environment's settings are invalid.
    pub fn new(url: &str) -> Result<Self> {
        prepare_tls();
        let schemes = "s3, gs, az, abfs and file";
        let (store, root) = connect(url, schemes).map_err(io::Error::other)?;
        let uploads = client::connect_with(url, schemes, RetryConfig::default());
        let (uploads, _) = uploads.map_err(io::Error::other)?;
        Ok(Self {
            store,
            uploads,
            root,
            background_parts: 0,
        })
    }

    /// A store for a caller that retries whole objects, and produces the next part of an object
    /// while the last one is uploaded. The arguments are the result of [`connect`].
    #[doc(hidden)]
    pub fn pipelined(store: Arc<dyn object_store::ObjectStore>, root: Path) -> Self {
        Self {
            uploads: Arc::clone(&store),
            store,
            root,
            background_parts: 1,
        }
    }

    /// A bucket in memory, for tests.
    #[doc(hidden)]
    #[inline]
    pub fn in_memory() -> Self {
        let store = object_store::memory::InMemory::new();
        Self::pipelined(Arc::new(store), "prefix".into())
    }

    /// An object's name in the bucket.
    #[doc(hidden)]
    pub fn path(&self, name: &str) -> Result<Path> {
        let path = Path::parse(format!("{}/{name}", self.root));
        path.map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))
    }

    /// Atomically writes an object, whether or not it exists.
    #[doc(hidden)]
    pub async fn put(&self, name: &str, contents: Bytes) -> Result<()> {
        let put = self.store.put(&self.path(name)?, contents.into()).await;
        put.map(drop).map_err(convert)
    }

    /// Copies an object within the store and deletes the original. It is idempotent, and returns
    /// whether the target exists.
    #[doc(hidden)]
    pub async fn rename(&self, from: &str, to: &str) -> Result<bool> {
        let (from, to) = (self.path(from)?, self.path(to)?);
        let Some(whole) = self.size(&from).await? else {
            return Ok(self.size(&to).await?.is_some());
        };
        // Azure's copies may complete after the response. A retry then finds the full size.
        if self.size(&to).await? != Some(whole) {
            optional(self.store.copy(&from, &to).await)?;
            if self.size(&to).await? != Some(whole) {
                return Err(io::Error::other("the copy is not complete yet"));
            }
        }
        optional(self.store.delete(&from).await)?;
        Ok(true)
    }

    async fn size(&self, path: &Path) -> Result<Option<u64>> {
        Ok(optional(self.store.head(path).await)?.map(|object| object.size))
    }
}

impl ObjectStore for CloudStore {
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<(Bytes, Version)>>> {
        Box::pin(async move {
            let Some(object) = optional(self.store.get(&self.path(name)?).await)? else {
                return Ok(None);
            };
            let version = Version {
                tag: object.meta.e_tag.clone(),
                generation: object.meta.version.clone(),
            };
            Ok(Some((object.bytes().await.map_err(convert)?, version)))
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            self.store
                .get_range(&self.path(name)?, range)
                .await
                .map_err(convert)
        })
    }

    fn put_if<'a>(
        &'a self,
        name: &'a str,
        contents: Bytes,
        expected: Option<&'a Version>,
    ) -> BoxFuture<'a, Result<Option<Version>>> {
        Box::pin(async move {
            let mode = expected.cloned().map_or(PutMode::Create, |it| {
                PutMode::Update(UpdateVersion {
                    e_tag: it.tag,
                    version: it.generation,
                })
            });
            match self
                .store
                .put_opts(&self.path(name)?, contents.into(), mode.into())
                .await
            {
                Ok(put) => Ok(Some(Version {
                    tag: put.e_tag,
                    generation: put.version,
                })),
                Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(None),
                Err(error) => Err(convert(error)),
            }
        })
    }

    fn create<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Box<dyn ObjectWriter>>> {
        Box::pin(async move {
            let (store, path) = (Arc::clone(&self.uploads), self.path(name)?);
            Ok(Box::new(Writer::new(store, path, self.background_parts)) as _)
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let path = self.path(directory)?;
            let prefix = format!("{path}/");
            // The path of a whole bucket is empty, and no separator follows it.
            let prefix = prefix.trim_start_matches('/');
            let name =
                |it: ObjectMeta| it.location.as_ref().strip_prefix(prefix).map(str::to_owned);
            let names = self
                .store
                .list(Some(&path))
                .map_ok(name)
                .try_collect::<Vec<_>>();
            Ok(optional(names.await)?
                .into_iter()
                .flatten()
                .flatten()
                .collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { optional(self.store.delete(&self.path(name)?).await).map(drop) })
    }
}
