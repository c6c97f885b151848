//! CreateTopics (19).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::{
    Str,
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
    let (error_code, message) = match broker
        .metadata
        .controller
        .submit_for(context, request)
        .await
    {
        Ok(Response::CreateTopics(response)) => return response,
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
