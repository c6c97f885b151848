//! The requests that change the tiered storage ledger, and those that must follow such a change.

use alloc::vec;

use ottla_wire::messages::AlterPartitionRequest;

use super::Request;
use crate::log::remote::{
    changes::{self, Change},
    ledger::Ledger,
};

impl Request {
    /// The request with which node `sender` asks for these changes.
    #[doc(hidden)]
    #[must_use]
    pub fn for_ledger(sender: i32, changes: &[Change]) -> Self {
        Self::AlterPartition {
            request: AlterPartitionRequest {
                broker_id: sender,
                unknown_tagged_fields: vec![changes::field(changes)],
                ..Default::default()
            },
            with_epochs: true,
        }
    }

    /// Prepares a request for the local controller, whose files `disk` identifies. Returns the
    /// request that the controller must get first.
    ///
    /// A copy is marked before it records anything, before its brokers start, and before a
    /// take-over is requested from it, which the mark would cancel.
    #[doc(hidden)]
    #[must_use]
    pub fn guard(&mut self, ledger: Ledger<'_>, disk: Option<&Change>) -> Option<Self> {
        match (self, disk) {
            (Self::AlterPartition { request, .. }, _) => {
                changes::guard(&mut request.unknown_tagged_fields, disk);
                None
            }
            (
                Self::TakeIn(_) | Self::AlterConfigs(_) | Self::IncrementalAlterConfigs(_),
                Some(disk @ Change::Disk(node, ..)),
            ) if ledger.reveals_copy(disk) => {
                Some(Self::for_ledger(*node, core::slice::from_ref(disk)))
            }
            _ => None,
        }
    }
}
