//! The leader epoch cache: the start offset of each epoch (KIP-101, KIP-279).
//!
//! Followers use it to find where their log diverges from the leader's, and consumers to detect
//! truncation. Entries increase strictly in both epoch and start offset.
//!
//! The cache is persisted in `leader-epoch-checkpoint`. Losing its last entries is harmless,
//! because recovery restores them from the batch headers. Entries beyond the log end are dropped
//! when the log is opened.

use alloc::vec::Vec;

/// A leader epoch and its start offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEntry {
    /// The leader epoch.
    pub epoch: i32,
    /// The offset of its first record.
    pub start_offset: i64,
}

/// The end offset of a leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndOffset {
    /// The largest known epoch at or below the requested one, or the requested epoch if it is below
    /// all known ones.
    pub epoch: i32,
    /// The start offset of the next epoch, or the log end offset.
    pub end_offset: i64,
}

/// The epochs of a log, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderEpochs {
    entries: Vec<EpochEntry>,
}

impl LeaderEpochs {
    /// Builds the cache by assigning `entries` in order, which drops non-monotonic ones.
    #[must_use]
    pub fn new(entries: impl IntoIterator<Item = EpochEntry>) -> Self {
        let mut epochs = Self::default();
        for entry in entries {
            epochs.assign(entry);
        }
        epochs
    }

    /// The entries, oldest first.
    #[must_use]
    pub fn entries(&self) -> &[EpochEntry] {
        &self.entries
    }

    /// The newest epoch.
    #[must_use]
    pub fn latest(&self) -> Option<EpochEntry> {
        self.entries.last().copied()
    }

    /// Records the start of an epoch. Removes conflicting entries: those with a larger epoch or
    /// with a start offset at or after the new one. Returns whether anything changed.
    pub fn assign(&mut self, entry: EpochEntry) -> bool {
        if !self.would_change(entry) {
            return false;
        }
        while self
            .latest()
            .is_some_and(|last| last.epoch > entry.epoch || last.start_offset >= entry.start_offset)
        {
            self.entries.pop();
        }
        // The epoch may already be the latest, if the removed epochs had no records.
        if self.latest().is_none_or(|last| last.epoch < entry.epoch) {
            self.entries.push(entry);
        }
        true
    }

    /// Whether [`Self::assign`] would change anything.
    #[must_use]
    pub fn would_change(&self, entry: EpochEntry) -> bool {
        let known =
            |last: EpochEntry| last.epoch == entry.epoch && last.start_offset <= entry.start_offset;
        entry.epoch >= 0 && entry.start_offset >= 0 && !self.latest().is_some_and(known)
    }

    /// The end offset of `epoch` (`OffsetsForLeaderEpoch`). `None` if `epoch` is negative or newer
    /// than all known epochs.
    #[must_use]
    pub fn end_offset_for(&self, epoch: i32, log_end: i64) -> Option<EndOffset> {
        if epoch < 0 {
            return None;
        }
        if self.latest()?.epoch == epoch {
            return Some(EndOffset {
                epoch,
                end_offset: log_end,
            });
        }
        let above = self.entries.partition_point(|entry| entry.epoch <= epoch);
        let end_offset = self.entries.get(above)?.start_offset;
        let floor = above
            .checked_sub(1)
            .map_or(epoch, |at| self.entries[at].epoch);
        Some(EndOffset {
            epoch: floor,
            end_offset,
        })
    }

    /// The epoch of the record at `offset`, if it is known.
    #[must_use]
    pub fn epoch_for_offset(&self, offset: i64) -> Option<i32> {
        let after = self
            .entries
            .partition_point(|entry| entry.start_offset <= offset);
        Some(self.entries[after.checked_sub(1)?].epoch)
    }

    /// Drops epochs that start at or after `end_offset`. Returns whether anything changed.
    pub fn truncate_from_end(&mut self, end_offset: i64) -> bool {
        let kept = self
            .entries
            .partition_point(|entry| entry.start_offset < end_offset);
        let changed = kept < self.entries.len();
        self.entries.truncate(kept);
        changed
    }

    /// Drops epochs that end at or before `start_offset`, and moves the start of the epoch that
    /// contains it up to that offset. Returns whether anything changed.
    pub fn truncate_from_start(&mut self, start_offset: i64) -> bool {
        let below = self
            .entries
            .partition_point(|entry| entry.start_offset <= start_offset);
        let Some(containing) = below.checked_sub(1) else {
            return false;
        };
        if containing == 0 && self.entries[0].start_offset == start_offset {
            return false;
        }
        self.entries.drain(..containing);
        self.entries[0].start_offset = start_offset;
        true
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn entry(epoch: i32, start_offset: i64) -> EpochEntry {
        EpochEntry {
            epoch,
            start_offset,
        }
    }

    fn sample() -> LeaderEpochs {
        LeaderEpochs::new([entry(2, 5), entry(4, 10), entry(7, 30)])
    }

    #[test]
    fn assigning_a_known_epoch_again_changes_nothing() {
        let mut epochs = sample();
        assert!(!epochs.assign(entry(7, 31)));
        assert!(!epochs.assign(entry(7, 30)));
        assert_eq!(epochs, sample());
    }

    #[test]
    fn assign_removes_conflicting_entries() {
        let mut epochs = sample();
        assert!(epochs.assign(entry(8, 10)));
        assert_eq!(epochs.entries(), [entry(2, 5), entry(8, 10)]);
        assert!(epochs.assign(entry(3, 40)));
        assert_eq!(epochs.entries(), [entry(2, 5), entry(3, 40)]);
        assert!(epochs.assign(entry(6, 50)));
        assert!(epochs.assign(entry(3, 50)), "epoch 6 has no records");
        assert_eq!(epochs.entries(), [entry(2, 5), entry(3, 40)]);
    }

    #[test]
    fn the_end_of_an_epoch_is_the_start_of_the_next() {
        let epochs = sample();
        assert_eq!(
            epochs.end_offset_for(7, 50),
            Some(EndOffset {
                epoch: 7,
                end_offset: 50
            })
        );
        assert_eq!(
            epochs.end_offset_for(5, 50),
            Some(EndOffset {
                epoch: 4,
                end_offset: 30
            })
        );
        assert_eq!(
            epochs.end_offset_for(2, 50),
            Some(EndOffset {
                epoch: 2,
                end_offset: 10
            })
        );
        assert_eq!(
            epochs.end_offset_for(1, 50),
            Some(EndOffset {
                epoch: 1,
                end_offset: 5
            })
        );
        assert_eq!(epochs.end_offset_for(8, 50), None);
        assert_eq!(LeaderEpochs::default().end_offset_for(0, 50), None);
    }

    #[test]
    fn offset_maps_to_the_last_epoch_that_starts_at_or_before_it() {
        let epochs = sample();
        for (offset, epoch) in [
            (4, None),
            (5, Some(2)),
            (9, Some(2)),
            (10, Some(4)),
            (99, Some(7)),
        ] {
            assert_eq!(epochs.epoch_for_offset(offset), epoch, "{offset}");
        }
    }

    #[test]
    fn truncation_keeps_the_epoch_at_the_new_boundary() {
        let mut epochs = sample();
        assert!(epochs.truncate_from_end(30));
        assert!(!epochs.truncate_from_end(30));
        assert_eq!(epochs.entries(), [entry(2, 5), entry(4, 10)]);
        assert!(epochs.truncate_from_start(12));
        assert!(!epochs.truncate_from_start(12));
        assert_eq!(epochs.entries(), vec![entry(4, 12)]);
        let mut epochs = sample();
        assert!(!epochs.truncate_from_start(3));
        assert!(!epochs.truncate_from_start(5));
        assert!(epochs.truncate_from_start(100));
        assert_eq!(epochs.entries(), [entry(7, 100)]);
    }
}
