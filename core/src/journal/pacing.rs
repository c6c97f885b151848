//! Spreads the segment syncs that free one half of the journal over the filling of the other.
//!
//! If all began at once, the journal's writes would wait for the device. The last is due half-way
//! through the lap, which leaves it the other half. A partition whose turn has not come has started
//! nothing, so its roll never waits for the sync of another partition.

use alloc::{collections::VecDeque, vec::Vec};

use super::PartitionId;
use crate::limits::JOURNAL_FLUSHES_MAX;

/// The partitions that need the previous lap.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// Those whose sync is not due yet.
    waiting: VecDeque<PartitionId>,
    /// Those whose sync is due or running.
    due: Vec<PartitionId>,
    total: usize,
}

impl Pacing {
    /// `pinned` has the partitions that need the previous lap.
    pub(super) fn new(pinned: impl Iterator<Item = PartitionId>) -> Self {
        let waiting = VecDeque::from_iter(pinned);
        Self {
            total: waiting.len(),
            waiting,
            due: Vec::new(),
        }
    }

    /// Returns the partitions whose turn has come when the lap has used `used` of `usable`.
    pub(super) fn advance(
        &mut self,
        (used, usable): (usize, usize),
        needs_sync: impl Fn(PartitionId) -> bool,
    ) -> &[PartitionId] {
        let left = usable.saturating_sub(2 * used) as u64;
        let kept = (self.total as u64 * left / usable.max(1) as u64) as usize;
        let known = self.due.len();
        while self.waiting.len() > kept && self.due.len() < JOURNAL_FLUSHES_MAX {
            (self.due).extend(self.waiting.pop_front().filter(|it| needs_sync(*it)));
        }
        &self.due[known..]
    }

    /// Reports that a partition no longer needs the previous lap.
    pub(super) fn on_freed(&mut self, partition: PartitionId) {
        self.due.retain(|it| *it != partition);
    }

    pub(super) fn is_due(&self, partition: PartitionId) -> bool {
        self.due.contains(&partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_become_due_evenly_over_the_first_half_of_a_lap() {
        let (mut pacing, mut all) = (Pacing::new(0..1_000), Vec::new());
        for used in (0..=8_000).step_by(40) {
            let due = pacing.advance((used, 8_000), |_| true).to_vec();
            assert!((0..1_000).all(|it| pacing.is_due(it) == due.contains(&it)));
            due.iter().for_each(|it| pacing.on_freed(*it));
            all.extend(due);
            assert_eq!(all, Vec::from_iter(0..(used as u64 / 4).min(1_000)));
        }
    }

    #[test]
    fn late_partitions_wait_for_a_free_turn_and_synced_ones_take_none() {
        let (mut pacing, is_odd) = (Pacing::new(0..1_000), |it| it % 2 == 1);
        assert_eq!(pacing.advance((1, 1), is_odd).len(), JOURNAL_FLUSHES_MAX);
        assert!(pacing.advance((1, 1), is_odd).is_empty());
        pacing.on_freed(3);
        assert_eq!(
            pacing.advance((1, 1), is_odd),
            [2 * JOURNAL_FLUSHES_MAX as u64 + 1]
        );
    }
}
