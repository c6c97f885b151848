//! Verification of transactional writes with their coordinator (KIP-890).
//!
//! A write that starts a transaction on a partition waits until the coordinator confirms that the
//! partition belongs to that transaction. Otherwise no marker would ever end it. Only that
//! producer's writes wait, and they keep their order.
//!
//! | the producer's queue | input | result |
//! | --- | --- | --- |
//! | empty | a write | it waits, and a verification starts |
//! | waiting | a write | it waits |
//! | waiting | a marker that may end the verified transaction | the response will be void |
//! | waiting | a confirmation that is void | the verification starts again; in version 1 it only selects the error |
//! | waiting | any other response | the writes with that claim proceed or fail, and a verification starts for the next |

use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};

use bytes::Bytes;
use ottla_wire::{
    ErrorCode, Str,
    records::{BatchBuilder, ControlRecord},
    transaction::EndTxnMarker,
};
use serde::{Deserialize, Serialize};

use super::Ticket;
use crate::time::Timestamp;

/// One incarnation of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProducerIdAndEpoch {
    /// The producer id.
    pub id: i64,
    /// A higher epoch fences the lower ones.
    pub epoch: i16,
}

/// The end of a transaction on one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The producer, with the epoch that the marker sets.
    pub producer: ProducerIdAndEpoch,
    /// False for an abort.
    pub commit: bool,
    /// The leader epoch of the coordinator's partition.
    pub coordinator_epoch: i32,
    /// Whether the epoch is higher than the transaction's, as in `transaction.version` 2.
    pub bumps_epoch: bool,
}

impl Marker {
    pub(super) fn batch(&self, now: Timestamp) -> Bytes {
        let end = EndTxnMarker {
            coordinator_epoch: self.coordinator_epoch,
        };
        let record = if self.commit {
            ControlRecord::Commit(end)
        } else {
            ControlRecord::Abort(end)
        };
        let mut batch = BatchBuilder::new()
            .producer(self.producer.id, self.producer.epoch, -1)
            .transactional(true);
        // This fails only for a batch that has records. The log would reject the empty result.
        let _ = batch.push_control(now.0, &record);
        batch.build()
    }
}

/// The transaction that a write claims to be part of.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    /// The producer's `transactional.id`.
    pub transactional_id: Str,
    /// The producer of the write.
    pub producer: ProducerIdAndEpoch,
    /// Whether the coordinator adds the partition to the transaction, as in `transaction.version`
    /// 2. Otherwise the producer must have added it.
    pub adds_partition: bool,
}

/// A claim for the driver to send to the coordinator. The driver must report a result, also after a
/// timeout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// The first write that waits for it.
    ticket: Ticket,
    /// What the coordinator must confirm.
    pub claim: Claim,
    /// Whether a marker has voided a confirmation of these writes.
    #[serde(skip)]
    is_repeated: bool,
}

impl Verification {
    /// The result to report for the coordinator's response. After a marker, a confirmation in
    /// version 1 may be for the next transaction, so the producer must send its writes again.
    ///
    /// # Errors
    /// If the writes must not be appended.
    #[doc(hidden)]
    pub fn result(&self, response: Result<(), VerificationError>) -> Result<(), VerificationError> {
        match self.is_repeated && !self.claim.adds_partition {
            true => response.and(Err(VerificationError::Unavailable)),
            false => response,
        }
    }
}

/// Why a claim was not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum VerificationError {
    /// The coordinator has another epoch.
    #[error("the producer was fenced, or its transaction has ended")]
    Fenced,
    /// The coordinator has another producer id, or none.
    #[error("the producer id does not belong to the transactional id")]
    UnknownProducer,
    /// The transaction does not have the partition, and cannot get it.
    #[error("the partition was not added to the transaction")]
    NotAdded,
    /// The previous transaction is still completing.
    #[error("the producer's previous transaction is still completing")]
    Concurrent,
    /// There was no response, or the coordinator is moving or loading.
    #[error("the transaction coordinator cannot verify the partition now")]
    Unavailable,
}

impl VerificationError {
    /// Interprets a partition's code in an AddPartitionsToTxn response.
    ///
    /// # Errors
    /// Unless the code is NONE.
    pub fn check(code: ErrorCode) -> Result<(), Self> {
        Err(match code {
            ErrorCode::None => return Ok(()),
            ErrorCode::ProducerFenced | ErrorCode::InvalidProducerEpoch => Self::Fenced,
            ErrorCode::InvalidProducerIdMapping | ErrorCode::InvalidRequest => {
                Self::UnknownProducer
            }
            ErrorCode::ConcurrentTransactions => Self::Concurrent,
            ErrorCode::TransactionAbortable
            | ErrorCode::InvalidTxnState
            | ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::UnknownServerError => Self::NotAdded,
            _ => Self::Unavailable,
        })
    }

    /// The code in the latest Produce version. Every client retries NOT_ENOUGH_REPLICAS
    /// (KAFKA-15459).
    #[must_use]
    pub fn code(self) -> ErrorCode {
        match self {
            Self::Fenced => ErrorCode::InvalidProducerEpoch,
            Self::UnknownProducer => ErrorCode::InvalidProducerIdMapping,
            Self::NotAdded => ErrorCode::TransactionAbortable,
            Self::Concurrent => ErrorCode::ConcurrentTransactions,
            Self::Unavailable => ErrorCode::NotEnoughReplicas,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Queue<T> {
    /// Not empty. The first claim is being verified.
    writes: VecDeque<(Ticket, Claim, T)>,
    is_void: bool,
}

impl<T> Queue<T> {
    fn verification(&self) -> Option<Verification> {
        let (ticket, claim, _) = self.writes.front()?;
        Some(Verification {
            ticket: *ticket,
            claim: claim.clone(),
            is_repeated: false,
        })
    }
}

/// The writes that wait for a verification, by producer id.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Verifier<T> {
    queues: BTreeMap<i64, Queue<T>>,
}

impl<T> Default for Verifier<T> {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
        }
    }
}

impl<T> Verifier<T> {
    pub(crate) fn has_writes_of(&self, producer_id: i64) -> bool {
        self.queues.contains_key(&producer_id)
    }

    /// Queues a write. Returns the verification to start, unless one is in flight.
    pub(crate) fn push(&mut self, ticket: Ticket, claim: Claim, write: T) -> Option<Verification> {
        let empty = || Queue {
            writes: VecDeque::new(),
            is_void: false,
        };
        let queue = self.queues.entry(claim.producer.id).or_insert_with(empty);
        queue.writes.push_back((ticket, claim, write));
        queue.verification().filter(|_| queue.writes.len() == 1)
    }

    /// A marker now precedes the waiting writes in the log. The coordinator may have confirmed the
    /// claim before it ended the transaction (KAFKA-14884).
    pub(crate) fn on_marker(&mut self, marker: &Marker) {
        if let Some(queue) = self.queues.get_mut(&marker.producer.id) {
            let has_epoch = |(_, claim, _): &(_, Claim, _)| claim.producer == marker.producer;
            let ends_previous = marker.bumps_epoch && queue.writes.front().is_some_and(has_epoch);
            queue.is_void |= !ends_previous;
        }
    }

    /// Returns the writes to which the result applies, and the next verification to start.
    pub(crate) fn on_verified(
        &mut self,
        verification: &Verification,
        is_confirmed: bool,
    ) -> (Vec<(Ticket, T)>, Option<Verification>) {
        let producer_id = verification.claim.producer.id;
        let queue = self.queues.get_mut(&producer_id);
        let is_awaited =
            |it: Verification| it.ticket == verification.ticket && it.claim == verification.claim;
        let Some(queue) = queue.filter(|it| it.verification().is_some_and(is_awaited)) else {
            return (Vec::new(), None);
        };
        let mut released = Vec::new();
        let is_repeated = core::mem::take(&mut queue.is_void) && is_confirmed;
        if !is_repeated {
            while let Some((ticket, _, write)) = queue
                .writes
                .pop_front_if(|(_, claim, _)| *claim == verification.claim)
            {
                released.push((ticket, write));
            }
        }
        let next = queue
            .verification()
            .map(|it| Verification { is_repeated, ..it });
        if next.is_none() {
            self.queues.remove(&producer_id);
        }
        (released, next)
    }

    /// Removes all writes. The responses in flight will be ignored.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Ticket> + use<T> {
        let queues = core::mem::take(&mut self.queues).into_values();
        queues
            .flat_map(|queue| queue.writes)
            .map(|(ticket, ..)| ticket)
    }
}
