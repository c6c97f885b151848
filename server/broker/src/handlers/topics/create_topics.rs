//! CreateTopics (19).

use std::sync::Arc;

use ottla_core::{
    controller::{Request, Response},
    security::acl::{Operation, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        CreateTopicsRequest, CreateTopicsResponse, create_topics_response::CreatableTopicResult,
    },
};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Sends CreateTopics to the controller. If the whole request fails, each topic gets the error.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let names: Vec<Str> = request.topics.iter().map(|t| t.name.clone()).collect();
    let request = Request::CreateTopics(request);
    let (error_code, message) = match broker.metadata.controller.submit_local(request).await {
        Ok(Response::CreateTopics(response)) => return hide_configs(broker, context, response),
        outcome => controller_error(&outcome),
    };
    let rejected = |name| CreatableTopicResult {
        name,
        error_code,
        error_message: message.clone(),
        ..Default::default()
    };
    CreateTopicsResponse {
        topics: names.into_iter().map(rejected).collect(),
        ..Default::default()
    }
}

/// A new topic's configuration is reported only to a caller that may describe it (KIP-525).
fn hide_configs<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    mut response: CreateTopicsResponse,
) -> CreateTopicsResponse {
    let access = broker.access(context);
    for topic in response.topics.iter_mut().filter(|it| it.error_code == 0) {
        if !access.has(
            Operation::DESCRIBE_CONFIGS,
            (ResourceType::TOPIC, &topic.name),
        ) {
            topic.topic_config_error_code = ErrorCode::TopicAuthorizationFailed as i16;
            (topic.num_partitions, topic.replication_factor) = (-1, -1);
            topic.configs = Some(Vec::new());
        }
    }
    response
}
