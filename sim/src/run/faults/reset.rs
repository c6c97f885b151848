//! Connection resets: every connection of a node is reset, and data in flight is lost.

use super::Harness;
use crate::{effects, scenario::Fault};

impl Harness {
    pub(super) fn reset(&self, fault: &Fault) {
        let node = self.node(&fault.node).id();
        let network = self.world().network();
        let others = self.others(node).into_iter();
        let count: usize = others.map(|other| network.reset_between(node, other)).sum();
        effects::add("connection", count as u64);
        self.record_fault(fault, &format!("of {count} connections"));
    }
}
