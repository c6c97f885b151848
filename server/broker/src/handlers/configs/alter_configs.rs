//! AlterConfigs (33): replaces a resource's configuration.

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{AlterConfigsRequest, AlterConfigsResponse, alter_configs_response},
};

use super::{
    config_rules,
    resources::{BROKER, request_order},
};
use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Handles AlterConfigs: checks broker resources locally, and sends the rest of the request to the
/// controller.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    mut request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let request_order = request_order(
        request
            .resources
            .iter()
            .map(|r| (r.resource_type, &r.resource_name)),
    );
    let rejected = config_rules::screen(broker, context, &mut request).await;
    let mut response = match request.resources.is_empty() {
        true => AlterConfigsResponse::default(),
        false => replace_stored(broker, context, request).await,
    };
    let responses = &mut response.responses;
    responses.extend(
        rejected
            .into_iter()
            .map(|(resource_name, (code, message))| {
                alter_configs_response::AlterConfigsResourceResponse {
                    error_code: code as i16,
                    error_message: Some(message),
                    resource_type: BROKER,
                    resource_name,
                    ..Default::default()
                }
            }),
    );
    responses
        .sort_by_cached_key(|r| request_order.get(&(r.resource_type, r.resource_name.clone())));
    response
}

/// Sends AlterConfigs to the controller.
async fn replace_stored<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let requested: Vec<(i8, Str)> = request
        .resources
        .iter()
        .map(|r| (r.resource_type, r.resource_name.clone()))
        .collect();
    let (error_code, message) = match broker
        .metadata
        .controller
        .submit_for(context, Request::AlterConfigs(request))
        .await
    {
        Ok(Response::AlterConfigs(response)) => return response,
        outcome => controller_error(&outcome),
    };
    let rejected =
        |(resource_type, resource_name)| alter_configs_response::AlterConfigsResourceResponse {
            error_code,
            error_message: message.clone(),
            resource_type,
            resource_name,
            ..Default::default()
        };
    AlterConfigsResponse {
        responses: requested.into_iter().map(rejected).collect(),
        ..Default::default()
    }
}
