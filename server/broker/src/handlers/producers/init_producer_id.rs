//! InitProducerId (22): assigns a producer id (KIP-98).
//!
//! The controller allocates ids in blocks. A block is durable before its first id is used, so no id
//! is assigned twice. The coordinator of a transactional id keeps its producer id, and bumps the
//! epoch.

use std::sync::Arc;

use ottla_core::{
    partition::ProducerIdAndEpoch,
    transaction::{Command, Request},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{InitProducerIdRequest, InitProducerIdResponse},
};

use super::{change, compatible};
use crate::{
    broker::Broker,
    context::RequestContext,
    transactions::{call_coordinator, challenge},
};

/// Returns the producer's id and epoch.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let rejected = |code: ErrorCode| InitProducerIdResponse {
        error_code: code as i16,
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    };
    let current = match (request.producer_id, request.producer_epoch) {
        (-1, -1) => None,
        (-1, _) | (_, -1) => return rejected(ErrorCode::InvalidRequest),
        (id, epoch) => Some(ProducerIdAndEpoch { id, epoch }),
    };
    if let Some(id) = &request.transactional_id {
        let timeout_ms = request.transaction_timeout_ms;
        return match change(
            broker,
            id,
            Command::Init {
                timeout_ms,
                current,
            },
        )
        .await
        .inspect(|next| challenge::on_init(broker, context, *next, id))
        {
            Ok(next) => InitProducerIdResponse {
                producer_id: next.id,
                producer_epoch: next.epoch,
                ..Default::default()
            },
            // A new id waits only for its producer id. Sarama does not retry the other code.
            Err(ErrorCode::ConcurrentTransactions) if is_new(broker, id).await => {
                rejected(ErrorCode::CoordinatorLoadInProgress)
            }
            Err(code) => rejected(compatible(code, context.api_version >= 4).into()),
        };
    }
    // An idempotent producer has no epoch to bump at the broker: it gets a new id instead.
    match broker.metadata.controller.next_producer_id().await {
        Ok(producer_id) => InitProducerIdResponse {
            producer_id,
            producer_epoch: 0,
            ..Default::default()
        },
        Err(error) => {
            tracing::warn!(
                client = context.client_id(),
                %error,
            "cannot allocate a producer id"
            );
            // Kafka returns this code when it has no block of ids, and every client retries it.
            // After COORDINATOR_NOT_AVAILABLE some clients would look for a coordinator that does
            // not exist.
            rejected(ErrorCode::CoordinatorLoadInProgress)
        }
    }
}

async fn is_new<I: Io>(broker: &Broker<I>, id: &Str) -> bool {
    let state = call_coordinator(broker, id, Request::Describe(id.clone())).await;
    matches!(state, Err(ErrorCode::TransactionalIdNotFound))
}
