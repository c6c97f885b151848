//! Partition and cluster health gauges, computed at scrape time. Alert on the
//! `ottla_partitions_...` gauges that are 0 in a healthy cluster. A comment gives Kafka's name for
//! each gauge.

use std::fmt;

use ottla_core::metadata::{MetadataImage, PartitionImage};
use ottla_io::Io;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

use crate::{
    metadata::Metadata,
    storage::{PartitionHandle, Storage, TopicPartition},
};

/// The collector for partition, broker and log gauges.
pub(crate) struct Partitions<I: Io> {
    pub(crate) metadata: Metadata<I>,
    pub(crate) storage: Storage<I>,
}

impl<I: Io> fmt::Debug for Partitions<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Partitions").finish_non_exhaustive()
    }
}

/// Counts derived from the metadata image, for one node and its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    hosted: i64,
    led: i64,
    under_replicated: i64,
    under_min_isr: i64,
    offline: i64,
    brokers: i64,
    fenced: i64,
}

/// Whether the ISR is smaller than the replica set. Replicas that a reassignment is adding are not
/// counted.
fn is_under_replicated(partition: &PartitionImage) -> bool {
    partition.isr.len() + partition.adding_replicas.len() < partition.replicas.len()
}

impl Counts {
    /// `min_isr` returns the `min.insync.replicas` of a local partition.
    fn of(image: &MetadataImage, node: i32, min_isr: impl Fn(&str, i32) -> usize) -> Self {
        let mut counts = Self::default();
        for topic in image.topics() {
            for (&index, partition) in &topic.partitions {
                counts.hosted += i64::from(partition.has_replica(node));
                counts.offline += i64::from(partition.leader().is_none());
                if partition.leader() == Some(node) {
                    let required = min_isr(&topic.name, index).min(partition.replicas.len());
                    counts.led += 1;
                    counts.under_replicated += i64::from(is_under_replicated(partition));
                    counts.under_min_isr += i64::from(partition.isr.len() < required);
                }
            }
        }
        for broker in image.brokers() {
            counts.brokers += i64::from(!broker.fenced);
            counts.fenced += i64::from(broker.fenced);
        }
        counts
    }
}

impl<I: Io> Partitions<I> {
    fn counts(&self) -> Counts {
        let min_isr = |topic: &str, partition| {
            let name = TopicPartition {
                topic: topic.into(),
                partition,
            };
            let hosted = self.storage.get(&name);
            hosted.map_or(1, |hosted| hosted.config().min_insync_replicas)
        };
        Counts::of(
            &self.metadata.cache.image(),
            self.metadata.cache.node_id(),
            min_isr,
        )
    }

    fn is_controller(&self) -> bool {
        let quorum = self.metadata.raft.quorum();
        quorum.is_none_or(crate::quorum::Quorum::is_leader)
    }
}

impl<I: Io> Collector for Partitions<I> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let counts = self.counts();
        let lost = i64::try_from(self.storage.offline_directories().len()).unwrap_or(i64::MAX);
        let gauges = [
            // PartitionCount
            (
                "partitions",
                "Partitions with a replica on this broker",
                counts.hosted,
            ),
            // LeaderCount
            (
                "partitions_led",
                "Partitions that this broker leads",
                counts.led,
            ),
            // UnderReplicatedPartitions
            (
                "partitions_under_replicated",
                "Partitions led by this broker whose ISR is smaller than the replica set",
                counts.under_replicated,
            ),
            // UnderMinIsrPartitionCount
            (
                "partitions_under_min_isr",
                "Partitions led by this broker whose ISR is smaller than min.insync.replicas",
                counts.under_min_isr,
            ),
            // OfflinePartitionsCount
            (
                "partitions_offline",
                "Partitions in the cluster without a leader",
                counts.offline,
            ),
            // ActiveBrokerCount, FencedBrokerCount
            ("brokers", "Unfenced brokers in the cluster", counts.brokers),
            (
                "brokers_fenced",
                "Fenced brokers in the cluster: offline or not caught up",
                counts.fenced,
            ),
            // ActiveControllerCount
            (
                "active_controller",
                "1 if this node is the active controller, else 0",
                self.is_controller().into(),
            ),
            // OfflineLogDirectoryCount
            (
                "log_directories_offline",
                "Log directories that could not be used when this node started",
                lost,
            ),
        ];
        for (name, help, value) in gauges {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        encode_logs(&self.storage.iter(), &mut encoder)
    }
}

/// Reads one metric's value from a log.
type LogGauge<I> = fn(&PartitionHandle<I>) -> i64;

/// Encodes the gauges of each local log, labelled by topic and partition.
fn encode_logs<I: Io>(
    logs: &[PartitionHandle<I>],
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let metrics: [(&str, &str, LogGauge<I>); 5] = [
        ("log_start_offset", "First offset of a log", |log| {
            log.log_start()
        }),
        (
            "log_end_offset",
            "Offset that the next record gets",
            |log| log.log_end(),
        ),
        ("log_bytes", "Bytes of a log", |log| {
            let size = log.size().unwrap_or_default();
            i64::try_from(size).unwrap_or(i64::MAX)
        }),
        (
            "replica_lag",
            "Committed records that this replica does not have yet",
            |log| log.lag(),
        ),
        (
            "last_stable_offset_lag",
            "Committed records that open transactions hide from read_committed consumers",
            |log| {
                log.offsets_if_open()
                    .map_or(0, |it| it.high_watermark - it.last_stable)
            },
        ),
    ];
    for (name, help, of) in metrics {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for log in logs {
            let TopicPartition { topic, partition } = log.name();
            let labels = ([("topic", topic.as_ref())], [("partition", *partition)]);
            ConstGauge::new(of(log)).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}
