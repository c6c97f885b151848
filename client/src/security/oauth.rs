//! Gets OAUTHBEARER tokens from a file, or with OAuth's client credentials grant (KIP-768).

use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::TryFutureExt as _;
use ottla_core::security::{Secret, jaas::LoginModule};
use ottla_io::{
    Io,
    http::{Endpoint, Form},
};

use super::{
    SecurityError,
    grant::{Grant, percent_encode},
};

const URL: &str = "sasl.oauthbearer.token.endpoint.url";

pub(super) struct TokenSource {
    endpoint: Endpoint,
    /// `None` for a file, which is read for every login.
    form: Option<Form>,
    /// The `extension_KEY` options.
    pub(super) extensions: Vec<(String, String)>,
    grant: Grant,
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
        let (mut form, mut grant) = (None, Grant::new(0));
        if !endpoint.is_file() {
            let mut pair = [
                credential("id", "clientId")?,
                credential("secret", "clientSecret")?,
            ];
            if get("sasl.oauthbearer.header.urlencode").is_some_and(|it| it == "true") {
                pair = pair.map(|part| percent_encode(&part));
            }
            grant.add("scope", get("sasl.oauthbearer.scope").or(option("scope")));
            let authorization = format!("Basic {}", STANDARD.encode(pair.join(":")));
            form = Some(Form::new(authorization.into(), grant.form()));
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
            grant,
        })
    }

    pub(super) async fn token<I: Io>(&self, io: &I) -> Result<Secret, String> {
        let body = async {
            let body = self.endpoint.fetch(io, self.form.as_ref()).await;
            body.map_err(|cause| format!("{URL}: {cause}"))
        };
        if self.form.is_none() {
            return Ok(String::from_utf8_lossy(&body.await?).trim().into());
        }
        let json = body.map_ok(|body| serde_json::from_slice(&body).unwrap_or_default());
        let token = self.grant.token(io, None, json).await?;
        token.ok_or_else(|| format!("{URL}: the response has no access_token"))
    }
}
