//! Slow disk: the latency of every operation is multiplied.

use super::{Harness, conditions::Condition};
use crate::{disk::DiskFaults, scenario::Fault};

const SLOWDOWN: u32 = 60;

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    let faults = DiskFaults {
        slow: fault.with.times.unwrap_or(SLOWDOWN),
        ..DiskFaults::default()
    };
    Condition::Disk(harness.server(&fault.node).node().clone(), faults)
}
