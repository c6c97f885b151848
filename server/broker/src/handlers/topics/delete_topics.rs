//! DeleteTopics (20).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        DeleteTopicsRequest, DeleteTopicsResponse, delete_topics_response::DeletableTopicResult,
    },
};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Sends DeleteTopics to the controller, unless `delete.topic.enable` is false. If the whole
/// request fails, each topic gets the error.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let named = request
        .topic_names
        .iter()
        .map(|name| (Some(name.clone()), Default::default()));
    let stated = request
        .topics
        .iter()
        .map(|topic| (topic.name.clone(), topic.topic_id));
    let requested: Vec<_> = named.chain(stated).collect();
    let (error_code, message) = if broker.metadata.cache.broker_flag("delete.topic.enable") {
        let request = Request::DeleteTopics(request);
        match broker.metadata.controller.submit_local(request).await {
            Ok(Response::DeleteTopics(response)) => return response,
            outcome => controller_error(&outcome),
        }
    } else if context.api_version < 3 {
        // These versions do not have TOPIC_DELETION_DISABLED.
        let message = "Topic deletion is disabled.";
        (
            ErrorCode::InvalidRequest as i16,
            Some(Str::from_static(message)),
        )
    } else {
        let message = "Topic deletion is disabled.";
        (
            ErrorCode::TopicDeletionDisabled as i16,
            Some(Str::from_static(message)),
        )
    };
    let rejected = |(name, topic_id)| DeletableTopicResult {
        name,
        topic_id,
        error_code,
        error_message: message.clone(),
        ..Default::default()
    };
    DeleteTopicsResponse {
        responses: requested.into_iter().map(rejected).collect(),
        ..Default::default()
    }
}
