//! The cache of incremental fetch sessions (KIP-227).

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ottla_core::fetch::Sessions;
use ottla_wire::{Str, Uuid};

/// Identifies a partition in a fetch session, by topic name or by topic id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetchSessionKey {
    pub(crate) topic: Str,
    pub(crate) topic_id: Uuid,
    pub(crate) partition: i32,
}

/// The fetch sessions of a broker.
pub struct FetchSessions(Mutex<Sessions<FetchSessionKey>>);

impl FetchSessions {
    /// Creates a cache of `slots` sessions (`max.incremental.fetch.session.cache.slots`).
    #[must_use]
    pub fn new(slots: usize, idle_min: Duration) -> Self {
        Self(Mutex::new(Sessions::new(slots, idle_min)))
    }

    /// The number of sessions, and their total number of partitions.
    pub fn counts(&self) -> (usize, usize) {
        let sessions = self.lock();
        (sessions.len(), sessions.partitions())
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Sessions<FetchSessionKey>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
