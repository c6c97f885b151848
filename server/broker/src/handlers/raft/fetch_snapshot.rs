//! FetchSnapshot (59): a chunk of a metadata snapshot, for a replica whose log ends before the
//! leader's log start offset (KIP-630).

use std::{io::ErrorKind, sync::Arc};

use ottla_core::{limits::SNAPSHOT_PART_BYTES_MAX, quorum::ReplicaKey};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        FetchSnapshotRequest, FetchSnapshotResponse, fetch_snapshot_request,
        fetch_snapshot_response::{
            LeaderIdAndEpoch, NodeEndpoint, PartitionSnapshot, SnapshotId, TopicSnapshot,
        },
    },
};

use crate::{
    broker::Broker,
    context::RequestContext,
    quorum::{self, Quorum},
};

/// Returns a chunk of the snapshot, if this node leads the quorum in the requested epoch.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: FetchSnapshotRequest,
) -> FetchSnapshotResponse {
    let rejected = |code: ErrorCode| FetchSnapshotResponse {
        error_code: code as i16,
        ..Default::default()
    };
    let cluster_id = request.cluster_id.as_ref();
    if cluster_id.is_some_and(|id| *id != *broker.metadata.cache.cluster_id()) {
        return rejected(ErrorCode::InconsistentClusterId);
    }
    let Some(quorum) = broker.metadata.raft.quorum() else {
        return rejected(ErrorCode::InvalidRequest);
    };
    let mut topics = Vec::new();
    // Each chunk takes memory, so a repeated partition gets only one.
    let mut is_served = false;
    for topic in &request.topics {
        let mut partitions = Vec::new();
        for partition in &topic.partitions {
            let is_metadata = *topic.name == *broker.metadata.raft.log().name().topic;
            let mut result = if !is_metadata || partition.partition != 0 {
                failed(ErrorCode::UnknownTopicOrPartition)
            } else if std::mem::replace(&mut is_served, true) {
                failed(ErrorCode::InvalidRequest)
            } else {
                read_chunk(quorum, &request, partition).await
            };
            result.index = partition.partition;
            // Kafka's replicas ignore a response from another epoch.
            result.current_leader = current_leader(quorum);
            partitions.push(result);
        }
        topics.push(TopicSnapshot {
            name: topic.name.clone(),
            partitions,
            ..Default::default()
        });
    }
    let leader = quorum.leader().borrow().id.unwrap_or(-1);
    let leader = super::election::endpoint(broker, context, leader);
    let leader = leader.map(|(node_id, host, port)| NodeEndpoint {
        node_id,
        host,
        port,
        ..Default::default()
    });
    FetchSnapshotResponse {
        topics,
        node_endpoints: leader.into_iter().collect(),
        ..Default::default()
    }
}

async fn read_chunk<I: Io>(
    quorum: &Quorum<I>,
    request: &FetchSnapshotRequest,
    requested: &fetch_snapshot_request::PartitionSnapshot,
) -> PartitionSnapshot {
    let leader = *quorum.leader().borrow();
    let error = match requested.current_leader_epoch.cmp(&leader.epoch) {
        std::cmp::Ordering::Less => Some(ErrorCode::FencedLeaderEpoch),
        std::cmp::Ordering::Greater => Some(ErrorCode::UnknownLeaderEpoch),
        _ if !quorum.is_leader() => Some(ErrorCode::NotLeaderOrFollower),
        _ => None,
    };
    if let Some(code) = error {
        return failed(code);
    }
    // A snapshot fetch shows that the replica is alive, although it fetches no records meanwhile.
    quorum.on_replica_contact(ReplicaKey {
        id: request.replica_id,
        directory_id: requested.replica_directory_id,
    });
    let id = quorum::SnapshotId {
        end_offset: requested.snapshot_id.end_offset,
        epoch: requested.snapshot_id.epoch,
    };
    let Ok(position) = u64::try_from(requested.position) else {
        return failed(ErrorCode::PositionOutOfRange);
    };
    let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0);
    let max_bytes = max_bytes.clamp(1, SNAPSHOT_PART_BYTES_MAX);
    let read = quorum.read_snapshot(id, position, max_bytes);
    match read.await {
        Ok(chunk) if position >= chunk.size => failed(ErrorCode::PositionOutOfRange),
        Ok(chunk) => PartitionSnapshot {
            snapshot_id: SnapshotId {
                end_offset: id.end_offset,
                epoch: id.epoch,
                ..Default::default()
            },
            size: i64::try_from(chunk.size).unwrap_or(i64::MAX),
            position: requested.position,
            unaligned_records: chunk.bytes,
            ..Default::default()
        },
        Err(error) if error.kind() == ErrorKind::NotFound => failed(ErrorCode::SnapshotNotFound),
        Err(error) => {
            tracing::warn!(%error, "cannot read a metadata snapshot");
            failed(ErrorCode::KafkaStorageError)
        }
    }
}

fn current_leader<I: Io>(quorum: &Quorum<I>) -> LeaderIdAndEpoch {
    let leader = *quorum.leader().borrow();
    LeaderIdAndEpoch {
        leader_id: leader.id.unwrap_or(-1),
        leader_epoch: leader.epoch,
        ..Default::default()
    }
}

fn failed(code: ErrorCode) -> PartitionSnapshot {
    PartitionSnapshot {
        error_code: code as i16,
        // This id makes Kafka's replicas look for another snapshot. They crash on any other id that
        // differs from the requested one.
        snapshot_id: SnapshotId {
            end_offset: -1,
            epoch: -1,
            ..Default::default()
        },
        ..Default::default()
    }
}
