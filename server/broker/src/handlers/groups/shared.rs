//! Code that the group API handlers share.

use std::sync::Arc;

use ottla_core::{
    group::{Client, GroupError, Request, Response, request::TopicName},
    metadata::MetadataImage,
    security::acl::{Operation, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, Uuid};

use crate::{broker::Broker, context::RequestContext, security::Access};

/// Success, in a response's `error_code`.
pub(super) const NONE: i16 = 0;

/// Sends a request to the group's coordinator.
pub(super) async fn call_coordinator<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    group_id: &str,
    request: Request,
) -> Response {
    let is_leased = || broker.metadata.status.is_leased(broker.io.now().monotonic);
    broker
        .groups
        .handle_confirmed(group_id, client(context), request, is_leased)
        .await
}

pub(super) fn client(context: &RequestContext) -> Client {
    Client {
        id: Str::from(context.client_id()),
        host: Str::from(context.client_host()),
        connected: context.connection.since,
    }
}

pub(super) fn code<T>(result: &Result<T, GroupError>) -> i16 {
    result.as_ref().err().map_or(NONE, |error| error.code())
}

pub(super) fn code_of(error: Option<GroupError>) -> i16 {
    error.map_or(NONE, GroupError::code)
}

/// Resolves a topic by id if `by_id`, otherwise by name. The metadata supplies the other
/// identifier. The caller must be allowed `operation` on the topic, whether or not it exists.
pub(super) fn resolve(
    image: &MetadataImage,
    (access, operation): (&Access<'_>, Operation),
    name: &Str,
    id: Uuid,
    by_id: bool,
) -> Result<TopicName, ErrorCode> {
    let name = match by_id {
        true => image.topic_name(id).ok_or(ErrorCode::UnknownTopicId)?,
        false => name,
    };
    if !access.allows_in(image, operation, (ResourceType::TOPIC, name)) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    if by_id {
        return Ok(TopicName {
            name: name.clone(),
            id,
        });
    }
    let id = image
        .topic_id(name)
        .ok_or(ErrorCode::UnknownTopicOrPartition)?;
    Ok(TopicName {
        name: name.clone(),
        id,
    })
}
