//! The parameters of a fault: its `with` table.

use std::{collections::BTreeMap, time::Duration};

use ottla_wire::messages::ApiKey;
use serde::{Deserialize, Serialize};

use super::{FaultKind, ProtocolEvent, Span};
use crate::{net::DelayDistribution, random::SimRandom};

/// Parameters specific to a fault kind. Omitted ones have defaults, and those of other kinds are
/// rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Parameters {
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
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<String>,
    /// Whether `wipe` unregisters the broker from the cluster while it is down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unregisters: bool,
    /// The broker configuration that `reconfigure` applies from then on, with Kafka's keys.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub config: BTreeMap<String, String>,
    /// The requests or responses that `hold-message` and `drop-message` affect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<ProtocolEvent>,
    /// The event, on the sender or the receiver, at which `hold-message` delivers a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<ProtocolEvent>,
    /// Whether all nodes go down for an operator's mistake, and return in a random order.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all_nodes: bool,
}

/// Settings that can change across a restart without weakening the broker's guarantees.
const SAFE_SETTINGS: &[(&str, &[&str])] = &[
    ("log.segment.bytes", &["1048576", "2097152", "1073741824"]),
    ("log.index.interval.bytes", &["64", "512", "4096"]),
    ("log.retention.check.interval.ms", &["500", "2000"]),
    ("log.flush.offset.checkpoint.interval.ms", &["300", "60000"]),
    ("log.segment.delete.delay.ms", &["0", "60000"]),
    ("num.partitions", &["1", "3"]),
    ("num.recovery.threads.per.data.dir", &["1", "2", "4"]),
    ("max.incremental.fetch.session.cache.slots", &["0", "1000"]),
    ("group.initial.rebalance.delay.ms", &["0", "100", "3000"]),
    ("fetch.max.bytes", &["1024", "57671680"]),
    ("offsets.topic.segment.bytes", &["4096", "104857600"]),
];

impl Parameters {
    /// The parameter keys that a fault kind accepts.
    fn accepted_keys(kind: FaultKind) -> &'static [&'static str] {
        use FaultKind as K;
        match kind {
            K::ReadErrors | K::WriteErrors | K::SyncErrors | K::StoreErrors | K::StoreTimeouts => {
                &["per_10000"]
            }
            K::SlowDisk => &["slowdown"],
            K::DiskFull => &["free_bytes"],
            K::SlowNetwork => &["latency", "distribution"],
            K::LateReads | K::SlowStore | K::StaleListings => &["latency"],
            K::Cut | K::CutTo | K::CutFrom => &["peers"],
            K::Bandwidth => &["bytes_per_second"],
            K::ClockSkew | K::ClockJump => &["ahead_ms"],
            K::ClockDrift => &["ppm"],
            K::BitRot => &["files", "bits"],
            K::MisdirectedWrite => &["files"],
            K::Wipe => &["unregisters"],
            K::RemoveFiles => &["files", "all_nodes"],
            K::RestoreVolume | K::AbsentVolume | K::CloneNode => &["all_nodes"],
            K::Reconfigure => &["config"],
            K::HoldMessage => &["message", "until", "per_10000"],
            K::DropMessage => &["message", "per_10000"],
            _ => &[],
        }
    }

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
        ];
        all.into_iter()
            .filter_map(|(name, given)| given.then_some(name))
            .collect()
    }

    /// Validates the parameters for a fault of this kind.
    pub(super) fn check(&self, kind: FaultKind) -> Result<(), String> {
        let accepted = Self::accepted_keys(kind);
        if let Some(key) = self
            .given()
            .into_iter()
            .find(|name| !accepted.contains(name))
        {
            let expected = match accepted {
                [] => "no parameters".to_owned(),
                names => names.join(", "),
            };
            return Err(format!(
                "\"{key}\" does not apply to this fault; expected {expected}"
            ));
        }
        if self
            .per_10000
            .is_some_and(|rate| rate == 0 || rate > 10_000)
        {
            return Err("per_10000 is out of range; expected 1 to 10000".to_owned());
        }
        if accepted.contains(&"message") && !self.message.is_some_and(ProtocolEvent::is_message) {
            return Err(
                "expected a message such as \"request:Vote\" or \"response:Fetch\"".to_owned(),
            );
        }
        let zero =
            self.bytes_per_second == Some(0) || self.times == Some(0) || self.bits == Some(0);
        if zero {
            return Err(format!(
                "0 is out of range; expected {} of at least 1",
                accepted.join(", ")
            ));
        }
        if self.ppm.is_some_and(|ppm| ppm.abs() > 900_000) {
            return Err("ppm is out of range; expected -900000 to 900000".to_owned());
        }
        Ok(())
    }

    /// Generates random parameters for a fault of this kind.
    pub(super) fn random(kind: FaultKind, random: &mut SimRandom) -> Self {
        use FaultKind as K;
        let mut parameters = Self::default();
        match kind {
            K::ReadErrors | K::WriteErrors | K::SyncErrors => {
                parameters.per_10000 = Some(random.pick(&[100, 1_000, 5_000, 10_000]));
            }
            K::StoreErrors | K::StoreTimeouts => {
                parameters.per_10000 = Some(random.pick(&[1_000, 5_000, 10_000]))
            }
            K::SlowStore | K::StaleListings => {
                parameters.latency =
                    Some(Span(Duration::from_millis(random.pick(&[100, 700, 3_000]))));
            }
            K::SlowDisk => parameters.times = Some(random.pick(&[5, 60, 300])),
            K::DiskFull => parameters.free_bytes = Some(random.pick(&[0, 20_000, 200_000])),
            K::SlowNetwork => {
                let latency = random.pick(&[5, 50, 400, 1_500]);
                parameters.latency = Some(Span(Duration::from_millis(latency)));
                parameters.spread = Some(random.pick(&[
                    DelayDistribution::Constant,
                    DelayDistribution::Uniform,
                    DelayDistribution::Exponential,
                ]));
            }
            K::Bandwidth => {
                parameters.bytes_per_second = Some(random.pick(&[20_000, 100_000, 500_000]))
            }
            K::ClockSkew | K::ClockJump => {
                let offset_ms = random.pick(&[1, 100, 1_000, 60_000, 1_800_000]);
                parameters.ahead_ms = Some(if random.chance(1, 2) {
                    offset_ms
                } else {
                    -offset_ms
                });
            }
            K::ClockDrift => {
                let ppm = random.pick(&[50, 1_000, 200_000]);
                parameters.ppm = Some(if random.chance(1, 2) { ppm } else { -ppm });
            }
            K::HoldMessage | K::DropMessage => {
                let apis = [ApiKey::Produce, ApiKey::Fetch, ApiKey::OffsetCommit];
                parameters.message = Some(ProtocolEvent::Response(random.pick(&apis)));
            }
            K::Reconfigure => {
                for _ in 0..random.within(1..=3) {
                    let (key, values) = random.pick(SAFE_SETTINGS);
                    let value = random.pick(values);
                    parameters.config.insert(key.to_owned(), value.to_owned());
                }
            }
            _ => {}
        }
        parameters
    }
}
