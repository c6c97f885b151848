//! Invariants of a [`TransactionShard`], asserted when debug assertions are on.
//!
//! No check iterates over the ids, or assumes anything about the fields of a loaded record.

use super::{Status, TransactionShard, Work};
use crate::time::Now;

impl TransactionShard {
    /// Holds after every input.
    pub(super) fn assert_invariants(&self) {
        assert!(
            self.is_active() || self.work.is_empty(),
            "a shard that is not active has work"
        );
        if let Some(oldest) = self.writes.front() {
            let end = oldest.sequence + self.writes.len() as u64;
            assert_eq!(end, self.next_sequence, "the appends have a gap");
            assert!(
                self.work.get(&oldest.id).is_some_and(|it| it.is_writing),
                "an id does not wait for {oldest:?}"
            );
        }
    }

    /// Holds once the shard has done everything for an id that is possible now.
    pub(super) fn assert_work(&self, now: Now, id: &str, work: &Work) {
        let status = self.ids.get(id).map_or(Status::Empty, |it| it.status);
        let check =
            |holds: bool, rule: &str| assert!(holds, "{rule}: {id} is {status:?}, {work:?}");
        check(
            !(work.is_writing && work.is_acting),
            "an id has one write or action in flight",
        );
        check(
            (status == Status::Ongoing) == work.times_out_at.and(self.timeout_check).is_some(),
            "a transaction can time out exactly while it is ongoing",
        );
        check(
            work.unmarked.is_empty() || status.is_prepared() && !work.is_writing,
            "a transaction stays prepared until all its markers are written",
        );
        let will_retry = work.retry.is_some_and(|(at, _)| at > now.monotonic);
        check(
            !status.is_prepared() || work.is_writing || work.is_acting || will_retry,
            "a prepared transaction makes progress",
        );
    }
}
