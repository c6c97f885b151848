//! Everything before a connection's first request: TCP, TLS, ApiVersions and SASL. SASL runs again
//! before its session expires (KIP-368).

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use ottla_core::{security::sasl::ClientStep, time::Instant};
use ottla_io::{
    Io, Net,
    tls::{HandshakeError, Transport},
};
use ottla_wire::{
    ApiRequest, ErrorCode, Message as _, Str,
    messages::{
        ApiKey, ApiVersionsRequest, ApiVersionsResponse, SaslAuthenticateRequest,
        SaslHandshakeRequest,
    },
};
use tokio::sync::OwnedSemaphorePermit;

use super::{ConnectionConfig, Link, Shared, decode};
use crate::{
    error::{ConnectError, RequestError},
    security::{Login, LoginError},
    sync::lock,
};

/// The part of a session's lifetime after which the client authenticates again.
const SESSION_USED: f64 = 0.85;

/// What a connection needs to authenticate, and when it must do so again.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) login: Arc<Login>,
    pub(super) host: String,
    pub(super) address: String,
    pub(super) timeout: Duration,
    pub(super) max_in_flight: u32,
    pub(super) renew_at: std::sync::Mutex<Option<Instant>>,
}

impl Session {
    pub(super) fn is_due(&self, now: Instant) -> bool {
        lock(&self.renew_at).is_some_and(|at| at <= now)
    }
}

/// Opens a socket, and performs the TLS handshake if there is one.
pub(super) async fn connect<I: Io>(
    io: &I,
    (host, port): (&str, u16),
    address: &str,
    config: &ConnectionConfig,
) -> Result<Transport<<I::Net as Net>::Stream>, ConnectError> {
    let (timeout, address) = (config.connect_timeout, || address.to_owned());
    let timed_out = || ConnectError::TimedOut {
        address: address(),
        timeout,
    };
    let unresolved = |kind| ConnectError::Resolve {
        address: address(),
        kind,
    };
    let resolved = io.timeout(timeout, io.net().resolve(host, port)).await;
    let resolved = resolved.ok_or_else(timed_out)?;
    let mut stream = Err(unresolved(io::ErrorKind::NotFound));
    for to in resolved.map_err(|error| unresolved(error.kind()))? {
        stream = match io.timeout(timeout, io.net().connect(to)).await {
            Some(connected) => connected.map_err(|error| ConnectError::Refused {
                address: address(),
                kind: error.kind(),
            }),
            None => Err(timed_out()),
        };
        if stream.is_ok() {
            break;
        }
    }
    let Some(tls) = &config.connector.tls else {
        return stream.map(Transport::plaintext);
    };
    let secured = io
        .timeout(timeout, Box::pin(tls.connect(host, stream?)))
        .await;
    secured.ok_or_else(timed_out)?.map_err(|error| {
        let is_final = matches!(error, HandshakeError::Rejected(_));
        ConnectError::handshake(&address(), &error, is_final)
    })
}

/// Aborts a connection unless it is disarmed: a login that was cancelled or has failed leaves the
/// broker's side in the middle of an exchange.
struct AbortOnDrop<'a>(Option<&'a Shared>);

impl Drop for AbortOnDrop<'_> {
    fn drop(&mut self) {
        self.0.inspect(|shared| shared.abort());
    }
}

impl Link {
    /// Sends ApiVersions in its latest version. A broker that does not support that version
    /// responds in version 0 with the versions that it does support.
    pub(super) async fn negotiate<I: Io>(
        &self,
        io: &I,
        address: &str,
        timeout: Duration,
    ) -> Result<BTreeMap<i16, (i16, i16)>, ConnectError> {
        let not_kafka = || match self.shared.rejection.get() {
            Some(cause) => ConnectError::handshake(address, cause, true),
            None => ConnectError::NotKafka {
                address: address.to_owned(),
            },
        };
        let mut version = ApiVersionsRequest::MAX_VERSION;
        for _ in 0..2 {
            let request = ApiVersionsRequest {
                client_software_name: Str::from_static("ottla-client"),
                client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
                ..ApiVersionsRequest::default()
            };
            let started = self
                .start(&request, version, None, io.now().monotonic.after(timeout))
                .map_err(|_| not_kafka())?;
            let body = self
                .await_response(io, ApiKey::ApiVersions, timeout, started)
                .await;
            let body = body.map_err(|error| match error {
                RequestError::TimedOut { timeout, .. } => ConnectError::TimedOut {
                    address: address.to_owned(),
                    timeout,
                },
                _ => not_kafka(),
            })?;
            let response = decode::<ApiVersionsRequest>(body.clone(), version)
                .or_else(|_| decode::<ApiVersionsRequest>(body, 0))
                .map_err(|_| not_kafka())?;
            if response.error_code == 0 {
                return Ok(versions(&response));
            }
            let theirs = versions(&response)
                .get(&ApiKey::ApiVersions.code())
                .copied();
            version = match (ErrorCode::from(response.error_code), theirs) {
                (ErrorCode::UnsupportedVersion, Some((_, max))) if max < version && max >= 0 => max,
                (ErrorCode::UnsupportedVersion, _) if version > 0 => 0,
                _ => return Err(not_kafka()),
            };
        }
        Err(not_kafka())
    }

    /// Logs in again once no request is in flight. Later requests wait until the caller drops the
    /// returned permit, so they stay in order.
    #[inline(never)]
    pub(super) fn renew_session<'a, I: Io>(
        &'a self,
        io: &'a I,
        session: &'a Session,
    ) -> BoxFuture<'a, Result<Option<OwnedSemaphorePermit>, ConnectError>> {
        Box::pin(async move {
            let all = Arc::clone(&self.in_flight).acquire_many_owned(session.max_in_flight);
            let all = all.await.ok();
            if session.is_due(io.now().monotonic) {
                self.log_in(io, session).await?;
            }
            Ok(all)
        })
    }

    pub(super) async fn log_in<I: Io>(
        &self,
        io: &I,
        session: &Session,
    ) -> Result<(), ConnectError> {
        let (mut guard, started) = (AbortOnDrop(Some(&self.shared)), io.now().monotonic);
        let lifetime = Box::pin(self.exchange(io, session))
            .await
            .map_err(|error| {
                let (LoginError::Rejected(cause) | LoginError::Unavailable(cause)) = &error;
                let cause = format!("the {} login failed: {cause}", session.login.mechanism());
                let is_final = matches!(error, LoginError::Rejected(_));
                ConnectError::handshake(&session.address, &cause, is_final)
            })?;
        let used = |lifetime: Duration| started.after(lifetime.mul_f64(SESSION_USED));
        *lock(&session.renew_at) = lifetime.map(used);
        guard.0 = None;
        Ok(())
    }

    /// Returns the lifetime of the session, if it is limited.
    async fn exchange<I: Io>(
        &self,
        io: &I,
        session: &Session,
    ) -> Result<Option<Duration>, LoginError> {
        let (login, timeout) = (&session.login, session.timeout);
        let mut exchange = login.begin(io, &session.host).await?;
        let request = SaslHandshakeRequest {
            mechanism: Str::from_static(login.mechanism().name()),
        };
        let response = self.round_trip(io, &request, timeout).await?;
        match ErrorCode::from(response.error_code) {
            ErrorCode::None => {}
            ErrorCode::UnsupportedSaslMechanism => {
                let enabled: Vec<&str> = response.mechanisms.iter().map(|it| &**it).collect();
                let cause = format!("the listener enables only {}", enabled.join(", "));
                return Err(LoginError::Rejected(cause));
            }
            _ if lock(&session.renew_at).is_some() => {
                return Err(LoginError::Unavailable(
                    "the session cannot be renewed yet".into(),
                ));
            }
            _ => {
                return Err(LoginError::Rejected(
                    "the listener does not use SASL".into(),
                ));
            }
        }
        let (mut challenge, mut lifetime_ms) = (Vec::new(), 0);
        while let ClientStep::Send(token, next) = login.step(io, exchange, challenge).await? {
            let request = SaslAuthenticateRequest {
                auth_bytes: token.into(),
                ..Default::default()
            };
            let response = self.round_trip(io, &request, timeout).await?;
            let error = ErrorCode::from(response.error_code);
            if error != ErrorCode::None {
                let message = response.error_message.as_deref().unwrap_or(error.name());
                return Err(LoginError::Rejected(message.to_owned()));
            }
            (exchange, challenge) = (next, response.auth_bytes.into());
            lifetime_ms = response.session_lifetime_ms;
        }
        Ok((lifetime_ms > 0).then(|| Duration::from_millis(lifetime_ms.unsigned_abs())))
    }

    async fn round_trip<I: Io, R: ApiRequest + Sync>(
        &self,
        io: &I,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, LoginError> {
        let unavailable = |error: RequestError| LoginError::Unavailable(error.to_string());
        let version = self.version::<R>(i16::MAX);
        let version = version.map_err(|error| LoginError::Rejected(error.to_string()))?;
        let deadline = io.now().monotonic.after(timeout);
        let started = self
            .start(request, version, None, deadline)
            .map_err(unavailable)?;
        let body = self.await_response(io, R::KEY, timeout, started).await;
        decode::<R>(body.map_err(unavailable)?, version).map_err(unavailable)
    }
}

fn versions(response: &ApiVersionsResponse) -> BTreeMap<i16, (i16, i16)> {
    response
        .api_keys
        .iter()
        .map(|api| (api.api_key, (api.min_version, api.max_version)))
        .collect()
}
