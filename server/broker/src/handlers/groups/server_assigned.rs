//! What the handlers of consumer, share and streams groups have in common.

use std::sync::Arc;

use ottla_core::{
    group::{
        self, Response,
        server_assigned::{GroupType, Rejection, Reply, Request},
    },
    metadata::features::{GROUP_VERSION, SHARE_VERSION, STREAMS_VERSION},
    security::acl::Operation,
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str};

use super::shared::call_coordinator;
use crate::{broker::Broker, context::RequestContext};

/// An error and its message, which is empty where Kafka sends none.
pub(crate) type Failure = (ErrorCode, Str);

/// A response with only an error.
macro_rules! failed {
    ($($response:ident)::+, $failure:expr $(, $field:ident: $value:expr)*) => {{
        let (code, message): $crate::handlers::groups::server_assigned::Failure = $failure;
        $($response)::+ {
            error_code: code as i16,
            error_message: (!message.is_empty()).then_some(message),
            $($field: $value,)*
            ..Default::default()
        }
    }};
}
pub(crate) use failed;

/// Fails if the cluster's feature level or this broker's configuration disables a group type.
pub(crate) fn check_enabled<I: Io>(broker: &Broker<I>, kind: GroupType) -> Result<(), Failure> {
    let feature = match kind {
        GroupType::Consumer => GROUP_VERSION,
        GroupType::Share => SHARE_VERSION,
        GroupType::Streams => STREAMS_VERSION,
    };
    let reason = match () {
        () if broker.metadata.cache.image().feature(feature) < 1 => {
            format!("the feature {feature} has level 0")
        }
        () if !broker.groups.modern_settings().allows(kind) => {
            "group.coordinator.rebalance.protocols omits it".to_owned()
        }
        () => return Ok(()),
    };
    tracing::debug!("the {} group protocol is disabled: {reason}", kind.name());
    Err((ErrorCode::UnsupportedVersion, Str::default()))
}

/// Fails unless the caller may describe every topic.
pub(super) fn check_topics<'a, I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    topics: impl IntoIterator<Item = &'a Str>,
) -> Result<(), Failure> {
    let access = broker.access(context);
    match topics
        .into_iter()
        .all(|topic| access.allows_topic(Operation::DESCRIBE, topic))
    {
        true => Ok(()),
        false => Err((
            ErrorCode::TopicAuthorizationFailed,
            "The group has a topic that the client is not authorized to describe.".into(),
        )),
    }
}

pub(super) async fn try_call<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: Request,
) -> Result<Reply, Rejection> {
    let group_id = request.group_id().clone();
    match call_coordinator(
        broker,
        context,
        &group_id,
        group::Request::Modern(request.into()),
    )
    .await
    {
        Response::Modern(result) => result.map(|reply| *reply),
        _ => unreachable!("the response type matches the request"),
    }
}

/// Sends a request to the group's coordinator.
pub(crate) async fn call<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: Request,
) -> Result<Reply, Failure> {
    try_call(broker, context, request).await.map_err(failure)
}

pub(super) fn failure(rejection: Rejection) -> Failure {
    match rejection {
        Rejection::Error(
            code @ (ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress),
            _,
        ) => (code, Str::default()),
        Rejection::Error(code, message) => (code, message.into()),
        Rejection::UnresolvedRegex(_) => (
            ErrorCode::CoordinatorLoadInProgress,
            "The subscription changed during the heartbeat.".into(),
        ),
    }
}

/// Whether a heartbeat's error means that its client has abandoned the connection.
pub(crate) fn is_late(error_code: i16) -> bool {
    error_code == ErrorCode::NetworkException as i16
}
