//! Internal invariants of [`Controller`], asserted after every successful step when debug
//! assertions are on.

use super::{Controller, Role};

impl Controller {
    pub(super) fn assert_invariants(&self) {
        match self.role {
            // A standby's offsets are not compared: control records advance the committed offset
            // without being replayed.
            Role::Standby => assert!(
                self.in_flight.is_empty(),
                "a standby controller has {} uncommitted appends",
                self.in_flight.len()
            ),
            Role::Active { .. } => self.assert_appends_cover_uncommitted_offsets(),
        }
    }

    fn assert_appends_cover_uncommitted_offsets(&self) {
        let (committed, next_offset) = (self.committed, self.next_offset);
        assert!(
            committed < next_offset,
            "committed offset {committed} is not below next offset {next_offset}"
        );
        let (Some(first), Some(last)) = (self.in_flight.front(), self.in_flight.back()) else {
            assert!(
                committed + 1 == next_offset,
                "no append is in flight, but the committed offset is {committed} and the next \
                 offset is {next_offset}"
            );
            return;
        };
        let (first, last) = (first.last_offset, last.last_offset);
        assert!(
            committed < first && first <= last && last + 1 == next_offset,
            "the appends in flight end at offsets {first} to {last}, but the committed offset is \
             {committed} and the next offset is {next_offset}"
        );
    }
}
