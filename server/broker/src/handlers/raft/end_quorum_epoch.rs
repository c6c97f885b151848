//! EndQuorumEpoch (54).

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::{
    Uuid,
    messages::{EndQuorumEpochRequest, EndQuorumEpochResponse, end_quorum_epoch_response as ended},
};

use super::election::{TOPIC, epoch_error_code, validate_and_submit};
use crate::{broker::Broker, context::RequestContext, quorum::read_end};

/// Handles EndQuorumEpoch: a leader's resignation.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: EndQuorumEpochRequest,
) -> EndQuorumEpochResponse {
    if let Some(quorum) = broker.metadata.raft.quorum()
        && !quorum.has_disk_space().await
    {
        // This node is low on disk space too, and a leader that cannot write is better than none.
        return EndQuorumEpochResponse::default();
    }
    let any_voter = (-1, Uuid::ZERO);
    match validate_and_submit(
        broker,
        request.cluster_id.as_ref(),
        any_voter,
        read_end(&request),
    )
    .await
    {
        Ok((epoch, response)) => EndQuorumEpochResponse {
            topics: vec![ended::TopicData {
                topic_name: TOPIC,
                partitions: vec![ended::PartitionData {
                    error_code: epoch_error_code(epoch, &response),
                    leader_id: response.leader.unwrap_or(-1),
                    leader_epoch: response.epoch,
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
