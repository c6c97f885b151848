//! Small types that producer, consumer and admin share.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_wire::Str;

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: Str,
    /// The partition number, from 0.
    pub partition: i32,
}

impl TopicPartition {
    /// Partition `partition` of `topic`.
    pub fn new(topic: impl Into<Str>, partition: i32) -> Self {
        Self {
            topic: topic.into(),
            partition,
        }
    }
}

impl std::fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// Groups per-partition values by topic, as requests list them. `entry` converts each value.
pub(crate) fn by_topic<'a, V, T>(
    values: impl IntoIterator<Item = (&'a TopicPartition, V)>,
    entry: impl Fn(&'a TopicPartition, V) -> T,
) -> BTreeMap<Str, Vec<T>> {
    let mut topics: BTreeMap<_, Vec<T>> = BTreeMap::new();
    for (name, value) in values {
        let entries = topics.entry(name.topic.clone()).or_default();
        entries.push(entry(name, value));
    }
    topics
}

/// Groups partition numbers by topic.
pub(crate) fn numbers_by_topic(partitions: &[TopicPartition]) -> BTreeMap<Str, Vec<i32>> {
    by_topic(partitions.iter().map(|it| (it, ())), |it, ()| it.partition)
}

/// A header of a record. A record may have several with one key, and their order is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The header name, which need not be unique.
    pub key: Str,
    /// The header value; `None` is null.
    pub value: Option<Bytes>,
}

impl Header {
    /// A header with a value.
    pub fn new(key: impl Into<Str>, value: impl Into<Bytes>) -> Self {
        Self {
            key: key.into(),
            value: Some(value.into()),
        }
    }
}

/// Which transactional records a consumer sees (`isolation.level`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IsolationLevel {
    /// All records, including those of open and aborted transactions.
    #[default]
    ReadUncommitted,
    /// Skips aborted transactions, and stops at the last stable offset.
    ReadCommitted,
}

impl IsolationLevel {
    pub(crate) fn code(self) -> i8 {
        match self {
            Self::ReadUncommitted => 0,
            Self::ReadCommitted => 1,
        }
    }
}

/// Selects the offset that ListOffsets returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The offset after the last readable record.
    Latest,
    /// The offset of the record with the largest timestamp.
    MaxTimestamp,
    /// The offset of the first record at or after this time, in milliseconds since the Unix epoch.
    AtTimestamp(i64),
}

impl OffsetSpec {
    pub(crate) fn timestamp(self) -> i64 {
        match self {
            Self::Latest => -1,
            Self::Earliest => -2,
            Self::MaxTimestamp => -3,
            Self::AtTimestamp(timestamp) => timestamp,
        }
    }
}

/// The result of looking up an [`OffsetSpec`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetAndTimestamp {
    /// The offset; -1 if no record matches.
    pub offset: i64,
    /// The record's timestamp; -1 unless the lookup was by time.
    pub timestamp: i64,
    /// The record's leader epoch; -1 if unknown.
    pub leader_epoch: i32,
}

/// A committed offset, or one to commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetAndMetadata {
    /// The offset of the next record to consume.
    pub offset: i64,
    /// The leader epoch of the previous record, if known. Used to detect truncation (KIP-320).
    pub leader_epoch: Option<i32>,
    /// Application-defined text stored with the offset.
    pub metadata: String,
}

impl OffsetAndMetadata {
    /// Creates an offset without a leader epoch or metadata.
    #[must_use]
    pub fn new(offset: i64) -> Self {
        Self {
            offset,
            leader_epoch: None,
            metadata: String::new(),
        }
    }
}
