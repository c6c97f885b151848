//! Converts topic configuration to the typed configuration of a partition.

use alloc::vec::Vec;

use ottla_wire::records::Compression;

use crate::{
    config::{Entries, Layers, Value, topic_key},
    limits::SNAPSHOT_INTERVAL_BYTES,
    log::{LogConfig, TimestampType, cleaner::CompactionConfig, remote::RemoteConfig},
    partition::{FlushPolicy, LossConsent, PartitionConfig, TopicCompression},
    replication::Policy,
    time::Duration,
};

/// Kafka's minimum for `segment.bytes`.
const SEGMENT_BYTES_MIN: u32 = 1 << 20;

/// See [`SNAPSHOT_INTERVAL_BYTES`].
fn snapshot_interval_bytes(segment_bytes: u32) -> u64 {
    match segment_bytes {
        ..SEGMENT_BYTES_MIN => u64::from(segment_bytes) / 4,
        _ => SNAPSHOT_INTERVAL_BYTES,
    }
}

/// The effective configuration for partitions of a topic with these `overrides`.
pub fn partition_config(layers: &Layers<'_>, overrides: &Entries) -> PartitionConfig {
    let integer = |name: &str| match value(layers, name, overrides) {
        Some(Value::Integer(number)) => number,
        _ => 0,
    };
    let u32_of = |name: &str| u32::try_from(integer(name).max(0)).unwrap_or(u32::MAX);
    let millis = |ms: i64| Duration::from_millis(ms.max(0).cast_unsigned());
    // Kafka's -1 is "no limit".
    let limit = |name: &str| Some(integer(name)).filter(|number| *number >= 0);
    let policies = match value(layers, "cleanup.policy", overrides) {
        Some(Value::List(list)) => list,
        _ => Vec::new(),
    };
    let has = |policy: &str| policies.iter().any(|p| p == policy);
    let append_time = matches!(
        value(layers, "message.timestamp.type", overrides),
        Some(Value::Text(text)) if text.eq_ignore_ascii_case("LogAppendTime")
    );
    let broker_time = |name, default_seconds| match layers.broker_value(name) {
        Some(Value::Integer(ms)) => millis(ms),
        _ => Duration::from_secs(default_seconds),
    };
    let expiration = broker_time("producer.id.expiration.ms", 24 * 3600);
    let check = broker_time("log.retention.check.interval.ms", 300);
    let segment_bytes = match integer("internal.segment.bytes") {
        small if small > 0 => u32::try_from(small).unwrap_or(u32::MAX),
        _ => u32_of("segment.bytes"),
    };
    let remote = RemoteConfig::of(layers, overrides, has("delete"));
    let log = LogConfig {
        segment_bytes,
        snapshot_interval_bytes: snapshot_interval_bytes(segment_bytes),
        segment_ms: millis(integer("segment.ms")),
        segment_jitter_ms: millis(integer("segment.jitter.ms")),
        segment_index_bytes: u32_of("segment.index.bytes"),
        index_interval_bytes: u32_of("index.interval.bytes"),
        max_message_bytes: u32_of("max.message.bytes"),
        max_decompressed_record_bytes: u32_of("max.decompressed.message.bytes"),
        timestamp_type: match append_time {
            true => TimestampType::LogAppendTime,
            false => TimestampType::CreateTime,
        },
        timestamp_before_max_ms: integer("message.timestamp.before.max.ms"),
        timestamp_after_max_ms: integer("message.timestamp.after.max.ms"),
        retention_ms: limit("retention.ms").map(millis),
        retention_bytes: limit("retention.bytes").map(i64::cast_unsigned),
        delete: has("delete"),
        // A broker's default policy can change after the controller has checked the topic.
        compact: has("compact") && !remote.is_readable(),
        compaction: compaction(layers, overrides),
        producer_id_expiration: expiration,
    };
    PartitionConfig {
        log,
        flush: FlushPolicy::from_keys(integer("flush.messages"), Some(integer("flush.ms"))),
        compression: compression(layers, overrides),
        policy: Policy::InSyncSet {
            lag_max: broker_time("replica.lag.time.max.ms", 30),
        },
        min_insync_replicas: usize::try_from(integer("min.insync.replicas")).unwrap_or(1),
        retention_check_interval: check,
        file_delete_delay: Some(millis(integer("file.delete.delay.ms"))),
        remote,
        consent: consent(layers, overrides),
        ..PartitionConfig::default()
    }
}

fn consent(layers: &Layers<'_>, overrides: &Entries) -> LossConsent {
    let is_enabled = value(layers, "unclean.leader.election.enable", overrides);
    LossConsent {
        allows_unclean_elections: is_enabled == Some(Value::Boolean(true)),
        ..LossConsent::default()
    }
}

fn compaction(layers: &Layers<'_>, overrides: &Entries) -> CompactionConfig {
    let number = |key| match value(layers, key, overrides) {
        Some(Value::Integer(number)) => number,
        Some(Value::Double(fraction)) => (fraction * 1e6) as i64,
        _ => 0,
    };
    CompactionConfig {
        delete_retention_ms: number("delete.retention.ms"),
        min_lag_ms: number("min.compaction.lag.ms"),
        max_lag_ms: number("max.compaction.lag.ms"),
        dirty_ratio_min: number("min.cleanable.dirty.ratio") as u32,
    }
}

/// `compression.type`, with the configured level of its codec.
fn compression(layers: &Layers<'_>, overrides: &Entries) -> TopicCompression {
    let Some(Value::Text(name)) = value(layers, "compression.type", overrides) else {
        return TopicCompression::Producer;
    };
    let level = |key: &str| match value(layers, key, overrides) {
        Some(Value::Integer(level)) => i32::try_from(level).ok(),
        _ => None,
    };
    match name.to_ascii_lowercase().as_str() {
        "uncompressed" => TopicCompression::Codec(Compression::None, None),
        "gzip" => TopicCompression::Codec(Compression::Gzip, level("compression.gzip.level")),
        "snappy" => TopicCompression::Codec(Compression::Snappy, None),
        "lz4" => TopicCompression::Codec(Compression::Lz4, level("compression.lz4.level")),
        "zstd" => TopicCompression::Codec(Compression::Zstd, level("compression.zstd.level")),
        _ => TopicCompression::Producer,
    }
}

fn value(layers: &Layers<'_>, name: &str, overrides: &Entries) -> Option<Value> {
    let key = topic_key(name)?;
    let found = layers.topic(key.name, overrides);
    found
        .into_iter()
        .find_map(|found| key.parse(&found.value?).ok())
}
