//! Rejects the registration of a broker with a skewed clock.
//!
//! A leader rejects records more than an hour ahead of its clock
//! (`message.timestamp.after.max.ms`), and applies retention by that clock. A broker whose clock is
//! that far off is therefore not registered. The controller's own clock may be the wrong one, and
//! it must not lock out every broker after a power loss. Brokers therefore send their time with
//! each registration and heartbeat. A broker is rejected only if fewer nodes agree with it than
//! with the controller.
//!
//! The time is an Ottla-specific tagged field. Apache Kafka ignores it and never sends it, so Kafka
//! brokers pass the check.

use bytes::Bytes;
use ottla_wire::{ErrorCode, RawTaggedField};

use super::RequestError;
use crate::{limits::CLOCK_SKEW_MAX, time::Timestamp};

/// The field's tag, far from the tags that Kafka assigns.
const CLOCK_TAG: u32 = 0x6f74;

/// The error for a broker with a skewed clock.
pub(super) const WRONG_CLOCK: RequestError = RequestError {
    code: ErrorCode::InvalidTimestamp,
    message: "The clock of this node is wrong: it differs by more than an hour from those of the controller and of the other brokers.",
};

/// The tagged field that carries the sender's wall-clock time in a registration or heartbeat.
#[must_use]
pub fn clock_field(time: Timestamp) -> RawTaggedField {
    RawTaggedField {
        tag: CLOCK_TAG,
        data: Bytes::copy_from_slice(&time.0.to_be_bytes()),
    }
}

/// How many milliseconds the sender's clock is ahead of this controller's, if the request has the
/// field.
pub(super) fn ahead(fields: &[RawTaggedField], now: Timestamp) -> Option<i64> {
    let field = fields.iter().find(|field| field.tag == CLOCK_TAG)?;
    let time = i64::from_be_bytes(*field.data.first_chunk()?);
    Some(time.saturating_sub(now.0))
}

/// Whether a clock that is `ahead` of the controller's is outvoted, given the skews of the other
/// unfenced brokers.
pub(super) fn is_wrong(ahead: i64, others: impl Iterator<Item = i64>) -> bool {
    let agree = |a: i64, b: i64| a.abs_diff(b) <= CLOCK_SKEW_MAX.as_millis() as u64;
    // The controller and the broker each count for their own clock.
    let (mut with_controller, mut with_broker) = (1, 1);
    for other in others {
        with_controller += u32::from(agree(other, 0));
        with_broker += u32::from(agree(other, ahead));
    }
    !agree(ahead, 0) && with_controller > with_broker
}
