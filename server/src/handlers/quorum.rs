//! Vote (52), BeginQuorumEpoch (53) and EndQuorumEpoch (54): what the members of the metadata
//! quorum ask one another.

use std::sync::Arc;

use ottla_core::{
    limits::EPOCH_LEAP_MAX,
    quorum::{ElectionResponse, ReplicaKey, Request},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        BeginQuorumEpochRequest, BeginQuorumEpochResponse, EndQuorumEpochRequest,
        EndQuorumEpochResponse, VoteRequest, VoteResponse,
        begin_quorum_epoch_request::LeaderEndpoint, begin_quorum_epoch_response as begun,
        end_quorum_epoch_response as ended, vote_response as voted,
    },
};

use crate::{
    broker::Broker,
    context::RequestContext,
    quorum::{Quorum, read_begin, read_end, read_vote},
};

/// The one topic that has a quorum.
const TOPIC: Str = Str::from_static("__cluster_metadata");

/// Answers Vote.
pub async fn vote<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: VoteRequest,
) -> VoteResponse {
    let mut asked = request.topics.iter().flat_map(|topic| &topic.partitions);
    let directory_id = asked.next().map_or(Uuid::ZERO, |p| p.voter_directory_id);
    let voter = (request.voter_id, directory_id);
    let partition = match ask(
        broker,
        request.cluster_id.as_ref(),
        voter,
        read_vote(&request),
    )
    .await
    {
        Ok((epoch, answer)) => voted::PartitionData {
            error_code: match answer.epoch > epoch {
                true => ErrorCode::FencedLeaderEpoch as i16,
                false => ErrorCode::None as i16,
            },
            leader_id: answer.leader.unwrap_or(-1),
            leader_epoch: answer.epoch,
            vote_granted: answer.accepted,
            ..Default::default()
        },
        Err(code @ ErrorCode::InvalidVoterKey) => voted::PartitionData {
            error_code: code as i16,
            leader_id: -1,
            ..Default::default()
        },
        Err(code) => {
            return VoteResponse {
                error_code: code as i16,
                ..Default::default()
            };
        }
    };
    let leader = endpoint(broker, context, partition.leader_id);
    let leader = leader.map(|(node_id, host, port)| voted::NodeEndpoint {
        node_id,
        host,
        port,
        ..Default::default()
    });
    VoteResponse {
        topics: vec![voted::TopicData {
            topic_name: TOPIC,
            partitions: vec![partition],
            ..Default::default()
        }],
        node_endpoints: leader.into_iter().collect(),
        ..Default::default()
    }
}

/// Answers BeginQuorumEpoch.
pub async fn begin_epoch<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: BeginQuorumEpochRequest,
) -> BeginQuorumEpochResponse {
    let mut told = request.topics.iter().flat_map(|topic| &topic.partitions);
    let directory_id = told.next().map_or(Uuid::ZERO, |p| p.voter_directory_id);
    let voter = (request.voter_id, directory_id);
    let cluster_id = request.cluster_id.as_ref();
    let admitted = admit(broker, cluster_id, voter, read_begin(&request));
    if let Ok((quorum, Request::BeginEpoch { epoch, leader })) = &admitted
        && let Some(endpoint) = leader_endpoint(quorum, &request)
        && (0..=EPOCH_LEAP_MAX).contains(&epoch.saturating_sub(quorum.leader().borrow().epoch))
    {
        // It may have moved since this node's log ends.
        quorum.cache_leader_address(*leader, &endpoint.host, endpoint.port);
    }
    let answered = match admitted {
        Ok((quorum, request)) => put(quorum, request).await,
        Err(code) => Err(code),
    };
    let partition = match answered {
        Ok((epoch, answer)) => begun::PartitionData {
            error_code: code(epoch, &answer),
            leader_id: answer.leader.unwrap_or(-1),
            leader_epoch: answer.epoch,
            ..Default::default()
        },
        Err(code @ ErrorCode::InvalidVoterKey) => begun::PartitionData {
            error_code: code as i16,
            leader_id: -1,
            ..Default::default()
        },
        Err(code) => {
            return BeginQuorumEpochResponse {
                error_code: code as i16,
                ..Default::default()
            };
        }
    };
    let leader = endpoint(broker, context, partition.leader_id);
    let leader = leader.map(|(node_id, host, port)| begun::NodeEndpoint {
        node_id,
        host,
        port,
        ..Default::default()
    });
    BeginQuorumEpochResponse {
        topics: vec![begun::TopicData {
            topic_name: TOPIC,
            partitions: vec![partition],
            ..Default::default()
        }],
        node_endpoints: leader.into_iter().collect(),
        ..Default::default()
    }
}

/// Where this node reaches the new leader: it may have listeners of several kinds.
fn leader_endpoint<'a, I: Io>(
    quorum: &Quorum<I>,
    request: &'a BeginQuorumEpochRequest,
) -> Option<&'a LeaderEndpoint> {
    let listener = &quorum.settings().endpoint.name;
    let mut all = request.leader_endpoints.iter();
    let named = all.find(|endpoint| endpoint.name == **listener);
    named.or(request.leader_endpoints.first())
}

/// Answers EndQuorumEpoch.
pub async fn end_epoch<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: EndQuorumEpochRequest,
) -> EndQuorumEpochResponse {
    if let Some(quorum) = broker.metadata.quorum()
        && !quorum.has_disk_space().await
    {
        // A leader that cannot write either is better than none.
        return EndQuorumEpochResponse::default();
    }
    let anybody = (-1, Uuid::ZERO);
    match ask(
        broker,
        request.cluster_id.as_ref(),
        anybody,
        read_end(&request),
    )
    .await
    {
        Ok((epoch, answer)) => EndQuorumEpochResponse {
            topics: vec![ended::TopicData {
                topic_name: TOPIC,
                partitions: vec![ended::PartitionData {
                    error_code: code(epoch, &answer),
                    leader_id: answer.leader.unwrap_or(-1),
                    leader_epoch: answer.epoch,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        },
        Err(code) => EndQuorumEpochResponse {
            error_code: code as i16,
            ..Default::default()
        },
    }
}

/// Where a leader is that an answer names: Kafka's controllers follow none of whom they do not know
/// that. Since version 1.
pub(super) fn endpoint<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    leader: i32,
) -> Option<(i32, Str, u16)> {
    let quorum = broker.metadata.quorum()?;
    let (host, port) = quorum.address_of(leader)?;
    (context.api_version >= 1).then(|| (leader, Str::from(host), port))
}

/// Puts a request to this node's part in the quorum, if it is for that; with the epoch that it was
/// about.
async fn ask<I: Io>(
    broker: &Arc<Broker<I>>,
    cluster_id: Option<&Str>,
    voter: (i32, Uuid),
    request: Option<Request>,
) -> Result<(i32, ElectionResponse), ErrorCode> {
    let (quorum, request) = admit(broker, cluster_id, voter, request)?;
    put(quorum, request).await
}

async fn put<I: Io>(quorum: &Quorum<I>, request: Request) -> Result<(i32, ElectionResponse), ErrorCode> {
    let epoch = request.epoch();
    let answer = quorum.handle_request(request).await;
    Ok((epoch, answer.ok_or(ErrorCode::BrokerNotAvailable)?))
}

/// Whether a request is one that this node's part in the quorum may hear of. Another cluster's
/// controllers may take this node for one of theirs.
fn admit<'a, I: Io>(
    broker: &'a Broker<I>,
    cluster_id: Option<&Str>,
    (id, directory_id): (i32, Uuid),
    request: Option<Request>,
) -> Result<(&'a Quorum<I>, Request), ErrorCode> {
    let is_other = |id: &&Str| **id != *broker.metadata.cluster_id();
    if cluster_id.filter(is_other).is_some() {
        return Err(ErrorCode::InconsistentClusterId);
    }
    let request = request.ok_or(ErrorCode::InvalidRequest)?;
    let quorum = broker.metadata.quorum().ok_or(ErrorCode::InvalidRequest)?;
    if !quorum.is_addressee(ReplicaKey { id, directory_id }) {
        return Err(ErrorCode::InvalidVoterKey);
    }
    if quorum.names_unknown_leader(&request) {
        return Err(ErrorCode::InconsistentVoterSet);
    }
    Ok((quorum, request))
}

fn code(epoch: i32, answer: &ElectionResponse) -> i16 {
    let code = match answer.accepted {
        true => ErrorCode::None,
        false if answer.epoch > epoch => ErrorCode::FencedLeaderEpoch,
        false => ErrorCode::InvalidRequest,
    };
    code as i16
}
