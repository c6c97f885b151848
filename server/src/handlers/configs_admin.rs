//! AlterConfigs (33), IncrementalAlterConfigs (44), ListConfigResources (74) and UpdateFeatures (57).
//!
//! Loggers are this process's own (KIP-412): what is asked of them is answered here, all else by the
//! controller.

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
        AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
        IncrementalAlterConfigsResponse, ListConfigResourcesRequest, ListConfigResourcesResponse,
        alter_configs_response, incremental_alter_configs_request::AlterConfigsResource,
        incremental_alter_configs_response::AlterConfigsResourceResponse as Altered,
        list_config_resources_response::ConfigResource,
    },
};

use super::{config_rules, topics_admin::refusal};
use crate::{broker::Broker, context::RequestContext};

const BROKER: i8 = ResourceType::Broker as i8;

/// Answers AlterConfigs.
pub async fn alter_configs<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    mut request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let places = places(
        request
            .resources
            .iter()
            .map(|r| (r.resource_type, &r.resource_name)),
    );
    let rejected = config_rules::screen(broker, context, &mut request);
    let mut response = match request.resources.is_empty() {
        true => AlterConfigsResponse::default(),
        false => replace_stored(broker, context, request).await,
    };
    let responses = &mut response.responses;
    responses.extend(rejected.into_iter().map(|(resource_name, message)| {
        alter_configs_response::AlterConfigsResourceResponse {
            error_code: ErrorCode::InvalidRequest as i16,
            error_message: Some(message),
            resource_type: BROKER,
            resource_name,
            ..Default::default()
        }
    }));
    responses.sort_by_cached_key(|r| places.get(&(r.resource_type, r.resource_name.clone())));
    response
}

/// The position of each resource in a request. The response keeps that order.
fn places<'a>(resources: impl Iterator<Item = (i8, &'a Str)>) -> BTreeMap<(i8, Str), usize> {
    let mut places = BTreeMap::new();
    for (at, (kind, name)) in resources.enumerate() {
        places.entry((kind, name.clone())).or_insert(at);
    }
    places
}

/// Sends AlterConfigs to the controller.
async fn replace_stored<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let asked: Vec<(i8, Str)> = request
        .resources
        .iter()
        .map(|r| (r.resource_type, r.resource_name.clone()))
        .collect();
    let (error_code, words) = match broker
        .metadata
        .submit_for(context, Request::AlterConfigs(request))
        .await
    {
        Ok(Response::AlterConfigs(response)) => return response,
        outcome => refusal(&outcome),
    };
    let refused =
        |(resource_type, resource_name)| alter_configs_response::AlterConfigsResourceResponse {
            error_code,
            error_message: words.clone(),
            resource_type,
            resource_name,
            ..Default::default()
        };
    AlterConfigsResponse {
        responses: asked.into_iter().map(refused).collect(),
        ..Default::default()
    }
}

/// Answers IncrementalAlterConfigs.
pub async fn incremental_alter_configs<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    mut request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let places = places(
        request
            .resources
            .iter()
            .map(|r| (r.resource_type, &r.resource_name)),
    );
    let mut responses = alter_loggers(broker, &mut request);
    let rejected = config_rules::screen_incremental(broker, context, &mut request);
    responses.extend(
        rejected
            .into_iter()
            .map(|(resource_name, message)| Altered {
                error_code: ErrorCode::InvalidRequest as i16,
                error_message: Some(message),
                resource_type: BROKER,
                resource_name,
                ..Default::default()
            }),
    );
    if !request.resources.is_empty() {
        responses.extend(alter_stored(broker, context, request).await);
    }
    responses.sort_by_cached_key(|r| places.get(&(r.resource_type, r.resource_name.clone())));
    IncrementalAlterConfigsResponse {
        responses,
        ..Default::default()
    }
}

/// Takes what is asked of loggers out of the request, and answers it. What is asked twice of one is
/// left to who refuses that.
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
            if let Err((code, words)) = alter_loggers_of(broker, &resource, request.validate_only) {
                altered.error_code = code as i16;
                altered.error_message = Some(words.into());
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
    let invalid = |words: String| Err((ErrorCode::InvalidRequest, words));
    let node_id = broker.metadata.node_id();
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

/// What the cluster stores is the controller's to alter.
async fn alter_stored<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: IncrementalAlterConfigsRequest,
) -> Vec<Altered> {
    let asked: Vec<(i8, Str)> = request
        .resources
        .iter()
        .map(|r| (r.resource_type, r.resource_name.clone()))
        .collect();
    let outcome = broker
        .metadata
        .submit_for(context, Request::IncrementalAlterConfigs(request))
        .await;
    let (error_code, words) = match outcome {
        Ok(Response::IncrementalAlterConfigs(response)) => return response.responses,
        outcome => refusal(&outcome),
    };
    let refused = |(resource_type, resource_name)| Altered {
        error_code,
        error_message: words.clone(),
        resource_type,
        resource_name,
        ..Default::default()
    };
    asked.into_iter().map(refused).collect()
}

/// Answers ListConfigResources: version 0 knows client metrics subscriptions only.
pub async fn list_config_resources<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let Some(wanted) = kinds(context.api_version, &request.resource_types) else {
        return ListConfigResourcesResponse {
            error_code: ErrorCode::UnsupportedVersion as i16,
            ..Default::default()
        };
    };
    let image = broker.metadata.image();
    let mut found: Vec<(ResourceType, Str)> = Vec::new();
    for kind in wanted {
        match kind {
            ResourceType::Topic => found.extend(image.topics().map(|t| (kind, t.name.clone()))),
            ResourceType::Broker | ResourceType::BrokerLogger => {
                found.extend(image.brokers().map(|b| (kind, Str::from(b.id.to_string()))));
            }
            ResourceType::ClientMetrics | ResourceType::Group => {
                let named = image
                    .configured()
                    .filter(|(resource, _)| resource.kind == kind);
                found.extend(named.map(|(resource, _)| (kind, resource.name.clone())));
            }
        }
    }
    found.sort_unstable();
    found.dedup();
    ListConfigResourcesResponse {
        config_resources: found
            .into_iter()
            .map(|(kind, resource_name)| ConfigResource {
                resource_name,
                resource_type: kind as i8,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    }
}

/// The kinds of resources that a request asks for. It may name one in each of its bytes, and all there are of it are looked up
/// for that.
fn kinds(version: i16, numbers: &[i8]) -> Option<BTreeSet<ResourceType>> {
    match (version, numbers) {
        (0, _) => Some(BTreeSet::from([ResourceType::ClientMetrics])),
        (_, []) => Some(BTreeSet::from([
            ResourceType::Topic,
            ResourceType::Broker,
            ResourceType::BrokerLogger,
            ResourceType::ClientMetrics,
            ResourceType::Group,
        ])),
        (_, numbers) => {
            let kinds = numbers.iter().copied().map(ResourceType::from_number);
            kinds.collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_of_resources_that_a_request_names_again_and_again_is_looked_up_once() {
        let named = [ResourceType::Topic as i8; 1000];
        let once = BTreeSet::from([ResourceType::Topic]);
        assert_eq!(kinds(1, &named), Some(once));
        assert_eq!(kinds(1, &[3]), None);
    }
}
