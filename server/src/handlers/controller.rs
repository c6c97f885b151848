//! What brokers and other controllers ask the active controller: BrokerRegistration (62),
//! BrokerHeartbeat (63), AlterPartition (56), AllocateProducerIds (67), ControllerRegistration (70)
//! and AssignReplicasToDirs (73).

use std::sync::Arc;

use ottla_core::controller::{RequestError, Request, Response};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        AllocateProducerIdsRequest, AllocateProducerIdsResponse, AlterPartitionRequest,
        AlterPartitionResponse, AssignReplicasToDirsRequest, AssignReplicasToDirsResponse,
        BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest,
        BrokerRegistrationResponse, ControllerRegistrationRequest, ControllerRegistrationResponse,
    },
};

use crate::{broker::Broker, context::RequestContext};

/// From this version on AlterPartition names the brokers' epochs (KIP-903).
const WITH_EPOCHS: i16 = 3;

/// Answers BrokerRegistration.
pub async fn register<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: BrokerRegistrationRequest,
) -> BrokerRegistrationResponse {
    let refused = |code| BrokerRegistrationResponse {
        error_code: code,
        ..Default::default()
    };
    if request.cluster_id != *broker.metadata.cluster_id() {
        return refused(ErrorCode::InconsistentClusterId as i16);
    }
    let request = Request::TakeIn(Box::new(request));
    match broker.metadata.submit_local(request).await {
        Ok(Response::Registered { broker_epoch }) => BrokerRegistrationResponse {
            broker_epoch,
            ..Default::default()
        },
        outcome => refused(code(&outcome)),
    }
}

/// Answers ControllerRegistration.
pub async fn register_controller<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: ControllerRegistrationRequest,
) -> ControllerRegistrationResponse {
    let request = Request::RegisterController(request);
    match broker.metadata.submit_local(request).await {
        Ok(_) => ControllerRegistrationResponse::default(),
        Err(error) => ControllerRegistrationResponse {
            error_code: error.code as i16,
            error_message: Some(Str::from_static(error.message)),
            ..Default::default()
        },
    }
}

/// Answers BrokerHeartbeat. When the connection ends, the broker is soon taken for lost.
pub async fn heartbeat<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: BrokerHeartbeatRequest,
) -> BrokerHeartbeatResponse {
    let broker_id = request.broker_id;
    match broker.metadata.submit_local(Request::Heartbeat(request)).await {
        Ok(Response::Heartbeat(response)) => {
            // A connection is of one broker.
            let _ = context.connection.broker_id.set(broker_id);
            response
        }
        outcome => BrokerHeartbeatResponse {
            error_code: code(&outcome),
            ..Default::default()
        },
    }
}

/// Answers AlterPartition.
pub async fn alter_partition<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: AlterPartitionRequest,
) -> AlterPartitionResponse {
    let request = Request::AlterPartition {
        request,
        with_epochs: context.api_version >= WITH_EPOCHS,
    };
    match broker.metadata.submit_local(request).await {
        Ok(Response::AlterPartition(response)) => response,
        outcome => AlterPartitionResponse {
            error_code: code(&outcome),
            ..Default::default()
        },
    }
}

/// Answers AssignReplicasToDirs.
pub async fn assign_replicas<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: AssignReplicasToDirsRequest,
) -> AssignReplicasToDirsResponse {
    match broker
        .metadata
        .decide(Request::AssignReplicas(request))
        .await
    {
        Ok(Response::AssignReplicas(response)) => response,
        outcome => AssignReplicasToDirsResponse {
            error_code: code(&outcome),
            ..Default::default()
        },
    }
}

/// Answers AllocateProducerIds.
pub async fn allocate_producer_ids<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: AllocateProducerIdsRequest,
) -> AllocateProducerIdsResponse {
    let request = Request::AllocateProducerIds {
        broker_id: request.broker_id,
        broker_epoch: Some(request.broker_epoch),
    };
    match broker.metadata.submit_local(request).await {
        Ok(Response::ProducerIds(block)) => AllocateProducerIdsResponse {
            producer_id_start: block.first,
            producer_id_len: i32::try_from(block.length).unwrap_or(i32::MAX),
            ..Default::default()
        },
        outcome => AllocateProducerIdsResponse {
            error_code: code(&outcome),
            ..Default::default()
        },
    }
}

fn code(outcome: &Result<Response, RequestError>) -> i16 {
    match outcome {
        Err(error) => error.code as i16,
        Ok(_) => ErrorCode::UnknownServerError as i16,
    }
}
