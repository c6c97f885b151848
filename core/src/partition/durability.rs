//! Which effects of a partition are in flight, and how much of its log is written and synced.

use alloc::{collections::VecDeque, vec::Vec};

use super::{EffectId, Output};
use crate::{
    log::{Effect, Log},
    time::Instant,
};

#[derive(Debug, Default)]
pub(super) struct Durability {
    changes: Progress,
    syncs: Progress,
    /// Appends and rolls with incomplete effects, oldest first.
    unwritten: VecDeque<Unwritten>,
    unwritten_bytes: usize,
    /// The last effect of a rollback that is in progress.
    rollback_in_flight: Option<EffectId>,
    /// The group commit sync in flight, and the end offset that it makes durable.
    sync_in_flight: Option<(EffectId, i64)>,
    synced_end: i64,
    oldest_unsynced: Option<Instant>,
    /// In-flight syncs of rolled segments, with the end offsets of those segments.
    roll_syncs: VecDeque<(EffectId, i64)>,
    /// The active segment's base offset when effects were last pushed.
    active_base: i64,
    /// Incomplete retention deletions. They are reissued after a disk-full failure.
    deleting: VecDeque<(EffectId, Effect)>,
    /// The last `SyncDir` and `Replace` pushed. A disk-full failure must not drop these either.
    last_dir_sync: EffectId,
    last_replace: EffectId,
    epoch_checkpoint_pending: bool,
}

/// The last effects of one kind.
#[derive(Debug, Default)]
struct Progress {
    pushed: EffectId,
    completed: EffectId,
}

#[derive(Debug)]
struct Unwritten {
    last: EffectId,
    end: i64,
    bytes: usize,
}

impl Durability {
    /// `log` must be fully durable.
    pub(super) fn new(log: &Log) -> Self {
        Self {
            synced_end: log.log_end(),
            active_base: log.active_base(),
            ..Self::default()
        }
    }

    /// Everything below this offset is synced.
    pub(super) fn synced_end(&self) -> i64 {
        self.synced_end
    }

    /// A segment that ends at or below this offset is synced, and the producer snapshot at its end
    /// is written. An incomplete append or roll may still have to write the last one.
    pub(super) fn sealed_end(&self, log: &Log) -> i64 {
        self.synced_end
            .min(log.written_end() - i64::from(!self.unwritten.is_empty()))
    }

    pub(super) fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes
    }

    /// The time of the oldest unsynced write, unless a sync is in flight.
    pub(super) fn unsynced_since(&self) -> Option<Instant> {
        self.oldest_unsynced
            .filter(|_| self.sync_in_flight.is_none())
    }

    /// Whether a sync up to `end` is needed and may start.
    pub(super) fn can_sync(&self, end: i64) -> bool {
        self.sync_in_flight.is_none() && end > self.synced_end
    }

    pub(super) fn is_rolling_back(&self) -> bool {
        self.rollback_in_flight.is_some()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.changes.pushed == self.changes.completed && self.syncs.pushed == self.syncs.completed
    }

    /// Whether no effect was pushed since the log was opened.
    pub(super) fn is_untouched(&self) -> bool {
        self.next_id() == 1
    }

    fn next_id(&self) -> u64 {
        self.changes.pushed.0.max(self.syncs.pushed.0) + 1
    }

    /// Assigns ids to `effects` and moves them to `out`. Returns the id of the last change.
    pub(super) fn push(
        &mut self,
        log: &Log,
        effects: &mut Vec<Effect>,
        out: &mut Vec<Output>,
    ) -> Option<EffectId> {
        let writes = |effect: &Effect| matches!(effect, Effect::Write { .. });
        if self.epoch_checkpoint_pending && effects.iter().any(writes) {
            self.epoch_checkpoint_pending = false;
            effects.push(log.epochs_effect());
        }
        let mut last = None;
        for effect in effects.drain(..) {
            let id = EffectId(self.next_id());
            match effect {
                Effect::Sync(_) => self.syncs.pushed = id,
                Effect::SyncDir => (self.syncs.pushed, self.last_dir_sync) = (id, id),
                _ => (self.changes.pushed, last) = (id, Some(id)),
            }
            if matches!(effect, Effect::Replace { .. }) {
                self.last_replace = id;
            }
            out.push(Output::Effect { id, effect });
        }
        let active = log.active_base();
        if active > self.active_base {
            // A roll syncs the old segment.
            self.roll_syncs.push_back((self.syncs.pushed, active));
        }
        self.active_base = active;
        last
    }

    /// Writes the leader epoch checkpoint with the next records.
    pub(super) fn defer_epoch_checkpoint(&mut self) {
        self.epoch_checkpoint_pending = true;
    }

    /// The log is written up to `end` once the change `last` is complete.
    pub(super) fn track_write(&mut self, last: EffectId, end: i64, bytes: usize) {
        self.unwritten_bytes += bytes;
        self.unwritten.push_back(Unwritten { last, end, bytes });
    }

    /// The log is synced up to `end` once the last pushed sync is complete.
    pub(super) fn track_sync(&mut self, end: i64) {
        self.sync_in_flight = Some((self.syncs.pushed, end));
    }

    pub(super) fn track_rollback(&mut self, last: Option<EffectId>) {
        self.rollback_in_flight = last;
    }

    /// Tracks the deletions among the effects that are about to be pushed.
    pub(super) fn track_deletions(&mut self, effects: &[Effect]) {
        let numbered = (self.next_id()..).map(EffectId).zip(effects);
        let deletions = numbered.filter(|(_, effect)| matches!(effect, Effect::Delete(_)));
        self.deleting
            .extend(deletions.map(|(id, effect)| (id, effect.clone())));
    }

    /// Whether retention has decided on a deletion that is not complete.
    pub(super) fn is_deleting(&self) -> bool {
        !self.deleting.is_empty()
    }

    pub(super) fn mark_unsynced_from(&mut self, offset: i64) {
        self.synced_end = self.synced_end.min(offset);
    }

    /// Completes changes. Returns the end offset of the appends and rolls among them, if any.
    pub(super) fn on_changed(
        &mut self,
        now: Instant,
        through: EffectId,
        log: &mut Log,
    ) -> Option<i64> {
        self.changes.completed = self.changes.completed.max(through);
        self.rollback_in_flight.take_if(|last| *last <= through);
        while self.deleting.pop_front_if(|it| it.0 <= through).is_some() {}
        let mut written = None;
        while let Some(first) = self.unwritten.pop_front_if(|it| it.last <= through) {
            written = Some(first.end);
            self.unwritten_bytes -= first.bytes;
        }
        let is_rolling = self.unwritten.front().map(|it| it.end) == written;
        log.written_until_roll(written?, is_rolling);
        // A segment roll may already have synced these records.
        if log.written_end() > self.synced_end {
            self.oldest_unsynced.get_or_insert(now);
        }
        written
    }

    /// Completes syncs. Returns whether any of them was for records.
    pub(super) fn on_synced(&mut self, now: Instant, through: EffectId, written_end: i64) -> bool {
        self.syncs.completed = self.syncs.completed.max(through);
        let group_commit = self.sync_in_flight.take_if(|(id, _)| *id <= through);
        let mut synced = group_commit.map(|(_, end)| end);
        while let Some((_, end)) = self.roll_syncs.pop_front_if(|(id, _)| *id <= through) {
            // Records not yet reported as written may still be rolled back.
            synced = synced.max(Some(end.min(written_end)));
        }
        if let Some(end) = synced {
            self.synced_end = self.synced_end.max(end);
            self.oldest_unsynced = (written_end > self.synced_end).then_some(now);
        }
        synced.is_some()
    }

    /// Forgets the writes and syncs in flight, so that their completions advance no offset.
    pub(super) fn abandon(&mut self) {
        self.unwritten.clear();
        self.unwritten_bytes = 0;
        self.sync_in_flight = None;
        self.roll_syncs.clear();
    }

    /// The driver has dropped all incomplete effects. Adds those that must be repeated to
    /// `effects`, and returns whether the leader epoch checkpoint is unwritten.
    pub(super) fn on_disk_full(&mut self, effects: &mut Vec<Effect>) -> bool {
        let dir_sync_pending = self.last_dir_sync > self.syncs.completed;
        let replace_pending = self.last_replace > self.changes.completed;
        self.abandon();
        self.syncs.completed = self.syncs.pushed;
        self.changes.completed = self.changes.pushed;
        // Reissue deletions, because they free space. Also reissue the directory sync, because
        // other files in the directory depend on it.
        let deletions = self.deleting.drain(..);
        effects.extend(deletions.flat_map(|(_, effect)| [effect, Effect::SyncDir]));
        self.track_deletions(effects);
        if dir_sync_pending && effects.is_empty() {
            effects.push(Effect::SyncDir);
        }
        core::mem::take(&mut self.epoch_checkpoint_pending) || replace_pending
    }

    /// Holds while the log is usable.
    pub(super) fn assert_invariants(&self, log: &Log) {
        // The synced offset may be below the log start offset and the high watermark: the first
        // batch of an empty follower may start below both.
        let offsets = [self.synced_end, log.written_end(), log.log_end()];
        assert!(
            offsets.is_sorted(),
            "expected synced <= written <= log end: {offsets:?}"
        );
        match self.unwritten.back() {
            Some(last) => assert!(last.end <= log.log_end(), "{last:?} is beyond the log end"),
            None => assert_eq!(self.unwritten_bytes, 0, "unwritten bytes without an append"),
        }
    }
}
