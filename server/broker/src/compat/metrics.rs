//! Deprecated names in [`crate::metrics`].

use crate::{dispatch::SERVED, metrics::Metrics};

impl Metrics {
    #[deprecated(note = "use `for_apis`")]
    #[doc(hidden)]
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::for_apis(SERVED)
    }
}
