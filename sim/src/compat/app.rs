//! Deprecated names of `app`.

use crate::app::{CoverageMark, ProcessContext};

#[deprecated(note = "use `ProcessContext`")]
#[doc(hidden)]
pub type Place = ProcessContext;

#[deprecated(note = "use `CoverageMark`")]
#[doc(hidden)]
pub type Mark = CoverageMark;

impl ProcessContext {
    #[deprecated(note = "use `is_draining`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_settling(&self) -> bool {
        self.is_draining()
    }

    #[deprecated(note = "use `should_stop`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.should_stop()
    }
}
