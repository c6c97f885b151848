//! Invariants of a [`StateShard`], asserted after every input when debug assertions are on.
//!
//! They constrain what the shard writes, and not what it has loaded.

use super::{Change, Phase, StateShard};

impl StateShard {
    pub(super) fn assert_invariants(&self) {
        assert_eq!(
            self.writes.len(),
            self.queues.len(),
            "each share partition with operations has one append in flight"
        );
        // Every append is the oldest before it is applied.
        let Some((key, change)) = self.writes.front() else {
            return;
        };
        assert!(
            matches!(self.phase, Phase::Active { .. }) && self.queues.contains_key(key),
            "no operation has caused the append for {key}"
        );
        let Some(old) = self.stored.get(key).map(|it| &it.state) else {
            return;
        };
        let (new, is_monotonic) = match change {
            Change::Snapshot(.., new) => (new, new.state_epoch >= old.state_epoch),
            Change::Update(_, new) => (new, new.start_offset >= old.start_offset),
            Change::Tombstone => return,
        };
        assert!(
            is_monotonic && new.leader_epoch >= old.leader_epoch,
            "{key} moves back from {old:?} to {new:?}"
        );
    }
}
