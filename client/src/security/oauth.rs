//! Gets OAUTHBEARER tokens from a file, or with OAuth's client credentials grant (KIP-768).

use std::{fmt::Write as _, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ottla_core::{
    security::{Secret, jaas::LoginModule},
    time::Instant,
};
use ottla_io::{
    Io,
    http::{Endpoint, Form},
};
use serde::Deserialize;
use tokio::sync::Mutex;

use super::SecurityError;

const URL: &str = "sasl.oauthbearer.token.endpoint.url";

/// The part of a token's lifetime for which it is reused.
const REUSE: f64 = 0.8;

#[derive(Deserialize)]
struct TokenResponse {
    access_token: String,
    /// In seconds. Some providers send a string.
    #[serde(default)]
    expires_in: serde_json::Value,
}

pub(super) struct TokenSource {
    endpoint: Endpoint,
    /// `None` for a file, which is read for every login.
    form: Option<Form>,
    /// The `extension_KEY` options.
    pub(super) extensions: Vec<(String, String)>,
    /// The last token, and until when it is reused.
    cached: Mutex<Option<(Secret, Instant)>>,
}

impl TokenSource {
    /// As in Kafka, the `ssl.*` keys for the provider are options of the login module.
    pub(super) async fn new<I: Io>(
        io: &I,
        module: Option<&LoginModule>,
        get: &(dyn Fn(&str) -> Option<String> + Sync),
    ) -> Result<Self, SecurityError> {
        let option = |key: &str| Some(module?.option(key)?.to_owned());
        let missing = |key: &str| SecurityError(format!("OAUTHBEARER needs {key}"));
        let url = get(URL).ok_or_else(|| missing(URL))?;
        let endpoint = Endpoint::new(io, &url, &option).await;
        let endpoint = endpoint.map_err(|cause| SecurityError(format!("{URL}: {cause}")))?;
        // Java's key, librdkafka's key, or the option that Java used before 4.1.
        let credential = |part: &str, old: &str| {
            let key = format!("sasl.oauthbearer.client.credentials.client.{part}");
            let value = get(&key).or(get(&format!("sasl.oauthbearer.client.{part}")));
            value.or(option(old)).ok_or_else(|| missing(&key))
        };
        let mut form = None;
        if !endpoint.is_file() {
            let mut pair = [
                credential("id", "clientId")?,
                credential("secret", "clientSecret")?,
            ];
            if get("sasl.oauthbearer.header.urlencode").is_some_and(|it| it == "true") {
                pair = pair.map(|part| url_encode(&part));
            }
            let mut body = "grant_type=client_credentials".to_owned();
            let scope = get("sasl.oauthbearer.scope").or(option("scope"));
            body.extend(scope.map(|scope| format!("&scope={}", url_encode(&scope))));
            let authorization = format!("Basic {}", STANDARD.encode(pair.join(":")));
            form = Some(Form::new(authorization.into(), body));
        }
        let options = module.into_iter().flat_map(|module| &module.options);
        let extensions = options.filter_map(|(key, value)| {
            Some((
                key.strip_prefix("extension_")?.to_owned(),
                value.expose().to_owned(),
            ))
        });
        Ok(Self {
            endpoint,
            form,
            extensions: extensions.collect(),
            cached: Mutex::default(),
        })
    }

    pub(super) async fn token<I: Io>(&self, io: &I) -> Result<Secret, String> {
        let (mut cached, now) = (self.cached.lock().await, io.now().monotonic);
        if let Some((token, _)) = cached.as_ref().filter(|(_, until)| now < *until) {
            return Ok(token.clone());
        }
        let body = self.endpoint.fetch(io, self.form.as_ref()).await;
        let body = body.map_err(|cause| format!("{URL}: {cause}"))?;
        if self.form.is_none() {
            return Ok(String::from_utf8_lossy(&body).trim().into());
        }
        let response: TokenResponse = serde_json::from_slice(&body)
            .map_err(|_| format!("{URL}: the response has no access_token"))?;
        let seconds = response
            .expires_in
            .to_string()
            .trim_matches('"')
            .parse::<u32>();
        let lifetime = Duration::from_secs(seconds.unwrap_or(0).into());
        let token = Secret::from(response.access_token);
        *cached = Some((token.clone(), now.after(lifetime.mul_f64(REUSE))));
        Ok(token)
    }
}

fn url_encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        match byte.is_ascii_alphanumeric() || b"-._*".contains(&byte) {
            true => encoded.push(byte.into()),
            false => _ = write!(encoded, "%{byte:02X}"),
        }
    }
    encoded
}
