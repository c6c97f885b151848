//! DescribeQuorum (55): the metadata quorum's leader and each replica's progress (KIP-836).

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        DescribeQuorumRequest, DescribeQuorumResponse,
        describe_quorum_response::{Listener, Node, PartitionData, ReplicaState, TopicData},
    },
};

use crate::{
    broker::Broker,
    context::RequestContext,
    quorum::{Quorum, Voter},
};

/// The only topic with a quorum.
const TOPIC: &str = "__cluster_metadata";

/// Describes the quorum. Only the leader knows the replicas' progress.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let is_metadata_partition = match request.topics.as_slice() {
        [topic] => {
            topic.topic_name == *TOPIC
                && matches!(topic.partitions.as_slice(), [p] if p.partition_index == 0)
        }
        _ => false,
    };
    if !is_metadata_partition {
        return unknown_partitions(&request);
    }
    if broker
        .metadata
        .raft
        .quorum()
        .is_some_and(|quorum| !quorum.is_leader())
    {
        return DescribeQuorumResponse {
            error_code: ErrorCode::NotLeaderOrFollower as i16,
            ..Default::default()
        };
    }
    let partition = quorum(broker, context.api_version);
    DescribeQuorumResponse {
        topics: vec![TopicData {
            topic_name: Str::from_static(TOPIC),
            partitions: vec![partition],
            ..Default::default()
        }],
        nodes: if context.api_version >= 2 {
            nodes(broker)
        } else {
            Vec::new()
        },
        ..Default::default()
    }
}

fn quorum<I: Io>(broker: &Arc<Broker<I>>, version: i16) -> PartitionData {
    let metadata = &broker.metadata;
    let now = broker.io.now().wall.0;
    let offsets = metadata.raft.log().offsets();
    let mut leader = ReplicaState {
        replica_id: metadata.cache.node_id(),
        log_end_offset: offsets.log_end,
        last_fetch_timestamp: now,
        last_caught_up_timestamp: now,
        ..Default::default()
    };
    // A static quorum does not know its members' directories.
    let is_dynamic = metadata.raft.voters().is_some();
    if version >= 2 && is_dynamic {
        leader.replica_directory_id = metadata.raft.directory_id();
    }
    let voters = metadata
        .raft
        .quorum()
        .map(Quorum::voters)
        .unwrap_or_default();
    let (mut current_voters, mut observers) = (vec![leader], Vec::new());
    for replica in metadata
        .raft
        .quorum()
        .map(Quorum::replica_progress)
        .unwrap_or_default()
    {
        let is_voter = voters.member(replica.key).is_some();
        let state = ReplicaState {
            replica_id: replica.key.id,
            replica_directory_id: match version {
                2.. if is_dynamic || !is_voter => replica.key.directory_id,
                _ => Uuid::ZERO,
            },
            log_end_offset: replica.log_end,
            last_fetch_timestamp: replica.last_fetch_ms,
            last_caught_up_timestamp: replica.last_caught_up_ms,
            ..Default::default()
        };
        let side = if is_voter {
            &mut current_voters
        } else {
            &mut observers
        };
        side.push(state);
    }
    // Also list the voters that have not fetched from this leader yet.
    for key in voters.keys() {
        if current_voters
            .iter()
            .all(|known| known.replica_id != key.id)
        {
            current_voters.push(ReplicaState {
                replica_id: key.id,
                replica_directory_id: match version {
                    2.. => key.directory_id,
                    _ => Uuid::ZERO,
                },
                log_end_offset: -1,
                last_fetch_timestamp: -1,
                last_caught_up_timestamp: -1,
                ..Default::default()
            });
        }
    }
    current_voters.sort_by_key(|voter| voter.replica_id);
    PartitionData {
        leader_id: metadata.cache.node_id(),
        leader_epoch: metadata.raft.leader_epoch(),
        high_watermark: offsets.high_watermark,
        current_voters,
        observers,
        ..Default::default()
    }
}

fn nodes<I: Io>(broker: &Arc<Broker<I>>) -> Vec<Node> {
    if let Some(quorum) = broker.metadata.raft.quorum() {
        let node = |voter: &Voter| Node {
            node_id: voter.key.id,
            listeners: vec![Listener {
                name: Str::from(&voter.endpoint.name),
                host: Str::from(&voter.endpoint.host),
                port: voter.endpoint.port,
                ..Default::default()
            }],
            ..Default::default()
        };
        return quorum.voters().iter().map(node).collect();
    }
    let endpoint = &broker.metadata.cache.settings().controller;
    let voters = broker.metadata.raft.voters();
    let listeners = match voters.as_ref().and_then(|voters| voters.voters.first()) {
        Some(voter) => voter
            .endpoints
            .iter()
            .map(|e| Listener {
                name: e.name.clone(),
                host: e.host.clone(),
                port: e.port,
                ..Default::default()
            })
            .collect(),
        None => vec![Listener {
            name: Str::from(&endpoint.name),
            host: Str::from(&endpoint.host),
            port: endpoint.port,
            ..Default::default()
        }],
    };
    vec![Node {
        node_id: broker.metadata.cache.node_id(),
        listeners,
        ..Default::default()
    }]
}

fn unknown_partitions(request: &DescribeQuorumRequest) -> DescribeQuorumResponse {
    let topics = request.topics.iter().map(|topic| TopicData {
        topic_name: topic.topic_name.clone(),
        partitions: topic
            .partitions
            .iter()
            .map(|partition| PartitionData {
                partition_index: partition.partition_index,
                error_code: ErrorCode::UnknownTopicOrPartition as i16,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    });
    DescribeQuorumResponse {
        topics: topics.collect(),
        ..Default::default()
    }
}
