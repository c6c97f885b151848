//! The parameters of a fault: its `with` table.

use alloc::{collections::BTreeMap, format, string::String, vec::Vec};

use serde::{Deserialize, Deserializer, Serialize};

use crate::Span;

/// The values of omitted keys that several injectors share.
#[doc(hidden)]
pub mod defaults {
    use crate::Span;

    pub const NODE: &str = "broker";
    pub const DURATION: Span = Span::millis(1000);
    pub const BYTES_PER_SECOND: u64 = 100_000;
    pub const SLOWDOWN: u32 = 60;
    pub const AHEAD_MS: i64 = 60_000;
    /// For `slow-network`, except in `ottla dev`.
    pub const LATENCY: Span = Span::millis(400);
}

/// Parameters specific to a fault kind. Omitted ones have defaults, and those of other kinds are
/// rejected.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Parameters<E> {
    /// Failed operations per 10,000, for the faults named `*-errors` and for `store-timeouts`. For
    /// `hold-message` and `drop-message`, the affected messages; by default only the first is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_10000: Option<u32>,
    /// The latency multiplier for `slow-disk`. The key is `slowdown`.
    #[serde(rename = "slowdown", alias = "times")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub times: Option<u32>,
    /// The remaining disk space, for `disk-full`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub free_bytes: Option<u64>,
    /// The mean extra latency of a message for `slow-network`, or of a read for `delayed-reads`.
    /// The same for `slow-store`, and the age of a listing for `stale-listings`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency: Option<Span>,
    /// The latency distribution for `slow-network`. The key is `distribution`.
    #[serde(rename = "distribution", alias = "spread")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spread: Option<DelayDistribution>,
    /// The limit for `bandwidth`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// The wall clock offset for `clock-skew` and `clock-jump`. Negative values set the clock back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ahead_ms: Option<i64>,
    /// The microseconds per second that the wall clock gains, for `clock-drift`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ppm: Option<i64>,
    /// Limits `bit-rot` and `misdirected-write` to files whose path contains this string, and
    /// `remove-files` to paths that end with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
    /// The number of bits that `bit-rot` flips.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bits: Option<u32>,
    /// Limits `partition`, `partition-inbound` and `partition-outbound` to traffic with these
    /// nodes.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "nullable")]
    pub peers: Vec<String>,
    /// Whether `wipe` unregisters the broker from the cluster while it is down.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub unregisters: bool,
    /// The broker configuration that `reconfigure` applies from then on, with Kafka's keys.
    #[serde(
        skip_serializing_if = "BTreeMap::is_empty",
        deserialize_with = "nullable"
    )]
    pub config: BTreeMap<String, String>,
    /// The requests or responses that `hold-message` and `drop-message` affect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<E>,
    /// The event, on the sender or the receiver, at which `hold-message` delivers a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<E>,
    /// Whether all nodes go down for an operator's mistake, and return in a random order.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub all_nodes: bool,
    /// Limits a fault of `ottla dev` to this topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Limits a fault of `ottla dev` to this partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<i32>,
    /// Limits a fault of `ottla dev` to this group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// A distribution of delays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum DelayDistribution {
    /// Always the mean.
    #[default]
    Constant,
    /// Uniform between zero and twice the mean.
    Uniform,
    /// Usually below the mean, with a long tail.
    Exponential,
}

/// In JSON, `null` stands for an omitted key.
fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

// A derived implementation would require a default event.
impl<E> Default for Parameters<E> {
    fn default() -> Self {
        Self {
            per_10000: None,
            times: None,
            free_bytes: None,
            latency: None,
            spread: None,
            bytes_per_second: None,
            ahead_ms: None,
            ppm: None,
            files: None,
            bits: None,
            peers: Vec::new(),
            unregisters: false,
            config: BTreeMap::new(),
            message: None,
            until: None,
            all_nodes: false,
            topic: None,
            partition: None,
            group: None,
        }
    }
}

impl<E> Parameters<E> {
    fn given(&self) -> Vec<&'static str> {
        let all = [
            ("per_10000", self.per_10000.is_some()),
            ("slowdown", self.times.is_some()),
            ("free_bytes", self.free_bytes.is_some()),
            ("latency", self.latency.is_some()),
            ("distribution", self.spread.is_some()),
            ("bytes_per_second", self.bytes_per_second.is_some()),
            ("ahead_ms", self.ahead_ms.is_some()),
            ("ppm", self.ppm.is_some()),
            ("files", self.files.is_some()),
            ("bits", self.bits.is_some()),
            ("peers", !self.peers.is_empty()),
            ("unregisters", self.unregisters),
            ("config", !self.config.is_empty()),
            ("message", self.message.is_some()),
            ("until", self.until.is_some()),
            ("all_nodes", self.all_nodes),
            ("topic", self.topic.is_some()),
            ("partition", self.partition.is_some()),
            ("group", self.group.is_some()),
        ];
        all.into_iter()
            .filter_map(|(name, given)| given.then_some(name))
            .collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.given().is_empty()
    }

    /// Validates the parameters for a kind of fault that has the keys `accepted`.
    #[doc(hidden)]
    pub fn check(&self, accepted: &[&str]) -> Result<(), String> {
        if let Some(key) = self.given().iter().find(|key| !accepted.contains(key)) {
            let expected = match accepted {
                [] => "no parameters".into(),
                names => names.join(", "),
            };
            return Err(format!(
                "\"{key}\" does not apply to this fault; expected {expected}"
            ));
        }
        let (key, expected) = match () {
            () if matches!(self.per_10000, Some(0 | 10_001..)) => ("per_10000", "1 to 10000"),
            () if self.bytes_per_second == Some(0) => ("bytes_per_second", "at least 1"),
            () if self.bits == Some(0) => ("bits", "at least 1"),
            () if self.ppm.unwrap_or(0).unsigned_abs() > 900_000 => ("ppm", "-900000 to 900000"),
            () => return Ok(()),
        };
        Err(format!("{key} is out of range; expected {expected}"))
    }
}
