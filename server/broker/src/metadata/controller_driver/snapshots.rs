//! Writes snapshots of the image, and deletes the snapshots and log records that they replace.

use std::path::PathBuf;

use ottla_core::{controller::Input, marks};
use ottla_io::{Disk, Io, Task};

use super::{DriveError, Driver};
use crate::{
    quorum::{
        SnapshotContents, SnapshotError, SnapshotId, list_snapshots, quorum_records, write_snapshot,
    },
    storage::PartitionHandle,
};

/// The latest snapshot is kept, and the previous one in case the latest is corrupt.
const SNAPSHOTS_KEPT: usize = 2;

/// A snapshot write in progress.
pub(super) type SnapshotTask = Task<Result<SnapshotId, SnapshotError>>;

impl<I: Io> Driver<I> {
    pub(super) fn start_snapshot(&mut self, end_offset: i64) {
        // The image has nothing of an open metadata transaction, so a snapshot would lose it.
        let is_open = self.publisher.transactions.open_since().is_some();
        let Some(epoch) = self.metadata.raft.log().epoch_of(end_offset - 1) else {
            return;
        };
        // If the log is unwritable, a restart would find a gap between the log and the snapshot.
        // Above its high watermark, the log may also have records of another epoch.
        let is_ahead = end_offset > self.metadata.raft.log().high_watermark();
        if self.snapshot.is_some() || is_open || is_ahead {
            return;
        }
        let id = SnapshotId { end_offset, epoch };
        let contents = {
            let image = self.metadata.cache.image();
            SnapshotContents {
                last_contained_timestamp: self.last_timestamp,
                quorum: quorum_records(self.metadata.raft.voters_at(end_offset).as_deref()),
                records: image.to_records(),
                metadata_version: image.metadata_version(),
            }
        };
        let (io, path) = (self.io.clone(), self.dir.join(id.file_name()));
        self.snapshot = Some(self.io.spawn("metadata-snapshot", async move {
            let now = io.now().wall.0;
            write_snapshot(io.disk(), &path, &contents, id.epoch, now).await?;
            Ok(id)
        }));
    }

    /// Handles the end of a snapshot write. A failure only slows the next startup, and is retried
    /// later.
    pub(super) async fn snapshot_done(
        &mut self,
        outcome: Option<Result<SnapshotId, SnapshotError>>,
    ) -> Result<(), DriveError> {
        self.snapshot = None;
        match outcome {
            Some(Ok(id)) => {
                if let Some(quorum) = self.metadata.raft.quorum() {
                    quorum.on_snapshot(id);
                }
                marks::METADATA_SNAPSHOT_MADE.reach();
                self.step(Input::SnapshotTaken {
                    end_offset: id.end_offset,
                })?;
                clean(
                    self.io.clone(),
                    self.dir.clone(),
                    self.metadata.raft.log().clone(),
                )
                .await;
            }
            Some(Err(error)) => tracing::error!(%error, "a metadata snapshot cannot be written"),
            None => tracing::error!("the metadata snapshot task was aborted"),
        }
        Ok(())
    }
}

/// Completes when the snapshot write ends; never if there is none. `None` means that its task was
/// aborted.
pub(super) async fn snapshot_finished(
    snapshot: &mut Option<SnapshotTask>,
) -> Option<Result<SnapshotId, SnapshotError>> {
    match snapshot {
        Some(task) => task.await.ok(),
        None => std::future::pending().await,
    }
}

/// Deletes old snapshots, and the log prefix that no retained snapshot needs.
async fn clean<I: Io>(io: I, dir: PathBuf, log: PartitionHandle<I>) {
    let snapshots = match list_snapshots(io.disk(), &dir).await {
        Ok(snapshots) => snapshots,
        Err(error) => {
            tracing::warn!(%error, "the metadata snapshots cannot be listed");
            return;
        }
    };
    let Some(kept_from) = snapshots.len().checked_sub(SNAPSHOTS_KEPT) else {
        return;
    };
    let oldest = snapshots[kept_from].end_offset;
    if oldest > log.log_start()
        && let Err(error) = log.delete_records(oldest).await
    {
        tracing::warn!(%error, "cannot advance the metadata log start offset");
        return;
    }
    for id in &snapshots[..kept_from] {
        let path = dir.join(id.file_name());
        if let Err(error) = io.disk().remove_file(&path).await {
            tracing::warn!(path = %path.display(), %error, "an old snapshot cannot be removed");
        }
    }
}
