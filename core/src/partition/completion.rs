//! Handles write and sync completions, disk failures, group commit and close.

use alloc::vec::Vec;

use super::{
    Acks, Answer, AppendError, Condition, EffectId, FlushPolicy, Output, Partition, QueryError,
    SwapOutcome,
};
use crate::{
    limits::BACKGROUND_SYNC_INTERVAL,
    log::Effect,
    marks,
    time::{Instant, Now},
};

impl Partition {
    pub(super) fn on_changed(&mut self, now: Now, through: EffectId, out: &mut Vec<Output>) {
        self.maybe_finish_swap(through, out);
        let written = self
            .durability
            .on_changed(now.monotonic, through, &mut self.log);
        if self.condition == Condition::Offline {
            return;
        }
        if let Some(end) = written {
            self.waiters.acknowledge(Acks::Leader, end, out);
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
        let is_final_write = matches!(self.condition, Condition::Closing { is_final: true, .. });
        if !full || self.durability.is_rolling_back() || is_final_write {
            // Completed writes are in the file regardless of this failure.
            self.go_offline(self.log.written_end(), out);
            return;
        }
        marks::WRITE_TAKEN_BACK.reach();
        self.abandon_swap(SwapOutcome::Rejected, out);
        self.retention_roll_pending = None;
        if self.durability.is_deleting() {
            // The summaries still name those segments, which would then look lost.
            self.log.discard_summaries(&mut self.effects);
        }
        let epochs_unwritten = self.durability.on_disk_full(&mut self.effects);
        let epochs_changed = self.log.undo_unwritten(&mut self.effects);
        // The current leader epoch may have started after the rolled-back records.
        let epoch = self.replication.epoch();
        let epoch_reassigned = self.replication.is_leader() && self.log.assign_epoch(epoch);
        self.replication.truncated(self.log.log_end());
        self.fetch_loop.back_off(now);
        let last = self.push_effects(out);
        self.durability.track_rollback(last);
        let written = self.log.written_end();
        self.waiters.fail_appends(written, AppendError::Full, out);
        // Sync earlier writes whose sync was dropped.
        self.sync_for_waiter(out);
        // The epoch checkpoint needs disk space, so defer it to the next append.
        if epochs_unwritten || epoch_reassigned || epochs_changed {
            self.durability.defer_epoch_checkpoint();
        }
        self.finish_closing(out);
    }

    pub(super) fn on_synced(&mut self, now: Now, through: EffectId, out: &mut Vec<Output>) {
        let written = self.log.written_end();
        if self.durability.on_synced(now.monotonic, through, written) {
            if self.waiters.uncommitted_appends() > 1 {
                marks::SYNC_SHARED.reach();
            }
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
        self.durability.abandon();
        self.abandon_swap(SwapOutcome::Interrupted, out);
        self.fail_pending(AppendError::Storage, QueryError::Offline, out);
        out.push(match closing {
            Some(to) => Answer::Closed { clean: false }.to(to),
            None => Output::Reopen { cut_to },
        });
    }

    /// The offset below which the local log is durable under the flush policy.
    #[must_use]
    pub fn durable_end(&self) -> i64 {
        match self.config.flush {
            FlushPolicy::Synced => self.durability.synced_end(),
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
        self.waiters.acknowledge(Acks::All, high_watermark, out);
        self.wake(out);
    }

    /// Starts a sync if the flush policy requires one now.
    pub(super) fn maybe_sync(&mut self, now: Now, out: &mut Vec<Output>) {
        let unsynced = self.log.written_end() - self.durability.synced_end();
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

    /// Whether the writes that start now may stay in memory, in a [`tail`](crate::journal::tail).
    /// What acks=1 acknowledges must survive a crash of the process, as it does in Kafka.
    #[doc(hidden)]
    #[must_use]
    pub fn may_gather_writes(&self) -> bool {
        self.config.flush == FlushPolicy::Synced && !self.waiters.awaits_write()
    }

    /// Whether a producer, a consumer or this follower's next fetch is waiting for a sync.
    pub(super) fn has_sync_waiter(&self) -> bool {
        self.fetch_loop.awaits_sync() || self.waiters.awaits_high_watermark()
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
        if !self.durability.can_sync(end) {
            return;
        }
        self.effects.push(Effect::Sync(self.log.active_file()));
        self.push_effects(out);
        self.durability.track_sync(end);
    }

    /// The deadline for syncing the oldest unsynced write.
    pub(super) fn flush_due(&self) -> Option<Instant> {
        let oldest = self.durability.unsynced_since()?;
        match self.config.flush {
            FlushPolicy::Synced => Some(oldest.next_multiple_of(BACKGROUND_SYNC_INTERVAL)),
            FlushPolicy::Written { interval, .. } => Some(oldest.after(interval?)),
        }
    }

    /// Advances a close as effects complete: drain in-flight effects, write the log's final state,
    /// then reply. A log that is unchanged since its last clean close, and has nothing to write,
    /// needs no sync either.
    pub(super) fn finish_closing(&mut self, out: &mut Vec<Output>) {
        let Condition::Closing { ticket, is_final } = self.condition else {
            return;
        };
        if self.waiters.has_parked() || !self.durability.is_idle() {
            return;
        }
        if !is_final {
            self.log.close(&mut self.effects);
        }
        let is_sync = |it: &Effect| matches!(it, Effect::Sync(_) | Effect::SyncDir);
        let is_unchanged = self.log.was_opened_clean()
            && self.durability.is_untouched()
            && self.effects.iter().all(is_sync);
        if is_final || is_unchanged {
            self.effects.clear();
            self.condition = Condition::Closed;
            self.fail_pending(AppendError::Closed, QueryError::Offline, out);
            return out.push(Answer::Closed { clean: true }.to(ticket));
        }
        self.effects.push(Effect::Sync(self.log.active_file()));
        self.effects.push(Effect::SyncDir);
        self.push_effects(out);
        self.durability.track_sync(self.log.written_end());
        self.condition = Condition::Closing {
            ticket,
            is_final: true,
        };
    }
}
