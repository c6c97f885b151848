//! The authentication state of one connection on a SASL listener.

use alloc::{format, sync::Arc, vec::Vec};
use core::time::Duration;

use ottla_wire::{ErrorCode, messages::ApiKey};

use super::{
    Failure, Mechanism, SaslPolicy, Verifier,
    exchange::{Exchange, Identity, Step},
};
use crate::{
    limits::{AUTHENTICATION_TIMEOUT, REAUTHENTICATION_INTERVAL_MIN},
    security::Principal,
    time::{Instant, Now},
};

/// What a connection does with its next frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Dispatch it as a request.
    Serve,
    /// Decode it, and call [`Authenticator::on_handshake`].
    Handshake,
    /// Decode it as SaslAuthenticate, and call [`Authenticator::on_token`].
    Token,
    /// Pass all of it to [`Authenticator::on_token`], and send the reply without a header.
    BareToken,
}

/// The response to a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The mechanism's next message.
    pub token: Vec<u8>,
    /// When the login is complete: how long the session lasts, if it is limited.
    pub session_lifetime: Option<Duration>,
}

enum State {
    Handshake,
    Exchange {
        mechanism: Mechanism,
        /// SaslHandshake version 0 is followed by tokens without Kafka's headers.
        is_bare: bool,
        exchange: Exchange,
    },
    Authenticated,
    Failed,
}

/// The last successful login.
struct Session {
    principal: Principal,
    mechanism: Mechanism,
    expires: Option<Instant>,
}

/// Decides which frames a connection may send, and as which principal.
///
/// | state | ApiVersions | SaslHandshake | token | other request |
/// | --- | --- | --- | --- | --- |
/// | handshake | served | exchange, if the mechanism is enabled | failed | failed |
/// | exchange | failed | failed | exchange, authenticated or failed | failed |
/// | authenticated | served | exchange, if the session is limited | served | served |
/// | authenticated, session expired | failed | exchange | failed | failed |
/// | failed | failed | failed | failed | failed |
///
/// Re-authentication keeps the mechanism and the principal, and starts at most once a second. The
/// dispatcher responds to the SASL requests that are served with ILLEGAL_SASL_STATE.
pub struct Authenticator {
    policy: Arc<SaslPolicy>,
    state: State,
    session: Option<Session>,
    /// When the connection was accepted, or the last re-authentication started.
    started: Instant,
    has_reauthenticated: bool,
}

impl Authenticator {
    /// Creates the state of a connection that was accepted at `since`.
    #[must_use]
    pub fn new(policy: Arc<SaslPolicy>, since: Instant) -> Self {
        Self {
            policy,
            state: State::Handshake,
            session: None,
            started: since,
            has_reauthenticated: false,
        }
    }

    /// The principal, unless a login is incomplete or has failed.
    #[must_use]
    pub fn principal(&self) -> Option<&Principal> {
        let is_authenticated = matches!(self.state, State::Authenticated);
        let session = self.session.as_ref().filter(|_| is_authenticated);
        session.map(|session| &session.principal)
    }

    /// When the driver must close the connection, because a login has taken too long.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        let is_authenticated = matches!(self.state, State::Authenticated);
        (!is_authenticated).then(|| self.started.after(AUTHENTICATION_TIMEOUT))
    }

    /// The mechanisms that a SaslHandshake response lists.
    pub fn mechanisms(&self) -> impl Iterator<Item = Mechanism> {
        let current = self.session.as_ref().map(|session| session.mechanism);
        let enabled = self.policy.mechanisms.keys().copied();
        enabled.filter(move |mechanism| current.is_none_or(|current| current == *mechanism))
    }

    /// Classifies a frame by its first two bytes, the API key of a request.
    ///
    /// # Errors
    /// If the frame is not allowed now.
    pub fn admit(&mut self, now: Instant, api_key: Option<i16>) -> Result<Admission, Failure> {
        let api = api_key.and_then(|key| ApiKey::try_from(key).ok());
        let expires = self.session.as_ref().and_then(|session| session.expires);
        let may_reauthenticate = expires.is_some()
            && (!self.has_reauthenticated
                || now.since(self.started) >= REAUTHENTICATION_INTERVAL_MIN);
        let cause = match (&self.state, api) {
            (State::Handshake, Some(ApiKey::ApiVersions)) => return Ok(Admission::Serve),
            (State::Handshake, Some(ApiKey::SaslHandshake)) => return Ok(Admission::Handshake),
            (State::Exchange { is_bare: true, .. }, _) => return Ok(Admission::BareToken),
            (State::Exchange { .. }, Some(ApiKey::SaslAuthenticate)) => {
                return Ok(Admission::Token);
            }
            (State::Authenticated, Some(ApiKey::SaslHandshake)) if may_reauthenticate => {
                return Ok(Admission::Handshake);
            }
            (State::Authenticated, _) if expires.is_none_or(|at| now < at) => {
                return Ok(Admission::Serve);
            }
            (State::Authenticated, _) => {
                "the session has expired, and the client did not re-authenticate".into()
            }
            (_, Some(api)) => format!(
                "the client sent {api} before it had authenticated; check its security.protocol"
            ),
            (_, None) => "the client sent an unknown request before it had authenticated".into(),
        };
        self.state = State::Failed;
        Err(Failure::new(ErrorCode::IllegalSaslState, cause))
    }

    /// Handles a SaslHandshake request that [`Authenticator::admit`] has admitted.
    ///
    /// # Errors
    /// If the mechanism is not among [`Authenticator::mechanisms`].
    pub fn on_handshake(&mut self, now: Instant, version: i16, name: &str) -> Result<(), Failure> {
        let state = core::mem::replace(&mut self.state, State::Failed);
        if !matches!(state, State::Handshake | State::Authenticated) {
            return Err(illegal_state());
        }
        let Some(mechanism) = self.mechanisms().find(|it| it.name() == name) else {
            let name: alloc::string::String = name.chars().take(20).collect();
            let cause = format!("the mechanism {name} is not enabled for this connection");
            return Err(Failure::new(ErrorCode::UnsupportedSaslMechanism, cause));
        };
        if self.session.is_some() {
            (self.started, self.has_reauthenticated) = (now, true);
        }
        self.state = State::Exchange {
            mechanism,
            is_bare: version == 0,
            exchange: Exchange::new(mechanism),
        };
        Ok(())
    }

    /// Handles a token of the mechanism. This may hash a password or verify a signature, so the
    /// driver calls it off the network threads.
    ///
    /// # Errors
    /// If the token is malformed, or the credentials are invalid.
    pub fn on_token(
        &mut self,
        now: Now,
        token: &[u8],
        verifier: &mut dyn Verifier,
    ) -> Result<Reply, Failure> {
        let State::Exchange {
            mechanism,
            is_bare,
            exchange,
        } = core::mem::replace(&mut self.state, State::Failed)
        else {
            return Err(illegal_state());
        };
        match exchange.step(&self.policy, now.wall, token, verifier)? {
            (token, Step::Continue(exchange)) => {
                self.state = State::Exchange {
                    mechanism,
                    is_bare,
                    exchange,
                };
                Ok(Reply {
                    token,
                    session_lifetime: None,
                })
            }
            (token, Step::Complete(identity)) => Ok(Reply {
                token,
                session_lifetime: self.begin_session(now, mechanism, identity)?,
            }),
        }
    }

    /// Returns the session's lifetime: the shorter of the credential's and the configured one.
    fn begin_session(
        &mut self,
        now: Now,
        mechanism: Mechanism,
        Identity { principal, expiry }: Identity,
    ) -> Result<Option<Duration>, Failure> {
        // A user may change between a password and a delegation token.
        let old = self.session.as_ref().map(|session| &session.principal);
        if let Some(old) = old.filter(|old| old.text() != principal.text()) {
            let cause = format!("re-authentication cannot change from {old} to {principal}");
            return Err(Failure::new(ErrorCode::SaslAuthenticationFailed, cause));
        }
        // A response cannot report a lifetime of zero, which means no limit.
        let left = expiry.map(|at| at.0.saturating_sub(now.wall.0).max(1).unsigned_abs());
        let configured = self.policy.mechanisms.get(&mechanism).copied().flatten();
        let limits = [left.map(Duration::from_millis), configured];
        let lifetime = limits.into_iter().flatten().min();
        self.session = Some(Session {
            principal,
            mechanism,
            expires: lifetime.map(|lifetime| now.monotonic.after(lifetime)),
        });
        self.state = State::Authenticated;
        Ok(lifetime)
    }
}

fn illegal_state() -> Failure {
    Failure::new(
        ErrorCode::IllegalSaslState,
        "a SASL request is out of order",
    )
}
