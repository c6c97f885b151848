//! Bit rot: bits flip in data that is already durable.

use super::Harness;
use crate::{effects, scenario::Fault};

/// Log segments by default, because consumers would see their corruption.
const FILES: &str = ".log";

impl Harness {
    pub(super) fn rot(&self, fault: &Fault) {
        let files = fault.with.files.as_deref().unwrap_or(FILES);
        let flipped = self
            .server(&fault.node)
            .node()
            .disk()
            .rot(files, fault.with.bits.unwrap_or(1));
        for (path, bit) in flipped {
            let what = format!("bit {bit} of {path} has flipped");
            self.record_fault(fault, &format!("of bit {bit} of {path}"));
            effects::add("bit", 1);
            self.record_possible_loss(what);
        }
    }
}
