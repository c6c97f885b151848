//! InitProducerId (22): assigns a producer id (KIP-98).
//!
//! The controller allocates ids in blocks. A block is durable before its first id is used, so no id
//! is assigned twice. Transactional producers are rejected, because there is no transaction
//! coordinator.

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{InitProducerIdRequest, InitProducerIdResponse},
};

use crate::{broker::Broker, context::RequestContext};

/// Returns a new producer id with epoch 0.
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
    if let Some(id) = &request.transactional_id {
        return rejected(match id.is_empty() {
            true => ErrorCode::InvalidRequest,
            // Kafka's clients retry this error, and it is accurate: no coordinator exists.
            false => ErrorCode::CoordinatorNotAvailable,
        });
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
