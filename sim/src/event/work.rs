//! The workload's actions and observations. They are the checkers' only input.

use std::{cmp::Ordering, fmt, sync::Arc};

use ottla_wire::Uuid;
use serde::{Deserialize, Serialize};

use super::{PartitionFiles, Replica};

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct TopicPartition {
    /// The topic's name, with `@NUMBER` appended if the topic was recreated.
    pub topic: Arc<str>,
    /// The partition index.
    pub partition: i32,
}

impl TopicPartition {
    /// The topic's name as clients see it. The checkers treat a deleted and recreated topic as a
    /// different one, `NAME@NUMBER`, because no record of the old topic may appear in the new one.
    #[must_use]
    pub fn name(&self) -> &str {
        self.topic
            .split_once('@')
            .map_or(&*self.topic, |(name, _)| name)
    }
}

impl Ord for TopicPartition {
    fn cmp(&self, other: &Self) -> Ordering {
        // This comparison dominates the checkers' time, and most names share one allocation.
        let topics = if Arc::ptr_eq(&self.topic, &other.topic) {
            Ordering::Equal
        } else {
            self.topic.cmp(&other.topic)
        };
        topics.then(self.partition.cmp(&other.partition))
    }
}

impl PartialOrd for TopicPartition {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// Identifies a workload record within its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub struct RecordId {
    /// The producer's number.
    pub producer: u32,
    /// The number of records that the producer sent to this partition before.
    pub sequence: u64,
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p{}#{}", self.producer, self.sequence)
    }
}

/// The decoded payload of a record that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Contents {
    /// An intact workload record.
    Whole(RecordId),
    /// Bytes that no producer wrote: the payload's checksum or partition is wrong.
    Changed {
        /// A digest of the payload.
        digest: u64,
    },
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole(record) => record.fmt(f),
            Self::Changed { digest } => write!(f, "changed bytes {digest:016x}"),
        }
    }
}

/// A producer's delivery guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliveryGuarantee {
    /// Idempotent with acks=all: acknowledged records are durable, and records appear once and in
    /// order.
    Once,
    /// acks=all without idempotence: acknowledged records are durable.
    Durable,
    /// acks=1: acknowledged records survive unless unsynced data is lost.
    Written,
    /// acks=0: no guarantee.
    Nothing,
}

/// An action or observation of the workload. The variant and field names are the history format of
/// `ottla-sim check`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkloadEvent {
    /// A producer started.
    ProducerBegan {
        /// The producer's number.
        producer: u32,
        /// The guarantee that its configuration gives.
        promise: DeliveryGuarantee,
    },
    /// A topic's retention limits apply from now on. Only they and DeleteRecords may delete its
    /// records.
    Retained {
        /// The topic's name.
        topic: Arc<str>,
        /// `retention.ms`, if it is limited.
        ms: Option<i64>,
        /// `retention.bytes`, if it is limited.
        bytes: Option<i64>,
    },
    /// A node's wall clock was skewed. Timestamps are unreliable from now on.
    ClocksWrong,
    /// Unsynced data may have been lost, through a power loss or a failed sync.
    UnsyncedLost,
    /// A DeleteRecords request was sent.
    DeletionAsked {
        /// The partition concerned.
        partition: TopicPartition,
        /// The first offset to keep.
        before: i64,
    },
    /// A DeleteRecords request succeeded.
    Deleted {
        /// The partition concerned.
        partition: TopicPartition,
        /// The new log start offset.
        log_start: i64,
    },
    /// A ListOffsets request by timestamp was sent.
    TimeAsked {
        /// The partition concerned.
        partition: TopicPartition,
        /// The target timestamp, in milliseconds.
        time: i64,
    },
    /// A ListOffsets request by timestamp returned.
    TimeFound {
        /// The partition concerned.
        partition: TopicPartition,
        /// The target timestamp, in milliseconds.
        time: i64,
        /// The returned offset, or -1 if no record matched.
        offset: i64,
        /// The returned timestamp.
        timestamp: i64,
        /// The log start offset before the request. The lookup must not return an earlier record.
        deleted: i64,
        /// The log start offset just after the response. The lookup had to consider all records
        /// from here on.
        start: i64,
    },
    /// A ListOffsets request for the latest offset was sent.
    EndAsked {
        /// The partition concerned.
        partition: TopicPartition,
        /// The ID of the requesting node.
        by: u16,
    },
    /// A ListOffsets request for the latest offset returned.
    EndFound {
        /// The partition concerned.
        partition: TopicPartition,
        /// The ID of the requesting node.
        by: u16,
        /// The returned end offset.
        offset: i64,
        /// The request's latency, in milliseconds.
        took: u64,
    },
    /// A record was passed to a producer.
    Sent {
        /// The record's ID.
        record: RecordId,
        /// The partition concerned.
        partition: TopicPartition,
        /// The record's timestamp, in milliseconds.
        timestamp: i64,
    },
    /// The broker acknowledged a record.
    Acknowledged {
        /// The record's ID.
        record: RecordId,
        /// The partition concerned.
        partition: TopicPartition,
        /// The record's offset, if the response has one.
        offset: Option<i64>,
    },
    /// A send failed. The record may or may not be in the log.
    GaveUp {
        /// The record's ID.
        record: RecordId,
        /// The partition concerned.
        partition: TopicPartition,
        /// The producer's error message.
        error: String,
    },
    /// A consumer read a record.
    Read {
        /// The consumer's number.
        consumer: u32,
        /// The partition concerned.
        partition: TopicPartition,
        /// The record's offset.
        offset: i64,
        /// The record's decoded payload.
        contents: Contents,
    },
    /// A consumer started reading a partition or moved its position.
    Positioned {
        /// The consumer's number.
        consumer: u32,
        /// The partition concerned.
        partition: TopicPartition,
        /// The next offset to read.
        offset: i64,
    },
    /// A consumer is a static member (KIP-345). It replaces any earlier member with the same
    /// instance ID.
    Named {
        /// The consumer's number.
        consumer: u32,
        /// Its `group.instance.id`.
        instance: Arc<str>,
    },
    /// A member received its complete assignment.
    Assigned {
        /// The group ID.
        group: Arc<str>,
        /// The consumer's number.
        consumer: u32,
        /// The group generation, or -1 while the member is in none. It includes the generations of
        /// deleted groups with the same ID.
        generation: i32,
        /// All partitions that the member owns from now on.
        partitions: Vec<TopicPartition>,
    },
    /// A member gained partitions and may start reading them.
    Took {
        /// The group ID.
        group: Arc<str>,
        /// The consumer's number.
        consumer: u32,
        /// The added partitions.
        partitions: Vec<TopicPartition>,
    },
    /// A member revoked or lost partitions and stopped reading them.
    Gave {
        /// The group ID.
        group: Arc<str>,
        /// The consumer's number.
        consumer: u32,
        /// The removed partitions.
        partitions: Vec<TopicPartition>,
        /// Whether the member learned only afterwards that it had lost them.
        lost: bool,
    },
    /// An OffsetCommit request was sent.
    CommitSent {
        /// The group ID.
        group: Arc<str>,
        /// The consumer's number.
        consumer: u32,
        /// The commit's ID, unique within the run.
        commit: u64,
        /// The partition concerned.
        partition: TopicPartition,
        /// The offset to read next.
        offset: i64,
    },
    /// An OffsetCommit request succeeded.
    CommitAcknowledged {
        /// The ID from `CommitSent`.
        commit: u64,
    },
    /// An OffsetCommit request was rejected, or its response was lost.
    CommitFailed {
        /// The ID from `CommitSent`.
        commit: u64,
        /// The consumer's error message.
        error: String,
    },
    /// Final read: a partition's log start offset.
    FinalStart {
        /// The partition concerned.
        partition: TopicPartition,
        /// The log start offset.
        offset: i64,
        /// The broker's wall-clock time, in milliseconds.
        now: i64,
    },
    /// Final read: the size of a partition's log.
    FinalSize {
        /// The partition concerned.
        partition: TopicPartition,
        /// The total size of its segments.
        bytes: i64,
    },
    /// Final read: the files of a partition. Only the simulator can observe this.
    #[serde(skip)]
    FilesRead {
        /// The partition concerned.
        partition: TopicPartition,
        /// The parsed files.
        stored: Box<PartitionFiles>,
    },
    /// Final read: the replicas of a partition, after they had time to converge.
    #[serde(skip)]
    ReplicasRead {
        /// The partition concerned.
        partition: TopicPartition,
        /// The log of every replica.
        replicas: Box<[Replica]>,
        /// The ISR.
        in_sync: Box<[i32]>,
    },
    /// A node applied metadata that names a partition's leader. Only the simulator can observe this
    /// and the next three variants.
    #[serde(skip)]
    LeaderKnown {
        /// The partition concerned.
        partition: TopicPartition,
        /// The topic ID. A recreated topic has its own leader epochs.
        topic: Uuid,
        /// The leader epoch.
        epoch: i32,
        /// The leader's broker ID.
        leader: i32,
        /// The leader's log end offset, if the observed node is the leader.
        log_end: Option<i64>,
    },
    /// The controller changed a partition's ISR.
    #[serde(skip)]
    InSyncKnown {
        /// The partition concerned.
        partition: TopicPartition,
        /// The partition epoch.
        version: i32,
        /// The controller's ISR.
        in_sync: Box<[i32]>,
        /// The leader's maximal ISR at that moment, which bounds its high watermark.
        counted: Box<[i32]>,
    },
    /// A node persisted the leader of the metadata quorum.
    #[serde(skip)]
    ControllerKnown {
        /// The quorum epoch.
        epoch: i32,
        /// The leader's node ID.
        leader: i32,
    },
    /// A node applied a batch of the metadata log.
    #[serde(skip)]
    MetadataApplied {
        /// The batch's base offset.
        offset: i64,
        /// A digest of the batch's bytes.
        digest: u64,
    },
    /// Final read: one record. The final read covers each whole log while the cluster is idle.
    Final {
        /// The partition concerned.
        partition: TopicPartition,
        /// The record's offset.
        offset: i64,
        /// The record's timestamp, in milliseconds.
        timestamp: i64,
        /// The record's decoded payload.
        contents: Contents,
    },
    /// A member started an OffsetFetch. It may return the committed offset of any moment from now
    /// on.
    CommitAsked {
        /// The group ID.
        group: Arc<str>,
        /// The consumer's number.
        consumer: u32,
        /// The partition concerned.
        partition: TopicPartition,
    },
    /// A member started reading a newly assigned partition, at the committed offset or else at the
    /// log start offset.
    Resumed {
        /// The group ID.
        group: Arc<str>,
        /// The consumer's number.
        consumer: u32,
        /// The partition concerned.
        partition: TopicPartition,
        /// The first offset to read.
        offset: i64,
    },
    /// An OffsetFetch request returned.
    CommitFound {
        /// The group ID.
        group: Arc<str>,
        /// The consumer's number, or 0 for the final read.
        consumer: u32,
        /// The partition concerned.
        partition: TopicPartition,
        /// The committed offset, or -1 if there is none.
        offset: i64,
    },
    /// Final read: the end of a partition was reached.
    FinalEnd {
        /// The partition concerned.
        partition: TopicPartition,
        /// The log end offset.
        offset: i64,
    },
    /// Re-read after the final power loss: a partition's log start offset.
    AgainStart {
        /// The partition concerned.
        partition: TopicPartition,
        /// The log start offset.
        offset: i64,
    },
    /// Re-read after the final power loss: one record.
    Again {
        /// The partition concerned.
        partition: TopicPartition,
        /// The record's offset.
        offset: i64,
        /// The record's decoded payload.
        contents: Contents,
    },
    /// Re-read after the final power loss: the end of a partition was reached.
    AgainEnd {
        /// The partition concerned.
        partition: TopicPartition,
        /// The log end offset.
        offset: i64,
    },
    /// A response arrived on a connection with several requests in flight.
    Answered {
        /// The correlation ID of the oldest request in flight.
        expected: i32,
        /// The correlation ID in the response.
        got: i32,
    },
    /// A fetch returned a batch that ends before the fetch offset.
    Unwanted {
        /// The partition concerned.
        partition: TopicPartition,
        /// The fetch offset, or -1 if the partition was removed from the session.
        wanted: i64,
        /// The offset after the response's first batch.
        got: i64,
    },
    /// A fetch response exceeded the size limit, not counting the one batch that is returned
    /// regardless of its size.
    Overfull {
        /// The consumer's number.
        consumer: u32,
        /// The request's limit on record bytes.
        wanted: u64,
        /// The record bytes received.
        got: u64,
    },
    /// A consumer with a fetch session sent a Fetch request.
    NewsAsked {
        /// The consumer's number.
        consumer: u32,
    },
    /// A fetch session's view of a partition after a response. If the response omitted the
    /// partition, these are the earlier values.
    NewsKnown {
        /// The consumer's number.
        consumer: u32,
        /// The partition concerned.
        partition: TopicPartition,
        /// The last high watermark received.
        high_watermark: i64,
        /// The last log start offset received.
        log_start: i64,
        /// The consumer's wall-clock time, in milliseconds.
        now: i64,
    },
    /// A period without faults or membership changes starts (`true`) or ends (`false`).
    Quiet(bool),
    /// The described operation did not complete within its timeout.
    Stuck(String),
    /// A fault corrupted or removed durable data.
    Damaged {
        /// A description of the damage.
        what: String,
    },
    /// Log recovery reported a truncation.
    LogCut,
    /// The broker reported damage, through an error, a failed checksum or a log truncation.
    DamageTold {
        /// The affected partition, or `None` if it may be any.
        partition: Option<TopicPartition>,
        /// A description of the report.
        how: String,
    },
    /// OffsetFetch returned a committed offset to a client that is not in the group.
    CommitObserved {
        /// The group ID.
        group: Arc<str>,
        /// The number in the [`WorkloadEvent::CommitAsked`] of the request.
        consumer: u32,
        /// The partition concerned.
        partition: TopicPartition,
        /// The committed offset, or -1.
        offset: i64,
    },
    /// One replica's files are corrupt. This alone excuses no loss.
    ReplicaRotted {
        /// The partition concerned.
        partition: TopicPartition,
    },
    /// A replica outside the ISR became leader, as the topic or the operator allowed.
    /// The event repeats while the deposed leader goes on.
    UncleanElection {
        /// The partition concerned.
        partition: TopicPartition,
        /// The new leader has all committed records below this offset.
        offset: i64,
        /// The old leader's high watermark. No client has seen an offset from here on.
        end: i64,
    },
    /// The preceding [`WorkloadEvent::Damaged`] concerns only one partition of a user's topic.
    DamageLocated {
        /// The partition concerned.
        partition: TopicPartition,
        /// The records below this offset are intact.
        offset: i64,
    },
    /// The details of a [`WorkloadEvent::LogCut`].
    ReplicaCut {
        /// The partition concerned.
        partition: TopicPartition,
        /// The new log end offset.
        offset: i64,
    },
}

impl WorkloadEvent {
    /// Whether only the simulator can observe this event, by inspecting a node's disk or memory.
    #[must_use]
    pub fn is_simulator_only(&self) -> bool {
        matches!(
            self,
            Self::FilesRead { .. }
                | Self::ReplicasRead { .. }
                | Self::LeaderKnown { .. }
                | Self::InSyncKnown { .. }
                | Self::ControllerKnown { .. }
                | Self::MetadataApplied { .. }
        )
    }

    /// The partition that the event concerns, if there is exactly one.
    #[must_use]
    pub fn partition(&self) -> Option<&TopicPartition> {
        match self {
            Self::Sent { partition, .. }
            | Self::Acknowledged { partition, .. }
            | Self::GaveUp { partition, .. }
            | Self::Read { partition, .. }
            | Self::Positioned { partition, .. }
            | Self::CommitSent { partition, .. }
            | Self::CommitAsked { partition, .. }
            | Self::CommitFound { partition, .. }
            | Self::CommitObserved { partition, .. }
            | Self::Resumed { partition, .. }
            | Self::DeletionAsked { partition, .. }
            | Self::Deleted { partition, .. }
            | Self::TimeAsked { partition, .. }
            | Self::TimeFound { partition, .. }
            | Self::EndAsked { partition, .. }
            | Self::EndFound { partition, .. }
            | Self::FinalStart { partition, .. }
            | Self::FinalSize { partition, .. }
            | Self::FilesRead { partition, .. }
            | Self::ReplicasRead { partition, .. }
            | Self::LeaderKnown { partition, .. }
            | Self::InSyncKnown { partition, .. }
            | Self::AgainStart { partition, .. }
            | Self::Final { partition, .. }
            | Self::FinalEnd { partition, .. }
            | Self::Again { partition, .. }
            | Self::AgainEnd { partition, .. }
            | Self::Unwanted { partition, .. }
            | Self::ReplicaRotted { partition }
            | Self::DamageLocated { partition, .. }
            | Self::ReplicaCut { partition, .. }
            | Self::UncleanElection { partition, .. }
            | Self::NewsKnown { partition, .. } => Some(partition),
            Self::DamageTold { partition, .. } => partition.as_ref(),
            Self::ProducerBegan { .. }
            | Self::Retained { .. }
            | Self::ClocksWrong
            | Self::UnsyncedLost
            | Self::Overfull { .. }
            | Self::Named { .. }
            | Self::Assigned { .. }
            | Self::Took { .. }
            | Self::Gave { .. }
            | Self::CommitAcknowledged { .. }
            | Self::CommitFailed { .. }
            | Self::Answered { .. }
            | Self::NewsAsked { .. }
            | Self::ControllerKnown { .. }
            | Self::MetadataApplied { .. }
            | Self::Quiet(_)
            | Self::Stuck(_)
            | Self::Damaged { .. }
            | Self::LogCut => None,
        }
    }
}
