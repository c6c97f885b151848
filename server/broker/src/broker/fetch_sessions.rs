//! The cache of incremental fetch sessions (KIP-227).

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use ottla_core::fetch::Sessions;
use ottla_io::lock;
use ottla_wire::{Str, Uuid};

use crate::storage::FollowerSession;

/// Identifies a partition in a fetch session, by topic name or by topic id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetchSessionKey {
    pub(crate) topic: Str,
    pub(crate) topic_id: Uuid,
    pub(crate) partition: i32,
}

/// The fetch sessions of a broker.
pub struct FetchSessions {
    cache: Mutex<Sessions<FetchSessionKey>>,
    followers: Mutex<BTreeMap<i32, Arc<FollowerSession>>>,
}

impl FetchSessions {
    /// Creates a cache of `slots` sessions (`max.incremental.fetch.session.cache.slots`).
    #[must_use]
    pub fn new(slots: usize, idle_min: Duration) -> Self {
        Self {
            cache: Mutex::new(Sessions::new(slots, idle_min)),
            followers: Mutex::default(),
        }
    }

    /// The number of sessions, and their total number of partitions.
    pub fn counts(&self) -> (usize, usize) {
        let sessions = self.lock();
        (sessions.len(), sessions.partitions())
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Sessions<FetchSessionKey>> {
        lock(&self.cache)
    }

    /// The followers' sessions that have sent a request recently, by id.
    pub(crate) fn followers(&self) -> MutexGuard<'_, BTreeMap<i32, Arc<FollowerSession>>> {
        lock(&self.followers)
    }
}
