//! Internal invariants of [`GroupShard`], asserted after every step when debug assertions are on.
//!
//! Each check is independent of the number of groups and members.

use super::shard::{GroupShard, Phase};

impl GroupShard {
    pub(super) fn assert_invariants(&self) {
        self.assert_unloaded_shard_is_empty();
        self.appends.assert_consecutive();
    }

    fn assert_unloaded_shard_is_empty(&self) {
        if self.phase != Phase::Unloaded {
            return;
        }
        let (groups, appends, timer) = (self.groups.len(), &self.appends, self.timers.next());
        assert!(
            groups == 0 && appends.is_empty() && timer.is_none(),
            "an unloaded shard has {groups} groups, {appends:?} and timer {timer:?}"
        );
    }
}
