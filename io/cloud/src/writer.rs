//! Uploads an object.

use std::{io::Result, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use object_store::{MultipartUpload, ObjectStoreExt as _, path::Path};
use ottla_objects::ObjectWriter;
use tokio::task::JoinSet;

use crate::{client::PART_BYTES, error::convert};

/// Writes a small object with one request, and a large one in parts.
pub(crate) struct Writer {
    store: Arc<dyn object_store::ObjectStore>,
    path: Path,
    pieces: Vec<Bytes>,
    upload: Option<Box<dyn MultipartUpload>>,
    parts: JoinSet<object_store::Result<()>>,
    /// How many parts may still be in flight when a write returns.
    background_parts: usize,
}

impl Writer {
    pub(crate) fn new(
        store: Arc<dyn object_store::ObjectStore>,
        path: Path,
        background_parts: usize,
    ) -> Self {
        Self {
            store,
            path,
            pieces: Vec::new(),
            upload: None,
            parts: JoinSet::new(),
            background_parts,
        }
    }

    /// Sends the pieces as a part, and waits until at most `in_flight` parts are incomplete.
    async fn put_part(&mut self, in_flight: usize) -> object_store::Result<()> {
        let part = self.pieces.drain(..).collect();
        let upload = match self.upload.take() {
            Some(upload) => upload,
            None => self.store.put_multipart(&self.path).await?,
        };
        self.parts.spawn(self.upload.insert(upload).put_part(part));
        while self.parts.len() > in_flight
            && let Some(sent) = self.parts.join_next().await
        {
            sent??;
        }
        Ok(())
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
                self.put_part(self.background_parts)
                    .await
                    .map_err(convert)?;
            }
        })
    }

    fn finish(mut self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            if self.upload.is_some() {
                self.put_part(0).await.map_err(convert)?;
            }
            let Some(upload) = &mut self.upload else {
                let put = self.store.put(&self.path, self.pieces.drain(..).collect());
                return put.await.map(drop).map_err(convert);
            };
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
