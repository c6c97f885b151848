//! Serves `/metrics`, `/health` and `/ready` over HTTP at `ottla.metrics.listeners`. This is part
//! of the binary, so that neither the broker library nor the simulator needs HTTP.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use ottla::{Broker, NotReady, RunningBroker, config::BrokerConfig, metrics::Exposition};
use ottla_core::time::Timestamp;
use ottla_io::{Clock, Spawn, host::HostIo, real::RealIo};
use tracing::{error, info};

use super::process_metrics;

/// The media type of the OpenMetrics text format.
const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

const KEY: &str = "ottla.metrics.listeners";

/// The node behind the HTTP routes. They respond before its broker has started, because a recovery
/// can take longer than a liveness probe allows.
pub(super) struct Monitor {
    started: Timestamp,
    broker: OnceLock<Arc<Broker<HostIo>>>,
}

impl Monitor {
    /// Listens until the process exits, if `ottla.metrics.listeners` is set.
    ///
    /// # Errors
    /// The text says why the address cannot be bound.
    pub(super) async fn start(io: &RealIo, config: &BrokerConfig) -> Result<Arc<Self>, String> {
        let monitor = Arc::new(Self {
            started: io.now().wall,
            broker: OnceLock::new(),
        });
        if let Some(address) = &config.metrics_address {
            let shown = if config.is_secret(KEY) {
                "[hidden]"
            } else {
                address
            };
            let served = serve(io, address, Arc::clone(&monitor)).await;
            served.map_err(|error| format!("{KEY}: {shown}: {error}"))?;
        }
        Ok(monitor)
    }

    /// Reports this broker from now on.
    pub(super) fn attach(&self, running: &RunningBroker<HostIo>) {
        self.broker.get_or_init(|| Arc::clone(running.broker()));
    }

    fn readiness(&self) -> Result<(), NotReady> {
        self.broker.get().ok_or(NotReady::Recovering)?.readiness()
    }
}

/// `address` is `HOST:PORT`, optionally prefixed with `http://`.
#[expect(clippy::disallowed_methods, reason = "axum serves tokio's listener")]
async fn serve(io: &RealIo, address: &str, monitor: Arc<Monitor>) -> io::Result<()> {
    let address = address
        .strip_prefix("http://")
        .unwrap_or(address)
        .trim_end_matches('/');
    let listener = tokio::net::TcpListener::bind(address).await?;
    info!(address = %listener.local_addr()?, "serving metrics at /metrics");
    let listener = ottla_console::LimitedListener::evicting(io.clone(), listener);
    let router = Router::new()
        .route("/metrics", get(metrics))
        .route("/health", get(async || "ok\n"))
        .route("/ready", get(ready))
        .with_state(monitor);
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

async fn ready(State(monitor): State<Arc<Monitor>>) -> (StatusCode, String) {
    match monitor.readiness() {
        Ok(()) => (StatusCode::OK, "ready\n".into()),
        Err(reason) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("not ready: {reason}\n"),
        ),
    }
}

async fn metrics(State(monitor): State<Arc<Monitor>>) -> Response {
    let scraped = match monitor.broker.get() {
        Some(broker) => ottla_node::scrape(broker).await,
        None => Ok(Exposition::default()),
    };
    let Ok(mut out) = scraped else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    let is_ready = u8::from(monitor.readiness().is_ok());
    out.gauge("ottla_ready", "1 if /ready succeeds, else 0", is_ready);
    let version = [("version", env!("CARGO_PKG_VERSION"))];
    out.info("ottla_build_info", "The version of this binary", &version);
    process_metrics::write(monitor.started, &mut out);
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], out.finish()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_in_recovery_is_not_ready_and_reports_only_its_process() {
        let monitor = Arc::new(Monitor {
            started: Timestamp(1500),
            broker: OnceLock::new(),
        });
        ottla_io::real::run(|_| async {
            let (status, reason) = ready(State(Arc::clone(&monitor))).await;
            assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(
                reason,
                "not ready: recovering the logs and loading the metadata\n"
            );
            let body = metrics(State(monitor)).await.into_body();
            let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
            let text = String::from_utf8_lossy(&body);
            for line in ["ottla_ready 0", "process_start_time_seconds 1.5", "# EOF"] {
                assert!(text.lines().any(|it| it == line), "{line} is not in {text}");
            }
        })
        .unwrap();
    }
}
