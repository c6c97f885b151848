//! The HTTP client of the schema registry and the Iceberg catalog: authentication, limits, and
//! errors that contain no credentials.

mod oauth;
mod settings;
#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_client::load::StoreError;
pub(crate) use ottla_client::security::grant::percent_encode;
use ottla_io::real::RealIo;
use reqwest::{
    Client, RequestBuilder, StatusCode, Url,
    header::{CONTENT_TYPE, HeaderMap},
    redirect::Policy,
};
use serde_json::Value;

pub(crate) use self::{oauth::OAuth, settings::Settings};

/// The timeout of one request, including its response body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest response. The metadata of a table whose snapshots never expire is the largest kind.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The maximum length of a server's error message. Some servers return whole pages.
const MESSAGE_CHARS_MAX: usize = 300;
/// Iceberg's status for an expired token.
const AUTHENTICATION_TIMEOUT: u16 = 419;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    SchemaRegistry,
    Catalog,
}

/// How requests are authenticated. A user and password in the URL are sent with `None`.
#[derive(Default)]
pub(crate) enum Auth {
    #[default]
    None,
    Basic {
        user: String,
        password: String,
    },
    Bearer(String),
    ClientCredentials(Box<OAuth>),
}

/// What a client adds to each request.
#[derive(Default)]
pub(crate) struct Credentials {
    pub(crate) auth: Auth,
    pub(crate) headers: HeaderMap,
}

/// A client of one service. Clones share the connections and the access token.
#[derive(Clone)]
pub(crate) struct HttpClient {
    io: RealIo,
    service: Service,
    base: Url,
    client: Client,
    credentials: Arc<Credentials>,
}

/// A complete response with any status.
pub(crate) struct Response {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
    /// The request's name in messages.
    what: String,
    /// The credentials that the request had, which a server may quote.
    secrets: Vec<String>,
}

impl HttpClient {
    /// # Errors
    /// If the URL is not HTTP, or the client cannot be created, for example without root
    /// certificates.
    pub(crate) fn new(
        io: &RealIo,
        service: Service,
        base: Url,
        credentials: Credentials,
    ) -> Result<Self, String> {
        if !is_http(&base) {
            return Err(format!(
                "the URL of the {service} must begin with http:// or https://"
            ));
        }
        let has_secrets =
            !matches!(credentials.auth, Auth::None) || !credentials.headers.is_empty();
        if !matches!(credentials.auth, Auth::None) && !base.username().is_empty() {
            return Err(format!(
                "the {service} has credentials both in its URL and in its configuration file"
            ));
        }
        // A redirect would send form bodies and custom headers to another host. It would also turn
        // a POST into a GET, whose success proves nothing.
        let redirects = match service == Service::SchemaRegistry && !has_secrets {
            true => Policy::default(),
            false => Policy::none(),
        };
        let client = Client::builder()
            .user_agent(concat!("ottla-load/", env!("CARGO_PKG_VERSION")))
            .timeout(REQUEST_TIMEOUT)
            .connect_timeout(CONNECT_TIMEOUT)
            .redirect(redirects)
            .build()
            .map_err(|error| format!("cannot create the {service} client: {}", cause(error)))?;
        Ok(Self {
            io: io.clone(),
            service,
            base,
            client,
            credentials: Arc::new(credentials),
        })
    }

    pub(crate) fn io(&self) -> &RealIo {
        &self.io
    }

    /// Sends a GET request. `path` is relative to the service's URL, and already percent-encoded.
    pub(crate) async fn get(
        &self,
        path: &str,
        query: Option<(&str, &str)>,
    ) -> Result<Response, StoreError> {
        let mut url = join(&self.base, path);
        if let Some((name, value)) = query {
            url.query_pairs_mut().append_pair(name, value);
        }
        let what = format!("get {path} from {self}");
        self.send(&what, || self.client.get(url.clone())).await
    }

    /// Sends a POST request with a JSON body.
    pub(crate) async fn post(&self, path: &str, body: &Value) -> Result<Response, StoreError> {
        let (url, body) = (join(&self.base, path), Bytes::from(body.to_string()));
        let request = || {
            let request = self.client.post(url.clone()).body(body.clone());
            request.header(CONTENT_TYPE, "application/json")
        };
        self.send(&format!("post {path} to {self}"), request).await
    }

    /// Authenticates and sends a request. If the server rejects an OAuth token, it has not applied
    /// the request, so the request is sent once more with a new token.
    async fn send(
        &self,
        what: &str,
        request: impl Fn() -> RequestBuilder,
    ) -> Result<Response, StoreError> {
        let Credentials { auth, headers } = &*self.credentials;
        let mut rejected = None;
        loop {
            let request = request().headers(headers.clone());
            let (request, secret) = match auth {
                Auth::None => (request, self.base.password().map(str::to_owned)),
                Auth::Basic { user, password } => {
                    let request = request.basic_auth(user, Some(password));
                    (request, Some(password.clone()))
                }
                Auth::Bearer(token) => (request.bearer_auth(token), Some(token.clone())),
                Auth::ClientCredentials(oauth) => {
                    let token = oauth.token(self, rejected.as_deref()).await?;
                    (request.bearer_auth(&token), Some(token))
                }
            };
            let response = receive(what, request, secret.clone()).await?;
            if !response.is_unauthorized()
                || rejected.is_some()
                || !matches!(auth, Auth::ClientCredentials(_))
            {
                return Ok(response);
            }
            rejected = secret;
        }
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SchemaRegistry => "schema registry",
            Self::Catalog => "catalog",
        })
    }
}

impl fmt::Display for HttpClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} at {}", self.service, host(&self.base))
    }
}

impl fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Sends a request and reads its response. `secret` is a credential in the request.
async fn receive(
    what: &str,
    request: RequestBuilder,
    secret: Option<String>,
) -> Result<Response, StoreError> {
    let failed = |error: reqwest::Error| match error.is_builder() {
        true => StoreError::permanent(what, cause(error)),
        false => StoreError::transient(what, cause(error)),
    };
    let (client, request) = request.build_split();
    let request = request.map_err(failed)?;
    let sensitive = request.headers().values().filter(|it| it.is_sensitive());
    // The last word omits a scheme such as `Basic`.
    let sensitive = sensitive.filter_map(|value| value.to_str().ok()?.rsplit(' ').next());
    let secrets = sensitive.map(str::to_owned).chain(secret).collect();
    let mut response = client.execute(request).await.map_err(failed)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
            let why = format!("the response exceeds {} MiB", RESPONSE_BYTES_MAX >> 20);
            return Err(StoreError::permanent(what, why));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Response {
        status: response.status(),
        body: body.into(),
        what: what.to_owned(),
        secrets,
    })
}

impl Response {
    fn is_unauthorized(&self) -> bool {
        self.status == StatusCode::UNAUTHORIZED || self.status == AUTHENTICATION_TIMEOUT
    }

    /// The body of a successful response.
    ///
    /// # Errors
    /// If the status is an error, or the body is not JSON.
    pub(crate) fn json(&self) -> Result<Value, StoreError> {
        self.check()?;
        serde_json::from_slice(&self.body).map_err(|_| self.invalid("is not JSON"))
    }

    /// # Errors
    /// If the status is not a success.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        let status = self.status;
        if status.is_success() {
            return Ok(());
        }
        let mut why = format!("the response status is {status}");
        if self.is_unauthorized() {
            // The message may quote a part of the credentials.
            why.push_str("; the credentials are missing, wrong or expired");
        } else if let Some(message) = self.message() {
            why = format!("{why}: {message}");
        }
        let is_transient = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED
            || status == StatusCode::REQUEST_TIMEOUT
            || status == StatusCode::TOO_MANY_REQUESTS;
        Err(match is_transient {
            true => StoreError::transient(&self.what, why),
            false => StoreError::permanent(&self.what, why),
        })
    }

    /// The error for a successful response with an unusable body. It never quotes the body, which
    /// may contain tokens.
    pub(crate) fn invalid(&self, why: &str) -> StoreError {
        StoreError::permanent(&self.what, format!("the response {why}"))
    }

    /// The message in an error body of Iceberg, of a schema registry or of OAuth.
    fn message(&self) -> Option<String> {
        let body: Value = serde_json::from_slice(&self.body).ok()?;
        let fields = ["/error/message", "/message", "/error"];
        let message = fields.iter().find_map(|it| body.pointer(it)?.as_str())?;
        let secrets = self.secrets.iter().filter(|secret| !secret.is_empty());
        let redact = |text: String, secret: &String| text.replace(secret, "[hidden]");
        let message = secrets.fold(message.to_owned(), redact);
        Some(message.chars().take(MESSAGE_CHARS_MAX).collect())
    }
}

fn is_http(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https")
}

/// Only the host and port, because a URL may contain a password.
fn host(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    match url.port() {
        Some(port) => format!("{host}:{port}"),
        None => host.to_owned(),
    }
}

/// Appends a percent-encoded path to a URL.
pub(crate) fn join(base: &Url, path: &str) -> Url {
    let mut url = base.clone();
    url.set_path(&format!("{}/{path}", base.path().trim_end_matches('/')));
    url
}

/// The root cause of an error. The outer errors only repeat the request.
fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut cause: &dyn std::error::Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
