//! Serves and downloads snapshots (KIP-630). A replica whose fetch offset is below the leader's log
//! start offset fetches the latest snapshot instead.

use std::{io, path::PathBuf};

use bytes::{Bytes, BytesMut};
use ottla_core::{
    limits::{REPLICA_RESPONSE_TIMEOUT, SNAPSHOT_PART_BYTES_MAX},
    partition::{Found, LeaderLog, ReplicaFetch},
    quorum::LogEnd,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        FetchSnapshotRequest, FetchSnapshotResponse,
        fetch_snapshot_request::{
            PartitionSnapshot, SnapshotId as RequestedSnapshotId, TopicSnapshot,
        },
        fetch_snapshot_response as response,
    },
};

use super::{
    METADATA_TOPIC, Quorum, SnapshotError, SnapshotId,
    fetcher::{Failure, LeaderConnection},
    snapshot::{SnapshotPart, check_snapshot, read_part, write_encoded},
};
use crate::buggify;

const PART_BYTES_MAX: i32 = SNAPSHOT_PART_BYTES_MAX as i32;

/// The downloaded prefix of a snapshot.
pub(super) struct PartialSnapshot {
    id: SnapshotId,
    /// Each node has its own encoding of a snapshot.
    leader: i32,
    chunks: Vec<Bytes>,
    /// The number of bytes downloaded.
    position: i64,
    is_complete: bool,
}

/// Why a downloaded snapshot cannot be installed.
#[derive(Debug, thiserror::Error)]
enum InstallError {
    /// It is corrupt or incomplete.
    #[error("the snapshot is damaged")]
    Damaged,
    /// It cannot be written.
    #[error(transparent)]
    Write(#[from] SnapshotError),
}

impl<I: Io> LeaderConnection<I> {
    /// Downloads the snapshot that ends at `end`. It is kept for the next call, because a snapshot
    /// is compared with the local log before it is installed.
    pub(super) async fn download_snapshot(
        &mut self,
        fetch: ReplicaFetch,
        end: LogEnd,
    ) -> Result<Bytes, Failure> {
        let downloaded = self.download_parts(fetch, snapshot_id(end)).await;
        let partial = downloaded.and_then(|()| self.partial_snapshot.take());
        let mut partial = partial.ok_or(Failure::Rejected(None))?;
        let mut whole = BytesMut::with_capacity(partial.chunks.iter().map(Bytes::len).sum());
        whole.extend(partial.chunks);
        let whole = whole.freeze();
        if check_snapshot(whole.clone()).is_none() {
            tracing::error!("the downloaded metadata snapshot is damaged; retrying");
            return Err(Failure::Rejected(None));
        }
        partial.chunks = vec![whole.clone()];
        self.partial_snapshot = Some(partial);
        Ok(whole)
    }

    /// Stores a downloaded snapshot. The result restarts the log at the snapshot's end offset.
    pub(super) async fn store_snapshot(&mut self, end: LogEnd, whole: Bytes) -> Option<LeaderLog> {
        if let Err(error) = self.quorum.install_snapshot(snapshot_id(end), whole).await {
            tracing::error!(%error, "failed to store the downloaded metadata snapshot");
            return None;
        }
        Some(LeaderLog {
            log_start: end.offset,
            high_watermark: end.offset,
            found: Found::Snapshot,
        })
    }

    /// `None` means that the fetch must be retried. The prefix also survives a cancelled call.
    async fn download_parts(&mut self, fetch: ReplicaFetch, id: SnapshotId) -> Option<()> {
        let quorum = self.quorum.clone();
        let peer = self.peer(fetch.leader).ok()?;
        let now = || quorum.shared.io.now().monotonic;
        let resumed = self
            .partial_snapshot
            .take()
            .filter(|it| (it.id, it.leader) == (id, fetch.leader));
        let partial = self
            .partial_snapshot
            .insert(resumed.unwrap_or(PartialSnapshot {
                id,
                leader: fetch.leader,
                chunks: Vec::new(),
                position: 0,
                is_complete: false,
            }));
        while !partial.is_complete {
            let (fetch_size, position) = (&self.fetch_size, partial.position);
            let size = fetch_size.next(
                now(),
                buggify::TINY_SNAPSHOT_CHUNK.choose(PART_BYTES_MAX, 100),
            );
            let request = quorum.snapshot_request(fetch.epoch, id, position, size.bytes);
            let call = peer.call::<FetchSnapshotRequest>(REPLICA_RESPONSE_TIMEOUT, |_| request);
            let result = call.await.map(|(_, response)| only_part(response));
            let parts = result.as_ref().map(|part| part.iter());
            let got = parts.map(|parts| parts.map(|it| it.unaligned_records.len()).sum());
            fetch_size.on_response(now(), size, got);
            let Ok(part) = result else {
                self.disconnect();
                return None;
            };
            let part = part?;
            if part.error_code != ErrorCode::None as i16
                || part.position != position
                || part.unaligned_records.is_empty()
            {
                let code = ErrorCode::from(part.error_code);
                tracing::warn!(%code, position, "FetchSnapshot returned no usable data; retrying");
                self.partial_snapshot = None;
                return None;
            }
            quorum.on_leader_response(fetch.epoch, None);
            partial.position += i64::try_from(part.unaligned_records.len()).unwrap_or(i64::MAX);
            partial.chunks.push(part.unaligned_records);
            partial.is_complete = partial.position >= part.size;
        }
        Some(())
    }
}

pub(super) fn snapshot_id(end: LogEnd) -> SnapshotId {
    SnapshotId {
        end_offset: end.offset,
        epoch: end.epoch,
    }
}

impl<I: Io> Quorum<I> {
    pub(super) fn snapshot_path(&self, id: SnapshotId) -> PathBuf {
        self.settings().path.with_file_name(id.file_name())
    }

    /// Reads up to `max_bytes` of a local snapshot.
    pub(crate) async fn read_snapshot(
        &self,
        id: SnapshotId,
        position: u64,
        max_bytes: usize,
    ) -> io::Result<SnapshotPart> {
        let path = self.snapshot_path(id);
        read_part(self.shared.io.disk(), &path, position, max_bytes).await
    }

    /// Validates and stores a downloaded snapshot. Afterwards the log may restart at its end.
    async fn install_snapshot(&self, id: SnapshotId, whole: Bytes) -> Result<(), InstallError> {
        let voters = check_snapshot(whole.clone()).ok_or(InstallError::Damaged)?;
        let path = self.snapshot_path(id);
        write_encoded(self.shared.io.disk(), &path, vec![whole]).await?;
        self.on_log_reset(id.end_offset, voters);
        self.on_snapshot(id);
        Ok(())
    }

    fn snapshot_request(
        &self,
        current_leader_epoch: i32,
        id: SnapshotId,
        position: i64,
        max_bytes: i32,
    ) -> FetchSnapshotRequest {
        let settings = self.settings();
        let partition = PartitionSnapshot {
            partition: 0,
            current_leader_epoch,
            snapshot_id: RequestedSnapshotId {
                end_offset: id.end_offset,
                epoch: id.epoch,
                ..Default::default()
            },
            position,
            replica_directory_id: settings.me.directory_id,
            ..Default::default()
        };
        FetchSnapshotRequest {
            cluster_id: Some(settings.cluster_id.clone()),
            replica_id: settings.me.id,
            max_bytes,
            topics: vec![TopicSnapshot {
                name: Str::from_static(METADATA_TOPIC),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        }
    }
}

fn only_part(response: FetchSnapshotResponse) -> Option<response::PartitionSnapshot> {
    let topic = response.topics.into_iter().next()?;
    topic.partitions.into_iter().next()
}
