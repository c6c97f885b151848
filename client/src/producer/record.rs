//! Producer records, their results and their errors.

use bytes::Bytes;
use ottla_wire::Str;

use crate::{
    client::TopicError,
    error::{BrokerError, RequestError},
    types::{Header, TopicPartition},
};

/// A record to send.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The destination topic.
    pub topic: Str,
    /// The destination partition. With `None`, the key's hash or the sticky partitioner decides.
    pub partition: Option<i32>,
    /// The key, which determines the default partition and is used for compaction.
    pub key: Option<Bytes>,
    /// The value; `None` is a tombstone in a compacted topic.
    pub value: Option<Bytes>,
    /// The headers, in order; keys may repeat.
    pub headers: Vec<Header>,
    /// Milliseconds since the Unix epoch; `None` is the time of sending.
    pub timestamp: Option<i64>,
}

impl Record {
    /// A record for `topic` with neither key nor value.
    pub fn to(topic: impl Into<Str>) -> Self {
        Self {
            topic: topic.into(),
            ..Self::default()
        }
    }

    /// A record with a key and a value.
    pub fn keyed(topic: impl Into<Str>, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::to(topic).key(key).value(value)
    }

    /// Sets the key, which determines the partition unless one is given.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets the value. A record without one is a tombstone.
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = Some(value.into());
        self
    }

    /// Sets the partition, bypassing the partitioner.
    #[must_use]
    pub fn partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Appends a header. Keys may repeat.
    #[must_use]
    pub fn header(mut self, key: impl Into<Str>, value: impl Into<Bytes>) -> Self {
        self.headers.push(Header::new(key, value));
        self
    }

    /// Sets the timestamp, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn timestamp(mut self, timestamp: i64) -> Self {
        self.timestamp = Some(timestamp);
        self
    }
}

/// The position of an acknowledged record in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordMetadata {
    /// The partition that the record was written to.
    pub partition: TopicPartition,
    /// The offset; -1 if the broker does not report it (`acks=0`, or a deduplicated retry).
    pub offset: i64,
    /// The producer's timestamp, or the broker's if the topic uses `LogAppendTime`.
    pub timestamp: i64,
}

/// Why a record was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}{}", if *.may_be_written { " (it may have been written)" } else { "" })]
pub struct SendError {
    /// Whether the record may be in the log despite the error. If `false`, it definitely is not.
    pub may_be_written: bool,
    /// The cause of the failure.
    pub reason: SendFailure,
}

impl SendError {
    pub(crate) fn not_written(reason: SendFailure) -> Self {
        Self {
            may_be_written: false,
            reason,
        }
    }
}

/// The cause of a [`SendError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendFailure {
    /// The broker rejected the record.
    #[error(transparent)]
    Broker(BrokerError),
    /// A request failed with a non-retriable error.
    #[error(transparent)]
    Request(RequestError),
    /// The topic's metadata was not available within `max.block.ms`.
    #[error("topic {topic}: {error}")]
    Topic {
        /// The record's destination topic.
        topic: Str,
        /// The metadata error.
        error: TopicError,
    },
    /// The topic has no such partition.
    #[error("{partition} does not exist: the topic has {partitions} partitions")]
    NoSuchPartition {
        /// The requested partition.
        partition: TopicPartition,
        /// The topic's partition count.
        partitions: i32,
    },
    /// The record is larger than `max.request.size` or `buffer.memory` allows.
    #[error("the record has {size} bytes, at most {max} can be sent")]
    TooLarge {
        /// The record's estimated encoded size in bytes.
        size: usize,
        /// The smaller of the two limits, in bytes.
        max: usize,
    },
    /// `buffer.memory` was full for `max.block.ms`.
    #[error("timed out waiting for space in the send buffer")]
    BufferFull,
    /// The record was not acknowledged within `delivery.timeout.ms`.
    #[error("delivery timed out{}", .last.as_ref().map(|l| format!(": {l}")).unwrap_or_default())]
    TimedOut {
        /// The error of the last attempt, if any.
        last: Option<Box<SendFailure>>,
    },
    /// The records could not be put into a batch or compressed.
    #[error("the batch could not be built: {detail}")]
    Batch {
        /// The batch builder's error message.
        detail: String,
    },
    /// The producer was closed or dropped before the record was acknowledged.
    #[error("the producer is closed")]
    Closed,
}
