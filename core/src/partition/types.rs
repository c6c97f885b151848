//! Request, response and error types of a partition, independent of its file layout.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::{
    batch::{BatchError, Origin},
    log,
    time::Timestamp,
};

/// An opaque request id. The partition returns it with the reply, and the driver maps it to the
/// waiting future.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ticket(pub u64);

/// When an append is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// acks=0: as soon as the append is accepted. The producer gets no response.
    None,
    /// acks=1: when the leader has written the records to the page cache.
    Leader,
    /// acks=all: when the records are below the high watermark, and so durable on the ISR.
    All,
}

/// The end offset visible to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// The log end offset. Used by followers and for loading this node's own state.
    LogEnd,
    /// The local high watermark, in any role.
    Settled,
    /// The leader's high watermark.
    ReadUncommitted,
    /// The last stable offset, which hides everything from the first open transaction on.
    ReadCommitted,
}

impl Isolation {
    /// Whether this is a consumer's isolation level, which by default only the leader serves.
    #[must_use]
    pub fn needs_leader(self) -> bool {
        matches!(self, Self::ReadUncommitted | Self::ReadCommitted)
    }
}

/// A partition's offsets and leader epoch at one instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Offsets {
    /// The log start offset: the first readable offset.
    pub log_start: i64,
    /// The last stable offset. No transaction is open below it. At most the high watermark.
    pub last_stable: i64,
    /// Everything below this offset is durable on the ISR.
    pub high_watermark: i64,
    /// The log end offset: the offset of the next record.
    pub log_end: i64,
    /// The epoch of the current leader.
    pub leader_epoch: i32,
}

impl Offsets {
    /// Whether a follower with log end offset `end` and high watermark `known` should be sent the
    /// new high watermark immediately (KIP-1166). It cannot use a value above its log end offset.
    #[must_use]
    pub fn follower_needs_high_watermark(&self, end: i64, known: i64) -> bool {
        known < self.high_watermark.min(end)
    }
}

/// The result of an accepted append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The offset of its first record.
    pub base_offset: i64,
    /// The offset of its last record.
    pub last_offset: i64,
    /// The log append time, or [`Timestamp::NONE`] if the records keep their create time.
    pub log_append_time: Timestamp,
    /// The log start offset at the time of the append.
    pub log_start: i64,
    /// The leader epoch at the time of the append.
    pub leader_epoch: i32,
    /// Whether this was an idempotent producer's duplicate, in which case nothing was written.
    pub duplicate: bool,
}

/// The target of a `ListOffsets` query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// -2: the log start offset.
    Earliest,
    /// -1: the end offset visible at the isolation level.
    Latest,
    /// -3: the offset of the record with the largest timestamp.
    MaxTimestamp,
    /// -4: the first offset held locally (the log's start, without tiered storage).
    EarliestLocal,
    /// -5: the last offset in tiered storage.
    LatestTiered,
    /// -6: the first offset that has yet to be copied to tiered storage.
    EarliestPendingUpload,
    /// The first record with this timestamp or a later one.
    Timestamp(i64),
}

impl OffsetSpec {
    /// Whether the query is for the log start offset, and so does not depend on the log end.
    #[must_use]
    pub fn is_start(self) -> bool {
        matches!(self, Self::Earliest | Self::EarliestLocal)
    }
}

/// The result of a `ListOffsets` query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedOffset {
    /// The offset, or -1 if no record matches.
    pub offset: i64,
    /// The record's timestamp, or -1.
    pub timestamp: i64,
    /// The record's leader epoch, or -1.
    pub leader_epoch: i32,
}

impl ListedOffset {
    /// No such record.
    pub const NONE: Self = Self {
        offset: -1,
        timestamp: -1,
        leader_epoch: -1,
    };
}

/// The end offset of a leader epoch (KIP-101, KIP-279).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The largest known epoch at or below the requested one, or -1.
    pub leader_epoch: i32,
    /// The exclusive end offset of that epoch, or -1.
    pub end_offset: i64,
}

/// An active producer, as reported by `DescribeProducers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerView {
    /// The id assigned by `InitProducerId`.
    pub producer_id: i64,
    /// The latest producer epoch seen on this partition.
    pub producer_epoch: i16,
    /// The last sequence number it used.
    pub last_sequence: i32,
    /// The time of its last append, in milliseconds since the Unix epoch.
    pub last_timestamp: i64,
    /// The epoch of the coordinator that last wrote a marker for it, or -1.
    pub coordinator_epoch: i32,
    /// The first offset of its open transaction, or -1.
    pub current_transaction_start: i64,
}

/// The list form of [`ProducerView`].
pub type Producers = Vec<ProducerView>;

/// Why a query failed. Each variant maps to one Kafka error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// This replica is not the leader: `NOT_LEADER_OR_FOLLOWER`.
    #[error("this broker is not the partition leader (leader epoch {leader_epoch})")]
    NotLeader {
        /// The local leader epoch.
        leader_epoch: i32,
    },
    /// The request's leader epoch is stale: `FENCED_LEADER_EPOCH`.
    #[error("leader epoch {got} in the request is older than the current epoch {current}")]
    FencedLeaderEpoch {
        /// The local leader epoch.
        current: i32,
        /// The leader epoch in the request.
        got: i32,
    },
    /// The request's leader epoch is newer than the local one: `UNKNOWN_LEADER_EPOCH`.
    #[error("leader epoch {got} in the request is newer than the current epoch {current}")]
    UnknownLeaderEpoch {
        /// The local leader epoch.
        current: i32,
        /// The leader epoch in the request.
        got: i32,
    },
    /// The offset is not in the log: `OFFSET_OUT_OF_RANGE`.
    #[error("offset {offset} is not between {log_start} and {log_end}")]
    OffsetOutOfRange {
        /// The requested offset.
        offset: i64,
        /// The log start offset.
        log_start: i64,
        /// The largest offset valid for this request.
        log_end: i64,
    },
    /// A new leader's high watermark has not reached the start of its epoch (KIP-207):
    /// `OFFSET_NOT_AVAILABLE`.
    #[error("the new leader's high watermark has not caught up yet")]
    EndUnknown,
    /// The partition's files cannot be used: `KAFKA_STORAGE_ERROR`.
    #[error("the partition is offline")]
    Offline,
    /// The partition was deleted: `UNKNOWN_TOPIC_OR_PARTITION`.
    #[error("the partition was deleted")]
    Gone,
    /// A batch fails its checksum, or its segment is missing: `CORRUPT_MESSAGE`.
    #[error("the batch at offset {offset} is corrupt")]
    Corrupt {
        /// The offset of the corrupt batch.
        offset: i64,
    },
    /// A follower fetches below the local log: `OFFSET_MOVED_TO_TIERED_STORAGE`.
    #[error("the offset is only in tiered storage")]
    MovedToTieredStorage,
    /// The object store has not returned a manifest or a segment: `KAFKA_STORAGE_ERROR`.
    #[error("tiered storage is unavailable")]
    RemoteUnavailable,
}

/// Why an append failed. Each variant maps to one Kafka error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// This replica is not the leader: `NOT_LEADER_OR_FOLLOWER`.
    #[error("this broker is not the partition leader (leader epoch {leader_epoch})")]
    NotLeader {
        /// The local leader epoch.
        leader_epoch: i32,
    },
    /// The expected leader epoch is not the current one: `FENCED_LEADER_EPOCH` or
    /// `UNKNOWN_LEADER_EPOCH`.
    #[error("the append expects leader epoch {expected}, but the current epoch is {current}")]
    WrongLeaderEpoch {
        /// The leader epoch in the request.
        expected: i32,
        /// The local leader epoch.
        current: i32,
    },
    /// The partition is offline, or the write or sync failed: `KAFKA_STORAGE_ERROR`. The records
    /// may or may not be in the log.
    #[error("the write failed or the partition is offline")]
    Storage,
    /// The disk is full: `KAFKA_STORAGE_ERROR`. The append was rolled back. The partition stays
    /// online, and a retry may succeed.
    #[error("the disk is full")]
    Full,
    /// The ISR is smaller than `min.insync.replicas`: `NOT_ENOUGH_REPLICAS`. Nothing was appended.
    #[error("{in_sync} replicas in sync, {required} required")]
    NotEnoughReplicas {
        /// The size of the ISR.
        in_sync: usize,
        /// `min.insync.replicas`.
        required: usize,
    },
    /// The partition was closed or deleted before the append was acknowledged:
    /// `NOT_LEADER_OR_FOLLOWER`.
    #[error("the partition was closed")]
    Closed,
    /// The partition was deleted before the append was acknowledged: `UNKNOWN_TOPIC_OR_PARTITION`.
    #[error("the partition was deleted")]
    Gone,
    /// The batches are invalid. Nothing was appended.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The log rejected the batches, for example because of producer state. Nothing was appended.
    #[error(transparent)]
    Log(#[from] log::AppendError),
    /// The transaction coordinator did not confirm the write.
    #[error(transparent)]
    Unverified(super::VerificationError),
}

/// Identifies an effect when the driver reports its completion. Ids increase in push order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EffectId(pub u64);

/// The parameters of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendOptions {
    /// When the append is acknowledged.
    pub acks: Acks,
    /// The source of the batches, which selects the validation.
    pub origin: Origin,
    /// If set, the append fails unless this is the current leader epoch.
    pub expected_leader_epoch: Option<i32>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_needs_the_high_watermark_only_up_to_its_log_end() {
        let offsets = Offsets {
            log_start: 0,
            last_stable: 10,
            high_watermark: 10,
            log_end: 20,
            leader_epoch: 1,
        };
        for (end, known, expected) in [(20, 9, true), (20, 10, false), (7, 6, true), (7, 7, false)]
        {
            assert_eq!(
                offsets.follower_needs_high_watermark(end, known),
                expected,
                "{end}, {known}"
            );
        }
    }
}
