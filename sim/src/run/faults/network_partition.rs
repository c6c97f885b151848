//! Network partitions: block a node's inbound traffic, outbound traffic or both, for all peers or
//! some. Data is delayed until the partition heals.

use super::{Harness, conditions::Condition};
use crate::{
    event::NodeId,
    net::LinkState,
    scenario::{Fault, FaultKind},
};

pub(super) fn condition(harness: &Harness, fault: &Fault) -> Condition {
    let node = harness.node(&fault.node).id();
    let mut links = Vec::new();
    if fault.fault != FaultKind::CutFrom {
        links.extend(harness.links_to(node));
    }
    if fault.fault != FaultKind::CutTo {
        links.extend(harness.links_from(node));
    }
    if !fault.with.peers.is_empty() {
        let peers = fault.with.peers.iter().map(|name| harness.node(name).id());
        let peers: Vec<NodeId> = peers.collect();
        links.retain(|link| peers.contains(&link.from) || peers.contains(&link.to));
    }
    let cut = LinkState {
        cut: true,
        ..LinkState::default()
    };
    Condition::Links(links, cut)
}
