//! OffsetCommit (8).

use std::sync::Arc;

use ottla_core::{
    group::{
        Request, Response,
        request::{CommitPartition, CommitTopic, OffsetCommit, TopicResults},
    },
    metadata::MetadataImage,
    security::acl::Operation,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        OffsetCommitRequest, OffsetCommitResponse,
        offset_commit_request::OffsetCommitRequestTopic,
        offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic},
    },
};

use super::shared::{call_coordinator, code_of, resolve};
use crate::{broker::Broker, context::RequestContext, security::Access};

/// Commits offsets. The handler rejects partitions that are not in the metadata or that the
/// caller may not read, and passes the rest to the coordinator.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let by_id = context.api_version >= 10;
    let group = request.group_id.clone();
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut response = OffsetCommitResponse::default();
    {
        let (access, image) = (broker.access(context), broker.metadata.cache.image());
        for topic in request.topics {
            let (known, topic_response) = split(&image, &access, topic, by_id);
            topics.push(known);
            response.topics.push(topic_response);
        }
    }
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let is_denied = partitions
        .map(|it| it.error_code)
        .any(|code| code == ErrorCode::TopicAuthorizationFailed as i16);
    if is_denied && topics.iter().all(|topic| topic.partitions.is_empty()) {
        // Even a commit without partitions would count as a heartbeat.
        return response;
    }
    let requested = Request::OffsetCommit(OffsetCommit {
        group_id: request.group_id,
        generation_id: request.generation_id_or_member_epoch,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        retention_time_ms: request.retention_time_ms,
        knows_group_id_not_found: context.api_version >= 9,
        topics: topics.clone(),
    });
    let results = match call_coordinator(broker, context, &group, requested).await {
        Response::OffsetCommit(Ok(results)) => results,
        Response::OffsetCommit(Err(error)) => topics
            .into_iter()
            .map(|t| TopicResults {
                topic: t.topic,
                partitions: t
                    .partitions
                    .iter()
                    .map(|p| (p.partition, Some(error)))
                    .collect(),
            })
            .collect(),
        _ => unreachable!("the response type matches the request"),
    };
    for (topic, results) in response.topics.iter_mut().zip(results) {
        topic.partitions.extend(
            results
                .partitions
                .into_iter()
                .map(|(partition_index, error)| OffsetCommitResponsePartition {
                    partition_index,
                    error_code: code_of(error),
                    ..Default::default()
                }),
        );
    }
    response
}

/// Whether the commit was stale: it came from a connection that the client has since replaced.
pub fn is_late(response: &OffsetCommitResponse) -> bool {
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.any(|partition| partition.error_code == ErrorCode::NetworkException as i16)
}

/// Splits a topic into its known partitions and a response with errors for the others.
fn split(
    image: &MetadataImage,
    access: &Access<'_>,
    topic: OffsetCommitRequestTopic,
    by_id: bool,
) -> (CommitTopic, OffsetCommitResponseTopic) {
    let mut topic_response = OffsetCommitResponseTopic {
        name: topic.name.clone(),
        topic_id: if by_id { topic.topic_id } else { Uuid::ZERO },
        ..Default::default()
    };
    let resolved = resolve(
        image,
        (access, Operation::READ),
        &topic.name,
        topic.topic_id,
        by_id,
    );
    let mut known = CommitTopic::default();
    for partition in topic.partitions {
        let error = match &resolved {
            Err(error) => Some(*error),
            Ok(name)
                if image
                    .partition(&name.name, partition.partition_index)
                    .is_none() =>
            {
                Some(ErrorCode::UnknownTopicOrPartition)
            }
            Ok(_) => None,
        };
        match error {
            Some(error) => topic_response
                .partitions
                .push(OffsetCommitResponsePartition {
                    partition_index: partition.partition_index,
                    error_code: error as i16,
                    ..Default::default()
                }),
            None => known.partitions.push(CommitPartition {
                partition: partition.partition_index,
                offset: partition.committed_offset,
                leader_epoch: partition.committed_leader_epoch,
                metadata: partition.committed_metadata,
            }),
        }
    }
    if let Ok(name) = resolved {
        known.topic = name;
    }
    (known, topic_response)
}
