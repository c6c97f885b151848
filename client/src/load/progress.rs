//! How far loads are, for whoever looks.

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

/// How far each partition is. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Mutex<BTreeMap<TopicPartition, Arc<PartitionProgress>>>>);

/// How far one partition is. Offsets are -1 while they are not known.
#[derive(Debug)]
pub struct PartitionProgress {
    /// Everything below it is loaded.
    pub loaded: AtomicI64,
    /// The offset behind the last record that was read.
    pub read: AtomicI64,
    /// Records that were read.
    pub taken: AtomicU64,
    /// The log's end, or where the load ends.
    pub end: AtomicI64,
    /// Records in committed data files. Dead letters are not among them.
    pub records: AtomicU64,
    /// Bytes of those files.
    pub bytes: AtomicU64,
    /// How many files those are.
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

    /// Records that are left to read, as far as it is known.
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

    /// Counts what is left of a partition whose turn has not come. Once it is loaded that is known better.
    pub(super) fn wait(&self, topic: &Str, partition: i32, left: Range<i64>) {
        let waiting = self.partition(topic, partition);
        let (order, read) = (Ordering::Relaxed, &waiting.read);
        if read.compare_exchange(-1, left.start, order, order).is_ok() {
            waiting.end.fetch_max(left.end, Ordering::Relaxed);
        }
    }

    /// Counts what has come to a partition that waits for its next turn.
    pub(super) fn grow(&self, topic: &Str, partition: i32, end: i64) {
        let partition = TopicPartition::new(topic.clone(), partition);
        if let Some(known) = lock(&self.0).get(&partition) {
            known.end.fetch_max(end, Ordering::Relaxed);
        }
    }

    /// Leaves out a partition that waited, and is loaded elsewhere.
    pub(super) fn forget(&self, topic: &Str, partition: i32) {
        let partition = TopicPartition::new(topic.clone(), partition);
        let mut all = lock(&self.0);
        let is_untouched = |one: &Arc<PartitionProgress>| one.loaded.load(Ordering::Relaxed) < 0;
        if all.get(&partition).is_some_and(is_untouched) {
            all.remove(&partition);
        }
    }

    /// Up to where each partition of a topic is loaded that was begun here.
    pub(super) fn loaded(&self, topic: &Str) -> Vec<(i32, i64)> {
        let all = lock(&self.0);
        let ours = all
            .iter()
            .filter(|(partition, _)| partition.topic == *topic);
        ours.map(|(of, progress)| (of.partition, progress.loaded.load(Ordering::Relaxed)))
            .collect()
    }

    /// All partitions that were begun, and those that wait for it.
    #[must_use]
    pub fn partitions(&self) -> BTreeMap<TopicPartition, Arc<PartitionProgress>> {
        lock(&self.0).clone()
    }
}
