//! The pending outbound requests of each partition: Fetch to the leader; AlterPartition and
//! AssignReplicasToDirs to the controller.
//!
//! A partition's state holds its pending requests, and [`ReplicaOutbox`] lists the partitions whose
//! requests changed. [`crate::replication`] takes those names and then queries each partition.

use std::{
    collections::BTreeSet,
    mem,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use ottla_core::partition::{IsrChange, ReplicaFetch, TopicPartition};
use tokio::sync::Notify;

/// The partitions of a node that have new pending requests.
#[derive(Debug, Default)]
pub struct ReplicaOutbox {
    /// Partitions whose pending Fetch or AlterPartition request changed.
    pub copying: DirtyPartitions,
    /// Partitions whose directory assignment or fault may need reporting to the controller.
    pub placing: DirtyPartitions,
}

/// A number that differs between two reads if anything was marked between them.
#[derive(Debug, Default)]
pub(super) struct Generation {
    is_marked: AtomicBool,
    number: AtomicU64,
}

impl Generation {
    /// Writes to the shared cache line once between two reads. The caller holds the lock of what it
    /// has changed.
    #[inline]
    pub(super) fn mark(&self) {
        if !self.is_marked.load(Ordering::Relaxed) {
            self.is_marked.store(true, Ordering::Release);
        }
    }

    pub(super) fn read(&self) -> u64 {
        let step = u64::from(self.is_marked.swap(false, Ordering::AcqRel));
        self.number.fetch_add(step, Ordering::AcqRel) + step
    }
}

/// A set of changed partitions, with a single consumer.
#[derive(Debug, Default)]
pub struct DirtyPartitions {
    names: Mutex<BTreeSet<TopicPartition>>,
    wakeup: Notify,
    is_stopped: AtomicBool,
}

/// The pending requests of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingRequests {
    /// The fetch to send to the leader, until its response arrives.
    pub fetch: Option<ReplicaFetch>,
    /// The ISR change to send to the controller, until its response arrives.
    pub isr: Option<IsrChange>,
}

/// Why a replica cannot lead or follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaFault {
    /// The replica is offline: its files cannot be read or written.
    Broken,
    /// The replica lost records as leader, and must be elected again before it leads.
    HasLost,
    /// The disk is full. Other replicas may have space.
    Full,
    /// Reads at one offset keep failing. Other replicas may be able to read those records.
    Unreadable,
}

impl ReplicaOutbox {
    /// Closes both sets, which stops their consumers.
    pub(super) fn end(&self) {
        self.copying.end();
        self.placing.end();
    }
}

impl DirtyPartitions {
    pub(crate) fn mark_dirty(&self, name: &TopicPartition) {
        self.names().insert(name.clone());
        self.wakeup.notify_one();
    }

    /// Waits for changed partitions, and takes them all. Returns `None` when the storage is closed.
    /// Only one task may call this.
    pub async fn next(&self) -> Option<BTreeSet<TopicPartition>> {
        loop {
            if self.is_stopped.load(Ordering::Acquire) {
                return None;
            }
            let new = self.take();
            if !new.is_empty() {
                return Some(new);
            }
            self.wakeup.notified().await;
        }
    }

    /// Takes the changed partitions without waiting.
    pub(crate) fn take(&self) -> BTreeSet<TopicPartition> {
        mem::take(&mut *self.names())
    }

    fn end(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.wakeup.notify_one();
    }

    fn names(&self) -> MutexGuard<'_, BTreeSet<TopicPartition>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
