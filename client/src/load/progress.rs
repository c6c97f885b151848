//! Progress counters, for progress bars and metrics.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
};

use ottla_core::load::Decision;
use ottla_wire::Str;

use crate::{TopicPartition, sync::lock};

/// The progress of all partitions. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Mutex<BTreeMap<TopicPartition, Arc<PartitionProgress>>>>);

/// The progress of one partition. Offsets are -1 until known.
#[derive(Debug)]
pub struct PartitionProgress {
    /// The loaded offset (exclusive).
    pub loaded: AtomicI64,
    /// The offset after the last record that was read.
    pub read: AtomicI64,
    /// The number of records read, whether committed or not.
    pub taken: AtomicU64,
    /// The log end offset, or the load's target offset.
    pub end: AtomicI64,
    /// Records in committed data files. Dead letters are not among them.
    pub records: AtomicU64,
    /// The total size of committed data files.
    pub bytes: AtomicU64,
    /// The number of committed data files.
    pub files: AtomicU64,
    /// Records in committed dead-letter files.
    pub set_aside: AtomicU64,
}

impl Default for PartitionProgress {
    fn default() -> Self {
        Self {
            loaded: AtomicI64::new(-1),
            read: AtomicI64::new(-1),
            taken: AtomicU64::new(0),
            end: AtomicI64::new(-1),
            records: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            files: AtomicU64::new(0),
            set_aside: AtomicU64::new(0),
        }
    }
}

impl PartitionProgress {
    pub(super) fn count(&self, decision: &Decision) {
        for file in &decision.files {
            if file.is_dead_letter() {
                self.set_aside.fetch_add(file.records, Ordering::Relaxed);
                continue;
            }
            self.records.fetch_add(file.records, Ordering::Relaxed);
            self.bytes.fetch_add(file.bytes, Ordering::Relaxed);
            self.files.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The number of offsets left to read, based on the last known end offset.
    #[must_use]
    pub fn lag(&self) -> u64 {
        let (end, read) = (
            self.end.load(Ordering::Relaxed),
            self.read.load(Ordering::Relaxed),
        );
        u64::try_from(end - read.max(0)).unwrap_or(0)
    }
}

impl Progress {
    pub(super) fn partition(&self, topic: &Str, partition: i32) -> Arc<PartitionProgress> {
        let partition = TopicPartition::new(topic.clone(), partition);
        Arc::clone(lock(&self.0).entry(partition).or_default())
    }

    /// Records the backlog of a partition that has not started. Has no effect once it has.
    pub(super) fn wait(&self, topic: &Str, partition: i32, left: Range<i64>) {
        let waiting = self.partition(topic, partition);
        let (order, read) = (Ordering::Relaxed, &waiting.read);
        if read.compare_exchange(-1, left.start, order, order).is_ok() {
            waiting.end.fetch_max(left.end, Ordering::Relaxed);
        }
    }

    /// Updates the end offset of a partition that is waiting for its next run.
    pub(super) fn grow(&self, topic: &Str, partition: i32, end: i64) {
        let partition = TopicPartition::new(topic.clone(), partition);
        if let Some(known) = lock(&self.0).get(&partition) {
            known.end.fetch_max(end, Ordering::Relaxed);
        }
    }

    /// Removes a partition that never started here and is assigned to another loader.
    pub(super) fn forget(&self, topic: &Str, partition: i32) {
        let partition = TopicPartition::new(topic.clone(), partition);
        let mut all = lock(&self.0);
        let is_untouched = |one: &Arc<PartitionProgress>| one.loaded.load(Ordering::Relaxed) < 0;
        if all.get(&partition).is_some_and(is_untouched) {
            all.remove(&partition);
        }
    }

    /// The loaded offset of each of the topic's tracked partitions.
    pub(super) fn loaded(&self, topic: &Str) -> Vec<(i32, i64)> {
        let all = lock(&self.0);
        let ours = all
            .iter()
            .filter(|(partition, _)| partition.topic == *topic);
        ours.map(|(of, progress)| (of.partition, progress.loaded.load(Ordering::Relaxed)))
            .collect()
    }

    /// All partitions that have started or are waiting to start.
    #[must_use]
    pub fn partitions(&self) -> BTreeMap<TopicPartition, Arc<PartitionProgress>> {
        lock(&self.0).clone()
    }
}
