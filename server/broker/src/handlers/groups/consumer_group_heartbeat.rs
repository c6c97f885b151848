//! ConsumerGroupHeartbeat (68).

use std::sync::Arc;

use ottla_core::{
    group::server_assigned::{GroupType, Matches, Rejection, Reply, Request},
    security::acl::{Operation, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    Str, Uuid,
    messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse},
};

use super::server_assigned::{Failure, check_enabled, check_topics, failed, failure, try_call};
use crate::{broker::Broker, context::RequestContext};

pub(crate) async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    heartbeat(broker, context, request)
        .await
        .unwrap_or_else(|failure| failed!(ConsumerGroupHeartbeatResponse, failure))
}

async fn heartbeat<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    mut request: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, Failure> {
    check_enabled(broker, GroupType::Consumer)?;
    check_topics(
        broker,
        context,
        request.subscribed_topic_names.iter().flatten(),
    )?;
    // From version 1 on the client chooses its id (KIP-1082).
    if context.api_version == 0 && request.member_epoch == 0 && request.member_id.is_empty() {
        let random = Uuid::from_parts(broker.io.random_u64(), broker.io.random_u64());
        request.member_id = Uuid::from_random(random.0).to_string().into();
    }
    let mut result = try_call(
        broker,
        context,
        Request::ConsumerHeartbeat(request.clone(), None),
    )
    .await;
    if let Err(Rejection::UnresolvedRegex(regex)) = result {
        let topics = matching_topics(broker, context, &regex).await?;
        result = try_call(
            broker,
            context,
            Request::ConsumerHeartbeat(request, Some((regex, topics))),
        )
        .await;
    }
    match result.map_err(failure)? {
        Reply::ConsumerHeartbeat(response) => Ok(response),
        _ => unreachable!("the reply type matches the request"),
    }
}

/// The topics whose whole name matches, and that the caller may describe.
async fn matching_topics<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    regex: &Str,
) -> Result<Matches, Failure> {
    let (names, version) = {
        let topics = broker.groups.topics();
        (topics.names().cloned().collect(), topics.version())
    };
    let mut matching = broker
        .patterns
        .filter(&broker.io, regex, names, Str::as_str)
        .await?;
    let access = broker.access(context);
    matching.retain(|name| access.has(Operation::DESCRIBE, (ResourceType::TOPIC, name)));
    Ok(Matches {
        topics: matching.into_iter().collect(),
        version,
    })
}
