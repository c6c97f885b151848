//! Half-open connections: a node silently drops all of its connections. The peers notice only when
//! they send and receive a reset.

use super::Harness;
use crate::{effects, scenario::Fault};

impl Harness {
    pub(super) fn half_open(&self, fault: &Fault) {
        let count = self.world().network().sever(self.node(&fault.node).id());
        effects::add("connection", count as u64);
        self.record_fault(fault, &format!("on {count} connections"));
    }
}
