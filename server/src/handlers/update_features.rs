//! UpdateFeatures (57): the levels of what a cluster agrees on (KIP-584).
//!
//! All but one are records of the controller's. `kraft.version` is the quorum's own: with level 1
//! its voters stand in the metadata log (KIP-853), and where they were configured until then, its
//! leader writes them there.

use std::sync::Arc;

use ottla_core::{
    controller::{RequestError, Request, Response},
    metadata::features::KRAFT_VERSION,
};
use ottla_io::Io;
use ottla_wire::messages::{
    UpdateFeaturesRequest, UpdateFeaturesResponse, update_features_response::UpdatableFeatureResult,
};

use super::topics_admin::refusal;
use crate::{
    broker::Broker,
    context::RequestContext,
    metadata::VoterChangeAck,
    quorum::{Quorum, VoterChange},
};

/// Answers UpdateFeatures.
pub async fn update_features<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    // For versions 0 and 1, the others leave it out. A controller on another node is asked in the
    // newest one.
    let named = request.feature_updates.iter();
    let done = named.map(|update| UpdatableFeatureResult {
        feature: update.feature.clone(),
        ..Default::default()
    });
    let done: Vec<_> = done.collect();
    let outcome = async {
        if writes_voters_down(broker, context, &request) {
            // All of what is asked for is done, or nothing.
            let tried = update(broker, context, &request, true).await?;
            if tried.error_code != 0 || request.validate_only {
                return Ok(tried);
            }
            let written = broker
                .metadata
                .change_voters(VoterChange::WriteDown, VoterChangeAck::Committed);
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
            let (error_code, error_message) = refusal(&Err(error));
            UpdateFeaturesResponse {
                error_code,
                error_message,
                ..Default::default()
            }
        }
    }
}

/// Whether this node leads a quorum whose voters are configured, and is asked to move them into the
/// log.
fn writes_voters_down<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &UpdateFeaturesRequest,
) -> bool {
    let quorum = broker.metadata.quorum();
    let decides = context.connection.is_for_controllers || quorum.is_none_or(Quorum::is_leader);
    let mut updates = request.feature_updates.iter();
    let names_it =
        updates.any(|update| update.feature == *KRAFT_VERSION && update.max_version_level > 0);
    decides && names_it && broker.metadata.quorum_level() == 0
}

async fn update<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &UpdateFeaturesRequest,
    validate_only: bool,
) -> Result<UpdateFeaturesResponse, RequestError> {
    let voters = broker.metadata.quorum().map(Quorum::voters);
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
        quorum_level: broker.metadata.quorum_level(),
    };
    match broker.metadata.submit_for(context, request).await? {
        Response::UpdateFeatures(response) => Ok(response),
        other => {
            let (error_code, error_message) = refusal(&Ok(other));
            Ok(UpdateFeaturesResponse {
                error_code,
                error_message,
                ..Default::default()
            })
        }
    }
}
