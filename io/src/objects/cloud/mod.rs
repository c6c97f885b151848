//! S3 and compatible stores, Google Cloud Storage and Azure, through the `object_store` crate. The
//! broker and the loader share the client and its error messages.

mod client;

use std::{
    io::{self, ErrorKind, Result},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{TryStreamExt as _, future::BoxFuture};
use object_store::{
    Error, MultipartUpload, ObjectMeta, ObjectStoreExt as _, PutMode, PutPayload, RetryConfig,
    UpdateVersion, path::Path,
};

pub use self::client::{PART_BYTES, connect, found, prepare_tls, reason};
use super::{ObjectStore, ObjectWriter, Version};

/// A prefix in a bucket. Its calls need a tokio runtime.
pub struct CloudStore {
    store: Arc<dyn object_store::ObjectStore>,
    /// Retries for longer, because one throttled part would fail a whole object.
    uploads: Arc<dyn object_store::ObjectStore>,
    root: Path,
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
        })
    }

    fn path(&self, name: &str) -> Result<Path> {
        Path::parse(format!("{}/{name}", self.root)).map_err(io::Error::other)
    }
}

/// Only a missing object is `NotFound`. A missing bucket must not look like an empty one.
fn convert(error: Error) -> io::Error {
    let why = reason(&error);
    let lacks_bucket = ["NoSuchBucket", "ContainerNotFound"]
        .iter()
        .any(|code| why.contains(code));
    match error {
        Error::NotFound { .. } if !lacks_bucket => io::Error::new(ErrorKind::NotFound, why),
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => io::Error::new(
            ErrorKind::PermissionDenied,
            format!("access is denied: {why}"),
        ),
        _ if client::is_throttled(&error) => io::Error::new(ErrorKind::ResourceBusy, why),
        _ => io::Error::other(why),
    }
}

fn optional<T>(result: object_store::Result<T>) -> Result<Option<T>> {
    match result.map_err(convert) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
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
            Ok(Box::new(Writer {
                store: Arc::clone(&self.uploads),
                path: self.path(name)?,
                pieces: Vec::new(),
                upload: None,
            }) as _)
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let path = self.path(directory)?;
            let prefix = format!("{path}/");
            let name = |it: ObjectMeta| {
                it.location
                    .as_ref()
                    .strip_prefix(&prefix)
                    .map(str::to_owned)
            };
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

/// Writes a small object with one request, and a large one in parts.
struct Writer {
    store: Arc<dyn object_store::ObjectStore>,
    path: Path,
    pieces: Vec<Bytes>,
    upload: Option<Box<dyn MultipartUpload>>,
}

impl Writer {
    async fn put_part(&mut self, part: PutPayload) -> object_store::Result<()> {
        let upload = match self.upload.take() {
            Some(upload) => upload,
            None => self.store.put_multipart(&self.path).await?,
        };
        self.upload.insert(upload).put_part(part).await
    }
}

impl ObjectWriter for Writer {
    fn write(&mut self, mut bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // Some stores require that all parts but the last have the same size.
            loop {
                let missing = PART_BYTES - self.pieces.iter().map(Bytes::len).sum::<usize>();
                self.pieces.push(bytes.split_to(missing.min(bytes.len())));
                if bytes.is_empty() {
                    return Ok(());
                }
                let part = self.pieces.drain(..).collect();
                self.put_part(part).await.map_err(convert)?;
            }
        })
    }

    fn finish(mut self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let last = self.pieces.drain(..).collect();
            let Some(upload) = &mut self.upload else {
                return self
                    .store
                    .put(&self.path, last)
                    .await
                    .map(drop)
                    .map_err(convert);
            };
            upload.put_part(last).await.map_err(convert)?;
            upload.complete().await.map_err(convert)?;
            self.upload = None;
            Ok(())
        })
    }
}

impl Drop for Writer {
    /// The store keeps the parts of an unfinished upload, and no listing shows them.
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(runtime)) =
            (self.upload.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move { drop(upload.abort().await) });
        }
    }
}

#[cfg(test)]
impl CloudStore {
    pub(super) fn in_memory() -> Self {
        let store = Arc::new(object_store::memory::InMemory::new());
        Self {
            uploads: Arc::clone(&store) as _,
            store,
            root: Path::from("prefix"),
        }
    }
}
