//! Deletes records from the start of the log, for retention and for `DeleteRecords` (KIP-107).

use alloc::vec::Vec;

use super::{Answer, EffectId, Output, Partition, QueryError, Ticket, Unwritten};
use crate::{
    log::Effect,
    time::{Duration, Now},
};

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
        let high_watermark = self.replication.high_watermark();
        let local = self.local_retention();
        let retained = self
            .log
            .retain_locally(now.wall, high_watermark, local, &mut self.effects);
        if retained.more {
            self.retention_due = Some(now.monotonic.after(RETENTION_PAUSE));
        }
        self.track_deletions();
        let last = self.push_effects(out);
        if let (true, Some(last)) = (retained.rolled, last) {
            self.retention_roll_pending = Some(now.wall);
            self.unwritten.push_back(Unwritten {
                last,
                log_end: self.log.log_end(),
                bytes: 0,
            });
        }
        self.wake(out);
    }

    /// Tracks the deletions among the effects that are about to be pushed.
    pub(super) fn track_deletions(&mut self) {
        let numbered = (self.next_effect..).map(EffectId).zip(&self.effects);
        let deletions = numbered.filter(|(_, effect)| matches!(effect, Effect::Delete(_)));
        self.deleting
            .extend(deletions.map(|(id, effect)| (id, effect.clone())));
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
        out.push(Output::Reply {
            to: from,
            answer: Answer::RecordsDeleted(Err(error)),
        });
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
        self.awaiting_deletion
            .push((self.earliest_offset().unwrap_or(start), from));
        self.complete_delete_records(out);
    }

    /// Completes each `DeleteRecords` request once no replica that could become leader has the
    /// records.
    pub(super) fn complete_delete_records(&mut self, out: &mut Vec<Output>) {
        let replication = &self.replication;
        let completed = self
            .awaiting_deletion
            .extract_if(.., |(start, _)| replication.all_start_at(*start));
        out.extend(completed.map(|(start, to)| Output::Reply {
            to,
            answer: Answer::RecordsDeleted(Ok(start)),
        }));
    }
}
