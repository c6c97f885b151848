//! The client's side of each mechanism.

use alloc::{boxed::Box, format, string::String, vec::Vec};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use subtle::ConstantTimeEq as _;

use super::{GssContext, NO_SECURITY_LAYER};
use crate::{
    limits::SCRAM_CLIENT_ITERATIONS_MAX,
    security::{
        Secret,
        scram::{self, ITERATIONS_MIN, ScramMechanism},
    },
};

/// The last salted password of one login configuration. A reconnect with the same salt reuses it.
#[derive(Default)]
pub struct PasswordHash(Option<(Vec<u8>, i32, Vec<u8>)>);

/// The client's next action.
pub enum ClientStep {
    /// Send the token, and pass the server's response to the exchange.
    Send(Vec<u8>, ClientExchange),
    /// The login is complete.
    Complete,
}

/// A login in progress. Start it with an empty token.
pub struct ClientExchange(State);

enum State {
    /// PLAIN and OAUTHBEARER send one message.
    Single(Secret),
    /// A response that is not empty is the error challenge of OAUTHBEARER.
    Verdict,
    Rejected,
    ScramFirst(Scram),
    ScramFinal(Scram),
    /// Holds the signature that proves that the server knows the credential.
    ScramVerify(Vec<u8>),
    GssToken(Box<dyn GssContext>),
    GssLayer(Box<dyn GssContext>),
}

struct Scram {
    mechanism: ScramMechanism,
    password: Secret,
    nonce: String,
    /// The first message without its GS2 header.
    bare: String,
}

impl ClientExchange {
    /// A PLAIN login.
    #[must_use]
    pub fn plain(user: &str, password: &Secret) -> Self {
        let message = format!("\0{user}\0{}", password.expose());
        Self(State::Single(message.into()))
    }

    /// An OAUTHBEARER login. `extensions` are key-value pairs for the server (KIP-342).
    #[must_use]
    pub fn oauth_bearer(token: &Secret, extensions: &[(String, String)]) -> Self {
        let mut message = format!("n,,\u{1}auth=Bearer {}\u{1}", token.expose());
        message.extend(extensions.iter().map(|(k, v)| format!("{k}={v}\u{1}")));
        Self(State::Single((message + "\u{1}").into()))
    }

    /// A SCRAM login. With `is_token`, the user and password are a delegation token's id and HMAC.
    #[must_use]
    pub fn scram(
        mechanism: ScramMechanism,
        (user, password): (&str, &Secret),
        is_token: bool,
        nonce: &[u8],
    ) -> Self {
        let (user, nonce) = (scram::escape(user), STANDARD.encode(nonce));
        let extension = if is_token { ",tokenauth=true" } else { "" };
        Self(State::ScramFirst(Scram {
            mechanism,
            password: password.clone(),
            bare: format!("n={user},r={nonce}{extension}"),
            nonce,
        }))
    }

    /// A GSSAPI login.
    #[must_use]
    pub fn gssapi(context: Box<dyn GssContext>) -> Self {
        Self(State::GssToken(context))
    }

    /// Handles the server's token. This may hash a password or contact a KDC.
    ///
    /// # Errors
    /// If the token is malformed, or the server cannot prove its identity.
    pub fn step(self, token: &[u8], hash: &mut PasswordHash) -> Result<ClientStep, String> {
        let (token, next) = match self.0 {
            State::Single(message) => (message.expose().into(), State::Verdict),
            State::Verdict if token.is_empty() => return Ok(ClientStep::Complete),
            State::Verdict => (Vec::from([1]), State::Rejected),
            State::Rejected => return Err("the server rejected the credentials".into()),
            State::ScramFirst(it) => (format!("n,,{}", it.bare).into(), State::ScramFinal(it)),
            State::ScramFinal(it) => {
                let proven = it.prove(token, hash);
                proven.ok_or("the server's SCRAM challenge is invalid")?
            }
            State::ScramVerify(expected) => {
                let signature = token.strip_prefix(b"v=").unwrap_or_default();
                let signature = signature.split(|byte| *byte == b',').next();
                let signature = STANDARD.decode(signature.unwrap_or_default());
                return match signature.is_ok_and(|it| it.ct_eq(&expected).into()) {
                    true => Ok(ClientStep::Complete),
                    false => Err("the server does not know the user's SCRAM credential".into()),
                };
            }
            State::GssToken(mut context) => match context.step(token)? {
                (token, true) => (token, State::GssLayer(context)),
                (token, false) => (token, State::GssToken(context)),
            },
            State::GssLayer(mut context) => {
                let offer = GssContext::unwrap(&mut *context, token)?;
                if offer
                    .first()
                    .is_none_or(|it| it & NO_SECURITY_LAYER[0] == 0)
                {
                    return Err("the server requires a GSSAPI security layer".into());
                }
                (context.wrap(&NO_SECURITY_LAYER)?, State::Verdict)
            }
        };
        Ok(ClientStep::Send(token, Self(next)))
    }
}

impl Scram {
    fn prove(self, challenge: &[u8], hash: &mut PasswordHash) -> Option<(Vec<u8>, State)> {
        let challenge = str::from_utf8(challenge).ok()?;
        let mut fields = challenge.split(',');
        let mut field = |key| fields.next()?.strip_prefix(key);
        let nonce = field("r=").filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = STANDARD.decode(field("s=")?).ok()?;
        let iterations = field("i=")?.parse().ok()?;
        if !(ITERATIONS_MIN..=SCRAM_CLIENT_ITERATIONS_MAX).contains(&iterations) {
            return None;
        }
        hash.0.take_if(|it| (&it.0, it.1) != (&salt, iterations));
        let (_, _, salted) = hash.0.get_or_insert_with(|| {
            let password = self.password.expose();
            let salted = self.mechanism.salt(password, &salt, iterations);
            (salt, iterations, salted)
        });
        // `biws` is the GS2 header `n,,` in base64.
        let unproven = format!("c=biws,r={nonce}");
        let transcript = format!("{},{challenge},{unproven}", self.bare);
        let (proof, expected) = self.mechanism.prove(salted, &transcript);
        let message = format!("{unproven},p={}", STANDARD.encode(proof));
        Some((message.into(), State::ScramVerify(expected)))
    }
}
