//! Decodes a request within its limits, and decides where it is processed.
//!
//! | entries | result |
//! | --- | --- |
//! | up to [`Limited::INLINE_MAX`] | the handler runs in the connection's task |
//! | up to [`Limited::ENTRIES_MAX`] | the handler runs on a separate thread |
//! | more | the handler does not run; the response is INVALID_REQUEST |
//!
//! The decoder counts the entries of every list, so a new API or field is limited automatically.

use std::sync::Arc;

use ottla_core::limits::{
    INLINE_ENTRIES_MAX, INLINE_REQUEST_BYTES_MAX, REJECTED_ENTRIES_MAX, REJECTION_MESSAGES_MAX,
    REQUEST_ENTRIES_MAX,
};
use ottla_io::Io;
use ottla_wire::{ApiRequest, Decoder, ErrorCode, Str, messages::ApiKey};

use super::{
    Request, RequestError, RequestOutcome, ResponseFuture, Started, encode, errors, large,
};
use crate::{broker::Broker, context::RequestContext};

/// The limits of a request type. Every API in the table implements this, in `rejections`.
pub(super) trait Limited: ApiRequest + Send + 'static {
    /// The most entries that a request may have.
    const ENTRIES_MAX: usize = REQUEST_ENTRIES_MAX;
    /// The most entries that are processed in the connection's task.
    const INLINE_MAX: usize = INLINE_ENTRIES_MAX;

    /// A further limit that the request exceeds. It must be higher than [`Self::INLINE_MAX`].
    fn exceeded(&self) -> Option<Limit> {
        None
    }

    /// The response that reports an error for the whole request. `None` closes the connection.
    fn reject(rejection: &mut Rejection<'_, Self>) -> Option<Self::Response>;
}

/// A limit that a request exceeds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    pub(super) max: usize,
    pub(super) counted: &'static str,
}

/// What [`Limited::reject`] builds its response from.
pub(super) struct Rejection<'a, Q> {
    context: &'a RequestContext,
    /// The body of a request that exceeds a limit, or else the decoded request.
    request: Option<Result<Q, Decoder>>,
    pub(super) code: i16,
    message: Str,
    messages_left: usize,
}

impl<'a, Q: ApiRequest> Rejection<'a, Q> {
    pub(super) fn new(context: &'a RequestContext, body: Decoder, limit: Limit) -> Self {
        let Limit { max, counted } = limit;
        Self {
            context,
            request: Some(Err(body)),
            code: ErrorCode::InvalidRequest as i16,
            message: format!("The request exceeds the limit of {max} {counted}.").into(),
            messages_left: REJECTION_MESSAGES_MAX,
        }
    }

    pub(super) fn of_decoded(
        context: &'a RequestContext,
        request: Q,
        (code, message): (ErrorCode, Str),
    ) -> Self {
        Self {
            context,
            request: Some(Ok(request)),
            code: code as i16,
            message,
            messages_left: REJECTION_MESSAGES_MAX,
        }
    }

    pub(super) fn version(&self) -> i16 {
        self.context.api_version
    }

    /// The request, for a response that reports an error for each entry. `None` if it is malformed
    /// or too large even for that.
    pub(super) fn request(&mut self) -> Option<Q> {
        let decode = |body| decode(self.context, body, REJECTED_ENTRIES_MAX).ok()?;
        self.request.take()?.map_or_else(decode, Some)
    }

    /// The error message for the next entry, if the version has one from `first_version` on.
    pub(super) fn message(&mut self, first_version: i16) -> Option<Str> {
        self.messages_left = self.messages_left.checked_sub(1)?;
        (self.version() >= first_version).then(|| self.message.clone())
    }
}

/// Calls an API's handler and encodes its response.
type Handler<I, Q> = fn(Arc<Broker<I>>, RequestContext, Q) -> ResponseFuture;

/// Starts to process a request of type `Q`.
pub(super) fn start<I: Io, Q: Limited>(
    broker: Arc<Broker<I>>,
    request: Request,
    handler: Handler<I, Q>,
) -> Started {
    let Request { context, body, .. } = request;
    // The bytes of a Produce request are records, which decoding does not read.
    if Q::KEY == ApiKey::Produce || body.remaining() <= INLINE_REQUEST_BYTES_MAX {
        match decode(&context, body.clone(), Q::INLINE_MAX) {
            Ok(Some(request)) => {
                return Started {
                    future: handler(broker, context, request),
                    is_large: false,
                };
            }
            Ok(None) => {}
            Err(error) => return Started::completed(Err(error)),
        }
    }
    let admit = Box::new(move |broker, context: &RequestContext, body| {
        let Some(request) = decode::<Q>(context, body, Q::ENTRIES_MAX)? else {
            let (max, counted) = (Q::ENTRIES_MAX, "list entries");
            return Ok(Err(Limit { max, counted }));
        };
        Ok(match request.exceeded() {
            Some(limit) => Err(limit),
            None => Ok(handler(broker, context.clone(), request)),
        })
    });
    start_large(
        broker,
        context,
        body,
        admit,
        |broker, context, body, limit| {
            let response = Q::reject(&mut Rejection::new(context, body, limit))?;
            errors::count(broker, context, &response);
            Some(encode(context, &response).map(RequestOutcome::Respond))
        },
    )
}

/// Decodes a large request, and returns its handler's future or the limit that it exceeds.
type Admit<I> = Box<
    dyn FnOnce(
            Arc<Broker<I>>,
            &RequestContext,
            Decoder,
        ) -> Result<Result<ResponseFuture, Limit>, RequestError>
        + Send,
>;

/// Encodes the response of [`Limited::reject`].
type Reject<I> =
    fn(&Broker<I>, &RequestContext, Decoder, Limit) -> Option<Result<RequestOutcome, RequestError>>;

/// This does not depend on the request's type, so that all APIs share its machine code.
#[inline(never)]
fn start_large<I: Io>(
    broker: Arc<Broker<I>>,
    context: RequestContext,
    body: Decoder,
    admit: Admit<I>,
    reject: Reject<I>,
) -> Started {
    let (runner, connection) = (Arc::clone(&broker), Arc::clone(&context.connection));
    let process = async move {
        let limit = match admit(Arc::clone(&broker), &context, body.clone())? {
            Err(limit) => limit,
            Ok(response) => {
                drop(body);
                return response.await;
            }
        };
        let error = RequestError::OverLimit {
            api: context.api_key,
            version: context.api_version,
            max: limit.max,
            counted: limit.counted,
        };
        large::warn_of_rejection(&broker, &context, &error);
        let _one_at_a_time = broker.large_requests.rejecting.lock().await;
        reject(&broker, &context, body, limit).ok_or(error)?
    };
    Started {
        future: Box::pin(large::run(runner, connection, Box::pin(process))),
        is_large: true,
    }
}

/// Decodes a request. `None` if it has more than `entries_max` entries.
pub(super) fn decode<Q: ApiRequest>(
    context: &RequestContext,
    mut body: Decoder,
    entries_max: usize,
) -> Result<Option<Q>, RequestError> {
    body.limit_entries(entries_max);
    // Bytes after the body are ignored, as Kafka ignores them.
    match Q::decode(&mut body, context.api_version) {
        Ok(request) => Ok(Some(request)),
        Err(_) if body.exceeded_entry_limit() => Ok(None),
        Err(error) => Err(RequestError::BadBody {
            api: context.api_key,
            version: context.api_version,
            error,
        }),
    }
}
