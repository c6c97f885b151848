//! An identity provider's public keys (RFC 7517), and the signatures of its tokens (RFC 7515).

use std::{
    sync::{PoisonError, RwLock},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ottla_core::{
    limits::JWKS_REFRESH_INTERVAL_MIN,
    security::sasl::Claims,
    time::{Instant, Timestamp},
};
use ottla_io::{Io, http::Endpoint};
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use tokio::sync::Mutex;

use super::keys::ListenerKeys;

const URL: &str = "sasl.oauthbearer.jwks.endpoint.url";

#[derive(Default, Deserialize)]
#[serde(default)]
struct Key {
    kty: String,
    crv: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    key_ops: Option<Vec<String>>,
    n: String,
    e: String,
    x: String,
    y: String,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that a verifier must understand.
    crit: Option<Value>,
}

pub(super) struct Jwks {
    endpoint: Endpoint,
    keys: RwLock<Vec<Key>>,
    /// When the last download ended. Locked during a download.
    fetched_at: Mutex<Instant>,
    max_age: Duration,
    subject_claim: String,
}

impl Jwks {
    /// `option` reads the login module, which holds the `ssl.*` keys for the provider.
    pub(super) async fn open<I: Io>(
        io: &I,
        keys: &ListenerKeys<'_>,
        option: &(dyn Fn(&str) -> Option<String> + Sync),
    ) -> Result<Self, String> {
        let url = keys.configured(URL).filter(|url| !url.is_empty());
        let url = url.ok_or(format!("set {URL}; unsigned tokens are never accepted"))?;
        let endpoint = Endpoint::new(io, &url, option).await;
        let endpoint = endpoint.map_err(|cause| format!("{URL}: {cause}"))?;
        let refresh_ms = keys.number("sasl.oauthbearer.jwks.endpoint.refresh.ms");
        Ok(Self {
            keys: RwLock::new(fetch(io, &endpoint).await?),
            fetched_at: Mutex::new(io.now().monotonic),
            max_age: match endpoint.is_file() {
                true => JWKS_REFRESH_INTERVAL_MIN,
                false => Duration::from_millis(refresh_ms),
            },
            subject_claim: keys.text("sasl.oauthbearer.sub.claim.name"),
            endpoint,
        })
    }

    /// Downloads the keys again if they are old, or if the token in the SASL message names an
    /// unknown key. The old keys stay in use if that fails.
    pub(super) async fn refresh_for<I: Io>(&self, io: &I, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        let Some((_, credential)) = message.split_once("\u{1}auth=") else {
            return;
        };
        let header = credential.split([' ', '.']).nth(1).and_then(json::<Header>);
        let is_unknown = header.is_some_and(|header| {
            let keys = self.keys.read().unwrap_or_else(PoisonError::into_inner);
            header.kid.is_some() && keys.iter().all(|key| key.kid != header.kid)
        });
        // Only a login that needs the new keys waits for another login's download.
        let (fetched_at, max_age) = match is_unknown {
            true => (
                Some(self.fetched_at.lock().await),
                JWKS_REFRESH_INTERVAL_MIN,
            ),
            false => (self.fetched_at.try_lock().ok(), self.max_age),
        };
        let is_old = |at: &Instant| io.now().monotonic.since(*at) >= max_age;
        let Some(mut fetched_at) = fetched_at.filter(|at| is_old(at)) else {
            return;
        };
        // A client that disconnects cancels the download, and must not cause another at once.
        *fetched_at = io.now().monotonic;
        match fetch(io, &self.endpoint).await {
            Ok(keys) => *self.keys.write().unwrap_or_else(PoisonError::into_inner) = keys,
            Err(cause) => tracing::warn!("the previous OAUTHBEARER keys stay in use: {cause}"),
        }
        *fetched_at = io.now().monotonic;
    }

    /// Checks the signature, and returns the claims.
    pub(super) fn verify(&self, token: &str) -> Result<Claims, String> {
        let malformed = "the token is not a JWT";
        let (signed, signature) = token.rsplit_once('.').ok_or(malformed)?;
        let (header, payload) = signed.split_once('.').ok_or(malformed)?;
        let header = json::<Header>(header)
            .filter(|it| it.crit.is_none())
            .ok_or(malformed)?;
        let signature = decode(signature).ok_or(malformed)?;
        if signature.is_empty() || header.alg.eq_ignore_ascii_case("none") {
            return Err("the token is unsigned".to_owned());
        }
        let keys = self.keys.read().unwrap_or_else(PoisonError::into_inner);
        let mut candidates = keys.iter().filter(|key| {
            (header.kid.is_none() || key.kid == header.kid)
                && key.alg.as_ref().is_none_or(|alg| *alg == header.alg)
                && key.usage.as_ref().is_none_or(|usage| usage == "sig")
                && key
                    .key_ops
                    .as_ref()
                    .is_none_or(|all| all.iter().any(|it| it == "verify"))
        });
        if !candidates.any(|key| {
            key.verify(&header.alg, signed.as_bytes(), &signature)
                .is_some()
        }) {
            return Err("no key of the JWKS has signed the token".to_owned());
        }
        let claims = json(payload).and_then(|payload| self.claims(&without_nulls(payload)));
        claims.ok_or_else(|| "a claim of the token has the wrong type".to_owned())
    }

    fn claims(&self, payload: &Map<String, Value>) -> Option<Claims> {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let time = |value: &Value| Some(Timestamp((value.as_f64()? * 1000.0) as i64));
        // The outer `None` is a claim of the wrong type, and the inner one a missing claim.
        fn optional<T>(claim: Option<&Value>, read: fn(&Value) -> Option<T>) -> Option<Option<T>> {
            claim.map_or(Some(None), |value| read(value).map(Some))
        }
        let mut claims = Claims::default();
        claims.subject = optional(payload.get(&self.subject_claim), text)?;
        claims.issuer = optional(payload.get("iss"), text)?;
        claims.expiry = optional(payload.get("exp"), time)?;
        claims.not_before = optional(payload.get("nbf"), time)?;
        claims.issued = optional(payload.get("iat"), time)?;
        claims.audiences = match payload.get("aud") {
            None => Vec::new(),
            Some(Value::Array(audiences)) => audiences.iter().map(text).collect::<Option<_>>()?,
            Some(audience) => vec![text(audience)?],
        };
        Some(claims)
    }
}

impl Key {
    /// The algorithm must fit the key's type, so that a public key is never used as an HMAC secret.
    fn verify(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> Option<()> {
        let rsa = |parameters| {
            let (n, e) = (decode(&self.n)?, decode(&self.e)?);
            // Some providers encode a leading zero.
            let n = n.strip_prefix(&[0]).unwrap_or(&n);
            RsaPublicKeyComponents { n, e: &e }
                .verify(parameters, message, signature)
                .ok()
        };
        let ecdsa = |parameters| {
            let point = [vec![4], decode(&self.x)?, decode(&self.y)?].concat();
            UnparsedPublicKey::new(parameters, point)
                .verify(message, signature)
                .ok()
        };
        match (algorithm, &*self.kty, &*self.crv) {
            ("RS256", "RSA", _) => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            ("RS384", "RSA", _) => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            ("RS512", "RSA", _) => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            ("PS256", "RSA", _) => rsa(&signature::RSA_PSS_2048_8192_SHA256),
            ("PS384", "RSA", _) => rsa(&signature::RSA_PSS_2048_8192_SHA384),
            ("PS512", "RSA", _) => rsa(&signature::RSA_PSS_2048_8192_SHA512),
            ("ES256", "EC", "P-256") => ecdsa(&signature::ECDSA_P256_SHA256_FIXED),
            ("ES384", "EC", "P-384") => ecdsa(&signature::ECDSA_P384_SHA384_FIXED),
            ("EdDSA", "OKP", "Ed25519") => {
                let key = UnparsedPublicKey::new(&signature::ED25519, decode(&self.x)?);
                key.verify(message, signature).ok()
            }
            _ => None,
        }
    }
}

async fn fetch<I: Io>(io: &I, endpoint: &Endpoint) -> Result<Vec<Key>, String> {
    let body = endpoint
        .fetch(io, None)
        .await
        .map_err(|cause| format!("{URL}: {cause}"))?;
    parse_keys(&body).ok_or_else(|| format!("{URL}: the contents are not a JSON Web Key Set"))
}

/// As in Kafka, a malformed key does not invalidate the others.
fn parse_keys(body: &[u8]) -> Option<Vec<Key>> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let set: Value = serde_json::from_slice(body).ok()?;
    let parse = |key: &Value| {
        let mut key: Key =
            serde_json::from_value(without_nulls(key.as_object()?.clone()).into()).ok()?;
        // Some providers use the standard base64 alphabet.
        for number in [&mut key.n, &mut key.e, &mut key.x, &mut key.y] {
            *number = number
                .replace('+', "-")
                .replace('/', "_")
                .replace(['\r', '\n'], "");
        }
        Some(key)
    };
    Some(
        set.get("keys")?
            .as_array()?
            .iter()
            .filter_map(parse)
            .collect(),
    )
}

/// A member that is null counts as absent.
fn without_nulls(mut object: Map<String, Value>) -> Map<String, Value> {
    object.retain(|_, value| !value.is_null());
    object
}

fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

fn json<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&decode(part)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_set_keeps_keys_with_nulls_and_skips_malformed_ones() {
        let set = br#"{"keys": [null, {"use": 1}, {"kty": "RSA", "crv": null, "n": "+/8="}]}"#;
        let moduli = parse_keys(set)
            .unwrap()
            .into_iter()
            .map(|key| decode(&key.n));
        assert_eq!(Vec::from_iter(moduli), [Some(vec![0xfb, 0xff])]);
        assert!(parse_keys(br#"{"keys": null}"#).is_none());
    }
}
