//! Decodes a frame, authorizes and throttles its request, calls its handler and encodes the
//! response.
//!
//! `table` lists the supported APIs, and `added` those that have no [`ApiKey`]. An API is
//! advertised exactly when it is listed, and its entry says how it is authorized, throttled and
//! routed.
//!
//! A malformed request closes the connection, as in Kafka: client and broker disagree about the
//! frame's layout, so neither can continue. Only ApiVersions gets a response in any version,
//! encoded as version 0 (KIP-35).
//!
//! Every request has a limit on its entries (`limited`), and a large request is processed on a
//! separate thread (`large`). Both apply here, so handlers need no checks of their own.
//!
//! Two handlers are here and not in [`crate::handlers`], because they use the table:
//! [`api_versions`] reports it, and [`envelope`] dispatches the request that it embeds.

mod added;
pub mod api_versions;
mod authorization;
pub mod envelope;
mod errors;
mod forwarding;
mod large;
mod limited;
mod pipeline;
mod rejections;
mod request_log;
mod screen;
mod table;
#[cfg(test)]
mod tests;
mod throttling;

use std::{future::Future, pin::Pin, sync::Arc};

use bytes::Bytes;
use ottla_core::limits::{FRAME_BYTES_MAX, SHORT_REQUEST_ENTRIES_MAX};
use ottla_io::Io;
use ottla_wire::{
    ApiRequest, DecodeError, Decoder, EncodeError, Encoder, Message, Pieces, Str, UnknownApiKey,
    codec::{ALLOCATION_FACTOR, ALLOCATION_FLOOR},
    messages::{
        AddedApi, ApiKey, RequestHeader, ResponseHeader, api_versions_response::ApiVersion,
    },
};

pub(crate) use self::table::SERVED;
use self::table::{route, version_ranges};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::dispatch::*;
use crate::{
    broker::Broker,
    context::{ConnectionInfo, RequestContext},
};

/// A request in flight, which resolves to its outcome.
pub type ResponseFuture =
    Pin<Box<dyn Future<Output = Result<RequestOutcome, RequestError>> + Send>>;

/// The action that a connection takes when a request completes.
#[derive(Debug)]
pub enum RequestOutcome {
    /// Send this frame, which includes its length prefix.
    Respond(Pieces),
    /// Send nothing: the client expects no response (Produce with acks=0).
    Silence,
    /// Close the connection. This is the only way to report a failure to a client that expects no
    /// response.
    Close,
}

/// Why a request gets no response. The broker closes its connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The frame is too short for an API key and version.
    #[error("a frame of {len} bytes is too short for a request header")]
    NoHeader {
        /// The frame's length.
        len: usize,
    },
    /// The protocol does not define the API key.
    #[error(transparent)]
    UnknownApi(#[from] UnknownApiKey),
    /// This listener does not support the API.
    #[error("{api} is not served here")]
    ApiNotServed {
        /// The API.
        api: ApiKey,
    },
    /// This broker supports the API only in other versions.
    #[error("{api} version {version} is not served here, only {min} to {max}")]
    VersionNotServed {
        /// The API.
        api: ApiKey,
        /// The requested version.
        version: i16,
        /// The oldest supported version.
        min: i16,
        /// The newest supported version.
        max: i16,
    },
    /// The request header is malformed.
    #[error("the header of {api} version {version} cannot be read: {error}")]
    BadHeader {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
        /// The decoder's error.
        error: DecodeError,
    },
    /// The request body is malformed.
    #[error("{api} version {version} cannot be read: {error}")]
    BadBody {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
        /// The decoder's error.
        error: DecodeError,
    },
    /// The request exceeds a limit, and no response can report that.
    #[error("{api} version {version} is rejected: it has more than {max} {counted}")]
    OverLimit {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
        /// The limit.
        max: usize,
        /// What the limit counts.
        counted: &'static str,
    },
    /// The response cannot be encoded, which is a bug in the broker.
    #[error("the response to {api} version {version} cannot be encoded: {error}")]
    BadAnswer {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
        /// The encoder's error.
        error: EncodeError,
    },
    /// The connection has not authenticated.
    #[error("{api} is not served before authentication")]
    Unauthenticated {
        /// The API.
        api: ApiKey,
    },
    /// The node has just started, and serves only super users until it has the ACLs.
    #[error(
        "this node has not loaded the ACLs yet, and {principal} is not in super.users; the \
         principals of controllers must be"
    )]
    AclsNotLoaded {
        /// The caller's principal.
        principal: String,
    },
    /// The connection was admitted by credentials that the current metadata may have revoked.
    #[doc(hidden)]
    #[error("{api} is not served: this controller admitted the peer before it had the metadata")]
    StaleTrust {
        /// The API.
        api: ApiKey,
    },
}

impl RequestError {
    /// Whether the API or its version is not served. [`read_request`] has then logged that.
    pub(crate) fn is_unsupported(&self) -> bool {
        matches!(
            self,
            Self::UnknownApi(_) | Self::ApiNotServed { .. } | Self::VersionNotServed { .. }
        )
    }
}

/// A request with a decoded header and a supported API and version.
#[derive(Debug)]
pub struct Request {
    /// The header fields and the connection.
    pub context: RequestContext,
    /// Positioned at the start of the body.
    body: Decoder,
    /// Whether this is an ApiVersions request in an unsupported version.
    unsupported_api_versions: bool,
    /// The API, if it has no [`ApiKey`]. The context then has that of a similar API.
    added: Option<AddedApi>,
}

/// Decodes a frame's request header.
///
/// # Errors
/// When the header is malformed, or its API or version is not supported.
pub fn read_header(
    frame: Bytes,
    connection: &Arc<ConnectionInfo>,
) -> Result<Request, RequestError> {
    let served = served_api(&frame, connection)?;
    decode_header(frame, served, connection)
}

/// Like [`read_header`], and reports a request that is not supported.
pub(crate) fn read_request<I: Io>(
    broker: &Broker<I>,
    frame: Bytes,
    connection: &Arc<ConnectionInfo>,
) -> Result<Request, RequestError> {
    let served = served_api(&frame, connection)
        .inspect_err(|error| errors::on_unsupported(broker, connection, &frame, error))?;
    decode_header(frame, served, connection)
}

/// A frame's API and version, and whether the version is served. Only that of ApiVersions may not
/// be.
fn served_api(
    frame: &[u8],
    connection: &ConnectionInfo,
) -> Result<(ApiKey, i16, bool), RequestError> {
    let Some((&[key_high, key_low, version_high, version_low], _)) = frame.split_first_chunk()
    else {
        return Err(RequestError::NoHeader { len: frame.len() });
    };
    let key = i16::from_be_bytes([key_high, key_low]);
    let version = i16::from_be_bytes([version_high, version_low]);
    let api = match ApiKey::try_from(key) {
        Ok(api) => api,
        Err(unknown) => {
            let similar = added::similar(key, version, connection.is_for_controllers);
            return Ok((similar.ok_or(unknown)?, version, true));
        }
    };
    let served = version_ranges(api).filter(|_| is_served_on(api, connection.is_for_controllers));
    let served = served.ok_or(RequestError::ApiNotServed { api })?;
    let is_served = served.served.contains(&version);
    if !is_served && api != ApiKey::ApiVersions {
        let (min, max) = (*served.served.start(), *served.served.end());
        return Err(RequestError::VersionNotServed {
            api,
            version,
            min,
            max,
        });
    }
    Ok((api, version, is_served))
}

fn decode_header(
    frame: Bytes,
    (api, version, is_served): (ApiKey, i16, bool),
    connection: &Arc<ConnectionInfo>,
) -> Result<Request, RequestError> {
    // `net::memory` charges a frame at most `FRAME_BYTES_MAX`, so decoding must not allocate more.
    let budget = frame.len().saturating_mul(ALLOCATION_FACTOR);
    let budget = budget.saturating_add(ALLOCATION_FLOOR).min(FRAME_BYTES_MAX);
    let mut body = Decoder::with_budget(frame, budget);
    body.limit_entries(SHORT_REQUEST_ENTRIES_MAX);
    let header = RequestHeader::decode(&mut body, api.request_header_version(version));
    let header = header.map_err(|error| match body.exceeded_entry_limit() {
        true => RequestError::OverLimit {
            api,
            version,
            max: SHORT_REQUEST_ENTRIES_MAX,
            counted: "tagged fields in its header",
        },
        false => RequestError::BadHeader {
            api,
            version,
            error,
        },
    })?;
    Ok(Request {
        context: RequestContext {
            api_key: api,
            api_version: if is_served { version } else { 0 },
            correlation_id: header.correlation_id,
            // The client id lives until the response, and must not keep the frame alive.
            client_id: header.client_id.as_ref().map(Str::detach),
            connection: Arc::clone(connection),
            caller: connection
                .caller(api)
                .ok_or(RequestError::Unauthenticated { api })?,
            is_forwarded: false,
        },
        body,
        unsupported_api_versions: !is_served,
        added: added::find(header.request_api_key),
    })
}

/// Decodes a small request that the connection handles itself.
pub(crate) fn decode_frame<Q: ApiRequest>(
    frame: Bytes,
    connection: &Arc<ConnectionInfo>,
) -> Result<(RequestContext, Q), RequestError> {
    let Request { context, body, .. } = read_header(frame, connection)?;
    match limited::decode(&context, body, SHORT_REQUEST_ENTRIES_MAX)? {
        Some(request) => Ok((context, request)),
        None => Err(RequestError::OverLimit {
            api: context.api_key,
            version: context.api_version,
            max: SHORT_REQUEST_ENTRIES_MAX,
            counted: "tagged fields",
        }),
    }
}

/// Starts to process a request. Its handler does not run before the future's first poll.
pub fn handle<I: Io>(broker: &Arc<Broker<I>>, request: Request) -> ResponseFuture {
    start(broker, request).future
}

/// A request that is being processed.
pub(crate) struct Started {
    pub(crate) future: ResponseFuture,
    /// Whether it is processed on a separate thread. Its handler then runs later than the first
    /// poll, so the connection must not start another request before this one has completed.
    pub(crate) is_large: bool,
}

/// Like [`handle`], for a connection, which has to keep its requests in order.
pub(crate) fn start<I: Io>(broker: &Arc<Broker<I>>, request: Request) -> Started {
    let logged = request_log::is_enabled().then(|| request.context.clone());
    let mut started = start_handler(broker, request);
    if let Some(context) = logged {
        started.future = request_log::log_after(broker.io.clone(), context, started.future);
    }
    started
}

fn start_handler<I: Io>(broker: &Arc<Broker<I>>, request: Request) -> Started {
    let api = request.context.api_key;
    if !request.context.is_forwarded && !broker.standing(&request.context).serves(api) {
        return Started::completed(Err(RequestError::StaleTrust { api }));
    }
    if request.unsupported_api_versions {
        let response = api_versions::unsupported_version(&request.context);
        return Started::completed(
            encode(&request.context, &response).map(RequestOutcome::Respond),
        );
    }
    match request.added {
        None => route(Arc::clone(broker), request),
        Some(api) => added::route(Arc::clone(broker), api, request),
    }
}

impl Started {
    fn completed(result: Result<RequestOutcome, RequestError>) -> Self {
        Self {
            future: Box::pin(std::future::ready(result)),
            is_large: false,
        }
    }
}

type ResponseTo<Q> = <Q as ApiRequest>::Response;

/// Whether a controller listener or a broker listener serves the API.
fn is_served_on(api: ApiKey, is_for_controllers: bool) -> bool {
    match is_for_controllers {
        true => api.on_controller(),
        false => api.on_broker(),
    }
}

/// The API versions that a controller listener or a broker listener advertises.
#[must_use]
pub fn advertised(is_for_controllers: bool) -> Vec<ApiVersion> {
    let entry = |&api: &ApiKey| {
        let versions = version_ranges(api)
            .filter(|_| is_served_on(api, is_for_controllers))?
            .advertised;
        Some(ApiVersion {
            api_key: api.code(),
            min_version: *versions.start(),
            max_version: *versions.end(),
            ..Default::default()
        })
    };
    let served = SERVED.iter().filter_map(entry);
    served
        .chain(added::advertised(is_for_controllers))
        .collect()
}

/// The response's frame: length, header and body. Its payloads are not copied.
pub(crate) fn encode<M: Message>(
    context: &RequestContext,
    response: &M,
) -> Result<Pieces, RequestError> {
    let (api, version) = (context.api_key, context.api_version);
    let header = ResponseHeader {
        correlation_id: context.correlation_id,
        ..Default::default()
    };
    let mut encoder = Encoder::framed();
    if api == ApiKey::Fetch {
        encoder.leave_gaps(context.connection.client.files.gaps());
    }
    // Records have their own budget.
    if !matches!(api, ApiKey::Fetch | ApiKey::ShareFetch) {
        encoder.limit_copies(ottla_core::limits::RESPONSE_COPIED_BYTES_MAX);
    }
    header
        .encode(&mut encoder, api.response_header_version(version))
        .and_then(|()| response.encode(&mut encoder, version))
        .map_err(|error| RequestError::BadAnswer {
            api,
            version,
            error,
        })?;
    Ok(encoder.finish())
}
