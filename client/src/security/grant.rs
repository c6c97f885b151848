//! OAuth 2.0's client credentials grant (RFC 6749, section 4.4), for OAUTHBEARER and the loader.

use std::{fmt::Write as _, time::Duration};

use ottla_core::{security::Secret, time::Instant};
use ottla_io::Clock;
use serde_json::Value;
use tokio::sync::Mutex;

/// The part of a token's lifetime for which it is reused.
const REUSE: f64 = 0.8;

/// A token request, and its last result.
pub struct Grant {
    form: String,
    default_lifetime_secs: u32,
    /// The token, and until when it is reused. Concurrent callers share one request by this lock.
    cached: Mutex<Option<(Secret, Instant)>>,
}

impl Grant {
    /// The default applies to a token whose provider states no lifetime.
    pub fn new(default_lifetime_secs: u32) -> Self {
        Self {
            form: "grant_type=client_credentials".to_owned(),
            default_lifetime_secs,
            cached: Mutex::default(),
        }
    }

    /// Adds a parameter to the request, if it has a value.
    pub fn add(&mut self, name: &str, value: Option<String>) {
        let pair = value.map(|value| format!("&{name}={}", percent_encode(&value)));
        self.form.extend(pair);
    }

    /// The URL-encoded body of the request.
    pub fn form(&self) -> String {
        self.form.clone()
    }

    /// Returns the current token. If that is about to expire or is `rejected`, awaits `response`,
    /// which posts the form. Returns `None` if the response has no token.
    pub async fn token<E>(
        &self,
        clock: &impl Clock,
        rejected: Option<&str>,
        response: impl Future<Output = Result<Value, E>>,
    ) -> Result<Option<Secret>, E> {
        let (mut cached, now) = (self.cached.lock().await, clock.now().monotonic);
        if let Some((token, until)) = &*cached
            && now < *until
            && rejected != Some(token.expose())
        {
            return Ok(Some(token.clone()));
        }
        let response = response.await?;
        let token = response["access_token"].as_str().map(Secret::from);
        // Some providers send a string.
        let seconds = response["expires_in"].to_string().trim_matches('"').parse();
        let lifetime = Duration::from_secs(seconds.unwrap_or(self.default_lifetime_secs).into());
        *cached = token.clone().zip(Some(now.after(lifetime.mul_f64(REUSE))));
        Ok(token)
    }
}

/// Encodes a value in a form, or a segment of a path.
pub fn percent_encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        match byte.is_ascii_alphanumeric() || b"-._*".contains(&byte) {
            true => encoded.push(byte.into()),
            false => _ = write!(encoded, "%{byte:02X}"),
        }
    }
    encoded
}
