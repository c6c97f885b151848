//! Deletes records from the start of the log, for retention and for `DeleteRecords` (KIP-107).

use alloc::vec::Vec;

use super::{Answer, Output, Partition, QueryError, Ticket};
use crate::time::{Duration, Now};

/// The delay between rounds of segment deletion, which leaves the disk to other work.
const RETENTION_PAUSE: Duration = Duration::from_millis(100);

impl Partition {
    /// Deletes segments past retention. If the active segment has expired too, it is rolled first
    /// and deleted once the roll is written, because a full disk can roll back a roll like an
    /// append.
    pub(super) fn retain(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.swap.is_some() {
            self.retention_due = Some(now.monotonic.after(RETENTION_PAUSE));
            return;
        }
        let (end, local) = (self.retention_end(), self.local_retention());
        let retained = self
            .log
            .retain_locally(now.wall, end, local, &mut self.effects);
        if retained.more {
            self.retention_due = Some(now.monotonic.after(RETENTION_PAUSE));
        }
        self.durability.track_deletions(&self.effects);
        let last = self.push_effects(out);
        if let (true, Some(last)) = (retained.rolled, last) {
            self.retention_roll_pending = Some(now.wall);
            self.durability.track_write(last, self.log.log_end(), 0);
        }
        self.wake(out);
    }

    pub(super) fn delete_records(&mut self, from: Ticket, before: i64, out: &mut Vec<Output>) {
        let high_watermark = self.replication.high_watermark();
        let start = if before == -1 { high_watermark } else { before };
        let usable = self
            .check_online()
            .and_then(|()| match self.replication.shares_log_start() {
                true => self.check_readable(None),
                false => Ok(()),
            });
        let error = match usable {
            Err(error) => error,
            // The former leader may have committed more, and deleted it.
            Ok(())
                if (before == -1 || before > high_watermark)
                    && !self.replication.is_high_watermark_known() =>
            {
                QueryError::EndUnknown
            }
            Ok(()) if !(0..=high_watermark).contains(&start) => QueryError::OffsetOutOfRange {
                offset: start,
                log_start: self.log.log_start(),
                log_end: high_watermark,
            },
            // The manifest comes first, so that the local log never starts after its end.
            Ok(()) => {
                self.remote.deletions.push((start, from));
                return self.complete_remote_deletions(out);
            }
        };
        out.push(Answer::RecordsDeleted(Err(error)).to(from));
    }

    /// `start` is at most the high watermark.
    pub(super) fn delete_local_records(&mut self, from: Ticket, start: i64, out: &mut Vec<Output>) {
        if start > self.log.log_start() {
            // The range was checked, so this does not fail.
            let high_watermark = self.replication.high_watermark();
            let _ = self
                .log
                .advance_log_start(start, high_watermark, &mut self.effects);
            self.push_effects(out);
        }
        let start = self.earliest_offset().unwrap_or(start);
        self.waiters.add_deletion(from, start);
        self.waiters.complete_deletions(&self.replication, out);
    }
}
