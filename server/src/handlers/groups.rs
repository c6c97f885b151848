//! What the handlers of the group APIs share.

use std::sync::Arc;

use ottla_core::{
    group::{Client, GroupError, Request, Response, request::TopicName},
    metadata::MetadataImage,
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, Uuid};

use crate::{broker::Broker, context::RequestContext};

/// Success, in a response's `error_code`.
pub(super) const NONE: i16 = 0;

/// Asks the group of this id. Of commits this node only says what no other one can have changed meanwhile: where the controller may
/// have another one coordinate the group, those who could are to confirm it.
pub(super) async fn ask<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    group_id: &str,
    request: Request,
) -> Response {
    let client = Client {
        id: Str::from(context.client_id()),
        host: Str::from(context.client_host()),
        connected: context.connection.since,
    };
    let refused = matches!(request, Request::OffsetFetch(_))
        .then(|| request.error_response(GroupError::NotCoordinator));
    let answer = broker.groups.handle(group_id, client, request).await;
    let Some(refused) = refused else {
        return answer;
    };
    let is_leased = broker.metadata.is_leased(broker.io.now().monotonic);
    match broker.groups.is_confirmed(group_id, is_leased).await {
        true => answer,
        false => refused,
    }
}

/// The error code of a result.
pub(super) fn code<T>(result: &Result<T, GroupError>) -> i16 {
    result.as_ref().err().map_or(NONE, |error| error.code())
}

/// The error code of an error that may not be there.
pub(super) fn code_of(error: Option<GroupError>) -> i16 {
    error.map_or(NONE, GroupError::code)
}

/// A topic that a request names: by its id from the version that has ids on, else by its name. What
/// the request does not say is taken from the metadata.
pub(super) fn resolve(
    image: &MetadataImage,
    name: &Str,
    id: Uuid,
    by_id: bool,
) -> Result<TopicName, ErrorCode> {
    if by_id {
        let name = image.topic_name(id).ok_or(ErrorCode::UnknownTopicId)?;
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
