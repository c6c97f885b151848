//! FetchSnapshot (59): a part of a snapshot of the metadata, for a node whose log ends before this
//! one's begins (KIP-630).

use std::{io::ErrorKind, sync::Arc};

use ottla_core::{limits::SNAPSHOT_PART_BYTES_MAX, quorum::ReplicaKey};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        FetchSnapshotRequest, FetchSnapshotResponse, fetch_snapshot_request as asked,
        fetch_snapshot_response::{
            LeaderIdAndEpoch, NodeEndpoint, PartitionSnapshot, SnapshotId, TopicSnapshot,
        },
    },
};

use crate::{broker::Broker, context::RequestContext, metadata, quorum::Quorum};

/// Answers a request.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: FetchSnapshotRequest,
) -> FetchSnapshotResponse {
    let refused = |code: ErrorCode| FetchSnapshotResponse {
        error_code: code as i16,
        ..Default::default()
    };
    let cluster_id = request.cluster_id.as_ref();
    if cluster_id.is_some_and(|id| *id != *broker.metadata.cluster_id()) {
        return refused(ErrorCode::InconsistentClusterId);
    }
    let Some(quorum) = broker.metadata.quorum() else {
        return refused(ErrorCode::InvalidRequest);
    };
    let mut topics = Vec::new();
    // Each part takes memory: who names the one partition many times gets it once.
    let mut is_given = false;
    for topic in &request.topics {
        let mut partitions = Vec::new();
        for partition in &topic.partitions {
            let is_metadata = *topic.name == *broker.metadata.log().name().topic;
            let mut given = if !is_metadata || partition.partition != 0 {
                failed(ErrorCode::UnknownTopicOrPartition)
            } else if std::mem::replace(&mut is_given, true) {
                failed(ErrorCode::InvalidRequest)
            } else {
                part(broker, quorum, &request, partition).await
            };
            given.index = partition.partition;
            // Kafka's replicas leave out what is not of the epoch that they know.
            given.current_leader = current_leader(quorum);
            partitions.push(given);
        }
        topics.push(TopicSnapshot {
            name: topic.name.clone(),
            partitions,
            ..Default::default()
        });
    }
    let leader = quorum.leader().borrow().id.unwrap_or(-1);
    let leader = super::quorum::endpoint(broker, context, leader);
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

async fn part<I: Io>(
    broker: &Arc<Broker<I>>,
    quorum: &Quorum<I>,
    request: &FetchSnapshotRequest,
    asked: &asked::PartitionSnapshot,
) -> PartitionSnapshot {
    let leader = *quorum.leader().borrow();
    let wrong = match asked.current_leader_epoch.cmp(&leader.epoch) {
        std::cmp::Ordering::Less => Some(ErrorCode::FencedLeaderEpoch),
        std::cmp::Ordering::Greater => Some(ErrorCode::UnknownLeaderEpoch),
        _ if !quorum.is_leader() => Some(ErrorCode::NotLeaderOrFollower),
        _ => None,
    };
    if let Some(code) = wrong {
        return failed(code);
    }
    // Whoever copies a snapshot is there, though it asks for no records meanwhile.
    quorum.on_replica_contact(ReplicaKey {
        id: request.replica_id,
        directory_id: asked.replica_directory_id,
    });
    let id = metadata::SnapshotId {
        end_offset: asked.snapshot_id.end_offset,
        epoch: asked.snapshot_id.epoch,
    };
    let Ok(position) = u64::try_from(asked.position) else {
        return failed(ErrorCode::PositionOutOfRange);
    };
    let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0);
    let max_bytes = max_bytes.clamp(1, SNAPSHOT_PART_BYTES_MAX);
    let read = broker
        .metadata
        .read_snapshot(&broker.io, id, position, max_bytes);
    match read.await {
        Ok(part) if position >= part.size => failed(ErrorCode::PositionOutOfRange),
        Ok(part) => PartitionSnapshot {
            snapshot_id: SnapshotId {
                end_offset: id.end_offset,
                epoch: id.epoch,
                ..Default::default()
            },
            size: i64::try_from(part.size).unwrap_or(i64::MAX),
            position: asked.position,
            unaligned_records: part.bytes,
            ..Default::default()
        },
        Err(error) if error.kind() == ErrorKind::NotFound => failed(ErrorCode::SnapshotNotFound),
        Err(error) => {
            tracing::warn!(%error, "a snapshot of the metadata cannot be read");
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
        // By this Kafka's replicas ask for another one. Those that are told any other snapshot than
        // they asked for end.
        snapshot_id: SnapshotId {
            end_offset: -1,
            epoch: -1,
            ..Default::default()
        },
        ..Default::default()
    }
}
