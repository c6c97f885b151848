//! I/O errors: reads, writes or syncs fail. A failed write may be partly applied. A failed sync
//! loses some unsynced data, and no later sync restores it.

use super::{Harness, conditions::Condition};
use crate::{
    disk::DiskFaults,
    scenario::{Fault, FaultKind},
};

const PER_10000: u32 = 1_000;

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    let rate = fault.with.per_10000.unwrap_or(PER_10000);
    let mut faults = DiskFaults::default();
    match fault.fault {
        FaultKind::ReadErrors => faults.read_errors = rate,
        FaultKind::WriteErrors => faults.write_errors = rate,
        _ => faults.sync_errors = rate,
    }
    Condition::Disk(harness.server(&fault.node).node().clone(), faults)
}
