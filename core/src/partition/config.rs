//! Per-partition configuration.

use alloc::{collections::VecDeque, sync::Arc};

use ottla_wire::records::Compression;

use super::LossConsent;
use crate::{
    log::{LogConfig, remote::RemoteConfig},
    replication::Policy,
    time::Duration,
};

/// When written records count as durable, and when they are synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushPolicy {
    /// Durable once synced. This is `log.flush.interval.messages` = 1, Ottla's default.
    ///
    /// A sync starts immediately if an acks=all producer or a consumer at the log end is waiting.
    /// Records that arrive during a sync share the next one (group commit). Other records are
    /// synced with those of all other partitions in the next periodic round
    /// ([`BACKGROUND_SYNC_INTERVAL`](crate::limits::SYNC_ROUND)).
    Synced,
    /// Durable once written, and synced when either limit is reached. Kafka's default sets neither
    /// limit and leaves flushing to the operating system.
    Written {
        /// `log.flush.interval.messages`, `flush.messages`.
        messages: Option<i64>,
        /// `log.flush.interval.ms`, `flush.ms`.
        interval: Option<Duration>,
    },
}

impl FlushPolicy {
    /// Derives the policy from `flush.messages` and `flush.ms`. `i64::MAX` means never.
    #[must_use]
    pub fn from_keys(messages: i64, interval_ms: Option<i64>) -> Self {
        if messages <= 1 {
            return Self::Synced;
        }
        Self::Written {
            messages: (messages < i64::MAX).then_some(messages),
            interval: interval_ms
                .filter(|&ms| ms < i64::MAX)
                .map(|ms| Duration::from_millis(ms.max(0).cast_unsigned())),
        }
    }
}

/// `compression.type`, with the codec's level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum TopicCompression {
    /// Keep the producer's codec.
    #[default]
    Producer,
    /// Recompress batches that use a different codec.
    Codec(Compression, Option<i32>),
}

/// A partition's configuration. It may change while the partition is open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionConfig {
    /// Segment, index, timestamp and retention settings.
    pub log: LogConfig,
    /// When written records count as durable.
    pub flush: FlushPolicy,
    /// `compression.type`.
    pub compression: TopicCompression,
    /// The commit rule. Changes after the partition is opened have no effect on it.
    pub policy: Policy,
    /// `min.insync.replicas`.
    pub min_insync_replicas: usize,
    /// `log.retention.check.interval.ms`.
    pub retention_check_interval: Duration,
    /// `file.delete.delay.ms`: how long deleted files remain. `None` uses the broker's setting.
    pub file_delete_delay: Option<Duration>,
    /// Limit on bytes accepted but not yet written. Further appends are queued in order.
    pub unwritten_bytes_max: usize,
    /// Tiered storage.
    pub remote: RemoteConfig,
    /// The losses that the user has accepted.
    #[doc(hidden)]
    pub consent: LossConsent,
    /// The ELR in the metadata (KIP-966).
    #[doc(hidden)]
    pub eligible_leader_replicas: alloc::vec::Vec<i32>,
    /// The leader epoch in the metadata that this configuration comes from.
    #[doc(hidden)]
    pub leader_epoch: Option<i32>,
}

impl Default for PartitionConfig {
    fn default() -> Self {
        Self {
            log: LogConfig::default(),
            flush: FlushPolicy::Synced,
            compression: TopicCompression::Producer,
            policy: Policy::InSyncSet {
                lag_max: Duration::from_secs(30),
            },
            min_insync_replicas: 1,
            retention_check_interval: Duration::from_secs(300),
            file_delete_delay: None,
            unwritten_bytes_max: crate::limits::PARTITION_UNWRITTEN_BYTES_MAX,
            remote: RemoteConfig::default(),
            consent: LossConsent::default(),
            eligible_leader_replicas: Default::default(),
            leader_epoch: None,
        }
    }
}

impl From<LogConfig> for PartitionConfig {
    fn from(log: LogConfig) -> Self {
        Self {
            log,
            ..Self::default()
        }
    }
}

/// The configurations that a broker's partitions got last. Most partitions of a topic have the
/// same, and can share one copy.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct ConfigPool(VecDeque<Arc<PartitionConfig>>);

impl ConfigPool {
    /// Partitions of a topic differ in their leader epochs, of which there are usually few.
    const CAPACITY: usize = 32;

    /// Replaces `config` with an equal one from the pool, or else adds it.
    pub(crate) fn share(&mut self, config: &mut Arc<PartitionConfig>) {
        match self.0.iter().find(|it| **it == *config) {
            Some(known) => *config = Arc::clone(known),
            None => {
                self.0.truncate(Self::CAPACITY - 1);
                self.0.push_front(Arc::clone(config));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_shares_only_equal_configurations_and_is_bounded() {
        let mut pool = ConfigPool::default();
        let mut shared = |epoch| {
            let mut config = Arc::new(PartitionConfig {
                leader_epoch: Some(epoch),
                ..Default::default()
            });
            pool.share(&mut config);
            assert_eq!(config.leader_epoch, Some(epoch));
            config
        };
        let first = shared(0);
        assert!(!Arc::ptr_eq(&first, &shared(1)) && Arc::ptr_eq(&first, &shared(0)));
        (2..100).for_each(|epoch| drop(shared(epoch)));
        assert_eq!(Arc::strong_count(&first), 1);
    }
}
