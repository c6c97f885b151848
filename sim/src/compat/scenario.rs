//! Deprecated names of `scenario`.

use crate::scenario::{Scenario, Span, Workload};

impl Scenario {
    #[deprecated(note = "use `generate`")]
    #[doc(hidden)]
    #[must_use]
    pub fn drawn(seed: u64) -> Self {
        Self::generate(seed)
    }

    #[deprecated(note = "use `generate_cluster`")]
    #[doc(hidden)]
    #[must_use]
    pub fn drawn_cluster(seed: u64) -> Self {
        Self::generate_cluster(seed)
    }

    #[deprecated(note = "use `with_generated_faults`")]
    #[doc(hidden)]
    #[must_use]
    pub fn with_drawn_faults(&self, seed: u64) -> Self {
        self.with_generated_faults(seed)
    }

    #[deprecated(note = "use `is_fault_free`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_calm(&self) -> bool {
        self.is_fault_free()
    }
}

impl Workload {
    #[deprecated(note = "use `empty`")]
    #[doc(hidden)]
    #[must_use]
    pub fn nobody(duration: Span) -> Self {
        Self::empty(duration)
    }
}
