//! Counts the errors of responses, and logs requests that are rejected as unsupported.

use std::fmt::Display;

use ottla_io::Io;
use ottla_wire::{ApiResponse, ErrorCode, messages::ApiKey};

use super::RequestError;
use crate::{
    broker::Broker,
    context::{ConnectionInfo, RequestContext},
};

/// The characters of a client id in a log line.
const CLIENT_ID_CHARS_MAX: usize = 256;

#[inline]
pub(super) fn count<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    response: &impl ApiResponse,
) {
    response.for_each_error(|code| on_error(broker, context, code));
}

#[cold]
fn on_error<I: Io>(broker: &Broker<I>, context: &RequestContext, code: i16) {
    let (api, version, code) = (context.api_key, context.api_version, ErrorCode::from(code));
    broker.metrics.requests.on_error(api, code);
    // Clients probe the versions of ApiVersions.
    if code == ErrorCode::UnsupportedVersion && api != ApiKey::ApiVersions {
        let request = (api.code(), version, context.client_id());
        let reason = format_args!("{api} version {version} got {}", code.name());
        log_once(broker, &context.connection, request, &reason);
    }
}

/// Reports a frame whose API or version is not served.
#[cold]
pub(super) fn on_unsupported<I: Io>(
    broker: &Broker<I>,
    connection: &ConnectionInfo,
    frame: &[u8],
    error: &RequestError,
) {
    let field = |at: usize| Some(i16::from_be_bytes(*frame.get(at..)?.first_chunk()?));
    let (Some(key), Some(version)) = (field(0), field(2)) else {
        return;
    };
    if let Ok(api) = ApiKey::try_from(key) {
        broker
            .metrics
            .requests
            .on_error(api, ErrorCode::UnsupportedVersion);
    }
    // Every header version since 1 has the client id here, after its length.
    let client_id = field(8).and_then(|len| frame.get(10..10 + usize::try_from(len).ok()?));
    let client_id = String::from_utf8_lossy(client_id.unwrap_or_default());
    log_once(broker, connection, (key, version, &client_id), error);
}

fn log_once<I: Io>(
    broker: &Broker<I>,
    connection: &ConnectionInfo,
    request: (i16, i16, &str),
    reason: &dyn Display,
) {
    let source = connection.peer.ip().to_canonical();
    if broker
        .unsupported
        .admit(request, source, broker.io.now().monotonic)
    {
        let client_id: String = request.2.chars().take(CLIENT_ID_CHARS_MAX).collect();
        let listener = &*connection.listener;
        tracing::warn!(client_id, %source, listener, "rejected an unsupported request: {reason}");
    }
}
