//! ControllerRegistration (70).

use std::sync::Arc;

use ottla_core::controller::Request;
use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{ControllerRegistrationRequest, ControllerRegistrationResponse},
};

use crate::{broker::Broker, context::RequestContext};

/// Handles ControllerRegistration (KIP-919).
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: ControllerRegistrationRequest,
) -> ControllerRegistrationResponse {
    let request = Request::RegisterController(request);
    match broker.metadata.controller.submit_local(request).await {
        Ok(_) => ControllerRegistrationResponse::default(),
        Err(error) => ControllerRegistrationResponse {
            error_code: error.code as i16,
            error_message: Some(Str::from_static(error.message)),
            ..Default::default()
        },
    }
}
