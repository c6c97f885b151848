//! Routes HTTP requests through the guards to the static files and the operations.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::{
    Router,
    extract::Request,
    http::{HeaderMap, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use ottla_io::{Clock, Spawn, real::RealIo};
use serde_json::json;
use tokio::{
    net::TcpListener,
    sync::{OwnedSemaphorePermit, Semaphore},
};

use super::{
    access::Access,
    api::{self, Effect},
    assets,
    error::ApiError,
    guard::{self, HostPolicy},
    identity::{Identity, Target},
    listener::LimitedListener,
    records,
    sessions::{Sessions, random_token},
};

/// Holds a record of 1 MiB, the producer's limit, in Base64 or as escaped text.
const BODY_BYTES_MAX: usize = 4 << 20;

/// A visitor who has not signed in sends only credentials.
const SIGN_IN_BYTES_MAX: usize = 16 << 10;

/// Bounds a request, including the time to receive its body and to wait for a slot.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

/// Each operation may hold a body and the cluster's whole metadata. Further operations wait.
const OPERATIONS_MAX: usize = 16;

/// With [`SIGN_IN_FAILURE_DELAY`], limits password guessing to four attempts a second.
const SIGN_INS_MAX: usize = 4;
const SIGN_IN_FAILURE_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Console {
    target: Target,
    access: Access,
    hosts: HostPolicy,
    read_only: bool,
    /// Includes the port, because browsers share cookies between the ports of a host.
    cookie_name: String,
    sessions: Mutex<Sessions>,
    sign_ins: Arc<Semaphore>,
    operations: Semaphore,
    scans: records::Scans,
}

pub(super) async fn serve(console: Arc<Console>, socket: TcpListener) {
    let listener = LimitedListener::new(console.target.io.clone(), socket);
    let router = Router::new().fallback(move |request: Request| {
        let console = Arc::clone(&console);
        async move { console.respond(request).await }
    });
    if let Err(error) = axum::serve(listener, router).await {
        tracing::error!(%error, "the console's HTTP server failed");
    }
}

impl Console {
    pub(super) fn new(
        target: Target,
        access: Access,
        hosts: HostPolicy,
        port: u16,
        read_only: bool,
    ) -> Self {
        Self {
            target,
            access,
            hosts,
            read_only,
            cookie_name: format!("ottla-session-{port}"),
            sessions: Mutex::default(),
            sign_ins: Arc::new(Semaphore::new(SIGN_INS_MAX)),
            operations: Semaphore::new(OPERATIONS_MAX),
            scans: records::Scans::new(),
        }
    }

    async fn respond(&self, request: Request) -> Response {
        let routed = self.target.io.timeout(REQUEST_TIMEOUT, self.route(request));
        let result = routed.await.unwrap_or_else(|| {
            let message = format!("the request did not complete within {REQUEST_TIMEOUT:?}");
            Err(ApiError::new(StatusCode::GATEWAY_TIMEOUT, message))
        });
        let mut response = result.into_response();
        guard::add_response_headers(response.headers_mut());
        response
    }

    async fn route(&self, request: Request) -> Result<Response, ApiError> {
        let (head, body) = request.into_parts();
        self.hosts.check(&head.headers)?;
        let path = head.uri.path();
        let name = match (path.strip_prefix("/api/"), &head.method) {
            (None, &Method::GET | &Method::HEAD) => return assets::get(path),
            (Some(name), &Method::POST) => name,
            _ => {
                let message = "files take GET, and operations take POST";
                return Err(ApiError::new(StatusCode::METHOD_NOT_ALLOWED, message));
            }
        };
        guard::check_same_origin(&head.headers)?;
        if let Some(name) = name.strip_prefix("session.") {
            let body = read_body(body, SIGN_IN_BYTES_MAX).await?;
            return match name {
                "describe" => Ok(self.describe_session(&head.headers)),
                "create" => self.sign_in(&head.headers, &body).await,
                "delete" => Ok(self.sign_out(&head.headers)),
                _ => Err(api::unknown_operation()),
            };
        }
        let identity = self.identity(&head.headers);
        let identity =
            identity.ok_or_else(|| ApiError::new(StatusCode::UNAUTHORIZED, "sign in first"))?;
        let _slot = self.operations.acquire().await;
        let body = read_body(body, BODY_BYTES_MAX).await?;
        if name == "records.search" {
            return self.scans.start(identity, api::parse(&body)?).await;
        }
        let (effect, operation) = api::find(name).ok_or_else(api::unknown_operation)?;
        if self.read_only && effect == Effect::Write {
            return Err(ApiError::forbidden("the console is read-only"));
        }
        Ok(json_response(&operation(&identity, &body).await?))
    }

    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cookie<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let lines = headers.get_all(header::COOKIE).iter();
        let mut pairs = lines.flat_map(|line| line.to_str().unwrap_or_default().split(';'));
        pairs.find_map(|it| it.trim().strip_prefix(&self.cookie_name)?.strip_prefix('='))
    }

    fn identity(&self, headers: &HeaderMap) -> Option<Arc<Identity>> {
        if let Access::Open(identity) = &self.access {
            return Some(Arc::clone(identity));
        }
        let now = self.target.io.now().monotonic;
        self.sessions().get(now, self.cookie(headers)?)
    }

    fn describe_session(&self, headers: &HeaderMap) -> Response {
        let identity = self.identity(headers);
        json_response(&json!({
            "method": self.access.method(),
            "signedIn": identity.is_some(),
            "user": identity.as_ref().and_then(|it| it.user.as_ref()),
            "bootstrap": identity.as_ref().map(|it| &it.target.bootstrap),
            "readOnly": self.read_only,
        }))
    }

    async fn sign_in(&self, headers: &HeaderMap, body: &[u8]) -> Result<Response, ApiError> {
        let (io, credentials) = (&self.target.io, api::parse(body)?);
        let slot = Arc::clone(&self.sign_ins).acquire_owned().await.ok();
        let mut penalty = Penalty { io, slot };
        let identity = self.access.sign_in(&self.target, credentials).await?;
        penalty.slot = None;
        let (cookie, mut sessions) = (random_token(io), self.sessions());
        if let Some(previous) = self.cookie(headers) {
            sessions.remove(previous);
        }
        sessions.insert(io.now().monotonic, &cookie, identity)?;
        Ok(self.set_cookie(headers, &cookie))
    }

    fn sign_out(&self, headers: &HeaderMap) -> Response {
        if let Some(cookie) = self.cookie(headers) {
            self.sessions().remove(cookie);
        }
        self.set_cookie(headers, "; Max-Age=0")
    }

    fn set_cookie(&self, headers: &HeaderMap, value: &str) -> Response {
        let secure = if guard::is_https(headers) {
            "; Secure"
        } else {
            ""
        };
        let name = &self.cookie_name;
        let cookie = format!("{name}={value}; HttpOnly; SameSite=Strict{secure}");
        ([(header::SET_COOKIE, cookie)], json_response(&json!({}))).into_response()
    }
}

/// Keeps the slot of a failed or abandoned sign-in for [`SIGN_IN_FAILURE_DELAY`]. It does so in a
/// task, so that a client cannot shorten the delay by disconnecting.
struct Penalty<'a> {
    io: &'a RealIo,
    slot: Option<OwnedSemaphorePermit>,
}

impl Drop for Penalty<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            let delay = self.io.sleep(SIGN_IN_FAILURE_DELAY);
            let release = async move {
                delay.await;
                drop(slot);
            };
            self.io.spawn_detached("console-sign-in", Box::pin(release));
        }
    }
}

async fn read_body(body: axum::body::Body, limit: usize) -> Result<bytes::Bytes, ApiError> {
    axum::body::to_bytes(body, limit).await.map_err(|_| {
        let message = format!("the request body is incomplete or exceeds {limit} bytes");
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message)
    })
}

fn json_response(value: &serde_json::Value) -> Response {
    let content_type = [(header::CONTENT_TYPE, "application/json")];
    (content_type, value.to_string()).into_response()
}
