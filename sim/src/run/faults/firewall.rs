//! Firewall: new connections are refused, or dropped until they time out. Established connections
//! are not affected.

use super::{Harness, conditions::Condition};
use crate::{
    net::{ConnectPolicy, LinkState},
    scenario::{Fault, FaultKind},
};

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    // Clients accept no connections, so block their outbound connections instead.
    let node = harness.node(&fault.node).id();
    let links = match harness.is_broker(&fault.node) {
        true => harness.links_to(node),
        false => harness.links_from(node),
    };
    let connects = match fault.fault {
        FaultKind::DropConnects => ConnectPolicy::Dropped,
        _ => ConnectPolicy::Refused,
    };
    let state = LinkState {
        connects,
        ..LinkState::default()
    };
    Condition::Links(links, state)
}
