//! A connection's SASL phase: drives an [`Authenticator`] with the frames that it asks for.
//!
//! The connection starts no other request while a step is in flight.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ottla_core::{
    security::{
        Principal,
        sasl::{Admission, Authenticator, Failure, Reply},
    },
    time::Instant,
};
use ottla_io::Io;
use ottla_wire::{
    Encoder, Pieces, Str,
    messages::{
        ApiKey, ApiVersionsRequest, ApiVersionsResponse, SaslAuthenticateRequest,
        SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
    },
};

use super::{close_reason::CloseReason, memory::RequestPermit};
use crate::{
    broker::Broker,
    context::{ConnectionInfo, RequestContext},
    dispatch::{self, RequestError},
    security::SaslListener,
};

/// The result of one SASL request.
pub(super) struct Step {
    pub(super) api: ApiKey,
    pub(super) started: Instant,
    pub(super) response: Option<Pieces>,
    /// The connection closes after the response.
    pub(super) failure: Option<Failure>,
}

type StepFuture = BoxFuture<'static, Result<(Authenticator, Step), CloseReason>>;

pub(super) struct SaslPhase {
    listener: Arc<SaslListener>,
    /// `None` while the step in flight owns it.
    authenticator: Option<Authenticator>,
    in_flight: Option<StepFuture>,
    deadline: Option<Instant>,
}

impl SaslPhase {
    pub(super) fn new(listener: Arc<SaslListener>, since: Instant) -> Self {
        let authenticator = Authenticator::new(Arc::clone(&listener.policy), since);
        Self {
            listener,
            deadline: authenticator.deadline(),
            authenticator: Some(authenticator),
            in_flight: None,
        }
    }

    pub(super) fn principal(&self) -> Option<&Principal> {
        self.authenticator.as_ref()?.principal()
    }

    /// When the login in progress times out.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// The size limit of frames during a login.
    pub(super) fn frame_max(&self) -> usize {
        self.listener.frame_max
    }

    /// Completes with the step in flight, or with `None` if there is none.
    pub(super) fn poll_step(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Step>, CloseReason>> {
        let Some(future) = &mut self.in_flight else {
            return Poll::Ready(Ok(None));
        };
        let finished = ready!(future.as_mut().poll(cx));
        self.in_flight = None;
        let (authenticator, step) = finished?;
        self.deadline = authenticator.deadline();
        self.authenticator = Some(authenticator);
        Poll::Ready(Ok(Some(step)))
    }

    /// Returns whether the frame is an ordinary request. Otherwise it has started a step, which has
    /// taken the frame's memory permit.
    pub(super) fn admit<I: Io>(
        &mut self,
        (broker, info): (&Arc<Broker<I>>, &Arc<ConnectionInfo>),
        frame: &Bytes,
        permit: &mut Option<RequestPermit>,
    ) -> Result<bool, CloseReason> {
        let api_key = frame.first_chunk().copied().map(i16::from_be_bytes);
        let now = broker.io.now().monotonic;
        let admitted = self.authenticator.as_mut().map(|it| it.admit(now, api_key));
        let admission = match admitted.ok_or(CloseReason::ShutDown)? {
            Err(failure) if api_key == Some(ApiKey::ApiVersions as i16) => {
                let step = reject_api_versions(failure, now, frame.clone(), info)?;
                let authenticator = self.authenticator.take().ok_or(CloseReason::ShutDown)?;
                self.in_flight = Some(Box::pin(async { Ok((authenticator, step)) }));
                return Ok(false);
            }
            admitted => admitted?,
        };
        let Some(authenticator) = self
            .authenticator
            .take_if(|_| admission != Admission::Serve)
        else {
            return Ok(true);
        };
        let (broker, listener) = (Arc::clone(broker), Arc::clone(&self.listener));
        let (frame, info, permit) = (frame.clone(), Arc::clone(info), permit.take());
        self.in_flight = Some(Box::pin(async move {
            let (authenticator, step) = match admission {
                Admission::Handshake => handshake(authenticator, now, frame, &info)?,
                _ => token((&broker, &listener), authenticator, admission, frame, &info).await?,
            };
            drop(permit);
            if step.failure.is_some() {
                // Slows down clients that retry at once (KIP-306).
                broker.io.sleep(listener.failure_delay).await;
            }
            Ok((authenticator, step))
        }));
        Ok(false)
    }
}

/// The response to an ApiVersions request in the middle of a login.
fn reject_api_versions(
    failure: Failure,
    now: Instant,
    frame: Bytes,
    info: &Arc<ConnectionInfo>,
) -> Result<Step, RequestError> {
    let (context, _) = dispatch::decode_frame::<ApiVersionsRequest>(frame, info)?;
    let response = ApiVersionsResponse {
        error_code: failure.code as i16,
        ..Default::default()
    };
    Ok(Step {
        api: ApiKey::ApiVersions,
        started: now,
        response: Some(dispatch::encode(&context, &response)?),
        failure: Some(failure),
    })
}

fn handshake(
    mut authenticator: Authenticator,
    now: Instant,
    frame: Bytes,
    info: &Arc<ConnectionInfo>,
) -> Result<(Authenticator, Step), RequestError> {
    let (context, request) = dispatch::decode_frame::<SaslHandshakeRequest>(frame, info)?;
    let failure = authenticator
        .on_handshake(now, context.api_version, &request.mechanism)
        .err();
    let response = SaslHandshakeResponse {
        error_code: failure.as_ref().map_or(0, |failure| failure.code as i16),
        mechanisms: authenticator
            .mechanisms()
            .map(|it| Str::from_static(it.name()))
            .collect(),
    };
    let step = Step {
        api: ApiKey::SaslHandshake,
        started: now,
        response: Some(dispatch::encode(&context, &response)?),
        failure,
    };
    Ok((authenticator, step))
}

async fn token<I: Io>(
    (broker, listener): (&Broker<I>, &Arc<SaslListener>),
    authenticator: Authenticator,
    admission: Admission,
    frame: Bytes,
    info: &Arc<ConnectionInfo>,
) -> Result<(Authenticator, Step), CloseReason> {
    let started = broker.io.now().monotonic;
    let (context, token) = match admission {
        Admission::BareToken => (None, frame),
        _ => {
            let (context, request) =
                dispatch::decode_frame::<SaslAuthenticateRequest>(frame, info)?;
            (Some(context), request.auth_bytes)
        }
    };
    let node = (&broker.io, &broker.metadata);
    let stepped = Arc::clone(listener)
        .on_token(node, authenticator, token)
        .await;
    let (authenticator, reply) = stepped.ok_or(CloseReason::ShutDown)?;
    let response = match &context {
        Some(context) => Some(token_response(context, &reply)?),
        // A bare exchange has no way to report an error.
        None => reply.as_ref().ok().map(|reply| {
            let mut encoder = Encoder::framed();
            encoder.put_slice(&reply.token);
            encoder.finish()
        }),
    };
    let step = Step {
        api: ApiKey::SaslAuthenticate,
        started,
        response,
        failure: reply.err(),
    };
    Ok((authenticator, step))
}

fn token_response(
    context: &RequestContext,
    reply: &Result<Reply, Failure>,
) -> Result<Pieces, RequestError> {
    let response = match reply {
        Ok(reply) => SaslAuthenticateResponse {
            error_message: None,
            auth_bytes: Bytes::copy_from_slice(&reply.token),
            session_lifetime_ms: reply.session_lifetime.map_or(0, |it| it.as_millis() as i64),
            ..Default::default()
        },
        Err(failure) => SaslAuthenticateResponse {
            error_code: failure.code as i16,
            error_message: Some(failure.message.as_str().into()),
            ..Default::default()
        },
    };
    dispatch::encode(context, &response)
}
