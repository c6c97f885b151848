//! UpdateFeatures (57): changes the cluster's finalized feature levels (KIP-584).
//!
//! The controller stores every feature except `kraft.version`, which belongs to the quorum. At
//! level 1 the voter set is in the metadata log (KIP-853). The leader writes a static voter set
//! there during the upgrade.

use std::sync::Arc;

use ottla_core::{
    controller::{Request, RequestError, Response},
    metadata::features::KRAFT_VERSION,
    quorum::{VoterChange, voter_changes::Ack},
};
use ottla_io::Io;
use ottla_wire::messages::{
    UpdateFeaturesRequest, UpdateFeaturesResponse, update_features_response::UpdatableFeatureResult,
};

#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::update_features::*;
use crate::{
    broker::Broker, context::RequestContext, handlers::errors::controller_error, quorum::Quorum,
};

/// Applies the updates atomically, or only validates them with `validate_only`.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    // Only versions 0 and 1 have per-feature results.
    let named = request.feature_updates.iter();
    let done = named.map(|update| UpdatableFeatureResult {
        feature: update.feature.clone(),
        ..Default::default()
    });
    let done: Vec<_> = done.collect();
    let outcome = async {
        if upgrades_kraft_version(broker, context, &request) {
            // Validate first, so that the request applies completely or not at all.
            let validated = update(broker, context, &request, true).await?;
            if validated.error_code != 0 || request.validate_only {
                return Ok(validated);
            }
            let quorum = broker.metadata.raft.quorum();
            let upgrade = VoterChange::Upgrade(quorum.and_then(Quorum::initial_voters_record));
            let written = broker.metadata.raft.change_voters(upgrade, Ack::Committed);
            written.await?;
        }
        update(broker, context, &request, request.validate_only).await
    };
    match outcome.await {
        Ok(response) if response.error_code == 0 => UpdateFeaturesResponse {
            results: done,
            ..response
        },
        Ok(response) => response,
        Err(error) => {
            let (error_code, error_message) = controller_error(&Err(error));
            UpdateFeaturesResponse {
                error_code,
                error_message,
                ..Default::default()
            }
        }
    }
}

/// Whether this node must handle an upgrade of `kraft.version`, which moves a static voter set into
/// the log.
fn upgrades_kraft_version<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &UpdateFeaturesRequest,
) -> bool {
    let quorum = broker.metadata.raft.quorum();
    let is_handled_locally =
        context.connection.is_for_controllers || quorum.is_none_or(Quorum::is_leader);
    let mut updates = request.feature_updates.iter();
    let requests_upgrade =
        updates.any(|update| update.feature == *KRAFT_VERSION && update.max_version_level > 0);
    is_handled_locally && requests_upgrade && broker.metadata.raft.quorum_level() == 0
}

async fn update<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &UpdateFeaturesRequest,
    validate_only: bool,
) -> Result<UpdateFeaturesResponse, RequestError> {
    let voters = broker.metadata.raft.quorum().map(Quorum::voters);
    let request = Request::UpdateFeatures {
        request: UpdateFeaturesRequest {
            validate_only,
            ..request.clone()
        },
        version: context.api_version,
        voters: voters
            .unwrap_or_default()
            .iter()
            .map(|voter| voter.key.id)
            .collect(),
        quorum_level: broker.metadata.raft.quorum_level(),
    };
    match broker.metadata.controller.submit_local(request).await? {
        Response::UpdateFeatures(response) => Ok(response),
        other => {
            let (error_code, error_message) = controller_error(&Ok(other));
            Ok(UpdateFeaturesResponse {
                error_code,
                error_message,
                ..Default::default()
            })
        }
    }
}
