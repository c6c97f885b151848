//! Invariants of a [`SharePartition`]. Its leader asserts them after every change when debug
//! assertions are on, in one pass over the runs of the window.

use super::{RecordState, SharePartition};

impl SharePartition {
    pub(in crate::share) fn assert_invariants(&self) {
        let check = |holds: bool, rule: &str| assert!(holds, "{rule}: {self:?}");
        let mut next = self.window.start;
        for (range, it) in self.records.iter() {
            check(range.start == next, "the records have no gap");
            check(
                next > self.window.start || !it.state.is_final(),
                "the first record is not final",
            );
            check(
                it.lock.is_none()
                    || it.state == RecordState::Available && self.next_expiry.is_some(),
                "an acquired record is not ended, and its lock expires",
            );
            next = range.end;
        }
        check(next == self.window.end, "the records cover the window");
        let written = self
            .writing
            .as_ref()
            .map_or(self.durable_version, |it| it.0);
        check(
            (self.durable_version..=self.version).contains(&written),
            "versions become durable in order",
        );
        check(
            written < self.version || self.unwritten.iter().next().is_none(),
            "an unwritten change causes a write",
        );
    }
}
