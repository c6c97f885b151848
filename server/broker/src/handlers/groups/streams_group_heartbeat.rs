//! StreamsGroupHeartbeat (88).

use std::sync::Arc;

use ottla_core::{
    config::{Value, broker_key},
    controller::validate_topic_name,
    group::server_assigned::{GroupType, Reply, Request},
    metadata::{self, ConfigResource},
    security::acl::{Operation, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
        create_topics_request::CreatableTopic, streams_group_heartbeat_response::Status,
    },
};

use super::server_assigned::{Failure, call, check_enabled, check_topics, failed};
use crate::{
    broker::Broker,
    context::RequestContext,
    handlers::topics::{auto_topic_creation, internal_topics::is_internal},
    security::Access,
};

const MISSING_INTERNAL_TOPICS: i8 = 3;
const MISSING_CLIENT_TAGS: i8 = 6;

pub(crate) async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> StreamsGroupHeartbeatResponse {
    heartbeat(broker, context, request)
        .await
        .unwrap_or_else(|failure| failed!(StreamsGroupHeartbeatResponse, failure))
}

async fn heartbeat<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> Result<StreamsGroupHeartbeatResponse, Failure> {
    check_enabled(broker, GroupType::Streams)?;
    let subtopologies = request.topology.iter().flat_map(|it| &it.subtopologies);
    let topics: Vec<&Str> = subtopologies
        .flat_map(|it| {
            let internal = it
                .repartition_source_topics
                .iter()
                .chain(&it.state_changelog_topics);
            it.source_topics
                .iter()
                .chain(&it.repartition_sink_topics)
                .chain(internal.map(|it| &it.name))
        })
        .collect();
    if let Some(name) = topics
        .iter()
        .find(|name| is_internal(name) || validate_topic_name(name).is_err())
    {
        let message = format!(
            "A Streams topology cannot use the topic {name}: it is internal to Kafka, or its name is invalid."
        );
        return Err((ErrorCode::StreamsInvalidTopology, message.into()));
    }
    check_topics(broker, context, topics)?;
    let (group, missing_tags) = (
        request.group_id.clone(),
        check_tags(broker, context, &request),
    );
    let Reply::StreamsHeartbeat(mut response, missing) =
        call(broker, context, Request::StreamsHeartbeat(request)).await?
    else {
        unreachable!("the reply type matches the request")
    };
    let mut statuses = response.status.iter_mut().flatten();
    if let Some(status) = statuses.find(|it| it.status_code == MISSING_INTERNAL_TOPICS)
        && let Some(problem) = create(broker, context, missing).await
    {
        status.status_detail = format!("{}; {problem}", status.status_detail).into();
    }
    response.status.get_or_insert_default().extend(missing_tags);
    let number = |key| match group_value(broker, &group, key) {
        Some(Value::Integer(number)) => number,
        _ => -1,
    };
    let interval = number("group.streams.task.offset.interval.ms");
    response.task_offset_interval_ms = interval.try_into().unwrap_or(i32::MAX);
    let lag = number("group.streams.acceptable.recovery.lag");
    Ok(response.with_acceptable_recovery_lag_long(lag))
}

/// The value of a broker key, unless the group overrides it.
fn group_value<I: Io>(broker: &Broker<I>, group: &Str, key: &'static str) -> Option<Value> {
    let (cache, kind, name) = (
        &broker.metadata.cache,
        metadata::ResourceType::Group,
        group.clone(),
    );
    let (resource, own_key) = (ConfigResource { kind, name }, key.strip_prefix("group.")?);
    let own = cache
        .image()
        .config(&resource, own_key)
        .map(|it| broker_key(key)?.parse(it).ok());
    own.flatten().or_else(|| cache.broker_value(key))
}

/// Tells a member which expected tags it lacks. It sends its tags only when it joins.
fn check_tags<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &StreamsGroupHeartbeatRequest,
) -> Option<Status> {
    if context.api_version == 0 || request.topology.is_none() {
        return None;
    }
    let key = "group.streams.rack.aware.assignment.tags";
    let Value::List(mut tags) = group_value(broker, &request.group_id, key)? else {
        return None;
    };
    tags.retain(|tag| {
        !request
            .client_tags
            .iter()
            .flatten()
            .any(|it| *it.key == **tag)
    });
    let detail = format!(
        "Missing required client tags for rack-aware standby assignment: [{}]. Configure them via \
         'client.tag.<tagKey>' in your Streams config.",
        tags.join(", ")
    );
    (!tags.is_empty()).then(|| Status {
        status_code: MISSING_CLIENT_TAGS,
        status_detail: detail.into(),
        ..Status::default()
    })
}

/// Creates internal topics with the caller's rights. Returns why that has failed.
async fn create<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    topics: Vec<CreatableTopic>,
) -> Option<String> {
    let access = broker.access(context);
    if !access.has(Operation::CREATE, Access::CLUSTER) {
        let names = topics.iter().map(|it| it.name.as_str());
        let denied: Vec<&str> = names
            .filter(|name| !access.allows(Operation::CREATE, (ResourceType::TOPIC, name)))
            .collect();
        if !denied.is_empty() {
            return Some(format!(
                "Unauthorized to CREATE on topics {}.",
                denied.join(", ")
            ));
        }
    }
    let errors = auto_topic_creation::create_and_report(broker, context, topics).await;
    let (name, error) = errors.first()?;
    Some(format!("Creation failed: {name} ({error})"))
}
