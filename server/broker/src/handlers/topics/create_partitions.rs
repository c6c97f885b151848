//! CreatePartitions (37).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{
        CreatePartitionsRequest, CreatePartitionsResponse,
        create_partitions_response::CreatePartitionsTopicResult,
    },
};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Sends CreatePartitions to the controller. If the whole request fails, each topic gets the error.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let names: Vec<Str> = request.topics.iter().map(|t| t.name.clone()).collect();
    let outcome = broker
        .metadata
        .controller
        .submit_local(Request::CreatePartitions(request))
        .await;
    let (error_code, message) = match outcome {
        Ok(Response::CreatePartitions(response)) => return response,
        outcome => controller_error(&outcome),
    };
    let rejected = |name| CreatePartitionsTopicResult {
        name,
        error_code,
        error_message: message.clone(),
        ..Default::default()
    };
    CreatePartitionsResponse {
        results: names.into_iter().map(rejected).collect(),
        ..Default::default()
    }
}
