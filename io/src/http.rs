//! One HTTP request to an identity provider: for its keys, or for a token.

use std::path::Path;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, Uri, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use ottla_core::{
    limits::{CREDENTIAL_FILE_BYTES_MAX, IDENTITY_PROVIDER_TIMEOUT},
    security::Secret,
};

use crate::{
    Io, Net,
    disk::read_credential_file,
    tls::{Tls, TlsSettings, Transport},
};

/// A `file:`, `http:` or `https:` URL, with the trust settings for the last.
#[derive(Clone, Debug)]
pub struct Endpoint(Location);

#[derive(Clone, Debug)]
enum Location {
    File(String),
    Http(Uri, Option<Tls>),
}

/// The body of a POST request.
#[derive(Clone, Debug)]
pub struct Form {
    authorization: Secret,
    body: String,
}

impl Form {
    /// `body` is URL-encoded, and `authorization` is the value of that header.
    #[must_use]
    pub fn new(authorization: Secret, body: String) -> Self {
        Self {
            authorization,
            body,
        }
    }
}

impl Endpoint {
    /// Parses `url`. For HTTPS, reads the `ssl.*` keys through `get`.
    ///
    /// # Errors
    /// If the URL or a TLS setting is invalid. No error here or later quotes a URL's path or query.
    pub async fn new<I: Io>(
        io: &I,
        url: &str,
        get: &(dyn Fn(&str) -> Option<String> + Sync),
    ) -> Result<Self, String> {
        if let Some(path) = url.strip_prefix("file:") {
            let path = path.strip_prefix("//localhost").unwrap_or(path);
            let path = path.strip_prefix("//").unwrap_or(path);
            return Ok(Self(Location::File(path.replace("%20", " "))));
        }
        let invalid = || "the URL must start with https://, http:// or file:".to_owned();
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        let tls = match uri.scheme_str().filter(|_| uri.host().is_some()) {
            Some("http") => None,
            Some("https") => {
                let load = async { Tls::new(&TlsSettings::new(get)?.read(io.disk()).await?) };
                Some(load.await.map_err(|error| error.to_string())?)
            }
            _ => return Err(invalid()),
        };
        Ok(Self(Location::Http(uri, tls)))
    }

    /// Whether this is a `file:` URL.
    #[must_use]
    pub fn is_file(&self) -> bool {
        matches!(self.0, Location::File(_))
    }

    /// Reads the file, or sends a GET request, or a POST request with `form`. Follows no redirect.
    ///
    /// # Errors
    /// If there is no successful response in time.
    pub async fn fetch<I: Io>(&self, io: &I, form: Option<&Form>) -> Result<Bytes, String> {
        match &self.0 {
            Location::File(path) => {
                let read = read_credential_file(io.disk(), Path::new(path)).await;
                read.map_err(|error| format!("{path}: {error}"))
            }
            Location::Http(uri, tls) => {
                let request = Box::pin(send(io, uri, tls.as_ref(), form));
                let response = io.timeout(IDENTITY_PROVIDER_TIMEOUT, request).await;
                let response = response.unwrap_or_else(|| Err("the request timed out".into()));
                response.map_err(|error| format!("{}: {error}", uri.host().unwrap_or_default()))
            }
        }
    }
}

type Error = Box<dyn std::error::Error + Send + Sync>;

async fn send<I: Io>(
    io: &I,
    uri: &Uri,
    tls: Option<&Tls>,
    form: Option<&Form>,
) -> Result<Bytes, Error> {
    let host = uri.host().unwrap_or_default();
    let port = uri
        .port_u16()
        .unwrap_or(if tls.is_some() { 443 } else { 80 });
    let mut stream = Err(std::io::ErrorKind::NotFound.into());
    for address in io
        .net()
        .resolve(host.trim_matches(['[', ']']), port)
        .await?
    {
        stream = io.net().connect(address).await;
        if stream.is_ok() {
            break;
        }
    }
    let stream = match tls {
        Some(tls) => tls.connect(host, stream?).await?,
        None => Transport::plaintext(stream?),
    };
    let authority = uri
        .port()
        .map_or(host.to_owned(), |port| format!("{host}:{port}"));
    let request = Request::get(uri.path_and_query().map_or("/", |it| it.as_str()))
        .header(header::HOST, authority)
        .header(header::ACCEPT, "application/json");
    let request = match form {
        None => request.body(Full::<Bytes>::default())?,
        Some(form) => request
            .method("POST")
            .header(header::AUTHORIZATION, form.authorization.expose())
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form.body.clone().into())?,
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async move {
        let response = sender.send_request(request).await?;
        if !response.status().is_success() {
            return Err(format!("the response has status {}", response.status()).into());
        }
        let body = Limited::new(response.into_body(), CREDENTIAL_FILE_BYTES_MAX);
        Ok(body.collect().await?.to_bytes())
    };
    let drive = async {
        // The exchange reports the connection's errors.
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        body = exchange => body,
        never = drive => never,
    }
}
