//! Decides whether a process may take the id of a broker whose session is live.
//!
//! Kafka makes it wait until the session expires, which delays the recovery from a power loss. A
//! copy of a broker's machine has its directory ids and its configuration, so those prove nothing.
//! Only one process can listen at an address, however. A broker that has checked that its
//! advertised address leads to itself says so in a tagged field, which Kafka's controllers ignore.
//!
//! | the registered broker | the new process | result |
//! | --- | --- | --- |
//! | has no live session, or has given it up | any | registers |
//! | is active, and its heartbeat connection is open | any | rejected |
//! | is fenced, shutting down or disconnected | listens at the registered address, or is the only controller | registers |
//! | is fenced, shutting down or disconnected | any other | rejected |

use bytes::Bytes;
use ottla_wire::{RawTaggedField, messages::BrokerRegistrationRequest};

use crate::metadata::BrokerRegistration;

/// The field's tag, far from the tags that Kafka assigns.
const SUCCESSION_TAG: u32 = 0x6f77;

/// Why no earlier process of a broker can be running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Succession<'a> {
    /// This process listens at the advertised address of the named listener.
    ListensAt(&'a str),
    /// This process is the only voter, so it registers with itself.
    OnlyController,
}

impl Succession<'_> {
    /// The tagged field for BrokerRegistration.
    #[must_use]
    pub fn field(self) -> RawTaggedField {
        RawTaggedField {
            tag: SUCCESSION_TAG,
            data: match self {
                Self::ListensAt(listener) => Bytes::copy_from_slice(listener.as_bytes()),
                Self::OnlyController => Bytes::new(),
            },
        }
    }
}

/// Whether the sender of `request` has replaced the process of `registered`.
pub(super) fn is_successor(
    controller_id: i32,
    registered: &BrokerRegistration,
    request: &BrokerRegistrationRequest,
) -> bool {
    let mut fields = request.unknown_tagged_fields.iter();
    match fields.find(|field| field.tag == SUCCESSION_TAG) {
        None => false,
        Some(field) if field.data.is_empty() => request.broker_id == controller_id,
        Some(field) => request.listeners.iter().any(|new| {
            let old = registered.endpoint(&new.name);
            new.name.as_bytes() == &field.data[..]
                && old.is_some_and(|old| old.host == new.host && old.port == new.port)
        }),
    }
}
