//! AllocateProducerIds (67).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{AllocateProducerIdsRequest, AllocateProducerIdsResponse};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error_code};

/// Handles AllocateProducerIds: returns a block of producer ids.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: AllocateProducerIdsRequest,
) -> AllocateProducerIdsResponse {
    let request = Request::AllocateProducerIds {
        broker_id: request.broker_id,
        broker_epoch: Some(request.broker_epoch),
    };
    match broker.metadata.controller.submit_local(request).await {
        Ok(Response::ProducerIds(block)) => AllocateProducerIdsResponse {
            producer_id_start: block.first,
            producer_id_len: i32::try_from(block.length).unwrap_or(i32::MAX),
            ..Default::default()
        },
        outcome => AllocateProducerIdsResponse {
            error_code: controller_error_code(&outcome),
            ..Default::default()
        },
    }
}
