//! What holds between any two calls of a [`Journal`].

use super::{Journal, State, half};

impl Journal {
    /// This visits every partition, so it runs once for each frame.
    pub(super) fn assert_invariants(&self) {
        let (mut pins, mut unrestored) = ([0; 2], 0);
        for state in self.partitions.values() {
            unrestored += usize::from(matches!(state, State::Unrestored | State::Lost));
            let (State::Active(active) | State::Releasing(active)) = state else {
                continue;
            };
            if let Some(lap) = active.pinned {
                assert!(self.ring.lap <= lap + 1, "a needed lap is overwritten");
                pins[half(lap)] += 1;
            } else {
                assert_eq!(active.unsynced, None, "entries are not pinned");
            }
        }
        assert_eq!((pins, unrestored), (self.pins, self.unrestored));
    }
}
