//! Sends the token requests of a [`Grant`] as the clients of a registry or a catalog do.

use ottla_client::{load::StoreError, security::grant::Grant};
use reqwest::{Url, header::CONTENT_TYPE};

use super::{HttpClient, host, is_http, percent_encode, receive};

/// A client's credentials, and its current token.
pub(crate) struct OAuth {
    endpoint: Url,
    grant: Grant,
    /// The client ID, if the credentials go in the `Authorization` header instead of the form.
    basic_user: Option<String>,
    secret: String,
}

impl OAuth {
    /// Sends the credentials in the `Authorization` header, as Confluent's clients do.
    pub(crate) fn with_basic(endpoint: Url, id: &str, secret: &str) -> Self {
        Self {
            endpoint,
            // A token without a lifetime is used until the service rejects it.
            grant: Grant::new(u32::MAX),
            basic_user: Some(id.to_owned()),
            secret: secret.to_owned(),
        }
    }

    /// Sends the credentials in the form, as Iceberg's clients do.
    pub(crate) fn with_form(endpoint: Url, id: Option<&str>, secret: &str) -> Self {
        let oauth = Self {
            basic_user: None,
            ..Self::with_basic(endpoint, "", secret)
        };
        let oauth = oauth.parameter("client_id", id.map(str::to_owned));
        oauth.parameter("client_secret", Some(secret.to_owned()))
    }

    /// Adds a parameter to the token request, if it has a value.
    pub(crate) fn parameter(mut self, name: &'static str, value: Option<String>) -> Self {
        self.grant.add(name, value);
        self
    }

    /// Parses the URL of a token endpoint, which is the value of `key`.
    pub(crate) fn endpoint(key: &str, url: &str) -> Result<Url, String> {
        let url = Url::parse(url).ok().filter(is_http);
        url.ok_or_else(|| format!("{key} must be a URL that begins with http:// or https://"))
    }

    /// Returns the current token. Requests a new one if it is about to expire or is `rejected`.
    pub(super) async fn token(
        &self,
        http: &HttpClient,
        rejected: Option<&str>,
    ) -> Result<String, StoreError> {
        let mut request = http.client.post(self.endpoint.clone());
        if let Some(id) = &self.basic_user {
            request = request.basic_auth(percent_encode(id), Some(percent_encode(&self.secret)));
        }
        if self.endpoint.origin() == http.base.origin() {
            request = request.headers(http.credentials.headers.clone());
        }
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let what = format!("get a token for {http} from {}", host(&self.endpoint));
        let (request, secret) = (request.body(self.grant.form()), self.secret.clone());
        let response = async { receive(&what, request, Some(secret)).await?.json() };
        match self.grant.token(&http.io, rejected, response).await? {
            Some(token) => Ok(token.expose().to_owned()),
            None => Err(StoreError::permanent(
                what,
                "the response has no access_token",
            )),
        }
    }
}
