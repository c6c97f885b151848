//! Prometheus metrics. Counters end in `_total`, times are in seconds, and sizes are in bytes.
//!
//! Each part of the broker holds its own handles ([`Metrics::requests`], [`Metrics::connections`],
//! ...), so an update is an atomic addition without a look-up. Values computed at scrape time, such
//! as log sizes, come from a [`Collector`] added with [`Metrics::register_collector`].

pub(crate) mod cleaner;
pub(crate) mod groups;
pub(crate) mod partitions;
mod transactions;

pub(crate) use transactions::OpenTransactions;

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use ottla_wire::messages::ApiKey;
use prometheus_client::{
    collector::Collector,
    encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder, text},
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};

/// The broker's metric registry and handles. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Metrics {
    registry: Arc<Mutex<Registry>>,
    /// Request counts and latencies, by API.
    pub requests: RequestMetrics,
    /// Connection counts and network traffic.
    pub connections: ConnectionMetrics,
    /// Produce and fetch throughput.
    pub records: RecordMetrics,
    pub(crate) security: SecurityMetrics,
}

/// Failed logins, denials and throttling.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecurityMetrics {
    pub(crate) failed_authentications: Counter,
    pub(crate) denied_operations: Counter,
    pub(crate) throttled_requests: Counter,
}

/// Request counts and latencies, by API.
#[derive(Clone, Debug)]
pub struct RequestMetrics {
    /// Indexed by API key.
    by_api: Arc<[ApiMetrics]>,
}

#[derive(Clone, Debug)]
struct ApiMetrics {
    answered: Counter,
    seconds: Histogram,
}

/// Connection counts and network traffic.
#[derive(Clone, Debug, Default)]
pub struct ConnectionMetrics {
    /// Connections that are open now.
    pub open: Gauge,
    /// Connections accepted since startup.
    pub accepted: Counter,
    /// Connections rejected because of `max.connections.per.ip` or `connection_creation_rate`.
    pub refused: Counter,
    /// Connections closed because of a malformed or unsupported request.
    pub misbehaved: Counter,
    /// Bytes received.
    pub bytes_in: Counter,
    /// Bytes sent.
    pub bytes_out: Counter,
}

/// Produce and fetch throughput.
#[derive(Clone, Debug)]
pub struct RecordMetrics {
    /// Bytes of record batches that were appended by clients.
    pub produced_bytes: Counter,
    /// Batches that were appended by clients.
    pub produced_batches: Counter,
    /// Produced batches that were rejected.
    pub refused_batches: Counter,
    /// Bytes of record batches that were sent to clients.
    pub fetched_bytes: Counter,
    /// The time from the start of an append to its acknowledgement.
    pub append_seconds: Histogram,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ApiLabel {
    api: ApiName,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ApiName(ApiKey);

impl EncodeLabelValue for ApiName {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        self.0.name().encode(encoder)
    }
}

impl Metrics {
    /// Creates a registry with all metrics at zero. It exports request metrics for the `served`
    /// APIs.
    #[must_use]
    pub fn for_apis(served: &[ApiKey]) -> Self {
        let mut registry = Registry::with_prefix("ottla");
        let metrics = Self {
            requests: RequestMetrics::register(&mut registry, served),
            connections: ConnectionMetrics::register(&mut registry),
            records: RecordMetrics::register(&mut registry),
            security: SecurityMetrics::register(&mut registry),
            registry: Arc::default(),
        };
        Self {
            registry: Arc::new(Mutex::new(registry)),
            ..metrics
        }
    }

    /// Adds a collector, which computes its metrics at scrape time.
    pub fn register_collector(&self, collector: Box<dyn Collector>) {
        self.registry().register_collector(collector);
    }

    /// Adds a metric that another module owns. `name` gets the prefix `ottla_`.
    pub fn register(
        &self,
        name: &str,
        help: &str,
        metric: impl prometheus_client::registry::Metric,
    ) {
        self.registry().register(name, help, metric);
    }

    /// Encodes all metrics in the Prometheus text format.
    ///
    /// # Errors
    /// If a collector fails.
    pub fn to_text(&self) -> Result<String, fmt::Error> {
        let mut out = String::new();
        text::encode(&mut out, &self.registry())?;
        Ok(out)
    }

    fn registry(&self) -> std::sync::MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A latency histogram whose buckets double from 100 us to about 50 s.
fn seconds() -> Histogram {
    Histogram::new(exponential_buckets(0.0001, 2.0, 20))
}

impl RequestMetrics {
    fn register(registry: &mut Registry, served: &[ApiKey]) -> Self {
        let answered = Family::<ApiLabel, Counter>::default();
        let times = Family::<ApiLabel, Histogram>::new_with_constructor(seconds);
        registry.register("requests", "Requests completed", answered.clone());
        registry.register(
            "request_seconds",
            "Time from receiving a request to queueing its response",
            times.clone(),
        );
        let of = |&api: &ApiKey| {
            let label = ApiLabel { api: ApiName(api) };
            // Export only the APIs that the broker serves.
            if served.contains(&api) {
                ApiMetrics {
                    answered: answered.get_or_create(&label).clone(),
                    seconds: times.get_or_create(&label).clone(),
                }
            } else {
                ApiMetrics {
                    answered: Counter::default(),
                    seconds: seconds(),
                }
            }
        };
        Self {
            by_api: ApiKey::ALL.iter().map(of).collect(),
        }
    }

    /// Records a completed request and its latency.
    pub fn answered(&self, api: ApiKey, took: Duration) {
        if let Some(metrics) = self.by_api.get(api as usize) {
            metrics.answered.inc();
            metrics.seconds.observe(took.as_secs_f64());
        }
    }
}

impl SecurityMetrics {
    fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "failed_authentications",
            "Connections closed in a TLS or SASL handshake",
            metrics.failed_authentications.clone(),
        );
        registry.register(
            "denied_operations",
            "Operations that the authorizer denied",
            metrics.denied_operations.clone(),
        );
        registry.register(
            "throttled_requests",
            "Responses with a throttle time",
            metrics.throttled_requests.clone(),
        );
        metrics
    }
}

impl ConnectionMetrics {
    fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register("connections", "Open connections", metrics.open.clone());
        registry.register(
            "connections_accepted",
            "Connections accepted",
            metrics.accepted.clone(),
        );
        registry.register(
            "connections_refused",
            "Connections rejected by max.connections.per.ip or connection_creation_rate",
            metrics.refused.clone(),
        );
        registry.register(
            "connections_misbehaved",
            "Connections closed because of an invalid request",
            metrics.misbehaved.clone(),
        );
        registry.register("received_bytes", "Bytes received", metrics.bytes_in.clone());
        registry.register("sent_bytes", "Bytes sent", metrics.bytes_out.clone());
        metrics
    }
}

impl RecordMetrics {
    fn register(registry: &mut Registry) -> Self {
        let metrics = Self {
            produced_bytes: Counter::default(),
            produced_batches: Counter::default(),
            refused_batches: Counter::default(),
            fetched_bytes: Counter::default(),
            append_seconds: seconds(),
        };
        registry.register(
            "produced_bytes",
            "Bytes of record batches appended for clients",
            metrics.produced_bytes.clone(),
        );
        registry.register(
            "produced_batches",
            "Record batches appended for clients",
            metrics.produced_batches.clone(),
        );
        registry.register(
            "refused_batches",
            "Record batches rejected",
            metrics.refused_batches.clone(),
        );
        registry.register(
            "fetched_bytes",
            "Bytes of record batches sent to clients",
            metrics.fetched_bytes.clone(),
        );
        registry.register(
            "append_seconds",
            "Time from an append to its acknowledgement",
            metrics.append_seconds.clone(),
        );
        metrics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_output_contains_recorded_values() {
        let metrics = Metrics::for_apis(&[ApiKey::ApiVersions]);
        metrics
            .requests
            .answered(ApiKey::ApiVersions, Duration::from_millis(3));
        metrics.connections.bytes_in.inc_by(17);
        let text = metrics.to_text().unwrap();
        assert!(
            text.contains("ottla_requests_total{api=\"ApiVersions\"} 1"),
            "{text}"
        );
        assert!(!text.contains("api=\"Fetch\""), "{text}");
        assert!(text.contains("ottla_received_bytes_total 17"), "{text}");
    }
}
