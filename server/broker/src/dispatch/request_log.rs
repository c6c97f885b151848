//! The request log (`kafka.request.logger`). It has no bodies, which may hold records or secrets.

use ottla_io::Io;
use tracing::Level;

use super::{RequestOutcome, ResponseFuture};
use crate::context::RequestContext;

const TARGET: &str = "ottla::requests";

#[inline]
pub(super) fn is_enabled() -> bool {
    tracing::enabled!(target: TARGET, Level::DEBUG)
}

/// Logs the request when `response` completes.
#[cold]
pub(super) fn log_after<I: Io>(
    io: I,
    context: RequestContext,
    response: ResponseFuture,
) -> ResponseFuture {
    let started = io.now().monotonic;
    Box::pin(async move {
        let result = response.await;
        let outcome = match &result {
            Ok(RequestOutcome::Respond(_)) => "response",
            Ok(RequestOutcome::Silence) => "no response",
            Ok(RequestOutcome::Close) | Err(_) => "connection closed",
        };
        tracing::debug!(
            target: TARGET,
            api = %context.api_key,
            version = context.api_version,
            correlation_id = context.correlation_id,
            client_id = context.client_id(),
            principal = context.caller.principal().to_string(),
            peer = %context.connection.peer,
            listener = &*context.connection.listener,
            forwarded = context.is_forwarded,
            outcome,
            time = ?io.now().monotonic.since(started),
            "completed a request"
        );
        result
    })
}
