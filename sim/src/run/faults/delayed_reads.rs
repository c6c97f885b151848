//! Delayed reads: each read is slow, and sees writes and truncations that happen while it is in
//! flight.

use std::time::Duration;

use super::{Harness, conditions::Condition};
use crate::{disk::DiskFaults, scenario::Fault};

const LATENCY: Duration = Duration::from_secs(1);

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    let faults = DiskFaults {
        reads_late: fault.with.latency.map_or(LATENCY, |latency| latency.0),
        ..DiskFaults::default()
    };
    Condition::Disk(harness.server(&fault.node).node().clone(), faults)
}
