//! Wall clock faults: a temporary skew, a temporary drift, or a permanent jump. The monotonic clock
//! is not affected.

use ottla_faults::defaults::AHEAD_MS;

use super::{Harness, conditions::Condition};
use crate::{
    effects,
    scenario::{Fault, FaultKind},
    wall::{Drift, WallError},
};

const PPM: i64 = 1_000;

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    let mut error = WallError::default();
    match fault.fault {
        FaultKind::ClockDrift => error.drifts.push(Drift {
            ppm: fault.with.ppm.unwrap_or(PPM),
            since: harness.world().clock().now(),
        }),
        _ => error.skew_ms = fault.with.ahead_ms.unwrap_or(AHEAD_MS),
    }
    Condition::Clock(harness.node(&fault.node).clone(), error)
}

impl Harness {
    pub(super) fn jump(&self, fault: &Fault) {
        effects::add("clock", 1);
        let ahead = fault.with.ahead_ms.unwrap_or(AHEAD_MS);
        self.node(&fault.node).wall().jump(ahead);
        self.record_fault(fault, &format!("by {ahead} ms"));
    }
}
