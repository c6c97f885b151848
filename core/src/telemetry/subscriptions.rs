//! The `client-metrics` configuration resources, and the subscription that they give a client.

use alloc::{
    collections::BTreeSet,
    string::{String, ToString},
    sync::Arc,
    vec::Vec,
};
use core::net::SocketAddr;

use ottla_wire::{Str, Uuid, records::crc32c_pieces};

use crate::{
    config::{Entries, spelling::java_trim},
    limits::CLIENT_METRICS_PATTERNS_BYTES_MAX,
    metadata::{MetadataImage, ResourceType},
    security::java_regex::JavaRegex,
    time::Duration,
};

/// The default of `interval.ms`. As in Kafka, it is also the longest interval that a client gets.
const INTERVAL_MS_DEFAULT: i32 = 300_000;

/// The entry of `metrics` that selects all of them.
const ALL: &str = "*";

/// The sender of a telemetry request.
#[derive(Clone, Copy, Debug)]
pub struct ClientIdentity<'a> {
    /// The client instance id.
    pub instance_id: Uuid,
    /// `client.id`.
    pub client_id: &'a str,
    /// The library's name from ApiVersions (KIP-511).
    pub software_name: &'a str,
    /// The library's version.
    pub software_version: &'a str,
    /// The client's address.
    pub source: SocketAddr,
    /// Identifies the request's connection.
    pub connection: u64,
}

impl ClientIdentity<'_> {
    fn select(&self, selector: &str) -> Option<String> {
        Some(match selector {
            "client_id" => self.client_id.into(),
            "client_instance_id" => self.instance_id.to_string(),
            "client_software_name" => self.software_name.into(),
            "client_software_version" => self.software_version.into(),
            "client_source_address" => self.source.ip().to_canonical().to_string(),
            "client_source_port" => self.source.port().to_string(),
            _ => return None,
        })
    }
}

/// What one client must push: the union of the resources that match it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Subscription {
    /// Changes with the other fields, and is the same on every broker.
    pub id: i32,
    /// Name prefixes, or only `*` for all metrics.
    pub metrics: Arc<[Str]>,
    /// The push interval.
    pub interval_ms: i32,
}

impl Subscription {
    pub(super) fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms.unsigned_abs().into())
    }

    pub(super) fn includes(&self, metric: &str) -> bool {
        let mut prefixes = self.metrics.iter().map(Str::as_str);
        prefixes.any(|prefix| prefix == ALL || metric.starts_with(prefix))
    }
}

#[derive(Debug)]
struct Resource {
    metrics: Vec<Str>,
    interval_ms: i32,
    /// Each selector's value must match its pattern.
    patterns: Vec<(String, JavaRegex)>,
}

impl Resource {
    /// `None` if a pattern is not supported, or exceeds the remaining memory.
    fn parse(entries: &Entries, bytes_left: &mut usize) -> Option<Self> {
        let list = |key: &str| {
            let items = entries.get(key).into_iter().flat_map(|it| it.split(','));
            items.map(java_trim).filter(|item| !item.is_empty())
        };
        let pattern = |item: &str| {
            let (selector, pattern) = item.trim_end_matches('=').split_once('=')?;
            let pattern = JavaRegex::new(java_trim(pattern)).ok()?;
            *bytes_left = bytes_left.checked_sub(pattern.bytes())?;
            Some((java_trim(selector).into(), pattern))
        };
        let interval_ms = list("interval.ms").next().and_then(|it| it.parse().ok());
        Some(Self {
            metrics: list("metrics").map(Str::from).collect(),
            interval_ms: interval_ms.unwrap_or(INTERVAL_MS_DEFAULT),
            patterns: list("match").map(pattern).collect::<Option<_>>()?,
        })
    }

    fn matches(&self, client: &ClientIdentity<'_>) -> bool {
        self.patterns.iter().all(|(selector, pattern)| {
            let value = client.select(selector);
            value.is_some_and(|value| pattern.matches(&value))
        })
    }
}

/// All `client-metrics` resources of a cluster.
#[derive(Debug, Default)]
pub struct Subscriptions(Vec<Resource>);

impl Subscriptions {
    /// Reads the resources. One with an unsupported pattern is skipped with a warning.
    #[must_use]
    pub fn of(image: &MetadataImage) -> Self {
        let all = image.configured();
        let all = all.filter(|(resource, _)| resource.kind == ResourceType::ClientMetrics);
        let mut bytes_left = CLIENT_METRICS_PATTERNS_BYTES_MAX;
        let parsed = all.filter_map(|(resource, entries)| {
            let parsed = Resource::parse(entries, &mut bytes_left);
            if parsed.is_none() {
                tracing::warn!(
                    subscription = resource.name.as_str(),
                    "a client metrics subscription matches no client: its pattern is too large, or \
                     uses look-around or a back-reference"
                );
            }
            parsed
        });
        Self(parsed.collect())
    }

    pub(super) fn resolve(&self, client: &ClientIdentity<'_>) -> Subscription {
        let (mut metrics, mut interval_ms) = (BTreeSet::new(), INTERVAL_MS_DEFAULT);
        for resource in self.0.iter().filter(|it| it.matches(client)) {
            metrics.extend(resource.metrics.iter().cloned());
            interval_ms = interval_ms.min(resource.interval_ms);
        }
        if metrics.contains(ALL) {
            metrics.retain(|it| it.as_str() == ALL);
        }
        let interval = interval_ms.to_be_bytes();
        let mut pieces: Vec<&[u8]> = Vec::from([&client.instance_id.0[..], &interval]);
        pieces.extend(metrics.iter().flat_map(|it| [it.as_str().as_bytes(), b","]));
        Subscription {
            id: crc32c_pieces(&pieces).cast_signed(),
            metrics: metrics.into_iter().collect(),
            interval_ms,
        }
    }
}
