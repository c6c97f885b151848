//! Slow disk: the latency of every operation is multiplied.

use ottla_faults::defaults::SLOWDOWN;

use super::{Harness, conditions::Condition};
use crate::{disk::DiskFaults, scenario::Fault};

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    let faults = DiskFaults {
        slow: fault.with.times.unwrap_or(SLOWDOWN),
        ..DiskFaults::default()
    };
    Condition::Disk(harness.server(&fault.node).node().clone(), faults)
}
