//! Downloads a metadata snapshot when the fetch offset is below the leader's log start (KIP-630).

use std::{mem, sync::PoisonError};

use bytes::Bytes;
use ottla_core::{
    limits::{REPLICA_RESPONSE_TIMEOUT, SNAPSHOT_PART_BYTES_MAX},
    partition::{Found, LeaderLog},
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
    fetcher::{FetchConnection, Fetcher},
    message::PartitionFetch,
};
use crate::metadata::SnapshotId;

/// The downloaded prefix of a snapshot.
pub(super) struct PartialSnapshot {
    id: SnapshotId,
    chunks: Vec<Bytes>,
    /// The number of bytes downloaded.
    position: i64,
}

impl<I: Io> Fetcher<I> {
    /// Stores the partial snapshot for the next attempt, and returns the previous one.
    pub(super) fn swap_partial_snapshot(
        &self,
        partial_snapshot: Option<PartialSnapshot>,
    ) -> Option<PartialSnapshot> {
        let mut stored = self
            .partial_snapshot
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        mem::replace(&mut stored, partial_snapshot)
    }

    /// Downloads a snapshot. The result restarts the log at the snapshot's end offset. `None` means
    /// that the fetch must be retried.
    pub(super) async fn download_snapshot(
        &self,
        connection: &FetchConnection<I>,
        entry: &PartitionFetch,
        id: SnapshotId,
    ) -> Option<LeaderLog> {
        let peer = connection.peer.as_ref()?;
        let metadata = &self.shared.metadata;
        let resumed = self
            .swap_partial_snapshot(None)
            .filter(|partial_snapshot| partial_snapshot.id == id);
        let (mut chunks, mut position) = resumed
            .map_or_else(Default::default, |partial_snapshot| {
                (partial_snapshot.chunks, partial_snapshot.position)
            });
        loop {
            let size = self.fetch_size.next(self.now(), PART_BYTES_MAX);
            let request = self.snapshot_request(entry, id, position, size.bytes);
            let result = peer.call::<FetchSnapshotRequest>(REPLICA_RESPONSE_TIMEOUT, |_| request);
            let result = result.await.map(|(_, response)| only_part(response));
            let got = result.as_ref().map(|part| {
                let part = part.as_ref();
                part.map_or(0, |part| part.unaligned_records.len())
            });
            self.fetch_size.on_response(self.now(), size, got);
            let Ok(part) = result else {
                // The connection failed, so the downloaded prefix is still valid.
                self.swap_partial_snapshot(Some(PartialSnapshot {
                    id,
                    chunks,
                    position,
                }));
                return None;
            };
            let part = part?;
            if part.error_code != ErrorCode::None as i16
                || part.position != position
                || part.unaligned_records.is_empty()
            {
                let code = ErrorCode::from(part.error_code);
                tracing::warn!(%code, position, "FetchSnapshot returned no usable data; retrying");
                return None;
            }
            metadata.on_controller_response(entry.fetch.epoch, None);
            position += i64::try_from(part.unaligned_records.len()).unwrap_or(i64::MAX);
            chunks.push(part.unaligned_records);
            if position >= part.size {
                break;
            }
        }
        let saved = metadata.install_snapshot(&self.shared.io, id, chunks).await;
        if let Err(error) = saved {
            tracing::error!(%error, "failed to store the downloaded metadata snapshot");
            return None;
        }
        Some(LeaderLog {
            log_start: id.end_offset,
            high_watermark: id.end_offset,
            found: Found::Snapshot,
        })
    }

    fn snapshot_request(
        &self,
        entry: &PartitionFetch,
        id: SnapshotId,
        position: i64,
        max_bytes: i32,
    ) -> FetchSnapshotRequest {
        let metadata = &self.shared.metadata;
        let partition = PartitionSnapshot {
            partition: entry.name.partition,
            current_leader_epoch: entry.fetch.epoch,
            snapshot_id: RequestedSnapshotId {
                end_offset: id.end_offset,
                epoch: id.epoch,
                ..Default::default()
            },
            position,
            replica_directory_id: metadata.replica_key().directory_id,
            ..Default::default()
        };
        FetchSnapshotRequest {
            cluster_id: Some(metadata.cluster_id().clone()),
            replica_id: metadata.node_id(),
            max_bytes,
            topics: vec![TopicSnapshot {
                name: Str::from(&*entry.name.topic),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        }
    }
}

const PART_BYTES_MAX: i32 = SNAPSHOT_PART_BYTES_MAX as i32;

fn only_part(response: FetchSnapshotResponse) -> Option<response::PartitionSnapshot> {
    let topic = response.topics.into_iter().next()?;
    topic.partitions.into_iter().next()
}
