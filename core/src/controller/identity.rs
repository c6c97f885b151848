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
//! | has sent a later request | is its predecessor, whose request was delayed | rejected |
//! | is fenced, shutting down or disconnected | listens at the registered address, or is the only controller | registers |
//! | is fenced, shutting down or disconnected | any other | rejected |

use bytes::Bytes;
use ottla_wire::{RawTaggedField, messages::BrokerRegistrationRequest};

use crate::{metadata::BrokerRegistration, time::Duration};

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

/// Whether a request was sent before the registered broker's last one, which arrived `silence` ago.
/// Each one's timestamp was this many milliseconds ahead on arrival. A successor whose clock was
/// set back waits for the session to expire.
pub(super) fn is_delayed(ahead: Option<i64>, last_ahead: Option<i64>, silence: Duration) -> bool {
    ahead
        .zip(last_ahead)
        .is_some_and(|(ahead, last)| ahead.saturating_add(silence.as_millis() as i64) < last)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn request_is_delayed_if_it_was_sent_first_whatever_the_skew(
            (sent, last_sent, skew) in (0..99_i64, 0..99_i64, -999..999_i64),
            (last_arrived, silence) in (99..200_i64, 0..99_u8),
        ) {
            let ahead = Some(sent + skew - last_arrived - i64::from(silence));
            let silence = Duration::from_millis(silence.into());
            let last_ahead = Some(last_sent + skew - last_arrived);
            prop_assert_eq!(is_delayed(ahead, last_ahead, silence), sent < last_sent);
            prop_assert!(!is_delayed(ahead, None, silence));
        }
    }
}
