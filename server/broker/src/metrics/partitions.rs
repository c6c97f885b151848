//! Partition and cluster health gauges, computed at scrape time. Alert on the
//! `ottla_partitions_...` gauges that are 0 in a healthy cluster. A comment gives Kafka's name for
//! each gauge.

use ottla_core::{
    metadata::{MetadataImage, PartitionImage},
    partition::LossAlert,
};
use ottla_io::Io;

use super::{Exposition, logs};
use crate::{metadata::Metadata, quorum::Quorum, storage::Storage};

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
    /// `min_isr` returns the `min.insync.replicas` of a topic with a local partition.
    fn of(image: &MetadataImage, node: i32, min_isr: impl Fn(&str) -> usize) -> Self {
        let mut counts = Self::default();
        for topic in image.topics() {
            let min_isr = min_isr(&topic.name);
            for partition in topic.partitions.values() {
                counts.hosted += i64::from(partition.has_replica(node));
                counts.offline += i64::from(partition.leader().is_none());
                if partition.leader() == Some(node) {
                    let required = min_isr.min(partition.replicas.len());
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

pub(crate) fn write<I: Io>(metadata: &Metadata<I>, storage: &Storage<I>, out: &mut Exposition) {
    let logs = storage.iter().into_iter().map(|log| {
        let status = log.log_status();
        (log, status)
    });
    let logs: Vec<_> = logs.collect();
    let min_isr = |topic: &str| {
        let found = logs.binary_search_by(|(log, _)| (*log.name().topic).cmp(topic));
        found.map_or(1, |at| logs[at].1.min_insync_replicas)
    };
    let counts = Counts::of(&metadata.cache.image(), metadata.cache.node_id(), min_isr);
    write_counts(counts, out);
    // ActiveControllerCount
    let is_controller = u8::from(metadata.raft.quorum().is_none_or(Quorum::is_leader));
    let help = "1 if this node is the active controller, else 0";
    out.gauge("ottla_active_controller", help, is_controller);
    // OfflineLogDirectoryCount
    let help = "Log directories that could not be used when this node started";
    out.gauge(
        "ottla_log_directories_offline",
        help,
        storage.offline_directories().len(),
    );
    // OfflineReplicaCount
    let offline = logs.iter().filter(|(_, it)| !it.is_online).count();
    let help = "Replicas on this node whose log is not open";
    out.gauge(
        "ottla_replicas_offline",
        help,
        offline + storage.offline_replicas().len(),
    );
    let alerts = storage.loss_alerts();
    let count = |alert| alerts.values().filter(|it| **it == alert).count();
    let help = "Replicas on this node that lack records which they once had";
    out.gauge(
        "ottla_replicas_missing_records",
        help,
        count(LossAlert::MissingRecords),
    );
    let help = "Followers on this node that keep committed records which their leader lacks";
    out.gauge(
        "ottla_replicas_ahead_of_leader",
        help,
        count(LossAlert::LeaderLacksRecords),
    );
    // LogFlushRateAndTimeMs
    let help = "Time from a partition's request for a sync to its completion";
    let mut family = out.histograms("ottla_log_sync_seconds", help);
    family.add_histogram("", &storage.latencies().sync);
    logs::write(&logs, out);
}

fn write_counts(counts: Counts, out: &mut Exposition) {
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
    ];
    for (name, help, value) in gauges {
        out.gauge(&format!("ottla_{name}"), help, value);
    }
}
