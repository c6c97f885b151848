//! UnregisterBroker (64): removes the registration of a decommissioned broker (KIP-500).

use std::sync::Arc;

use ottla_core::controller::{Request, RequestError, Response};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{UnregisterBrokerRequest, UnregisterBrokerResponse},
};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Sends the request to the controller. A standalone broker rejects its own id.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let broker_id = request.broker_id;
    // A running cluster broker registers again. A standalone broker registers only at start-up, and
    // would lead nothing until then.
    let is_standalone =
        broker.metadata.raft.quorum().is_none() && broker_id == broker.metadata.cache.node_id();
    let outcome = match is_standalone {
        true => Err(STANDALONE_BROKER),
        false => {
            let request = Request::UnregisterBroker { broker_id };
            broker.metadata.controller.submit_local(request).await
        }
    };
    let (error_code, error_message) = match outcome {
        Ok(Response::Done) => (ErrorCode::None as i16, None),
        outcome => controller_error(&outcome),
    };
    UnregisterBrokerResponse {
        error_code,
        error_message,
        ..Default::default()
    }
}

const STANDALONE_BROKER: RequestError = RequestError {
    code: ErrorCode::InvalidRequest,
    message: "This broker is the only one, and it is running: it cannot be unregistered.",
};
