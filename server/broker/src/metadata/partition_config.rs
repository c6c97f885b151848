//! The configuration of `__cluster_metadata-0`.

use std::time::Duration;

use ottla_core::{
    config::{Entries, Layers, Value},
    log::LogConfig,
    replication::Policy,
};

use crate::storage::{FlushPolicy, PartitionConfig};

/// The metadata partition's configuration: the `metadata.log.*` keys, with every append synced. In
/// a multi-node quorum a majority commits.
pub(crate) fn metadata_partition_config(file: &Entries, is_shared: bool) -> PartitionConfig {
    let none = Entries::new();
    let layers = Layers {
        broker: &none,
        cluster: &none,
        file,
    };
    let integer = |name: &str, default: i64| match layers.broker_value(name) {
        Some(Value::Integer(number)) => number,
        _ => default,
    };
    let log = LogConfig {
        segment_bytes: u32::try_from(integer("metadata.log.segment.bytes", 1 << 30))
            .unwrap_or(1 << 30),
        segment_ms: Duration::from_millis(
            integer("metadata.log.segment.ms", 7 * 24 * 3_600_000)
                .max(1)
                .cast_unsigned(),
        ),
        // Records are deleted once a snapshot covers them, not by age or size.
        retention_ms: None,
        retention_bytes: None,
        max_message_bytes: 16 << 20,
        ..LogConfig::default()
    };
    PartitionConfig {
        log,
        flush: FlushPolicy::Synced,
        policy: match is_shared {
            true => Policy::Majority,
            false => PartitionConfig::default().policy,
        },
        ..PartitionConfig::default()
    }
}
