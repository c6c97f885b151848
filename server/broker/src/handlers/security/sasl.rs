//! SaslHandshake (17) and SaslAuthenticate (36) outside a login: on a listener without SASL, or on
//! a connection that may not authenticate again. `net` handles them during a login.

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
        SaslHandshakeResponse,
    },
};

use crate::{broker::Broker, context::RequestContext};

/// Returns ILLEGAL_SASL_STATE.
pub async fn handshake<I: Io>(
    _broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    _request: SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    SaslHandshakeResponse {
        error_code: ErrorCode::IllegalSaslState as i16,
        mechanisms: Vec::new(),
    }
}

/// Returns ILLEGAL_SASL_STATE.
pub async fn authenticate<I: Io>(
    _broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    _request: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse {
        error_code: ErrorCode::IllegalSaslState as i16,
        error_message: Some(Str::from_static("No SASL exchange is in progress.")),
        ..Default::default()
    }
}
