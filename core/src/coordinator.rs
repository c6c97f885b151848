//! What all coordinators have in common (Kafka's `CoordinatorRuntime`).
//!
//! A [`Coordinator`] is the state of one partition of an internal topic, in one leader epoch. One
//! driver serves every kind:
//!
//! 1. It passes the log as [`Input::Replayed`], and then [`Input::LoadDone`].
//! 2. It performs outputs in order, and reports each [`Output::Append`] once and in order.
//! 3. It passes [`Input::Unload`] when leadership moves, or when an append has an unknown outcome.
//!    The next load starts with a new coordinator.

use alloc::vec::Vec;

use bytes::Bytes;
use ottla_wire::{Decoder, EncodeError, Encoder, Message};
use serde::{Deserialize, Serialize};

use crate::{
    limits::GROUP_APPEND_BYTES_MAX,
    partition::{Marker, ProducerIdAndEpoch, Ticket},
    time::{Instant, Now},
};

/// The maximum overhead of a record in a batch of up to 1 MiB: length, attributes, timestamp delta,
/// offset delta, key length, value length and header count.
pub(crate) const RECORD_OVERHEAD: usize = 3 + 1 + 1 + 3 + 3 + 3 + 1;

const _: () = assert!(GROUP_APPEND_BYTES_MAX <= 1 << 20);

/// A state machine whose state is the replay of its log.
pub trait Coordinator: Sized {
    /// What a client can ask for.
    type Request;
    /// The response to a request.
    type Response;
    /// Any other input, such as the result of an action.
    type Event;
    /// An effect outside the coordinator's own log.
    type Action;

    /// Handles one input and appends the resulting outputs to `out`.
    fn on_input(&mut self, now: Now, input: Input<Self>, out: &mut Vec<Output<Self>>);

    /// When the driver must next pass [`Input::Timer`].
    fn deadline(&self) -> Option<Instant>;

    /// When a timer next deletes state by its age. That input needs the expiry time.
    #[doc(hidden)]
    fn next_expiration(&self) -> Option<Instant> {
        None
    }
}

/// An input of a [`Coordinator`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound(
    serialize = "C::Request: Serialize, C::Event: Serialize",
    deserialize = "C::Request: Deserialize<'de>, C::Event: Deserialize<'de>"
))]
pub enum Input<C: Coordinator> {
    /// The next record of the log, while loading.
    Replayed(Entry),
    /// The log has been read to its end, and all of it is committed.
    LoadDone,
    /// A request, which gets one [`Output::Reply`] with this ticket.
    Request(Ticket, C::Request),
    /// The sequence of an append, and the offset at which it is committed.
    Appended(u64, Result<i64, AppendFailure>),
    /// The size limit of a batch, excluding its header.
    BatchBytesMax(usize),
    /// See [`Coordinator::Event`].
    Event(C::Event),
    /// The deadline has passed.
    Timer,
    /// Fails all waiting requests.
    Unload,
}

/// An output of a [`Coordinator`].
#[derive(Debug)]
pub enum Output<C: Coordinator> {
    /// Append this atomically, after all earlier appends. The sequences are consecutive.
    Append(u64, Append),
    /// Send a response.
    Reply(Ticket, C::Response),
    /// See [`Coordinator::Action`].
    Action(C::Action),
}

/// A record of a coordinator's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The key, which starts with a two-byte record type.
    pub key: Bytes,
    /// The value, or `None` for a tombstone.
    pub value: Option<Bytes>,
}

impl Record {
    /// An upper bound on the record's size in the log, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + RECORD_OVERHEAD
    }
}

/// What a load finds in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// A record with a key.
    Record {
        /// The key and value.
        record: Record,
        /// Its offset in the log.
        offset: i64,
        /// The producer id, if the record is transactional.
        producer_id: Option<i64>,
    },
    /// A transaction marker.
    Marker {
        /// The producer whose transaction ends.
        producer_id: i64,
        /// False for an abort.
        committed: bool,
    },
}

/// What a coordinator appends to its log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Append {
    /// Records that may share a batch with those of adjacent appends.
    Records(Vec<Record>),
    /// Records of this producer's transaction.
    Transactional(ProducerIdAndEpoch, Vec<Record>),
    /// The end of such a transaction.
    Marker(Marker),
}

/// Why an append to a coordinator's partition failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum AppendFailure {
    /// The partition has too few in-sync replicas, or the append timed out.
    #[error("the append did not become durable in time")]
    NotAvailable,
    /// This broker does not lead the partition, or its disk failed.
    #[error("this broker is not the partition's leader, or its storage failed")]
    NotLeader,
    /// The data exceeds the record or batch size limit. Nothing was appended.
    #[error("the records exceed the partition's size limit")]
    TooLarge,
    /// The disk is full. Nothing was appended, and the partition stays online.
    #[error("the disk is full")]
    Full,
    /// The partition has a later epoch of the producer. Nothing was appended.
    #[error("the producer epoch is stale")]
    ProducerFenced,
    /// The partition has a marker from a later transaction coordinator. Nothing was appended.
    #[error("the transaction coordinator's epoch is stale")]
    CoordinatorFenced,
}

/// Encodes a value with its version prefix. Fails if a string is too long for a record.
pub(crate) fn versioned<M: Message>(value: &M, version: i16) -> Result<Bytes, EncodeError> {
    let mut encoder = Encoder::new();
    encoder.i16(version);
    value.encode(&mut encoder, version)?;
    Ok(encoder.finish().into_bytes())
}

/// Decodes a value with its version prefix.
pub(crate) fn unversioned<M: Message>(bytes: &Bytes) -> Option<M> {
    let mut decoder = Decoder::new(bytes.clone());
    let version = decoder.i16().ok()?;
    let value = M::decode(&mut decoder, version).ok()?;
    decoder.finish().ok()?;
    Some(value)
}
