//! Process pause, as by SIGSTOP or a hypervisor: its tasks stop running while time advances.

use super::{Harness, conditions::Condition};
use crate::scenario::Fault;

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    Condition::Paused(harness.node(&fault.node).clone())
}
