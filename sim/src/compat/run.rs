//! Deprecated names of `run`.

use crate::{
    run::{Harness, TraceEntry},
    scenario::Fault,
};

#[deprecated(note = "use `Harness`")]
#[doc(hidden)]
pub type Stage = Harness;

#[deprecated(note = "use `TraceEntry`")]
#[doc(hidden)]
pub type Traced = TraceEntry;

impl Harness {
    #[deprecated(note = "use `inject_fault`")]
    #[doc(hidden)]
    pub async fn befall(&self, fault: Fault) {
        self.inject_fault(fault).await;
    }
}
