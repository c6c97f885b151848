//! IncrementalAlterConfigs (44): changes individual keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_core::{
    controller::{Request, Response},
    metadata::ResourceType,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
        incremental_alter_configs_request::AlterConfigsResource,
        incremental_alter_configs_response::AlterConfigsResourceResponse as Altered,
    },
};

use super::{
    config_rules, cordons,
    resources::{BROKER, request_order},
    tls_stores,
};
use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Handles IncrementalAlterConfigs. Loggers are local to this process (KIP-412); the controller
/// alters all other resources.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    mut request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let request_order = request_order(
        request
            .resources
            .iter()
            .map(|r| (r.resource_type, &r.resource_name)),
    );
    let mut responses = alter_loggers(broker, &mut request);
    let rejected = config_rules::screen_incremental(broker, context, &mut request).await;
    responses.extend(
        rejected
            .into_iter()
            .map(|(resource_name, (code, message))| Altered {
                error_code: code as i16,
                error_message: Some(message),
                resource_type: BROKER,
                resource_name,
                ..Default::default()
            }),
    );
    if !request.resources.is_empty() {
        let mut resources = request
            .resources
            .iter()
            .filter(|it| it.resource_type == BROKER);
        let changes_own = resources.any(|it| tls_stores::applies_to(broker, &it.resource_name))
            && !request.validate_only;
        let cordoned = cordons::own_list(broker, &request);
        let altered = alter_stored(broker, context, request).await;
        if let Some(list) = cordoned.filter(|_| altered.iter().all(|it| it.error_code == 0)) {
            cordons::wait_until_registered(broker, &list).await;
        }
        responses.extend(altered);
        if changes_own {
            // Setting a store's location to its current value is Kafka's way to reload the file.
            broker.reload_tls_stores().await;
        }
    }
    responses
        .sort_by_cached_key(|r| request_order.get(&(r.resource_type, r.resource_name.clone())));
    IncrementalAlterConfigsResponse {
        responses,
        ..Default::default()
    }
}

/// Removes the logger resources from the request and applies them. A duplicated resource stays in
/// the request, and the controller rejects it.
fn alter_loggers<I: Io>(
    broker: &Broker<I>,
    request: &mut IncrementalAlterConfigsRequest,
) -> Vec<Altered> {
    let of_loggers = |r: &AlterConfigsResource| r.resource_type == ResourceType::BrokerLogger as i8;
    let mut counts: BTreeMap<Str, usize> = BTreeMap::new();
    for resource in request.resources.iter().filter(|r| of_loggers(r)) {
        *counts.entry(resource.resource_name.clone()).or_default() += 1;
    }
    let (ours, others) = std::mem::take(&mut request.resources)
        .into_iter()
        .partition(|r| of_loggers(r) && counts.get(&r.resource_name) == Some(&1));
    request.resources = others;
    let ours: Vec<AlterConfigsResource> = ours;
    ours.into_iter()
        .map(|resource| {
            let mut altered = Altered {
                resource_type: resource.resource_type,
                resource_name: resource.resource_name.clone(),
                ..Default::default()
            };
            if let Err((code, message)) = alter_loggers_of(broker, &resource, request.validate_only)
            {
                altered.error_code = code as i16;
                altered.error_message = Some(message.into());
            }
            altered
        })
        .collect()
}

fn alter_loggers_of<I: Io>(
    broker: &Broker<I>,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> Result<(), (ErrorCode, String)> {
    let invalid = |message: String| Err((ErrorCode::InvalidRequest, message));
    let node_id = broker.metadata.cache.node_id();
    let name = &resource.resource_name;
    match name.parse::<i32>() {
        Ok(id) if id == node_id => {}
        Ok(_) => {
            return invalid(format!(
                "Unexpected node id. Expected {node_id}, but received {name}"
            ));
        }
        Err(_) => return invalid(format!("Node id must be an integer, but it is: {name}")),
    }
    let mut seen = BTreeSet::new();
    if !resource
        .configs
        .iter()
        .all(|change| seen.insert(&change.name))
    {
        return invalid("Error due to duplicate config keys".to_owned());
    }
    broker
        .settings
        .loggers
        .alter(&resource.configs, validate_only)
}

/// Sends IncrementalAlterConfigs to the controller.
async fn alter_stored<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: IncrementalAlterConfigsRequest,
) -> Vec<Altered> {
    let requested: Vec<(i8, Str)> = request
        .resources
        .iter()
        .map(|r| (r.resource_type, r.resource_name.clone()))
        .collect();
    let outcome = broker
        .metadata
        .controller
        .submit_for(context, Request::IncrementalAlterConfigs(request))
        .await;
    let (error_code, message) = match outcome {
        Ok(Response::IncrementalAlterConfigs(response)) => return response.responses,
        outcome => controller_error(&outcome),
    };
    let rejected = |(resource_type, resource_name)| Altered {
        error_code,
        error_message: message.clone(),
        resource_type,
        resource_name,
        ..Default::default()
    };
    requested.into_iter().map(rejected).collect()
}
