//! Forwards controller requests to the active controller on another node, each as the matching
//! Kafka API.

use std::time::Duration;

use futures_util::future::BoxFuture;
use ottla_core::controller::{ProducerIdBlock, Request, RequestError, Response};
use ottla_io::Io;
use ottla_wire::{
    ApiRequest, ErrorCode, Str,
    messages::{
        AllocateProducerIdsRequest, DeleteTopicsRequest, UnregisterBrokerRequest,
        UpdateFeaturesRequest, delete_topics_request::DeleteTopicState,
    },
};

use crate::quorum::Quorum;

/// The timeout for forwarded admin requests: the default `request.timeout.ms` of Kafka's admin
/// client.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Forwards one request, without retries. The future has the code of every API. It is boxed, so
/// that it is compiled once and not into every caller.
#[inline(never)]
pub(super) fn to_controller<I: Io>(
    quorum: &Quorum<I>,
    broker_epoch: i64,
    request: Request,
) -> BoxFuture<'_, Result<Response, RequestError>> {
    Box::pin(forward(quorum, broker_epoch, request))
}

async fn forward<I: Io>(
    quorum: &Quorum<I>,
    broker_epoch: i64,
    request: Request,
) -> Result<Response, RequestError> {
    Ok(match request {
        Request::CreateTopics(request) => Response::CreateTopics(send(quorum, request).await?),
        Request::DeleteTopics(request) => {
            let request = upgrade_delete_topics(request);
            Response::DeleteTopics(send(quorum, request).await?)
        }
        Request::CreatePartitions(request) => {
            Response::CreatePartitions(send(quorum, request).await?)
        }
        Request::AlterConfigs(request) => Response::AlterConfigs(send(quorum, request).await?),
        Request::IncrementalAlterConfigs(request) => {
            Response::IncrementalAlterConfigs(send(quorum, request).await?)
        }
        Request::UpdateFeatures {
            request, version, ..
        } => {
            let request = upgrade_update_features(request, version);
            Response::UpdateFeatures(send(quorum, request).await?)
        }
        Request::AllocateProducerIds { broker_id, .. } => {
            let request = AllocateProducerIdsRequest {
                broker_id,
                broker_epoch,
                ..Default::default()
            };
            let response = send(quorum, request).await?;
            check(response.error_code)?;
            Response::ProducerIds(ProducerIdBlock {
                first: response.producer_id_start,
                length: response.producer_id_len.into(),
            })
        }
        Request::TakeIn(request) => {
            let response = send(quorum, *request).await?;
            check(response.error_code)?;
            Response::Registered {
                broker_epoch: response.broker_epoch,
            }
        }
        Request::Heartbeat(request) => {
            let response = send(quorum, request).await?;
            check(response.error_code)?;
            Response::Heartbeat(response)
        }
        Request::AlterPartition { request, .. } => {
            let response = send(quorum, request).await?;
            check(response.error_code)?;
            Response::AlterPartition(response)
        }
        Request::AssignReplicas(request) => {
            let response = send(quorum, request).await?;
            check(response.error_code)?;
            Response::AssignReplicas(response)
        }
        Request::ElectLeaders(request) => Response::ElectLeaders(send(quorum, request).await?),
        Request::AlterReassignments(request) => {
            Response::AlterReassignments(send(quorum, request).await?)
        }
        Request::ListReassignments(request) => {
            Response::ListReassignments(send(quorum, request).await?)
        }
        Request::UnregisterBroker { broker_id } => {
            let request = UnregisterBrokerRequest {
                broker_id,
                ..Default::default()
            };
            let response = send(quorum, request).await?;
            check(response.error_code)?;
            Response::Done
        }
        Request::RegisterController(request) => {
            let response = send(quorum, request).await?;
            check(response.error_code)?;
            Response::Done
        }
        // These requests are internal to the active controller's own node.
        Request::RegisterBroker(_)
        | Request::UnfenceBroker { .. }
        | Request::ElectAfterRestart { .. } => return Err(RequestError::not_controller()),
    })
}

async fn send<I: Io, R: ApiRequest + Send>(
    quorum: &Quorum<I>,
    request: R,
) -> Result<R::Response, RequestError> {
    // Brokers retry their own requests, possibly on another controller, so those time out sooner.
    let timeout = match R::KEY.on_broker() {
        true => TIMEOUT,
        false => quorum.settings().request_timeout,
    };
    let sent = quorum.call_leader(timeout, |_| request).await;
    sent.map_err(|error| {
        tracing::debug!(%error, "request to the controller failed");
        RequestError::not_controller()
    })
}

fn check(code: i16) -> Result<(), RequestError> {
    match ErrorCode::from(code) {
        ErrorCode::None => Ok(()),
        code => Err(RequestError {
            code,
            message: match code {
                ErrorCode::InconsistentClusterId => {
                    "The controller belongs to another cluster: see meta.properties in the log directories."
                }
                ErrorCode::DuplicateBrokerRegistration => {
                    "Another live broker is registered with this node.id."
                }
                ErrorCode::InvalidTimestamp => {
                    "The clock of this node is wrong: it differs by more than an hour from those of the controller and of the other brokers."
                }
                ErrorCode::NotController => "The controller has just changed.",
                ErrorCode::BrokerIdNotRegistered => "The given broker ID was not registered.",
                ErrorCode::StaleBrokerEpoch => "The broker epoch is stale.",
                ErrorCode::UnsupportedVersion => {
                    "This node does not support the cluster's metadata.version."
                }
                _ => "The controller rejected the request.",
            },
        }),
    }
}

/// Moves the topic names to the field that version 6 and later use.
fn upgrade_delete_topics(mut request: DeleteTopicsRequest) -> DeleteTopicsRequest {
    let state = |name: Str| DeleteTopicState {
        name: Some(name),
        ..Default::default()
    };
    let names = std::mem::take(&mut request.topic_names);
    request.topics.extend(names.into_iter().map(state));
    request
}

/// Converts version 0's `allow_downgrade` to the `upgrade_type` of later versions.
fn upgrade_update_features(
    mut request: UpdateFeaturesRequest,
    version: i16,
) -> UpdateFeaturesRequest {
    const UPGRADE: i8 = 1;
    const SAFE_DOWNGRADE: i8 = 2;
    if version == 0 {
        for update in &mut request.feature_updates {
            let allow_downgrade = std::mem::take(&mut update.allow_downgrade);
            update.upgrade_type = if allow_downgrade {
                SAFE_DOWNGRADE
            } else {
                UPGRADE
            };
        }
    }
    request
}
