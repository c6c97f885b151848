//! Full disk: little or no space is free until the fault ends or files are deleted.

use super::{Harness, conditions::Condition};
use crate::{disk::DiskFaults, scenario::Fault};

const FREE_BYTES: u64 = 20_000;

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    let node = harness.server(&fault.node).node().clone();
    let free = fault.with.free_bytes.unwrap_or(FREE_BYTES);
    let faults = DiskFaults {
        limit_bytes: Some(node.disk().used_bytes() + free),
        ..DiskFaults::default()
    };
    Condition::Disk(node, faults)
}
