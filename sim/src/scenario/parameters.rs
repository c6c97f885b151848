//! Validates and generates the parameters of a simulated fault.

use std::time::Duration;

use ottla_faults::DelayDistribution;
use ottla_wire::messages::ApiKey;

use super::{FaultKind, ProtocolEvent, Span};
use crate::random::SimRandom;

/// The `with` table of a fault.
pub type Parameters = ottla_faults::Parameters<ProtocolEvent>;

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

/// Validates the parameters for a fault of this kind.
pub(super) fn check(with: &Parameters, kind: FaultKind) -> Result<(), String> {
    with.check(kind.keys())?;
    if kind.keys().contains(&"message") && !with.message.is_some_and(ProtocolEvent::is_message) {
        return Err("expected a message such as \"request:Vote\" or \"response:Fetch\"".to_owned());
    }
    if with.times == Some(0) {
        return Err("slowdown is out of range; expected at least 1".to_owned());
    }
    Ok(())
}

/// Generates random parameters for a fault of this kind.
pub(super) fn random(kind: FaultKind, random: &mut SimRandom) -> Parameters {
    use FaultKind as K;
    let mut parameters = Parameters::default();
    match kind {
        K::ReadErrors | K::WriteErrors | K::SyncErrors => {
            parameters.per_10000 = Some(random.pick(&[100, 1_000, 5_000, 10_000]));
        }
        K::StoreErrors | K::StoreTimeouts => {
            parameters.per_10000 = Some(random.pick(&[1_000, 5_000, 10_000]))
        }
        K::SlowStore | K::StaleListings => {
            parameters.latency = Some(Span(Duration::from_millis(random.pick(&[100, 700, 3_000]))));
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
