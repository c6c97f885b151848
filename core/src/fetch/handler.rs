//! Incremental fetch sessions (KIP-227), client side.

use alloc::{collections::BTreeMap, vec::Vec};

use super::{INITIAL_EPOCH, INVALID_SESSION_ID, PartitionRequest, next_epoch};

/// A fetcher's session with one broker. `K` identifies a partition.
///
/// Only one request may be in flight. Requests omit partitions that the broker has already cached,
/// and responses omit unchanged partitions.
#[derive(Clone, Debug)]
pub struct FetchSessionHandler<K> {
    id: i32,
    epoch: i32,
    cached: BTreeMap<K, PartitionRequest>,
}

/// The session fields of the next Fetch request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionRequest<K> {
    /// The session to continue, or [`INVALID_SESSION_ID`].
    pub session_id: i32,
    /// The session epoch. [`INITIAL_EPOCH`] requests a new session and lists every partition.
    pub epoch: i32,
    /// Partitions to add or update.
    pub partitions: Vec<(K, PartitionRequest)>,
    /// Partitions to remove from the session.
    pub forgotten: Vec<K>,
}

impl<K> Default for FetchSessionHandler<K> {
    fn default() -> Self {
        Self {
            id: INVALID_SESSION_ID,
            epoch: INITIAL_EPOCH,
            cached: BTreeMap::new(),
        }
    }
}

impl<K: Clone + Ord> FetchSessionHandler<K> {
    /// Builds the next request from the full set of partitions to fetch.
    pub fn build_request(&mut self, next: BTreeMap<K, PartitionRequest>) -> SessionRequest<K> {
        let removed = self.cached.keys().filter(|key| !next.contains_key(key));
        let removed = removed.cloned().collect();
        self.build_update(next.into_iter().collect(), removed)
    }

    /// Builds the next request from the changes since the last one. No key may be in both lists.
    /// Unless [`Self::is_incremental`], `next` must have all partitions.
    pub fn build_update(
        &mut self,
        mut next: Vec<(K, PartitionRequest)>,
        mut removed: Vec<K>,
    ) -> SessionRequest<K> {
        removed.retain(|key| self.cached.remove(key).is_some());
        next.retain(|(key, it)| self.cached.insert(key.clone(), *it) != Some(*it));
        SessionRequest {
            session_id: self.id,
            epoch: self.epoch,
            partitions: next,
            forgotten: removed,
        }
    }

    /// Whether the response to the last request omits unchanged partitions.
    #[must_use]
    pub fn is_incremental(&self) -> bool {
        self.epoch != INITIAL_EPOCH
    }

    /// Handles a successful response. `session_id` is the session to continue, or
    /// [`INVALID_SESSION_ID`].
    pub fn on_response(&mut self, session_id: i32) {
        if session_id == INVALID_SESSION_ID {
            *self = Self::default();
            return;
        }
        self.id = session_id;
        self.epoch = next_epoch(self.epoch);
    }

    /// Handles a lost response or a session error. The next request lists every partition, and
    /// closes the old session if the broker still has it.
    pub fn on_error(&mut self) {
        self.epoch = INITIAL_EPOCH;
        self.cached.clear();
    }
}
