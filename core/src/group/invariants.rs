//! Internal invariants of [`GroupShard`], asserted after every step when debug assertions are on.
//!
//! Each check is independent of the number of groups and members.

use super::{
    rewrite::Rewrite,
    shard::{GroupShard, Phase},
};

impl GroupShard {
    pub(super) fn assert_invariants(&self) {
        self.assert_inactive_shard_is_idle();
        self.assert_appends_are_consecutive();
        self.assert_rewrite_can_progress();
    }

    fn assert_inactive_shard_is_idle(&self) {
        let phase = self.phase;
        if phase == Phase::Active {
            return;
        }
        let (in_flight, timer) = (self.pending.len(), self.timers.next());
        assert!(
            in_flight == 0 && timer.is_none(),
            "the shard is {phase:?}, but has {in_flight} appends in flight and timer {timer:?}"
        );
        assert!(
            phase != Phase::Unloaded || self.groups.is_empty(),
            "an unloaded shard has {} groups",
            self.groups.len()
        );
    }

    fn assert_appends_are_consecutive(&self) {
        let (Some(first), Some(last)) = (self.pending.front(), self.pending.back()) else {
            return;
        };
        let (first, last) = (first.sequence, last.sequence);
        let (count, next) = (self.pending.len() as u64, self.next_sequence);
        assert!(
            first + count == next && last + 1 == next,
            "{count} appends in flight have sequences {first} to {last}, but the next is {next}"
        );
    }

    /// Only the completion of an append advances a rewrite, and only the start of a rewrite
    /// releases the held appends.
    fn assert_rewrite_can_progress(&self) {
        let rewrite = self.rewrite;
        assert!(
            rewrite == Rewrite::Idle || !self.pending.is_empty(),
            "the rewrite is {rewrite:?}, but no append is in flight"
        );
        assert!(
            rewrite == Rewrite::Waiting || self.held.is_empty(),
            "{} appends are held, but the rewrite is {rewrite:?}",
            self.held.len()
        );
    }
}
