//! Downloads an identity provider's public keys, and keeps them fresh.

use std::{
    sync::{PoisonError, RwLock, RwLockReadGuard},
    time::Duration,
};

use ottla_core::{limits::JWKS_REFRESH_INTERVAL_MIN, security::sasl::Claims, time::Instant};
use ottla_io::{Io, http::Endpoint};
use tokio::sync::Mutex;

use super::{
    jws::{self, Key, parse_keys},
    keys::ListenerKeys,
};

const URL: &str = "sasl.oauthbearer.jwks.endpoint.url";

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
        let Some(is_unknown) = jws::names_unknown_key(&self.keys(), message) else {
            return;
        };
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
        jws::verify(&self.keys(), token, &self.subject_claim)
    }

    fn keys(&self) -> RwLockReadGuard<'_, Vec<Key>> {
        self.keys.read().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn fetch<I: Io>(io: &I, endpoint: &Endpoint) -> Result<Vec<Key>, String> {
    let body = endpoint
        .fetch(io, None)
        .await
        .map_err(|cause| format!("{URL}: {cause}"))?;
    parse_keys(&body).ok_or_else(|| format!("{URL}: the contents are not a JSON Web Key Set"))
}
