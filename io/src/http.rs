//! Single HTTP requests: to an identity provider for its keys or a token, and to a node.

use std::{path::Path, pin::Pin, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, Uri, body::Incoming, client::conn::http1, header, http::request::Builder};
use hyper_util::rt::TokioIo;
use ottla_core::{
    limits::{
        CREDENTIAL_FILE_BYTES_MAX, IDENTITY_PROVIDER_REDIRECTS_MAX, IDENTITY_PROVIDER_TIMEOUT,
    },
    security::{Secret, jvm::file_url_path},
};

use crate::{
    Io, Net,
    disk::read_credential_file,
    real::RealIo,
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
        if let Some(path) = file_url_path(url) {
            return Ok(Self(Location::File(path)));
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

    /// Reads the file, or sends a GET request, or a POST request with `form`. Only a GET request
    /// follows redirects, because a form has credentials.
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
                let request = follow(io, uri, tls.as_ref(), form);
                let response = io.timeout(IDENTITY_PROVIDER_TIMEOUT, request).await;
                let response = response.unwrap_or_else(|| Err("the request timed out".into()));
                response.map_err(|error| format!("{}: {error}", uri.host().unwrap_or_default()))
            }
        }
    }
}

type Error = Box<dyn std::error::Error + Send + Sync>;

enum Response {
    Body(Bytes),
    Redirect(Uri),
}

/// The future's type is erased. Hyper's types are nested so deeply that a program that spawns a
/// client's future would otherwise come close to the compiler's recursion limit.
fn follow<'a, I: Io>(
    io: &'a I,
    uri: &Uri,
    tls: Option<&'a Tls>,
    form: Option<&'a Form>,
) -> Pin<Box<dyn Future<Output = Result<Bytes, Error>> + Send + 'a>> {
    let mut uri = uri.clone();
    Box::pin(async move {
        for _ in 0..=IDENTITY_PROVIDER_REDIRECTS_MAX {
            match send(io, &uri, tls, form).await? {
                Response::Body(body) => return Ok(body),
                Response::Redirect(next) => uri = next,
            }
        }
        Err(format!("more than {IDENTITY_PROVIDER_REDIRECTS_MAX} redirects").into())
    })
}

/// Resolves a `Location` header (RFC 3986). As in Java, the scheme must stay the same.
fn redirect_target(base: &Uri, location: &str) -> Option<Uri> {
    let (scheme, authority, path) = (base.scheme()?, base.authority()?, base.path());
    let location = location.split('#').next()?;
    let target = match location.as_bytes() {
        _ if location.split(['/', '?']).next()?.contains(':') => location.to_owned(),
        [b'/', b'/', ..] => format!("{scheme}:{location}"),
        [b'/', ..] => format!("{scheme}://{authority}{location}"),
        [b'?', ..] => format!("{scheme}://{authority}{path}{location}"),
        _ => {
            let (mut folder, mut rest) = (path.rsplit_once('/')?.0, location);
            while let Some((dots @ ("." | ".."), after)) = rest.split_once('/') {
                if dots == ".." {
                    folder = folder.rsplit_once('/').unwrap_or_default().0;
                }
                rest = after;
            }
            format!("{scheme}://{authority}{folder}/{rest}")
        }
    };
    target
        .parse()
        .ok()
        .filter(|it: &Uri| it.scheme() == Some(scheme))
}

async fn send<I: Io>(
    io: &I,
    uri: &Uri,
    tls: Option<&Tls>,
    form: Option<&Form>,
) -> Result<Response, Error> {
    let request = Request::builder().header(header::ACCEPT, "application/json");
    let (request, body) = match form {
        None => (request, String::new()),
        Some(form) => (
            request
                .method("POST")
                .header(header::AUTHORIZATION, form.authorization.expose())
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded"),
            form.body.clone(),
        ),
    };
    let read = |response: hyper::Response<Incoming>| async move {
        if let Some(location) = response.headers().get(header::LOCATION)
            && response.status().is_redirection()
            && form.is_none()
        {
            let target = redirect_target(uri, location.to_str()?);
            return Ok(Response::Redirect(
                target.ok_or("a redirect is invalid, or changes the scheme")?,
            ));
        }
        if !response.status().is_success() {
            return Err(format!("the response has status {}", response.status()).into());
        }
        let body = Limited::new(response.into_body(), CREDENTIAL_FILE_BYTES_MAX);
        Ok(Response::Body(body.collect().await?.to_bytes()))
    };
    exchange(io, uri, tls, request, body, read).await
}

/// Sends a request such as `GET /metrics` to `HOST:PORT` without TLS. Returns whether the status is
/// 200, and the first `bytes_max` bytes of the body. The error of an unreachable or silent server
/// is a [`std::io::Error`].
#[doc(hidden)]
pub async fn call(
    io: &RealIo,
    address: &str,
    line: &str,
    body: &str,
    timeout: Duration,
    bytes_max: usize,
) -> Result<(bool, Vec<u8>), Error> {
    let (method, path) = line.split_once(' ').ok_or("the request has no method")?;
    let uri = format!("http://{address}{path}").parse()?;
    let read = |mut response: hyper::Response<Incoming>| async move {
        let mut body = Vec::new();
        while body.len() < bytes_max
            && let Some(frame) = response.frame().await
        {
            body.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        body.truncate(bytes_max);
        Ok((response.status() == 200, body))
    };
    let request = Request::builder().method(method);
    let response = Box::pin(exchange(io, &uri, None, request, body.to_owned(), read));
    let response = crate::Clock::timeout(io, timeout, response).await;
    response.ok_or(std::io::Error::from(std::io::ErrorKind::TimedOut))?
}

/// Sends a request on a new connection, which stays open while `read` runs.
async fn exchange<I: Io, T, F: Future<Output = Result<T, Error>>>(
    io: &I,
    uri: &Uri,
    tls: Option<&Tls>,
    request: Builder,
    body: String,
    read: impl FnOnce(hyper::Response<Incoming>) -> F,
) -> Result<T, Error> {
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
    let request = request
        .uri(uri.path_and_query().map_or("/", |it| it.as_str()))
        .header(header::HOST, authority)
        .body(Full::<Bytes>::from(body))?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async move { read(sender.send_request(request).await?).await };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_is_resolved_and_keeps_the_scheme() {
        let base = Uri::from_static("https://a:1/b/c?d");
        for (location, expected) in [
            ("https://x/y#z", Some("https://x/y")),
            ("//x/y", Some("https://x/y")),
            ("/y?u=http://x", Some("https://a:1/y?u=http://x")),
            ("?y", Some("https://a:1/b/c?y")),
            ("y", Some("https://a:1/b/y")),
            ("./../../y", Some("https://a:1/y")),
            ("http://a:1/y", None),
            ("file:/y", None),
        ] {
            assert_eq!(
                redirect_target(&base, location),
                expected.map(Uri::from_static)
            );
        }
    }
}
