//! Bandwidth limit: TCP windows fill up and senders block.

use ottla_faults::defaults::BYTES_PER_SECOND;

use super::{Harness, conditions::Condition};
use crate::{net::LinkState, scenario::Fault};

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    let state = LinkState {
        bytes_per_second: fault.with.bytes_per_second.or(Some(BYTES_PER_SECOND)),
        ..LinkState::default()
    };
    Condition::Links(harness.links_of(&fault.node), state)
}
