//! The broker configuration and the topic names that scenarios, workloads and invariants share.

use std::{collections::BTreeMap, time::Duration};

use ottla::config::BrokerConfig;

/// The port of every broker's client listener.
pub const PORT: u16 = 9092;

pub(crate) const OFFSETS: &str = "__consumer_offsets";

/// The topic that copiers read, the one that they write, and a compacted one.
pub(crate) const INPUT: &str = "txn-input";
pub(crate) const OUTPUT: &str = "txn-output";
pub(crate) const TABLE: &str = "txn-table";

/// The topic that consumer, share and streams groups consume.
pub(crate) const QUEUE: &str = "queue";
pub(crate) const QUEUE_PARTITIONS: i32 = 4;
/// The share group's dead-letter topic.
pub(crate) const DEAD_LETTERS: &str = "dlq.queue";
pub(crate) const DEAD_LETTER_PARTITIONS: i32 = 2;
/// `group.share.delivery.count.limit` in the simulator.
pub(crate) const DELIVERY_LIMIT: i16 = 10;
/// `group.share.record.lock.duration.ms` in the simulator.
pub(crate) const LOCK_DURATION: Duration = Duration::from_millis(1500);

/// The base configuration of every simulated broker. A scenario can override it.
pub(crate) fn base_settings(address: &str) -> BTreeMap<String, String> {
    let listener = format!("PLAINTEXT://{address}:{PORT}");
    let settings = [
        ("listeners", listener.as_str()),
        ("advertised.listeners", listener.as_str()),
        ("log.dirs", "/data"),
        ("num.partitions", "1"),
        ("offsets.topic.num.partitions", "3"),
        ("transaction.state.log.num.partitions", "2"),
        (
            "transaction.abort.timed.out.transaction.cleanup.interval.ms",
            "500",
        ),
        ("group.initial.rebalance.delay.ms", "100"),
        ("group.min.session.timeout.ms", "1000"),
    ];
    let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
    settings.into_iter().chain(group_settings()).collect()
}

/// Lets consumer, share and streams groups change many times within a run.
fn group_settings() -> Vec<(String, String)> {
    let lock_duration = LOCK_DURATION.as_millis() as i64;
    let mut settings = vec![
        ("share.coordinator.state.topic.num.partitions".to_owned(), 2),
        (
            "group.share.delivery.count.limit".to_owned(),
            DELIVERY_LIMIT.into(),
        ),
        (
            "group.share.min.record.lock.duration.ms".to_owned(),
            lock_duration,
        ),
        (
            "group.share.record.lock.duration.ms".to_owned(),
            lock_duration,
        ),
        ("group.share.partition.max.record.locks".to_owned(), 100),
        ("group.streams.num.standby.replicas".to_owned(), 1),
        ("group.streams.initial.rebalance.delay.ms".to_owned(), 100),
    ];
    for kind in ["consumer", "share", "streams"] {
        for (key, millis) in [("session.timeout.ms", 3000), ("heartbeat.interval.ms", 300)] {
            settings
                .extend(["", "min."].map(|bound| (format!("group.{kind}.{bound}{key}"), millis)));
        }
    }
    settings
        .into_iter()
        .map(|(key, value)| (key, value.to_string()))
        .collect()
}

pub(crate) fn pairs(settings: &BTreeMap<String, String>) -> Vec<String> {
    let pairs = settings.iter().map(|(key, value)| format!("{key}={value}"));
    pairs.collect()
}

/// Validates a broker configuration, and returns the broker's error message if it is invalid.
pub fn check_settings(config: &BTreeMap<String, String>) -> Result<(), String> {
    load(config).map(drop)
}

/// The configuration of a single node with these overrides.
pub(crate) fn load(config: &BTreeMap<String, String>) -> Result<BrokerConfig, String> {
    let mut all = base_settings("10.0.0.1");
    all.extend(config.clone());
    BrokerConfig::single_node(&pairs(&all)).map_err(|error| error.to_string())
}
