//! Vote (52).

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{VoteRequest, VoteResponse, vote_response as voted},
};

use super::election::{TOPIC, endpoint, validate_and_submit};
use crate::{broker::Broker, context::RequestContext, quorum::read_vote};

/// Handles Vote: a candidate's request for a vote or a pre-vote.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: VoteRequest,
) -> VoteResponse {
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let directory_id = partitions
        .next()
        .map_or(Uuid::ZERO, |p| p.voter_directory_id);
    let voter = (request.voter_id, directory_id);
    let partition = match validate_and_submit(
        broker,
        request.cluster_id.as_ref(),
        voter,
        read_vote(&request),
    )
    .await
    {
        Ok((epoch, response)) => voted::PartitionData {
            error_code: match response.epoch > epoch {
                true => ErrorCode::FencedLeaderEpoch as i16,
                false => ErrorCode::None as i16,
            },
            leader_id: response.leader.unwrap_or(-1),
            leader_epoch: response.epoch,
            vote_granted: response.accepted,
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
