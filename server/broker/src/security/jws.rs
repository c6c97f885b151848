//! An identity provider's public keys (RFC 7517), and the signatures of its tokens (RFC 7515).
//! A fuzz target includes this file, so it uses nothing else of this crate.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ottla_core::{security::sasl::Claims, time::Timestamp};
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Key {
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

/// Whether the token in a SASL message names a key that is not in `keys`; `None` without a token.
pub(super) fn names_unknown_key(keys: &[Key], message: &[u8]) -> Option<bool> {
    let message = String::from_utf8_lossy(message);
    let (_, credential) = message.split_once("\u{1}auth=")?;
    let header = credential.split([' ', '.']).nth(1).and_then(json::<Header>);
    Some(header.is_some_and(|it| it.kid.is_some() && keys.iter().all(|key| key.kid != it.kid)))
}

/// Checks the signature, and returns the claims.
pub(super) fn verify(keys: &[Key], token: &str, subject_claim: &str) -> Result<Claims, String> {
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
    let claims = json(payload).and_then(|payload| claims(&without_nulls(payload), subject_claim));
    claims.ok_or_else(|| "a claim of the token has the wrong type".to_owned())
}

fn claims(payload: &Map<String, Value>, subject_claim: &str) -> Option<Claims> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let time = |value: &Value| Some(Timestamp((value.as_f64()? * 1000.0) as i64));
    // The outer `None` is a claim of the wrong type, and the inner one a missing claim.
    fn optional<T>(claim: Option<&Value>, read: fn(&Value) -> Option<T>) -> Option<Option<T>> {
        claim.map_or(Some(None), |value| read(value).map(Some))
    }
    let mut claims = Claims::default();
    claims.subject = optional(payload.get(subject_claim), text)?;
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

/// As in Kafka, a malformed key does not invalidate the others.
pub(super) fn parse_keys(body: &[u8]) -> Option<Vec<Key>> {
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
