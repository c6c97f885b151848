//! Tells a client whether anything has interfered between two of its observations.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_wire::messages::ApiKey;

use super::Occurrence;
use crate::{
    event::{EventKind, NodeId},
    scenario::ProtocolEvent,
};

/// Data that a fault has held back arrives within this time after its end.
const SETTLE_TIME: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(crate) struct Disturbances {
    /// The nodes at the ends of each open connection.
    ends: BTreeMap<u64, Vec<NodeId>>,
    disconnects: BTreeMap<NodeId, u64>,
    /// The nodes whose share consumer is in a poll.
    pub(crate) polling: BTreeSet<NodeId>,
    /// The InitProducerId requests of each node to which no server has responded.
    unanswered_inits: BTreeMap<NodeId, u32>,
    /// A number that changes whenever a transaction coordinator loads its state.
    pub(crate) transaction_loads: u64,
    delaying_faults: u32,
    settled_at: u64,
}

impl Disturbances {
    pub(super) fn on_event(&mut self, node: NodeId, what: &EventKind) {
        match what {
            EventKind::Connected { connection } => {
                self.ends.entry(*connection).or_default().push(node)
            }
            EventKind::Ended { connection, .. } => {
                for end in self.ends.remove(connection).unwrap_or_default() {
                    *self.disconnects.entry(end).or_default() += 1;
                }
            }
            EventKind::Connecting(_) | EventKind::ProcessKilled | EventKind::PowerLost { .. } => {
                *self.disconnects.entry(node).or_default() += 1
            }
            _ => {}
        }
    }

    pub(super) fn on_message(&mut self, message: ProtocolEvent, ends: Occurrence) {
        match message {
            // Within a poll, this request can close the session with a broker that has none of the
            // member's partitions left. That releases its records.
            ProtocolEvent::Request(ApiKey::ShareAcknowledge) => {
                let is_polling = self.polling.contains(&ends.node);
                *self.disconnects.entry(ends.node).or_default() += u64::from(is_polling);
            }
            ProtocolEvent::Request(ApiKey::InitProducerId) => {
                *self.unanswered_inits.entry(ends.node).or_default() += 1;
            }
            ProtocolEvent::Response(ApiKey::InitProducerId) => _ = self.take_init(ends.peer),
            _ => {}
        }
    }

    /// Accounts for one of the node's unanswered InitProducerId requests, if it has any.
    pub(crate) fn take_init(&mut self, node: NodeId) -> bool {
        let count = self.unanswered_inits.entry(node).or_default();
        std::mem::replace(count, count.saturating_sub(1)) > 0
    }

    /// A number that changes whenever a connection or share session of `node` may have ended.
    pub(crate) fn disconnects(&self, node: NodeId) -> u64 {
        self.disconnects.get(&node).copied().unwrap_or(0)
    }

    pub(crate) fn begin_delay(&mut self) {
        self.delaying_faults += 1;
    }

    pub(crate) fn end_delay(&mut self, now: u64) {
        self.delaying_faults -= 1;
        self.settled_at = now + SETTLE_TIME.as_nanos() as u64;
    }

    /// Whether no fault can have delayed a message since this virtual time.
    pub(crate) fn is_calm_since(&self, time: u64) -> bool {
        self.delaying_faults == 0 && self.settled_at <= time
    }
}
