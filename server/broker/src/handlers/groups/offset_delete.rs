//! OffsetDelete (47), KIP-496.

use std::sync::Arc;

use ottla_core::{
    group::{Request, Response, request::OffsetDelete},
    security::acl::Operation,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        OffsetDeleteRequest, OffsetDeleteResponse,
        offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic},
    },
};

use super::shared::{call_coordinator, code_of, resolve};
use crate::{broker::Broker, context::RequestContext};

/// Deletes committed offsets. The handler rejects partitions that are not in the metadata, or
/// that the caller may not read.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let group = request.group_id.clone();
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut response = OffsetDeleteResponse::default();
    {
        let (access, image) = (broker.access(context), broker.metadata.cache.image());
        for topic in request.topics {
            let mut topic_response = OffsetDeleteResponseTopic {
                name: topic.name.clone(),
                ..Default::default()
            };
            let resolved = resolve(
                &image,
                (&access, Operation::READ),
                &topic.name,
                Uuid::ZERO,
                false,
            );
            let mut known = Vec::with_capacity(topic.partitions.len());
            for partition_index in topic.partitions.iter().map(|it| it.partition_index) {
                let found = image.partition(&topic.name, partition_index);
                let found = found.ok_or(&ErrorCode::UnknownTopicOrPartition);
                match resolved.as_ref().and(found) {
                    Ok(_) => known.push(partition_index),
                    Err(error) => topic_response
                        .partitions
                        .push(OffsetDeleteResponsePartition {
                            partition_index,
                            error_code: *error as i16,
                        }),
                }
            }
            topics.push((topic.name, known));
            response.topics.push(topic_response);
        }
    }
    let requested = Request::OffsetDelete(OffsetDelete {
        group_id: request.group_id,
        topics,
    });
    match call_coordinator(broker, context, &group, requested).await {
        Response::OffsetDelete(Ok(results)) => {
            for (topic, results) in response.topics.iter_mut().zip(results) {
                topic.partitions.extend(results.partitions.into_iter().map(
                    |(partition_index, error)| OffsetDeleteResponsePartition {
                        partition_index,
                        error_code: code_of(error),
                    },
                ));
            }
            response
        }
        Response::OffsetDelete(Err(error)) => OffsetDeleteResponse {
            error_code: error.code(),
            ..Default::default()
        },
        _ => unreachable!("the response type matches the request"),
    }
}
