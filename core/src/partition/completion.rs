//! Handles write and sync completions, disk failures, group commit and close.

use alloc::vec::Vec;

use super::{
    Answer, AppendError, Condition, EffectId, FetchState, FlushPolicy, Output, Partition,
    QueryError, SwapOutcome,
};
use crate::{
    limits::BACKGROUND_SYNC_INTERVAL,
    log::Effect,
    marks,
    time::{Instant, Now},
};

impl Partition {
    pub(super) fn on_changed(&mut self, now: Now, through: EffectId, out: &mut Vec<Output>) {
        self.last_change[1] = self.last_change[1].max(through);
        if self.condition == Condition::Offline {
            return;
        }
        if self.rollback_in_flight.is_some_and(|last| last <= through) {
            self.rollback_in_flight = None;
        }
        self.maybe_finish_swap(through, out);
        while self
            .deleting
            .pop_front_if(|(id, _)| *id <= through)
            .is_some()
        {}
        let mut written = None;
        while let Some(first) = self.unwritten.front().filter(|first| first.last <= through) {
            written = Some(first.log_end);
            self.unwritten_bytes -= first.bytes;
            self.unwritten.pop_front();
        }
        if let Some(end) = written {
            self.log.written(end);
            // A segment roll may already have synced these records.
            if self.log.written_end() > self.synced_end {
                self.oldest_unsynced.get_or_insert(now.monotonic);
            }
            while let Some((_, to, appended)) =
                self.awaiting_write.pop_front_if(|(at, ..)| *at <= end)
            {
                out.push(Output::Reply {
                    to,
                    answer: Answer::Appended(Ok(appended)),
                });
            }
            self.report_durable_end(now, out);
            self.maybe_sync(now, out);
            self.wake(out);
            // Only a timer comes with the expiry time.
            if let Some(wall) = self.retention_roll_pending.take()
                && self.is_online()
            {
                self.retain(Now { wall, ..now }, out);
            }
        }
        self.unpark(now, out);
        self.maybe_fetch(out);
        self.finish_closing(out);
    }

    /// Handles a failed change. On a full disk, rolls back the unwritten appends and stays online,
    /// because a later append may find space. Any other failure takes the partition offline.
    pub(super) fn on_change_failed(&mut self, now: Now, full: bool, out: &mut Vec<Output>) {
        if self.condition == Condition::Offline {
            return;
        }
        let is_final_write = matches!(self.condition, Condition::Closing { last: Some(_), .. });
        if !full || self.rollback_in_flight.is_some() || is_final_write {
            // Completed writes are in the file regardless of this failure.
            self.go_offline(self.log.written_end(), out);
            return;
        }
        marks::WRITE_TAKEN_BACK.reach();
        self.abandon_swap(SwapOutcome::Rejected, out);
        let dir_sync_pending = self.last_dir_sync > self.last_sync[1];
        let epoch_checkpoint_pending =
            self.epoch_checkpoint_pending || self.last_replace > self.last_change[1];
        // The driver drops syncs that had not started. The next write requests one again.
        self.sync_in_flight = None;
        self.roll_syncs.clear();
        self.retention_roll_pending = None;
        self.last_sync[1] = self.last_sync[0];
        self.last_change[1] = self.last_change[0];
        self.unwritten.clear();
        self.unwritten_bytes = 0;
        // Reissue deletions, because they free space. Also reissue the directory sync, because
        // other files in the directory depend on it.
        let deletions = core::mem::take(&mut self.deleting).into_iter();
        self.effects
            .extend(deletions.flat_map(|(_, effect)| [effect, Effect::SyncDir]));
        self.track_deletions();
        if dir_sync_pending && self.effects.is_empty() {
            self.effects.push(Effect::SyncDir);
        }
        let epochs_changed = self.log.undo_unwritten(&mut self.effects);
        // The current leader epoch may have started after the rolled-back records.
        let epoch = self.replication.epoch();
        let epoch_reassigned = self.replication.is_leader() && self.log.assign_epoch(epoch);
        self.replication.truncated(self.log.log_end());
        self.back_off(now);
        self.epoch_checkpoint_pending = false;
        self.rollback_in_flight = self.push_effects(out);
        let written = self.log.written_end();
        let (mut rejected, parked) = (Vec::new(), core::mem::take(&mut self.parked));
        for waiting in [&mut self.awaiting_write, &mut self.awaiting_commit] {
            let kept = waiting.partition_point(|(end, ..)| *end <= written);
            rejected.extend(waiting.drain(kept..).map(|(_, ticket, _)| ticket));
        }
        rejected.extend(parked.into_iter().map(|(ticket, ..)| ticket));
        for to in rejected {
            out.push(Output::Reply {
                to,
                answer: Answer::Appended(Err(AppendError::Full)),
            });
        }
        // Sync earlier writes whose sync was dropped.
        self.sync_for_waiter(out);
        // The epoch checkpoint needs disk space, so defer it to the next append.
        self.epoch_checkpoint_pending =
            epoch_checkpoint_pending || epoch_reassigned || epochs_changed;
        self.finish_closing(out);
    }

    pub(super) fn on_synced(&mut self, now: Now, through: EffectId, out: &mut Vec<Output>) {
        self.last_sync[1] = self.last_sync[1].max(through);
        if self.condition == Condition::Offline {
            return;
        }
        let mut synced = self
            .sync_in_flight
            .take_if(|(id, _)| *id <= through)
            .map(|(_, end)| end);
        while let Some((_, end)) = self.roll_syncs.pop_front_if(|(id, _)| *id <= through) {
            // Records not yet reported as written may still be rolled back.
            synced = synced.max(Some(end.min(self.log.written_end())));
        }
        if let Some(end) = synced {
            if self.awaiting_commit.len() > 1 {
                marks::SYNC_SHARED.reach();
            }
            self.synced_end = self.synced_end.max(end);
            self.oldest_unsynced =
                (self.log.written_end() > self.synced_end).then_some(now.monotonic);
            self.report_durable_end(now, out);
            self.maybe_sync(now, out);
            self.maybe_fetch(out);
        }
        self.finish_closing(out);
    }

    /// Records above the last sync may exist only in the page cache and may be lost. They were not
    /// committed, unless the flush policy counts written records as durable.
    pub(super) fn on_sync_failed(&mut self, out: &mut Vec<Output>) {
        let committed = self
            .replication
            .high_watermark()
            .min(self.log.written_end());
        self.go_offline(self.durable_end().max(committed), out);
    }

    /// Takes the partition offline. Its files are unreliable from offset `cut_to` on.
    fn go_offline(&mut self, cut_to: i64, out: &mut Vec<Output>) {
        if self.check_online().is_ok() {
            marks::PARTITION_LOST.reach();
        }
        self.reopen(cut_to, out);
    }

    /// Releases the files, and asks the driver to reopen the log and truncate it to `cut_to`.
    pub(super) fn reopen(&mut self, cut_to: i64, out: &mut Vec<Output>) {
        let closing = match self.condition {
            Condition::Offline | Condition::Closed => return,
            Condition::Closing { ticket, .. } => Some(ticket),
            Condition::Online => None,
        };
        self.condition = if closing.is_some() {
            Condition::Closed
        } else {
            Condition::Offline
        };
        // The records from `cut_to` on must not be committed while they await truncation.
        self.replication.freeze_high_watermark(true);
        self.unwritten.clear();
        self.unwritten_bytes = 0;
        self.sync_in_flight = None;
        self.abandon_swap(SwapOutcome::Interrupted, out);
        self.fail_pending_appends(AppendError::Storage, out);
        self.wake_all(Err(QueryError::Offline), out);
        out.push(match closing {
            Some(to) => Output::Reply {
                to,
                answer: Answer::Closed { clean: false },
            },
            None => Output::Reopen { cut_to },
        });
    }

    /// The offset below which the local log is durable under the flush policy.
    #[must_use]
    pub fn durable_end(&self) -> i64 {
        match self.config.flush {
            FlushPolicy::Synced => self.synced_end,
            FlushPolicy::Written { .. } => self.log.written_end(),
        }
    }

    /// Reports the local durable end offset to the replication state.
    pub(super) fn report_durable_end(&mut self, now: Now, out: &mut Vec<Output>) {
        let (durable, log_end) = (self.durable_end(), self.log.log_end());
        if self
            .replication
            .on_durable_end(now.monotonic, self.me, durable, log_end)
            .is_some()
        {
            self.on_high_watermark(out);
        }
    }

    /// Completes the appends and reads that the current high watermark satisfies.
    pub(super) fn on_high_watermark(&mut self, out: &mut Vec<Output>) {
        let high_watermark = self.replication.high_watermark();
        self.log.on_high_watermark(high_watermark);
        while let Some((_, to, appended)) = self
            .awaiting_commit
            .pop_front_if(|(end, ..)| *end <= high_watermark)
        {
            out.push(Output::Reply {
                to,
                answer: Answer::Appended(Ok(appended)),
            });
        }
        self.wake(out);
    }

    /// Starts a sync if the flush policy requires one now.
    pub(super) fn maybe_sync(&mut self, now: Now, out: &mut Vec<Output>) {
        let unsynced = self.log.written_end() - self.synced_end;
        let is_required = match self.config.flush {
            FlushPolicy::Synced => self.has_sync_waiter(),
            FlushPolicy::Written { messages, .. } => {
                messages.is_some_and(|messages| unsynced >= messages)
            }
        };
        if is_required || self.flush_due().is_some_and(|due| due <= now.monotonic) {
            self.sync(out);
        }
    }

    /// Whether a producer, a consumer or this follower's next fetch is waiting for a sync.
    pub(super) fn has_sync_waiter(&self) -> bool {
        let mut delayed_reads = self.delayed_reads.values();
        self.fetch_state == FetchState::AwaitingSync
            || !self.awaiting_commit.is_empty()
            || delayed_reads.any(|(_, isolation)| isolation.needs_leader())
    }

    /// Starts a sync for a new waiter. The high watermark may depend on written records that no
    /// request has waited for so far.
    pub(super) fn sync_for_waiter(&mut self, out: &mut Vec<Output>) {
        if self.config.flush == FlushPolicy::Synced {
            if self.flush_due().is_some() {
                marks::SYNC_HURRIED.reach();
            }
            self.sync(out);
        }
    }

    /// Starts a sync of all written records. If one is in flight, its completion starts the next.
    pub(super) fn sync(&mut self, out: &mut Vec<Output>) {
        let end = self.log.written_end();
        if self.sync_in_flight.is_some() || end <= self.synced_end {
            return;
        }
        self.effects.push(Effect::Sync(self.log.active_file()));
        self.push_effects(out);
        self.sync_in_flight = Some((self.last_sync[0], end));
    }

    /// The deadline for syncing the oldest unsynced write.
    pub(super) fn flush_due(&self) -> Option<Instant> {
        let oldest = self
            .oldest_unsynced
            .filter(|_| self.sync_in_flight.is_none())?;
        match self.config.flush {
            FlushPolicy::Synced => Some(oldest.next_multiple_of(BACKGROUND_SYNC_INTERVAL)),
            FlushPolicy::Written { interval, .. } => Some(oldest.after(interval?)),
        }
    }

    /// Advances a close as effects complete: drain in-flight effects, write the log's final state,
    /// then reply.
    pub(super) fn finish_closing(&mut self, out: &mut Vec<Output>) {
        let Condition::Closing { ticket, last } = self.condition else {
            return;
        };
        let is_drained = self.parked.is_empty()
            && self.last_change[0] == self.last_change[1]
            && self.last_sync[0] == self.last_sync[1];
        if !is_drained {
            return;
        }
        match last {
            None => {
                self.log.close(&mut self.effects);
                self.effects.push(Effect::Sync(self.log.active_file()));
                self.effects.push(Effect::SyncDir);
                self.push_effects(out);
                self.sync_in_flight = Some((self.last_sync[0], self.log.written_end()));
                self.condition = Condition::Closing {
                    ticket,
                    last: Some(self.last_sync[0]),
                };
            }
            Some(_) => {
                self.condition = Condition::Closed;
                self.fail_pending_appends(AppendError::Closed, out);
                self.wake_all(Err(QueryError::Offline), out);
                out.push(Output::Reply {
                    to: ticket,
                    answer: Answer::Closed { clean: true },
                });
            }
        }
    }
}
