//! Internal invariants of [`GroupShard`], asserted after every step when debug assertions are on.
//!
//! Each check is independent of the number of groups and members.

use super::shard::{GroupShard, Phase};

impl GroupShard {
    pub(super) fn assert_invariants(&self) {
        self.assert_unloaded_shard_is_empty();
        self.assert_appends_are_consecutive();
    }

    fn assert_unloaded_shard_is_empty(&self) {
        if self.phase != Phase::Unloaded {
            return;
        }
        let (groups, in_flight, timer) =
            (self.groups.len(), self.pending.len(), self.timers.next());
        assert!(
            groups == 0 && in_flight == 0 && timer.is_none(),
            "an unloaded shard has {groups} groups, {in_flight} appends in flight and timer \
             {timer:?}"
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
}
