//! ApiVersions (18): the supported API versions and the cluster's features (KIP-35, KIP-511,
//! KIP-584). It also tells a client that it has reached another node than it meant to (KIP-1242).

use std::sync::Arc;

use ottla_core::metadata::features::{FINALIZED, KRAFT, find};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        ApiKey, ApiVersionsRequest, ApiVersionsResponse,
        api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey},
    },
};

use super::advertised;
use crate::{
    broker::Broker,
    context::{ClientSoftware, RequestContext},
};

/// Handles an ApiVersions request in a supported version.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ApiVersionsRequest,
) -> ApiVersionsResponse {
    if context.api_version >= 3 {
        if !is_valid_software_field(&request.client_software_name)
            || !is_valid_software_field(&request.client_software_version)
        {
            return failed(ErrorCode::InvalidRequest);
        }
        if let Err(error) = check_destination(broker, context, &request) {
            return failed(error);
        }
        // The first request of a connection sets the value; later ones do not change it.
        let _ = context.connection.client_software.set(ClientSoftware {
            name: request.client_software_name.as_str().to_owned(),
            version: request.client_software_version.as_str().to_owned(),
        });
    }
    // Older clients cannot read a feature whose lowest level is 0 (KAFKA-17492).
    let supported = FINALIZED
        .iter()
        .chain([&KRAFT])
        .filter(|feature| feature.is_served)
        .filter(|feature| context.api_version >= 4 || feature.supported.min > 0)
        .map(|feature| SupportedFeatureKey {
            name: Str::from_static(feature.name),
            min_version: feature.supported.min,
            max_version: feature.supported.max,
            ..Default::default()
        });
    let epoch = broker.metadata.cache.applied_offset();
    let image = broker.metadata.cache.image();
    let in_log = image
        .features()
        .iter()
        .map(|(name, &level)| (name.clone(), level));
    let quorum = (
        Str::from_static(KRAFT.name),
        broker.metadata.raft.quorum_level(),
    );
    let is_served = |name: &str| find(name).is_some_and(|feature| feature.is_served);
    let finalized = in_log
        .chain([quorum])
        .filter(|(name, level)| *level != 0 && is_served(name));
    ApiVersionsResponse {
        api_keys: offered(broker, context),
        supported_features: supported.collect(),
        finalized_features_epoch: epoch,
        finalized_features: finalized
            .map(|(name, level)| FinalizedFeatureKey {
                name,
                max_version_level: level,
                min_version_level: level,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    }
}

fn failed(error: ErrorCode) -> ApiVersionsResponse {
    ApiVersionsResponse {
        error_code: error as i16,
        ..Default::default()
    }
}

/// A client names both the cluster and the node, or neither. Only brokers compare them.
fn check_destination<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &ApiVersionsRequest,
) -> Result<(), ErrorCode> {
    let cache = &broker.metadata.cache;
    match (request.cluster_id(), request.node_id()) {
        (None, -1) => Ok(()),
        (None, _) | (_, -1) => Err(ErrorCode::InvalidRequest),
        _ if context.connection.is_for_controllers => Ok(()),
        (Some(cluster), node) if cluster == *cache.cluster_id() && node == cache.node_id() => {
            Ok(())
        }
        _ => Err(ErrorCode::RebootstrapRequired),
    }
}

/// Like Kafka without a telemetry plugin, a node without `/metrics` omits the telemetry APIs.
fn offered<I: Io>(broker: &Broker<I>, context: &RequestContext) -> Vec<ApiVersion> {
    let telemetry = [ApiKey::GetTelemetrySubscriptions, ApiKey::PushTelemetry].map(ApiKey::code);
    let mut apis = advertised(context.connection.is_for_controllers);
    apis.retain(|api| broker.settings.offers_client_metrics || !telemetry.contains(&api.api_key));
    apis
}

/// The version 0 response to an unsupported version. It lists only the versions of ApiVersions, so
/// that the client can retry.
#[must_use]
pub fn unsupported_version(context: &RequestContext) -> ApiVersionsResponse {
    let mut api_keys = advertised(context.connection.is_for_controllers);
    api_keys.retain(|api| api.api_key == ApiKey::ApiVersions.code());
    ApiVersionsResponse {
        error_code: ErrorCode::UnsupportedVersion as i16,
        api_keys,
        ..Default::default()
    }
}

/// Letters and digits, with dots and dashes between them (KIP-511).
fn is_valid_software_field(text: &str) -> bool {
    let bytes = text.as_bytes();
    let is_alphanumeric = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    is_alphanumeric(bytes.first())
        && is_alphanumeric(bytes.last())
        && bytes
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn software_name_and_version_are_validated_as_in_kip_511() {
        for valid in ["a", "librdkafka", "apache-kafka-java", "2.15.0", "x-.y"] {
            assert!(is_valid_software_field(valid), "{valid}");
        }
        for invalid in ["", "-a", "a-", ".", "a b", "a/b", "é"] {
            assert!(!is_valid_software_field(invalid), "{invalid}");
        }
    }
}
