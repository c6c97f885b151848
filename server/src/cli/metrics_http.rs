//! Serves `/metrics` over HTTP at `ottla.metrics.listeners`. This is part of the binary, so that
//! neither the broker library nor the simulator needs HTTP.

use std::{io, sync::Arc};

use axum::{
    Router,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use ottla::{Broker, RunningBroker};
use ottla_io::{Spawn, real::RealIo};
use tracing::{error, info};

/// The media type of the OpenMetrics text format.
const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Listens on `address` (`HOST:PORT`, optionally prefixed with `http://`) until the process exits.
#[expect(clippy::disallowed_methods, reason = "axum serves tokio's listener")]
pub(super) async fn serve(
    io: &RealIo,
    address: &str,
    running: &RunningBroker<RealIo>,
) -> io::Result<()> {
    let address = address
        .strip_prefix("http://")
        .unwrap_or(address)
        .trim_end_matches('/');
    let listener = tokio::net::TcpListener::bind(address).await?;
    info!(address = %listener.local_addr()?, "serving metrics at /metrics");
    let broker = Arc::clone(running.broker());
    let router = Router::new().route(
        "/metrics",
        get(move || {
            let broker = Arc::clone(&broker);
            async move { metrics(&broker) }
        }),
    );
    io.spawn_detached(
        "metrics",
        Box::pin(async move {
            if let Err(error) = axum::serve(listener, router).await {
                error!(%error, "the metrics HTTP server failed; metrics are unavailable");
            }
        }),
    );
    Ok(())
}

fn metrics(broker: &Broker<RealIo>) -> Response {
    match broker.metrics.to_text() {
        Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}
