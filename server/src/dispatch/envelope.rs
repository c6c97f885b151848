//! Envelope (58): a client request that an Apache Kafka broker forwards to the controller
//! (KIP-590).

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{EnvelopeRequest, EnvelopeResponse},
};

use super::RequestOutcome;
use crate::{broker::Broker, context::RequestContext};

/// Bytes of a frame's length prefix.
const LEN_SIZE: usize = 4;

/// Handles the embedded request as if it had arrived on this connection.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: EnvelopeRequest,
) -> EnvelopeResponse {
    let failed = |code: ErrorCode| EnvelopeResponse {
        error_code: code as i16,
        ..Default::default()
    };
    if broker
        .metadata
        .raft
        .quorum()
        .is_some_and(|quorum| !quorum.is_leader())
    {
        // The broker looks for another controller only if the envelope itself has this error.
        return failed(ErrorCode::NotController);
    }
    let inner = match super::read_header(request.request_data, &context.connection) {
        // Only client APIs may be embedded. Envelopes could nest without bound, and nodes send
        // their own requests directly.
        Ok(inner) if inner.context.api_key.on_broker() => inner,
        Ok(_) => return failed(ErrorCode::InvalidRequest),
        Err(error) => {
            tracing::warn!(%error, "cannot decode a forwarded request");
            return failed(ErrorCode::UnsupportedVersion);
        }
    };
    match super::handle(broker, inner).await {
        Ok(RequestOutcome::Respond(frame)) => EnvelopeResponse {
            response_data: Some(frame.into_bytes().slice(LEN_SIZE..)),
            ..Default::default()
        },
        Ok(RequestOutcome::Silence | RequestOutcome::Close) => failed(ErrorCode::InvalidRequest),
        Err(error) => {
            tracing::warn!(%error, "cannot process a forwarded request");
            failed(ErrorCode::InvalidRequest)
        }
    }
}
