//! Stalled disk: syncs, and reads that miss the page cache, block until the fault ends.

use super::{Harness, conditions::Condition};
use crate::{disk::DiskFaults, scenario::Fault};

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    let faults = DiskFaults {
        stalled: true,
        ..DiskFaults::default()
    };
    Condition::Disk(harness.server(&fault.node).node().clone(), faults)
}
