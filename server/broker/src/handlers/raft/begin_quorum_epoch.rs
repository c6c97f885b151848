//! BeginQuorumEpoch (53).

use std::sync::Arc;

use ottla_core::{
    limits::EPOCH_JUMP_MAX,
    quorum::{ElectionResponse, Request},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        BeginQuorumEpochRequest, BeginQuorumEpochResponse,
        begin_quorum_epoch_request::LeaderEndpoint, begin_quorum_epoch_response as begun,
    },
};

use super::election::{TOPIC, endpoint, epoch_error_code, submit, validate};
use crate::{
    broker::Broker,
    context::RequestContext,
    quorum::{Quorum, read_begin},
};

/// Handles BeginQuorumEpoch: a new leader's announcement.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: BeginQuorumEpochRequest,
) -> BeginQuorumEpochResponse {
    let partition = match announce(broker, context, &request).await {
        Ok((epoch, response)) => begun::PartitionData {
            error_code: epoch_error_code(epoch, &response),
            leader_id: response.leader.unwrap_or(-1),
            leader_epoch: response.epoch,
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

/// Passes the announcement to the quorum. Returns its epoch and the response.
async fn announce<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &BeginQuorumEpochRequest,
) -> Result<(i32, ElectionResponse), ErrorCode> {
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let directory_id = partitions
        .next()
        .map_or(Uuid::ZERO, |p| p.voter_directory_id);
    let voter = (request.voter_id, directory_id);
    let cluster_id = request.cluster_id.as_ref();
    let peer = broker.standing(context);
    if let Some(quorum) = broker.metadata.raft.quorum()
        && quorum.believes(peer)
        && cluster_id == Some(&quorum.settings().cluster_id)
        && let Some(endpoint) = leader_endpoint(quorum, request)
    {
        quorum.check_rival((endpoint.host.as_str().to_owned(), endpoint.port));
    }
    let (quorum, begin) = validate(broker, cluster_id, voter, read_begin(request))?;
    if let Request::BeginEpoch { epoch, leader } = begin {
        if !quorum.believes(peer) {
            if !Box::pin(quorum.confirm_leader(epoch, leader)).await {
                return Err(ErrorCode::BrokerNotAvailable);
            }
        } else if let Some(endpoint) = leader_endpoint(quorum, request)
            && (0..=EPOCH_JUMP_MAX).contains(&epoch.saturating_sub(quorum.leader().borrow().epoch))
        {
            // The leader's address may be newer than the voter set in this node's log.
            quorum.cache_leader_address(leader, &endpoint.host, endpoint.port);
        }
    }
    submit(quorum, begin).await
}

/// The new leader's endpoint for this node's controller listener, or else its first.
fn leader_endpoint<'a, I: Io>(
    quorum: &Quorum<I>,
    request: &'a BeginQuorumEpochRequest,
) -> Option<&'a LeaderEndpoint> {
    let listener = &quorum.settings().endpoint.name;
    let mut all = request.leader_endpoints.iter();
    let named = all.find(|endpoint| endpoint.name == **listener);
    named.or(request.leader_endpoints.first())
}
