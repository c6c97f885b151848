//! The claims of an OAUTHBEARER token (RFC 7519, KIP-768).

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use crate::time::Timestamp;

/// The claims of a token whose signature is valid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Claims {
    /// `sub`, or the claim that `sasl.oauthbearer.sub.claim.name` names.
    pub subject: Option<String>,
    /// `iss`.
    pub issuer: Option<String>,
    /// `aud`.
    pub audiences: Vec<String>,
    /// `exp`.
    pub expiry: Option<Timestamp>,
    /// `nbf`.
    pub not_before: Option<Timestamp>,
    /// `iat`.
    pub issued: Option<Timestamp>,
}

/// A listener's requirements on claims.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JwtPolicy {
    /// `sasl.oauthbearer.expected.issuer`.
    pub issuer: Option<String>,
    /// `sasl.oauthbearer.expected.audience`. If it is empty, a token must name no audience.
    pub audiences: Vec<String>,
    /// `sasl.oauthbearer.allow.unverified.audience`. It applies only without `audiences`.
    pub allows_any_audience: bool,
    /// `sasl.oauthbearer.clock.skew.seconds`.
    pub clock_skew: Duration,
}

impl JwtPolicy {
    /// Returns the subject and the expiry of an acceptable token, or else what is wrong with it.
    pub(super) fn check<'a>(
        &self,
        claims: &'a Claims,
        now: Timestamp,
    ) -> Result<(&'a str, Timestamp), &'static str> {
        let skew = i64::try_from(self.clock_skew.as_millis()).unwrap_or(i64::MAX);
        let expiry = claims.expiry.ok_or("the token has no exp claim")?;
        claims.issued.ok_or("the token has no iat claim")?;
        if expiry.0 <= now.0.saturating_sub(skew) {
            return Err("the token has expired");
        }
        if claims.not_before > Some(Timestamp(now.0.saturating_add(skew))) {
            return Err("the token is not valid yet");
        }
        if self.issuer.is_some() && claims.issuer != self.issuer {
            return Err("the token's issuer is not sasl.oauthbearer.expected.issuer");
        }
        let has_audience = match self.audiences.is_empty() {
            true => self.allows_any_audience || claims.audiences.is_empty(),
            false => claims
                .audiences
                .iter()
                .any(|it| self.audiences.contains(it)),
        };
        if !has_audience {
            return Err("the token's audience is not in sasl.oauthbearer.expected.audience");
        }
        let subject = claims.subject.as_deref().map(str::trim);
        let subject = subject.filter(|subject| !subject.is_empty());
        Ok((subject.ok_or("the token has no subject")?, expiry))
    }
}
