//! Internal invariants of [`GroupShard`], asserted after every step when debug assertions are on.

use super::{GroupShard, Phase};

impl GroupShard {
    pub(super) fn assert_unloaded_shard_is_empty(&self) {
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
