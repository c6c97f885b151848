//! Serializes creating, renaming and deleting a partition's directory, in request order. Operations
//! on different partitions run concurrently, so they share syncs.

use std::hash::{DefaultHasher, Hash, Hasher};

use ottla_core::partition::TopicPartition;
use tokio::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Enough locks that a few hundred partitions rarely collide.
const LOCKS: usize = 1024;

/// Striped locks: several partitions may share one.
#[derive(Debug)]
pub(super) struct PartitionLocks {
    open: RwLock<()>,
    names: Vec<Mutex<()>>,
}

impl Default for PartitionLocks {
    fn default() -> Self {
        Self {
            open: RwLock::default(),
            names: (0..LOCKS).map(|_| Mutex::default()).collect(),
        }
    }
}

impl PartitionLocks {
    pub(super) async fn lock_partition(
        &self,
        name: &TopicPartition,
    ) -> (RwLockReadGuard<'_, ()>, MutexGuard<'_, ()>) {
        (self.keep_open().await, self.lock_name(name).await)
    }

    /// Makes [`Self::lock_all`] wait. The holder must not take it again: a waiting shutdown would
    /// block that.
    pub(super) async fn keep_open(&self) -> RwLockReadGuard<'_, ()> {
        self.open.read().await
    }

    /// Locks a partition, for the holder of [`Self::keep_open`].
    pub(super) async fn lock_name(&self, name: &TopicPartition) -> MutexGuard<'_, ()> {
        // `DefaultHasher::new` has fixed keys, so the result is the same in every process.
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        let lock = (hasher.finish() % LOCKS as u64) as usize;
        self.names[lock].lock().await
    }

    /// Waits for all running operations, and blocks new ones.
    pub(super) async fn lock_all(&self) -> RwLockWriteGuard<'_, ()> {
        self.open.write().await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn partition_lock_excludes_only_its_partition_and_lock_all_excludes_every_one() {
        let locks = PartitionLocks::default();
        let of = |partition| TopicPartition::new("t", partition);
        let held = locks.lock_partition(&of(0)).now_or_never();
        assert!(held.is_some());
        assert!(locks.lock_partition(&of(0)).now_or_never().is_none());
        assert!(locks.lock_partition(&of(1)).now_or_never().is_some());
        assert!(locks.lock_all().now_or_never().is_none());
        drop(held);
        let closed = locks.lock_all().now_or_never();
        assert!(closed.is_some());
        assert!(locks.lock_partition(&of(1)).now_or_never().is_none());
    }
}
