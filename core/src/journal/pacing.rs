//! Spreads the segment syncs that free one half of the journal over the filling of the other.
//!
//! A partition acknowledges nothing while its segment is synced. If all began at once, each would
//! wait for the others. The last is due half-way through the lap, which leaves it the other half.

use alloc::collections::VecDeque;

use super::PartitionId;

/// The partitions whose sync is not due yet.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// In ascending order.
    waiting: VecDeque<PartitionId>,
    total: usize,
}

impl Pacing {
    /// `pinned` has the partitions that need the previous lap, in ascending order.
    pub(super) fn new(pinned: impl Iterator<Item = PartitionId>) -> Self {
        let waiting = VecDeque::from_iter(pinned);
        let total = waiting.len();
        Self { waiting, total }
    }

    /// Adds to `due` the partitions whose turn has come when the lap has used `used` of `usable`.
    pub(super) fn advance(
        &mut self,
        (used, usable): (usize, usize),
        due: &mut impl Extend<PartitionId>,
    ) {
        if self.waiting.is_empty() {
            return;
        }
        let left = usable.saturating_sub(2 * used) as u64;
        let kept = self.total as u64 * left / usable.max(1) as u64;
        let count = self.waiting.len().saturating_sub(kept as usize);
        due.extend(self.waiting.drain(..count));
    }

    pub(super) fn is_due(&self, partition: PartitionId) -> bool {
        self.waiting.front().is_none_or(|next| partition < *next)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn partitions_become_due_evenly_over_the_first_half_of_a_lap() {
        let (mut pacing, mut due) = (Pacing::new(0..1_000), Vec::new());
        for used in (0..=8_000).step_by(40) {
            pacing.advance((used, 8_000), &mut due);
            let count = (used as u64 / 4).min(1_000);
            assert_eq!(due, Vec::from_iter(0..count));
            assert!((0..1_000).all(|it| pacing.is_due(it) == (it < count)));
        }
    }
}
