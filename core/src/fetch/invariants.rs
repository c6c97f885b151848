//! Invariants of [`Sessions`], checked after every mutating call when debug assertions are on.
//!
//! The simulator runs them at every fetch, so they compare sizes and inspect only the session that
//! the call used.

use super::{INITIAL_EPOCH, INVALID_SESSION_ID, Sessions, partitions_max};

impl<K> Sessions<K> {
    /// Panics if the cache, or the session `id` if it exists, is inconsistent.
    pub(super) fn assert_invariants(&self, id: i32) {
        let (sessions, slots) = (self.sessions.len(), self.slots_max);
        let by_all = self.evictable_by_all.len();
        let by_privileged = self.evictable_by_privileged.len();
        assert!(
            [by_all, by_privileged, sessions, slots].is_sorted(),
            "expected evictable by all {by_all} <= evictable by followers {by_privileged} \
             <= sessions {sessions} <= slots {slots}"
        );
        assert_eq!(
            self.last_used.len(),
            sessions,
            "the last-used index must have one entry per session"
        );

        let Some(session) = self.sessions.get(&id) else {
            return;
        };
        assert!(
            id > INVALID_SESSION_ID && session.epoch > INITIAL_EPOCH,
            "session {id} with epoch {} uses a reserved value",
            session.epoch
        );
        let (partitions, ordered) = (session.partitions.len(), session.order.len());
        let cached = session.partitions.values();
        let served = cached.filter(|it| it.position.is_some()).count();
        let limit = partitions_max(session.privileged);
        assert!(
            served == ordered && partitions <= limit,
            "session {id} serves {served} of {partitions} partitions and has {ordered} in its \
             serving order, with a limit of {limit}"
        );
        assert_eq!(
            session.eviction_key,
            (session.privileged, partitions, id),
            "session {id} has a stale eviction key"
        );
    }
}
