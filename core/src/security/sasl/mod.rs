//! SASL authentication (KIP-43, KIP-152, KIP-368).
//!
//! [`Authenticator`] is a listener's side of one connection, and [`ClientExchange`] is the client's
//! side of one login. Neither performs I/O. The driver supplies randomness, stored credentials, and
//! the cryptography that needs a library or a file: JWT signatures and Kerberos.

mod authenticator;
mod client;
mod exchange;
mod jwt;
#[cfg(test)]
mod tests;

use alloc::{collections::BTreeMap, string::String, vec::Vec};
use core::{fmt, time::Duration};

pub use authenticator::{Admission, Authenticator, Reply};
pub use client::{ClientExchange, ClientStep, PasswordHash};
pub use jwt::{Claims, JwtPolicy};
use ottla_wire::ErrorCode;

use super::{
    DelegationToken, KerberosRules, Secret, TokenSigner,
    scram::{Credential, ScramMechanism},
};

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Mechanism {
    /// A user name and password in clear text (RFC 4616).
    Plain,
    /// A proof of a password or a delegation token (RFC 5802).
    Scram(ScramMechanism),
    /// A signed JSON Web Token (RFC 7628).
    OauthBearer,
    /// Kerberos (RFC 4752).
    Gssapi,
}

impl Mechanism {
    /// Every mechanism.
    pub const ALL: [Self; 5] = [
        Self::Plain,
        Self::Scram(ScramMechanism::Sha256),
        Self::Scram(ScramMechanism::Sha512),
        Self::OauthBearer,
        Self::Gssapi,
    ];

    /// The mechanism with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    /// The name in SaslHandshake and in configuration.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(variant) => variant.name(),
            Self::OauthBearer => "OAUTHBEARER",
            Self::Gssapi => "GSSAPI",
        }
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A listener's SASL settings.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SaslPolicy {
    /// The enabled mechanisms, each with its `connections.max.reauth.ms`.
    pub mechanisms: BTreeMap<Mechanism, Option<Duration>>,
    /// The passwords of PLAIN, by user.
    pub plain_users: BTreeMap<String, Secret>,
    /// The requirements on the claims of OAUTHBEARER.
    pub jwt: JwtPolicy,
    /// The rules of GSSAPI, and the default realm.
    pub kerberos: Option<(KerberosRules, String)>,
    /// `None` if delegation tokens are disabled.
    pub token_signer: Option<TokenSigner>,
}

/// What an [`Authenticator`] needs from its driver.
pub trait Verifier {
    /// Unpredictable bytes.
    fn nonce(&mut self) -> [u8; 24];

    /// A user's credential in the current metadata.
    fn scram_credential(&self, user: &str, mechanism: ScramMechanism) -> Option<Credential>;

    /// A token in the current metadata.
    fn delegation_token(&self, id: &str) -> Option<DelegationToken>;

    /// Verifies the signature of a JWT with the issuer's keys.
    ///
    /// # Errors
    /// The cause, without any part of the token.
    fn verify_jwt(&self, token: &str) -> Result<Claims, String>;

    /// Creates the server's side of a Kerberos exchange.
    ///
    /// # Errors
    /// If the listener has no usable key.
    fn accept_gss(&self) -> Result<alloc::boxed::Box<dyn GssContext>, String>;
}

/// One side of a GSS-API security context (RFC 2743). Errors are the library's messages.
pub trait GssContext: Send {
    /// Processes the peer's token. Returns the next token, and whether the context is established.
    fn step(&mut self, token: &[u8]) -> Result<(Vec<u8>, bool), String>;

    /// Protects the integrity of a message.
    fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, String>;

    /// Verifies a message that the peer has wrapped.
    fn unwrap(&mut self, token: &[u8]) -> Result<Vec<u8>, String>;

    /// The client's Kerberos name, on the server's side of an established context.
    fn client_name(&self) -> Result<String, String>;
}

/// The security layer offer and choice of RFC 4752: none, and so no message size.
const NO_SECURITY_LAYER: [u8; 4] = [1, 0, 0, 0];

/// Why a connection is not authenticated. It must be closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("authentication failed: {cause}")]
pub struct Failure {
    /// The response's error code.
    pub code: ErrorCode,
    /// The response's error message. It does not tell an unknown user from a wrong password.
    pub message: String,
    /// The cause for the log. It names a user only if that user exists, because people type
    /// passwords into the wrong field.
    pub cause: String,
}

impl Failure {
    /// A failure whose cause is no secret from the client.
    #[must_use]
    pub fn new(code: ErrorCode, cause: impl Into<String>) -> Self {
        let cause = cause.into();
        Self {
            code,
            message: cause.clone(),
            cause,
        }
    }
}
