//! The server's side of each mechanism: a function from a state and a token to the next state.

use alloc::{boxed::Box, format, string::String, vec::Vec};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ottla_wire::ErrorCode;

use super::{Failure, GssContext, Mechanism, NO_SECURITY_LAYER, SaslPolicy, Verifier};
use crate::{
    limits::SCRAM_MESSAGE_BYTES_MAX,
    security::{
        Principal, Secret,
        scram::{self, Credential, ITERATIONS_MIN, ScramMechanism},
    },
    time::Timestamp,
};

/// The challenge that rejects an OAUTHBEARER token (RFC 7628).
const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

const OTHER_AUTHORIZATION_ID: &str = "the authorization id differs from the user name";

/// The result of a login.
pub(super) struct Identity {
    pub(super) principal: Principal,
    /// When the credential expires.
    pub(super) expiry: Option<Timestamp>,
}

/// The message that the server expects next.
pub(super) enum Exchange {
    Plain,
    ScramFirst(ScramMechanism),
    ScramFinal(Box<ScramChallenge>),
    OauthBearer,
    /// The client's acknowledgement of the error challenge. Holds the cause.
    OauthError(String),
    /// A token that establishes the context. `None` before the first.
    GssToken(Option<Box<dyn GssContext>>),
    /// The empty response to the last context token.
    GssEmpty(Box<dyn GssContext>),
    /// The client's choice of security layer.
    GssLayer(Box<dyn GssContext>),
}

pub(super) enum Step {
    Continue(Exchange),
    Complete(Identity),
}

/// The token to send and the next step, or the cause of a failure.
type Outcome = Result<(Vec<u8>, Step), String>;

pub(super) struct ScramChallenge {
    mechanism: ScramMechanism,
    user: String,
    is_token: bool,
    /// The channel binding and nonce that the client's final message must start with.
    expected: (String, String),
    /// The first two messages.
    transcript: String,
    credential: Credential,
}

impl Exchange {
    pub(super) fn new(mechanism: Mechanism) -> Self {
        match mechanism {
            Mechanism::Plain => Self::Plain,
            Mechanism::Scram(variant) => Self::ScramFirst(variant),
            Mechanism::OauthBearer => Self::OauthBearer,
            Mechanism::Gssapi => Self::GssToken(None),
        }
    }

    pub(super) fn step(
        self,
        policy: &SaslPolicy,
        now: Timestamp,
        token: &[u8],
        verifier: &mut dyn Verifier,
    ) -> Result<(Vec<u8>, Step), Failure> {
        let mechanism = self.mechanism();
        let text = || str::from_utf8(token).map_err(|_| malformed());
        let outcome = match self {
            Self::Plain => text().and_then(|text| plain(policy, text)),
            Self::ScramFirst(variant) => {
                text().and_then(|text| scram_first(variant, text, (policy, now), verifier))
            }
            Self::ScramFinal(challenge) => {
                text().and_then(|text| scram_final(&challenge, text, now, verifier))
            }
            Self::OauthBearer => text().and_then(|text| oauth_bearer(policy, now, text, verifier)),
            Self::OauthError(cause) => Err(cause),
            Self::GssToken(context) => {
                let context = context.map_or_else(|| verifier.accept_gss(), Ok);
                context.and_then(|context| gss_token(context, token))
            }
            Self::GssEmpty(context) if token.is_empty() => offer_layer(context),
            Self::GssEmpty(_) => Err(malformed()),
            Self::GssLayer(context) => gss_layer(policy, context, token),
        };
        outcome.map_err(|cause| Failure {
            code: ErrorCode::SaslAuthenticationFailed,
            // Clients and their users know these texts from Kafka.
            message: match mechanism {
                Mechanism::Plain => "Authentication failed: Invalid username or password".into(),
                Mechanism::OauthBearer => INVALID_TOKEN.into(),
                _ => format!(
                    "Authentication failed during authentication due to invalid credentials with \
                     SASL mechanism {mechanism}"
                ),
            },
            cause: format!("{mechanism}: {cause}"),
        })
    }

    fn mechanism(&self) -> Mechanism {
        match self {
            Self::Plain => Mechanism::Plain,
            Self::ScramFirst(variant) => Mechanism::Scram(*variant),
            Self::ScramFinal(challenge) => Mechanism::Scram(challenge.mechanism),
            Self::OauthBearer | Self::OauthError(_) => Mechanism::OauthBearer,
            Self::GssToken(_) | Self::GssEmpty(_) | Self::GssLayer(_) => Mechanism::Gssapi,
        }
    }
}

fn malformed() -> String {
    "the client's message is malformed".into()
}

fn complete(token: Vec<u8>, principal: Principal, expiry: Option<Timestamp>) -> Outcome {
    Ok((token, Step::Complete(Identity { principal, expiry })))
}

fn plain(policy: &SaslPolicy, text: &str) -> Outcome {
    let fields: Vec<&str> = text.splitn(4, '\0').collect();
    let [authorization_id, user, password] = fields[..] else {
        return Err(malformed());
    };
    // An unknown user costs the same comparison.
    let (stored, none) = (policy.plain_users.get(user), Secret::default());
    let is_right = stored.unwrap_or(&none).matches(password.as_bytes());
    match stored {
        None => Err("unknown user".into()),
        Some(_) if !is_right || password.is_empty() => Err(format!("wrong password for {user}")),
        Some(_) if !["", user].contains(&authorization_id) => Err(OTHER_AUTHORIZATION_ID.into()),
        Some(_) => complete(Vec::new(), Principal::user(user), None),
    }
}

/// Splits the GS2 header (`n,a=NAME,`) from a message. Returns the authorization id and the rest.
fn split_header(text: &str) -> Option<(Option<String>, &str)> {
    let rest = text.strip_prefix("n,").or(text.strip_prefix("y,"))?;
    match rest.split_once(',')? {
        ("", rest) => Some((None, rest)),
        (id, rest) => Some((Some(scram::unescape(id.strip_prefix("a=")?)?), rest)),
    }
}

fn scram_first(
    mechanism: ScramMechanism,
    text: &str,
    (policy, now): (&SaslPolicy, Timestamp),
    verifier: &mut dyn Verifier,
) -> Outcome {
    let header = split_header(text).filter(|_| text.len() <= SCRAM_MESSAGE_BYTES_MAX);
    let (authorization_id, bare) = header.ok_or_else(malformed)?;
    let mut fields = bare.split(',');
    let mut field = |key| fields.next()?.strip_prefix(key).filter(|it| !it.is_empty());
    let user = field("n=")
        .and_then(scram::unescape)
        .ok_or_else(malformed)?;
    let client_nonce = field("r=").ok_or_else(malformed)?;
    let mut extensions = fields.filter_map(|field| field.strip_prefix("tokenauth="));
    let is_token = extensions.any(|value| value.eq_ignore_ascii_case("true"));
    if authorization_id.is_some_and(|id| id != user) {
        return Err(OTHER_AUTHORIZATION_ID.into());
    }
    let credential = match (is_token, &policy.token_signer) {
        (false, _) => verifier.scram_credential(&user, mechanism),
        (true, None) => return Err("delegation.token.secret.key is not set".into()),
        (true, Some(signer)) => {
            token_identity(&user, now, verifier)?;
            Some(signer.credential(&user, mechanism))
        }
    };
    let credential = credential.filter(|it| it.iterations >= ITERATIONS_MIN);
    let credential = credential.ok_or("unknown user")?;
    let nonce = format!("{client_nonce}{}", STANDARD.encode(verifier.nonce()));
    let (salt, iterations) = (STANDARD.encode(&credential.salt), credential.iterations);
    let first = format!("r={nonce},s={salt},i={iterations}");
    let challenge = ScramChallenge {
        mechanism,
        user,
        is_token,
        expected: (STANDARD.encode(&text[..text.len() - bare.len()]), nonce),
        transcript: format!("{bare},{first}"),
        credential,
    };
    let next = Exchange::ScramFinal(Box::new(challenge));
    Ok((first.into(), Step::Continue(next)))
}

fn token_identity(id: &str, now: Timestamp, verifier: &dyn Verifier) -> Result<Identity, String> {
    let token = verifier.delegation_token(id);
    let token = token.ok_or("unknown delegation token")?;
    if token.is_expired(now) {
        return Err(format!("the delegation token {id} has expired"));
    }
    // As in Kafka, a token authenticates as a user, whatever the type of its owner.
    let owner = Principal::parse(&token.owner).ok_or("the token has no owner")?;
    Ok(Identity {
        principal: Principal::user(owner.name()).with_token(),
        expiry: Some(token.expiry),
    })
}

fn scram_final(
    challenge: &ScramChallenge,
    text: &str,
    now: Timestamp,
    verifier: &dyn Verifier,
) -> Outcome {
    let (mechanism, user) = (challenge.mechanism, &challenge.user);
    let (unproven, proof) = text.rsplit_once(",p=").ok_or_else(malformed)?;
    let mut fields = unproven.split(',');
    let mut field = |key| fields.next().and_then(|field| field.strip_prefix(key));
    let (binding, nonce) = &challenge.expected;
    if field("c=") != Some(binding) {
        return Err(malformed());
    }
    if field("r=") != Some(nonce) {
        return Err("wrong nonce; librdkafka sends the right one from version 2.6.1 on".into());
    }
    let proof = STANDARD.decode(proof).map_err(|_| malformed())?;
    let transcript = format!("{},{unproven}", challenge.transcript);
    let signature = challenge.credential.verify(mechanism, &transcript, &proof);
    let signature = signature.ok_or_else(|| format!("wrong password for {user}"))?;
    let reply = format!("v={}", STANDARD.encode(signature)).into();
    // The credential may have been revoked since the first message.
    if challenge.is_token {
        return Ok((reply, Step::Complete(token_identity(user, now, verifier)?)));
    }
    match verifier.scram_credential(user, mechanism).as_ref() == Some(&challenge.credential) {
        true => complete(reply, Principal::user(user), None),
        false => Err(format!("the credential of {user} has just changed")),
    }
}

fn oauth_bearer(
    policy: &SaslPolicy,
    now: Timestamp,
    text: &str,
    verifier: &dyn Verifier,
) -> Outcome {
    let (authorization_id, pairs) = split_header(text).ok_or_else(malformed)?;
    let mut pairs = pairs.split('\u{1}');
    let auth = pairs.find_map(|pair| pair.strip_prefix("auth=")?.split_once(' '));
    let auth = auth.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let (_, token) = auth.ok_or_else(malformed)?;
    let outcome = verifier.verify_jwt(token.trim()).and_then(|claims| {
        let (subject, expiry) = policy.jwt.check(&claims, now)?;
        match authorization_id.is_none_or(|id| id == subject) {
            true => complete(Vec::new(), Principal::user(subject), Some(expiry)),
            false => Err(OTHER_AUTHORIZATION_ID.into()),
        }
    });
    let rejected = |cause| Step::Continue(Exchange::OauthError(cause));
    outcome.or_else(|cause| Ok((INVALID_TOKEN.into(), rejected(cause))))
}

fn gss_token(mut context: Box<dyn GssContext>, token: &[u8]) -> Outcome {
    match context.step(token)? {
        (token, false) => Ok((token, Step::Continue(Exchange::GssToken(Some(context))))),
        (token, true) if token.is_empty() => offer_layer(context),
        (token, true) => Ok((token, Step::Continue(Exchange::GssEmpty(context)))),
    }
}

fn offer_layer(mut context: Box<dyn GssContext>) -> Outcome {
    let offer = context.wrap(&NO_SECURITY_LAYER)?;
    Ok((offer, Step::Continue(Exchange::GssLayer(context))))
}

/// As in Kafka, the authorization id after the choice is ignored.
fn gss_layer(policy: &SaslPolicy, mut context: Box<dyn GssContext>, token: &[u8]) -> Outcome {
    let choice = GssContext::unwrap(&mut *context, token)?;
    if choice.len() < NO_SECURITY_LAYER.len() || choice[0] != NO_SECURITY_LAYER[0] {
        return Err("the client chose a security layer, and none is offered".into());
    }
    let (name, rules) = (context.client_name()?, policy.kerberos.as_ref());
    match rules.and_then(|(rules, realm)| rules.principal(&name, realm)) {
        Some(principal) => complete(Vec::new(), principal, None),
        None => Err(format!(
            "no rule of sasl.kerberos.principal.to.local.rules gives a simple name for {name}"
        )),
    }
}
