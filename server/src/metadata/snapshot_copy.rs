//! Serves and installs snapshots (KIP-630). A replica whose fetch offset is below the leader's log
//! start offset fetches the latest snapshot instead.

use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use ottla_io::Io;

use super::{
    METADATA_PARTITION_DIR, Metadata, SnapshotError, SnapshotId,
    load::check_snapshot,
    snapshot::{SnapshotPart, read_part, write_encoded},
};

/// Why a fetched snapshot cannot be installed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    /// It is corrupt or incomplete.
    #[error("the snapshot is damaged")]
    Damaged,
    /// It cannot be written.
    #[error(transparent)]
    Write(#[from] SnapshotError),
}

impl<I: Io> Metadata<I> {
    fn snapshot_path(&self, id: SnapshotId) -> PathBuf {
        let dir = self
            .settings()
            .metadata_log_dir
            .join(METADATA_PARTITION_DIR);
        dir.join(id.file_name())
    }

    /// Reads up to `max_bytes` of a local snapshot.
    pub(crate) async fn read_snapshot(
        &self,
        io: &I,
        id: SnapshotId,
        position: u64,
        max_bytes: usize,
    ) -> std::io::Result<SnapshotPart> {
        read_part(io.disk(), &self.snapshot_path(id), position, max_bytes).await
    }

    /// Validates and stores a snapshot fetched from the leader. Afterwards the log may restart at
    /// its end offset.
    pub(crate) async fn install_snapshot(
        &self,
        io: &I,
        id: SnapshotId,
        chunks: Vec<Bytes>,
    ) -> Result<(), CopyError> {
        let mut whole = BytesMut::with_capacity(chunks.iter().map(Bytes::len).sum());
        chunks
            .iter()
            .for_each(|chunk| whole.extend_from_slice(chunk));
        let whole = whole.freeze();
        let voters = check_snapshot(whole.clone()).ok_or(CopyError::Damaged)?;
        write_encoded(io.disk(), &self.snapshot_path(id), vec![whole]).await?;
        if let Some(quorum) = self.quorum() {
            quorum.on_log_reset(id.end_offset, voters);
            quorum.on_snapshot(id);
        }
        Ok(())
    }
}
