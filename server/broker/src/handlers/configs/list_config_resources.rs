//! ListConfigResources (74).

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::metadata::ResourceType;
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        ListConfigResourcesRequest, ListConfigResourcesResponse,
        list_config_resources_response::ConfigResource,
    },
};

use crate::{broker::Broker, context::RequestContext};

/// Handles ListConfigResources. Version 0 lists only client metrics subscriptions.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let Some(types) = requested_types(context.api_version, &request.resource_types) else {
        return ListConfigResourcesResponse {
            error_code: ErrorCode::UnsupportedVersion as i16,
            ..Default::default()
        };
    };
    let image = broker.metadata.cache.image();
    let mut found: Vec<(ResourceType, Str)> = Vec::new();
    for kind in types {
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

/// The distinct resource types of a request, or `None` if one is unknown. Each type costs the
/// client one byte and the broker a full listing, so duplicates are removed.
fn requested_types(version: i16, numbers: &[i8]) -> Option<BTreeSet<ResourceType>> {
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
            let requested_types = numbers.iter().copied().map(ResourceType::from_number);
            requested_types.collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_resource_type_is_listed_once() {
        let named = [ResourceType::Topic as i8; 1000];
        let once = BTreeSet::from([ResourceType::Topic]);
        assert_eq!(requested_types(1, &named), Some(once));
        assert_eq!(requested_types(1, &[3]), None);
    }
}
