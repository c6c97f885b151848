//! Internal invariants of [`Controller`], asserted after every successful step when debug
//! assertions are on.

use super::{Controller, Role};

impl Controller {
    pub(super) fn assert_invariants(&self) {
        match self.role {
            // A standby's offsets are not compared: control records advance the committed offset
            // without being replayed.
            Role::Standby => assert!(
                !self.writer.has_uncommitted(),
                "a standby controller has uncommitted appends"
            ),
            Role::Active { .. } => self.writer.assert_appends_cover_uncommitted_offsets(),
        }
    }
}
