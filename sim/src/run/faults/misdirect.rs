//! Misdirected write: the next write overwrites other data and is missing at its intended position.

use super::Harness;
use crate::{effects, scenario::Fault};

const FILES: &str = ".log";

impl Harness {
    pub(super) fn misdirect(&self, fault: &Fault) {
        let files = fault.with.files.as_deref().unwrap_or(FILES);
        self.record_fault(fault, "armed for the next write");
        let (disk, kind) = (self.server(&fault.node).node().disk().clone(), fault.fault);
        disk.misdirect_next(files);
        let before = disk.hits(kind);
        effects::add_later("write", move || (disk.hits(kind) > before).into());
    }
}
