//! ConsumerGroupHeartbeat (68).

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::{
    group::modern::{GroupType, Matches, Rejection, Reply, Request, TopicRegex},
    security::acl::{Operation, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse},
};

use super::modern::{Failure, check_enabled, check_topics, failed, failure, try_call};
use crate::{broker::Broker, context::RequestContext};

/// How many topic names are matched between two yields.
const NAMES_PER_STEP: usize = 256;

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
    let invalid = || {
        (ErrorCode::InvalidRegularExpression, format!("SubscribedTopicRegex `{regex}` is not a valid RE2 regular expression, or is too complex.").into())
    };
    let (regex, topics) = (
        TopicRegex::new(regex).ok_or_else(invalid)?,
        broker.groups.topics(),
    );
    let (names, access): (Vec<&Str>, _) = (topics.names().collect(), broker.access(context));
    let mut matching = BTreeSet::new();
    for step in names.chunks(NAMES_PER_STEP) {
        let found = step.iter().filter(|name| {
            regex.matches(name) && access.has(Operation::DESCRIBE, (ResourceType::TOPIC, name))
        });
        matching.extend(found.map(|name| (*name).clone()));
        if step.len() == NAMES_PER_STEP {
            tokio::task::yield_now().await;
        }
    }
    Ok(Matches {
        topics: matching,
        version: topics.version(),
    })
}
