//! UnregisterBroker (64): a broker that is gone for good is forgotten (KIP-500).

use std::sync::Arc;

use ottla_core::controller::{RequestError, Request, Response};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{UnregisterBrokerRequest, UnregisterBrokerResponse},
};

use super::topics_admin::refusal;
use crate::{broker::Broker, context::RequestContext};

/// Answers a request.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let broker_id = request.broker_id;
    // One of several registers anew. One that is alone does so when it starts, and until then would lead nothing.
    let is_alone = broker.metadata.quorum().is_none() && broker_id == broker.metadata.node_id();
    let outcome = match is_alone {
        true => Err(ONLY_ONE),
        false => {
            let request = Request::UnregisterBroker { broker_id };
            broker.metadata.submit_for(context, request).await
        }
    };
    let (error_code, error_message) = match outcome {
        Ok(Response::Done) => (ErrorCode::None as i16, None),
        outcome => refusal(&outcome),
    };
    UnregisterBrokerResponse {
        error_code,
        error_message,
        ..Default::default()
    }
}

const ONLY_ONE: RequestError = RequestError {
    code: ErrorCode::InvalidRequest,
    message: "This broker is the only one, and it is running: it cannot be unregistered.",
};
