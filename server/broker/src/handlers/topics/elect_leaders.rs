//! ElectLeaders (43).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{
        ElectLeadersRequest, ElectLeadersResponse,
        elect_leaders_request::TopicPartitions,
        elect_leaders_response::{PartitionResult, ReplicaElectionResult},
    },
};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Handles ElectLeaders by sending it to the controller.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let requested = request.topic_partitions.clone().unwrap_or_default();
    let request = Request::ElectLeaders(request);
    let response = match broker.metadata.controller.submit_local(request).await {
        Ok(Response::ElectLeaders(response)) => response,
        outcome => no_election(requested, controller_error(&outcome)),
    };
    in_version(response, context.api_version)
}

/// The response when the whole request was rejected: the same error for each partition.
fn no_election(
    requested: Vec<TopicPartitions>,
    (error_code, error_message): (i16, Option<Str>),
) -> ElectLeadersResponse {
    let partition = |partition_id| PartitionResult {
        partition_id,
        error_code,
        error_message: error_message.clone(),
        ..Default::default()
    };
    let topic = |topic: TopicPartitions| ReplicaElectionResult {
        topic: topic.topic,
        partition_result: topic.partitions.into_iter().map(partition).collect(),
        ..Default::default()
    };
    ElectLeadersResponse {
        error_code,
        replica_election_results: requested.into_iter().map(topic).collect(),
        ..Default::default()
    }
}

/// Version 0 has no top-level error, so only the partitions carry it.
fn in_version(mut response: ElectLeadersResponse, version: i16) -> ElectLeadersResponse {
    if version == 0 {
        response.error_code = 0;
    }
    response
}

#[cfg(test)]
mod tests {
    use ottla_wire::{ErrorCode, Message};

    use super::*;

    #[test]
    fn rejected_election_is_encodable_in_every_version() {
        let code = ErrorCode::NotController as i16;
        let requested = TopicPartitions {
            topic: "t".into(),
            partitions: vec![3],
            ..Default::default()
        };
        let rejected = no_election(vec![requested], (code, Some("Not now.".into())));
        for version in 0..=2 {
            let decoded = in_version(rejected.clone(), version).to_bytes(version);
            let decoded = ElectLeadersResponse::decode_exact(decoded.unwrap(), version).unwrap();
            assert_eq!(decoded.error_code, if version == 0 { 0 } else { code });
            let partition = &decoded.replica_election_results[0].partition_result[0];
            assert_eq!((partition.partition_id, partition.error_code), (3, code));
        }
    }
}
