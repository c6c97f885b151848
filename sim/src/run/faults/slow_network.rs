//! Slow network: adds constant or random latency to all traffic to and from a node.

use ottla_faults::defaults::LATENCY;

use super::{Harness, conditions::Condition};
use crate::{
    net::{Delay, LinkState},
    scenario::Fault,
};

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    let latency = fault.with.latency.unwrap_or(LATENCY).0;
    let delay = Delay {
        mean_micros: u64::try_from(latency.as_micros()).unwrap_or(u64::MAX),
        spread: fault.with.spread.unwrap_or_default(),
    };
    let state = LinkState {
        delay,
        ..LinkState::default()
    };
    Condition::Links(harness.links_of(&fault.node), state)
}
