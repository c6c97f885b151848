//! Creates, renews and expires delegation tokens (KIP-48, KIP-373, KIP-900).

use alloc::{string::ToString as _, vec::Vec};
use core::time::Duration;

use ottla_wire::{
    ErrorCode, Str,
    messages::{CreateDelegationTokenRequest, CreateDelegationTokenResponse},
    metadata::{MetadataRecord, RemoveDelegationTokenRecord},
};
use serde::{Deserialize, Serialize};

use super::{ClusterView, Decision, RequestError, Response, Seed};
use crate::{
    config::Value,
    limits::DELEGATION_TOKENS_MAX,
    security::{DelegationToken, Principal, TokenSigner},
    time::{Instant, Now, Timestamp},
};

/// 3.6-IV2, the first `metadata.version` with token records.
const METADATA_VERSION_MIN: i16 = 14;

const fn error(code: ErrorCode, message: &'static str) -> RequestError {
    RequestError { code, message }
}

const EXPIRED: RequestError = error(ErrorCode::DelegationTokenExpired, "The token has expired.");

/// The owner of the token that a request creates.
#[must_use]
pub fn token_owner(request: &CreateDelegationTokenRequest, requester: &Principal) -> Principal {
    match request.owner_principal_name.as_deref() {
        None | Some("") => requester.clone(),
        Some(name) => {
            let kind = request.owner_principal_type.as_deref();
            Principal::new(kind.unwrap_or_default(), name)
        }
    }
}

impl ClusterView<'_> {
    pub(super) fn create_token(
        &self,
        now: Timestamp,
        (request, requester): (&CreateDelegationTokenRequest, &Principal),
        mut seed: Seed,
    ) -> Result<Decision, RequestError> {
        let (signer, owner) = (self.token_signer()?, token_owner(request, requester));
        let renewers = request.renewers.iter();
        let renewers = renewers.map(|it| Principal::new(&it.principal_type, &it.principal_name));
        let renewers: Vec<_> = renewers.collect();
        // A token logs in as `User:NAME`, so the right to create tokens for `Other:admin` must not
        // yield one for `User:admin`.
        if renewers
            .iter()
            .chain([&owner])
            .any(|it| it.kind() != "User")
        {
            let message = "The owner and the renewers must have the principal type User.";
            return Err(error(ErrorCode::InvalidPrincipalType, message));
        }
        if self.image.delegation_tokens().len() >= DELEGATION_TOKENS_MAX {
            let message = "The cluster has the maximum number of delegation tokens.";
            return Err(error(ErrorCode::PolicyViolation, message));
        }
        let lifetime = "delegation.token.max.lifetime.ms";
        let max = self.token_deadline(now, lifetime, request.max_lifetime_ms);
        let token = DelegationToken {
            id: seed.uuid().to_string().into(),
            owner: owner.text().clone(),
            requester: requester.text().clone(),
            renewers: renewers.iter().map(|it| it.text().clone()).collect(),
            issued: now,
            expiry: max.min(self.token_deadline(now, "delegation.token.expiry.time.ms", 0)),
            max,
        };
        let response = CreateDelegationTokenResponse {
            issue_timestamp_ms: now.0,
            expiry_timestamp_ms: token.expiry.0,
            max_timestamp_ms: max.0,
            hmac: signer.hmac(&token.id).into(),
            token_id: token.id.clone(),
            ..Default::default()
        };
        Ok(Decision {
            records: Vec::from([token.to_record().into()]),
            response: Response::TokenCreated(response.into()),
        })
    }

    pub(super) fn renew_token(
        &self,
        now: Timestamp,
        (hmac, requester): (&[u8], &Principal),
        period_ms: i64,
    ) -> Result<Decision, RequestError> {
        let token = self.find_token(hmac, requester)?;
        let expiry = self.token_deadline(now, "delegation.token.expiry.time.ms", period_ms);
        set_expiry(token, now, expiry)
    }

    /// A negative period removes the token.
    pub(super) fn expire_token(
        &self,
        now: Timestamp,
        (hmac, requester): (&[u8], &Principal),
        period_ms: i64,
    ) -> Result<Decision, RequestError> {
        let token = self.find_token(hmac, requester)?;
        match period_ms {
            ..0 => Ok(Decision {
                records: Vec::from([removal(&token.id)]),
                response: Response::TokenExpiry(now),
            }),
            _ => set_expiry(token, now, Timestamp(now.0.saturating_add(period_ms))),
        }
    }

    fn token_signer(&self) -> Result<TokenSigner, RequestError> {
        let message = "delegation.token.secret.key is not set on the controller.";
        let disabled = error(ErrorCode::DelegationTokenAuthDisabled, message);
        let signer = TokenSigner::of(&self.settings.file).ok_or(disabled)?;
        if self.image.metadata_version() < METADATA_VERSION_MIN {
            let message = "Delegation tokens need metadata.version 3.6-IV2 or later.";
            return Err(error(ErrorCode::UnsupportedVersion, message));
        }
        Ok(signer)
    }

    fn find_token(&self, hmac: &[u8], by: &Principal) -> Result<&DelegationToken, RequestError> {
        let signer = self.token_signer()?;
        let mut tokens = self.image.delegation_tokens().values();
        match tokens.find(|token| signer.verifies(&token.id, hmac)) {
            Some(token) if token.is_renewable_by(by) => Ok(token),
            Some(_) => Err(error(
                ErrorCode::DelegationTokenOwnerMismatch,
                "The principal is neither the token's owner nor a renewer.",
            )),
            None => Err(error(
                ErrorCode::DelegationTokenNotFound,
                "No token has this HMAC.",
            )),
        }
    }

    fn token_setting(&self, key: &'static str) -> i64 {
        match self.with_layers(|layers| layers.broker_value(key)) {
            Some(Value::Integer(ms)) => ms,
            _ => 1,
        }
    }

    /// `now` plus the period that `key` configures, or the requested one if that is shorter.
    fn token_deadline(&self, now: Timestamp, key: &'static str, requested_ms: i64) -> Timestamp {
        let requested = Some(requested_ms).filter(|ms| *ms > 0).unwrap_or(i64::MAX);
        Timestamp(now.0.saturating_add(self.token_setting(key).min(requested)))
    }
}

/// When expired tokens are next removed. They cannot authenticate in the meantime.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct TokenSweep {
    at: Instant,
}

impl TokenSweep {
    pub(super) fn due(&self, cluster: ClusterView<'_>) -> Option<Instant> {
        (!cluster.image.delegation_tokens().is_empty()).then_some(self.at)
    }

    pub(super) fn remove_expired(
        &mut self,
        cluster: ClusterView<'_>,
        now: Now,
    ) -> Vec<MetadataRecord> {
        if self.due(cluster).is_none_or(|due| now.monotonic < due) {
            return Vec::new();
        }
        let interval = cluster.token_setting("delegation.token.expiry.check.interval.ms");
        let interval = Duration::from_millis(interval.unsigned_abs());
        self.at = now.monotonic.after(interval);
        let tokens = cluster.image.delegation_tokens().values();
        let expired = tokens.filter(|token| token.is_expired(now.wall));
        expired.map(|token| removal(&token.id)).collect()
    }
}

fn set_expiry(
    token: &DelegationToken,
    now: Timestamp,
    expiry: Timestamp,
) -> Result<Decision, RequestError> {
    if token.is_expired(now) {
        return Err(EXPIRED);
    }
    let token = DelegationToken {
        expiry: expiry.min(token.max),
        ..token.clone()
    };
    Ok(Decision {
        records: Vec::from([token.to_record().into()]),
        response: Response::TokenExpiry(token.expiry),
    })
}

fn removal(id: &Str) -> MetadataRecord {
    let record = RemoveDelegationTokenRecord {
        token_id: id.clone(),
        ..Default::default()
    };
    record.into()
}
