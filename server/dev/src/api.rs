//! The HTTP API with which a test injects faults, heals the cluster and gets the report.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::Request,
    http::{Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{
    cluster::Cluster,
    fault::{Fault, Span},
    lock,
};

/// A fault takes a few hundred bytes.
const BODY_BYTES_MAX: usize = 64 << 10;

const ROUTES: &str = "GET /cluster, GET /faults, POST /faults, POST /heal, GET /health, \
    GET /report and GET /timeline";

type Rejection = (StatusCode, String);

fn invalid(reason: impl ToString) -> Rejection {
    (StatusCode::BAD_REQUEST, reason.to_string())
}

fn json_response(status: StatusCode, body: &Value) -> Response {
    let headers = [(header::CONTENT_TYPE, "application/json")];
    (status, headers, format!("{body}\n")).into_response()
}

/// Serves `socket` until the process exits.
pub(super) async fn serve(cluster: Arc<Cluster>, socket: TcpListener) {
    let router = Router::new().fallback(move |request: Request| {
        let cluster = Arc::clone(&cluster);
        async move {
            let response = respond(&cluster, request).await;
            response
                .unwrap_or_else(|(status, error)| json_response(status, &json!({ "error": error })))
        }
    });
    if let Err(error) = axum::serve(socket, router).await {
        tracing::error!(%error, "the HTTP API failed");
    }
}

async fn respond(cluster: &Arc<Cluster>, request: Request) -> Result<Response, Rejection> {
    let (request, body) = request.into_parts();
    if !ottla_console::is_from_local_program(&request.headers) {
        let reason = "the API serves programs on this machine, and no web pages";
        return Err((StatusCode::FORBIDDEN, reason.to_owned()));
    }
    let (path, query) = (request.uri.path(), request.uri.query());
    let wait = match (query.map(|it| it.strip_prefix("wait=")), path) {
        (None, _) => None,
        (Some(Some(wait)), "/heal" | "/health") => Some(wait.parse::<Span>().map_err(invalid)?.0),
        _ => {
            return Err(invalid(
                "only /heal and /health have a query: wait=DURATION",
            ));
        }
    };
    let body = match (&request.method, path) {
        (&Method::GET, "/" | "/cluster") => cluster.describe(),
        (&Method::GET, "/faults") => json!(lock(&cluster.injector).history),
        (&Method::POST, "/faults") => {
            let body = axum::body::to_bytes(body, BODY_BYTES_MAX).await;
            inject(cluster, &body.map_err(invalid)?).await?
        }
        (&Method::POST, "/heal") => {
            cluster.heal();
            match wait {
                Some(wait) => return Ok(health(cluster, wait).await),
                None => json!({}),
            }
        }
        (&Method::GET, "/health") => return Ok(health(cluster, wait.unwrap_or_default()).await),
        (&Method::GET, "/report") => json!(cluster.report().await),
        (&Method::GET, "/timeline") => {
            let headers = [(header::CONTENT_TYPE, "text/html; charset=utf-8")];
            return Ok((headers, cluster.timeline_page().await).into_response());
        }
        (method, _) => {
            let reason = format!("there is no {method} {path}; the API has {ROUTES}");
            return Err((StatusCode::NOT_FOUND, reason));
        }
    };
    Ok(json_response(StatusCode::OK, &body))
}

async fn inject(cluster: &Arc<Cluster>, body: &[u8]) -> Result<Value, Rejection> {
    let fault: Fault = serde_json::from_slice(body).map_err(invalid)?;
    if !fault.at.0.is_zero() {
        return Err(invalid("only the faults of a scenario have `at`"));
    }
    cluster.check(&fault).map_err(invalid)?;
    let injected = cluster.inject(fault).await;
    Ok(json!(
        injected.map_err(|reason| (StatusCode::CONFLICT, reason))?
    ))
}

async fn health(cluster: &Cluster, wait: Duration) -> Response {
    // The nodes' metadata differs for a moment after each change.
    const WAIT_MIN: Duration = Duration::from_millis(200);
    let problems = cluster.wait_until_healthy(wait.max(WAIT_MIN)).await;
    let mut body = json!({ "healthy": problems.is_empty(), "problems": problems });
    if problems.is_empty() {
        return json_response(StatusCode::OK, &body);
    }
    body["error"] = format!("the cluster is not healthy: {}", problems.join("; ")).into();
    json_response(StatusCode::SERVICE_UNAVAILABLE, &body)
}
