//! Observes each running node's view of partition leaders and the metadata log, so that the
//! checkers can compare them. The nodes cannot detect such disagreements themselves.
//!
//! Observation does not affect the run: it performs no simulated I/O, wakes no task and draws no
//! random numbers. Repeated observations are not recorded.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicI64, Ordering},
    },
};

use ottla::{
    broker::Broker,
    quorum::{METADATA_PARTITION_DIR, SnapshotId},
    storage::TopicPartition as StoragePartition,
};
use ottla_core::metadata::{MetadataDelta, MetadataImage, PartitionImage};
use ottla_wire::Uuid;

use crate::{
    event::{TopicPartition, WorkloadEvent, batches},
    hash::digest,
    io::SimIo,
    world::Node,
};

/// The observations of all nodes in a cluster. Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct ClusterObserver {
    state: Arc<Mutex<Observations>>,
}

#[derive(Default)]
struct Observations {
    /// The leader id, by topic id, partition and leader epoch.
    leaders: BTreeMap<(Uuid, i32, i32), i32>,
    /// The digest of each metadata batch, by base offset.
    metadata: BTreeMap<i64, u64>,
    /// The highest partition epoch that any node has applied, by topic id and partition.
    partition_epochs: BTreeMap<(Uuid, i32), i32>,
    /// The brokers that have replaced their image with a snapshot while they were serving.
    skipped_records: std::collections::BTreeSet<i32>,
    /// The running brokers, by node id.
    brokers: BTreeMap<i32, Weak<Broker<SimIo>>>,
}

/// One observed process. Clones share the same state.
#[derive(Clone)]
pub(super) struct ObservedNode {
    observer: ClusterObserver,
    node: Node,
    /// Weak, so that observation does not keep an ended process alive.
    broker: Weak<Broker<SimIo>>,
    /// The first metadata offset that has not been observed yet.
    next: Arc<AtomicI64>,
}

impl ClusterObserver {
    /// Starts to observe a process whenever its metadata changes.
    pub(super) fn watch(&self, node: &Node, broker: &Arc<Broker<SimIo>>) -> ObservedNode {
        // Start after the latest snapshot. The node did not apply earlier records from its own log,
        // which may differ there.
        let files = node.disk().dir_contents(METADATA_PARTITION_DIR);
        let snapshots = files.keys().filter_map(|name| SnapshotId::parse(name));
        let snapshot_end = snapshots.map(|id| id.end_offset).max().unwrap_or(0);
        let observed = ObservedNode {
            observer: self.clone(),
            node: node.clone(),
            broker: Arc::downgrade(broker),
            next: Arc::new(AtomicI64::new(snapshot_end)),
        };
        let id = broker.metadata.cache.node_id();
        self.state().brokers.insert(id, Arc::downgrade(broker));
        let listener = observed.clone();
        broker
            .metadata
            .cache
            .add_listener(move |image, delta| listener.on_metadata_change(image, delta));
        observed
    }

    pub(super) fn has_skipped_records(&self, id: i32) -> bool {
        self.state().skipped_records.contains(&id)
    }

    fn state(&self) -> MutexGuard<'_, Observations> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ObservedNode {
    fn record(&self, work: WorkloadEvent) {
        self.node.recorder().work(self.node.id(), work);
    }

    /// Called when the node applies a new metadata image to its partitions.
    fn on_metadata_change(&self, image: &MetadataImage, delta: &MetadataDelta) {
        let Some(broker) = self.broker.upgrade() else {
            return;
        };
        let cache = &broker.metadata.cache;
        if cache.has_skipped_records() {
            self.observer
                .state()
                .skipped_records
                .insert(cache.node_id());
        }
        for (topic, change) in delta.changed_topics() {
            for &index in &change.partitions {
                if let Some(partition) = image.partition_by_id(topic, index)
                    && let Some(leader) = partition.leader()
                {
                    let is_leader = leader == broker.metadata.cache.node_id();
                    let name = StoragePartition::new(change.name.as_str(), index);
                    let log_end = is_leader
                        .then(|| log_end(&broker, &name, partition))
                        .flatten();
                    self.record_leader(topic, &name, partition.leader_epoch, leader, log_end);
                    self.record_isr(topic, &name, partition, leader);
                }
            }
        }
        self.observe_metadata();
    }

    fn record_leader(
        &self,
        topic: Uuid,
        name: &StoragePartition,
        epoch: i32,
        leader: i32,
        log_end: Option<i64>,
    ) {
        let key = (topic, name.partition, epoch);
        let known = self.observer.state().leaders.insert(key, leader);
        if known != Some(leader) || log_end.is_some() {
            let partition = TopicPartition {
                topic: Arc::clone(&name.topic),
                partition: name.partition,
            };
            self.record(WorkloadEvent::LeaderKnown {
                partition,
                topic,
                epoch,
                leader,
                log_end,
            });
        }
    }

    /// When the first node learns of a new ISR, records which replicas the leader's high watermark
    /// waits for.
    fn record_isr(
        &self,
        topic: Uuid,
        name: &StoragePartition,
        partition: &PartitionImage,
        leader: i32,
    ) {
        let version = partition.partition_epoch;
        let leader = {
            let mut state = self.observer.state();
            let newest = state
                .partition_epochs
                .entry((topic, name.partition))
                .or_insert(-1);
            if version <= *newest {
                return;
            }
            *newest = version;
            state.brokers.get(&leader).and_then(Weak::upgrade)
        };
        let log = leader.and_then(|leader| leader.storage.get(name));
        let log = log.filter(|log| log.topic_id() == topic);
        let Some((epoch, known, counted)) = log.and_then(|log| log.maximal_isr()) else {
            return;
        };
        // The leader may already have a newer partition epoch.
        if epoch == partition.leader_epoch && known <= version {
            self.record(WorkloadEvent::InSyncKnown {
                partition: TopicPartition {
                    topic: Arc::clone(&name.topic),
                    partition: name.partition,
                },
                version,
                in_sync: partition.isr.clone(),
                counted: counted.into(),
            });
        }
    }

    /// Records the digests of the metadata batches that the node has applied since the last call.
    pub(super) fn observe_metadata(&self) {
        let Some(broker) = self.broker.upgrade() else {
            return;
        };
        let applied = broker.metadata.cache.applied_offset();
        let mut next = self.next.load(Ordering::Relaxed);
        if applied < next {
            return;
        }
        let mut found = Vec::new();
        // Up to this batch the node has applied the leader's records, and not those on its disk.
        let quorum = broker.metadata.raft.quorum();
        next = next.max(quorum.map_or(0, |it| it.replayed_snapshot_end()));
        let unpersisted = quorum.and_then(|it| it.last_unpersisted_batch());
        for (header, batch) in batches(unpersisted.as_deref().unwrap_or_default()) {
            if header.base_offset >= next {
                found.push((header.base_offset, digest(&[batch])));
                next = header.next_offset();
            }
        }
        let disk = self.node.disk();
        disk.visit_segments(METADATA_PARTITION_DIR, next, |segment| {
            for (header, batch) in batches(segment) {
                if header.base_offset >= next && header.last_offset() <= applied {
                    found.push((header.base_offset, digest(&[batch])));
                    next = header.next_offset();
                }
            }
        });
        self.next.store(next, Ordering::Relaxed);
        for (offset, digest) in found {
            let known = self.observer.state().metadata.insert(offset, digest);
            if known != Some(digest) {
                self.record(WorkloadEvent::MetadataApplied { offset, digest });
            }
        }
    }
}

/// The leader's log end offset. `None` if the broker is not yet leader in this epoch, or the log is
/// offline.
fn log_end(
    broker: &Broker<SimIo>,
    name: &StoragePartition,
    partition: &PartitionImage,
) -> Option<i64> {
    let offsets = broker.storage.get(name)?.offsets_if_open()?;
    (offsets.leader_epoch == partition.leader_epoch).then_some(offsets.log_end)
}
