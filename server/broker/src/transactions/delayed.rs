//! Rejects version 1 requests that were delayed in the network, by the rules of
//! [`ottla_core::transaction::delayed`].

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::PoisonError,
};

use ottla_core::{
    partition::ProducerIdAndEpoch,
    time::Instant,
    transaction::delayed::{Arrival, Verdict},
};
use ottla_io::Io;
use ottla_wire::ErrorCode;

use crate::{broker::Broker, context::RequestContext, storage::TopicPartition};

/// A version 1 request. `id` is its transactional id, for which the caller is authorized.
/// `returned` is when its coordinator returned to this broker.
#[derive(Clone, Copy)]
pub(crate) enum Step<'a> {
    Add {
        id: &'a str,
    },
    End {
        id: &'a str,
        returned: Option<Instant>,
    },
    CommitOffsets {
        id: &'a str,
        group: &'a str,
        returned: Option<Instant>,
    },
    Produce {
        id: &'a str,
        to: &'a TopicPartition,
    },
    /// A coordinator uses several connections at once, so it numbers its attempts.
    Marker {
        coordinator_epoch: i32,
        attempt: u64,
        to: &'a TopicPartition,
    },
}

impl Step<'_> {
    pub(super) fn destination(self) -> u64 {
        match self {
            Self::Add { id } | Self::End { id, .. } => hash((0, id)),
            Self::CommitOffsets { id, group, .. } => hash((1, id, group)),
            Self::Produce { id, to } => hash((2, id, &to.topic, to.partition)),
            Self::Marker {
                coordinator_epoch,
                to,
                ..
            } => hash((3, coordinator_epoch, &to.topic, to.partition)),
        }
    }
}

/// The connection that a producer last used for the destination of `step`.
pub(super) fn last_connection<I: Io>(
    broker: &Broker<I>,
    producer: ProducerIdAndEpoch,
    step: Step<'_>,
) -> Option<u64> {
    let last = broker.last_transaction_requests.lock();
    last.unwrap_or_else(PoisonError::into_inner)
        .order((producer, step.destination()))
}

/// Checks that a request is not one of an earlier transaction.
pub(crate) fn check<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    producer: ProducerIdAndEpoch,
    step: Step<'_>,
) -> Result<(), ErrorCode> {
    let connection = context.connection.id;
    let (order, returned) = match step {
        // An unconfirmed one adds no records, so it need not wait for a retry.
        Step::Add { .. } => (connection, None),
        Step::End { returned, .. } | Step::CommitOffsets { returned, .. } => (connection, returned),
        // Sequence numbers reveal a retry that another leader has appended.
        Step::Produce { .. } => (connection, None),
        Step::Marker { attempt, .. } => (attempt, None),
    };
    let last = broker.last_transaction_requests.lock();
    let mut last = last.unwrap_or_else(PoisonError::into_inner);
    let arrival = Arrival {
        order,
        connected: context.connection.since,
        at: broker.io.now().monotonic,
    };
    match last.admit((producer, step.destination()), arrival, returned) {
        Verdict::Current => Ok(()),
        Verdict::Unconfirmed => Err(ErrorCode::CoordinatorNotAvailable),
        Verdict::Stale => {
            tracing::debug!(api = %context.api_key, ?producer, "rejected a delayed transactional request");
            Err(ErrorCode::NetworkException)
        }
    }
}

/// Whether a response with this code must close its connection instead.
pub(crate) fn is_stale(error_code: i16) -> bool {
    error_code == ErrorCode::NetworkException as i16
}

pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
