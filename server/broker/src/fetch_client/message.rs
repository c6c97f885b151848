//! Builds a follower's Fetch request and classifies the response for each partition.

use std::{collections::BTreeSet, time::Duration};

use ottla_core::{
    fetch::{PartitionRequest, SessionRequest},
    partition::{EpochEnd, Found, LeaderLog, ReplicaFetch, TopicPartition},
    quorum::LogEnd,
};
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        FetchRequest, FetchResponse,
        fetch_request::{FetchPartition, FetchTopic, ForgottenTopic, ReplicaState},
        fetch_response::PartitionData,
    },
};

use super::settings::FetchBytes;

/// The first version that identifies topics by id.
const TOPIC_IDS: i16 = 13;
/// The first version that carries the follower's broker epoch (KIP-903).
const REPLICA_STATE: i16 = 15;

/// The identity of the fetching replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Follower {
    pub(crate) id: i32,
    /// -1 until the broker is registered.
    pub(crate) broker_epoch: i64,
    /// The directory id of its metadata log replica.
    pub(crate) directory_id: Uuid,
}

/// One partition of a Fetch request.
#[derive(Clone, Debug)]
pub(crate) struct PartitionFetch {
    pub(crate) name: TopicPartition,
    pub(crate) topic_id: Uuid,
    pub(crate) fetch: ReplicaFetch,
    /// The follower's durable log start offset. The leader uses it to acknowledge DeleteRecords.
    pub(crate) log_start: i64,
    /// The last fetched epoch to send while the log is empty. For the metadata log it is the epoch
    /// of the snapshot at which the log starts, or 0. For other logs it is -1.
    pub(crate) empty_log_epoch: i32,
    /// Whether the leader is asked to respond as soon as its high watermark advances (KIP-1166).
    pub(crate) awaits_high_watermark: bool,
}

/// A partition in a fetch session. The topic id distinguishes a recreated topic of the same name.
pub(crate) type SessionKey = (TopicPartition, Uuid);

impl PartitionFetch {
    /// The request's field. Its default never completes a fetch.
    fn high_watermark(&self) -> i64 {
        match self.awaits_high_watermark {
            true => self.fetch.high_watermark,
            false => i64::MAX,
        }
    }

    /// The session's entry for this partition.
    pub(crate) fn in_session(&self, bytes: FetchBytes) -> (SessionKey, PartitionRequest) {
        let request = PartitionRequest {
            fetch_offset: self.fetch.offset,
            max_bytes: bytes.of_each,
            current_leader_epoch: self.fetch.epoch,
            last_fetched_epoch: self.fetch.last_epoch.unwrap_or(self.empty_log_epoch),
            log_start_offset: self.log_start,
            high_watermark: self.high_watermark(),
        };
        ((self.name.clone(), self.topic_id), request)
    }
}

/// Like [`fetch_request`], within a session: lists only the partitions whose parameters changed.
pub(crate) fn in_session(
    version: i16,
    me: Follower,
    fetches: &[PartitionFetch],
    bytes: FetchBytes,
    wait: Duration,
    session_request: SessionRequest<SessionKey>,
) -> FetchRequest {
    let changed: BTreeSet<_> = session_request
        .partitions
        .iter()
        .map(|((name, _), _)| name)
        .collect();
    let changed = fetches.iter().filter(|entry| changed.contains(&entry.name));
    let changed: Vec<PartitionFetch> = changed.cloned().collect();
    let mut forgotten: Vec<ForgottenTopic> = Vec::new();
    for (name, topic_id) in &session_request.forgotten {
        match forgotten
            .last_mut()
            .filter(|topic| topic.topic_id == *topic_id && topic.topic == *name.topic)
        {
            Some(topic) => topic.partitions.push(name.partition),
            None => forgotten.push(ForgottenTopic {
                topic: Str::from(&*name.topic),
                topic_id: *topic_id,
                partitions: vec![name.partition],
                ..Default::default()
            }),
        }
    }
    FetchRequest {
        session_id: session_request.session_id,
        session_epoch: session_request.epoch,
        forgotten_topics_data: forgotten,
        ..fetch_request(version, me, &changed, bytes, wait)
    }
}

/// Builds a request for partitions that are sorted by name. `wait` becomes `max_wait_ms`.
pub(crate) fn fetch_request(
    version: i16,
    me: Follower,
    fetches: &[PartitionFetch],
    bytes: FetchBytes,
    wait: Duration,
) -> FetchRequest {
    let mut topics: Vec<FetchTopic> = Vec::new();
    for entry in fetches {
        let partition = FetchPartition {
            partition: entry.name.partition,
            current_leader_epoch: entry.fetch.epoch,
            fetch_offset: entry.fetch.offset,
            last_fetched_epoch: entry.fetch.last_epoch.unwrap_or(entry.empty_log_epoch),
            log_start_offset: entry.log_start,
            partition_max_bytes: bytes.of_each,
            replica_directory_id: me.directory_id,
            high_watermark: entry.high_watermark(),
            ..Default::default()
        };
        match topics
            .last_mut()
            .filter(|topic| topic.topic_id == entry.topic_id)
        {
            Some(topic) => topic.partitions.push(partition),
            None => topics.push(FetchTopic {
                topic: Str::from(&*entry.name.topic),
                topic_id: entry.topic_id,
                partitions: vec![partition],
                ..Default::default()
            }),
        }
    }
    if version < TOPIC_IDS {
        topics
            .iter_mut()
            .for_each(|topic| topic.topic_id = Uuid::ZERO);
    }
    let by_state = version >= REPLICA_STATE;
    FetchRequest {
        replica_id: if by_state { -1 } else { me.id },
        replica_state: match by_state {
            true => ReplicaState {
                replica_id: me.id,
                replica_epoch: me.broker_epoch,
                ..Default::default()
            },
            false => ReplicaState::default(),
        },
        max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: bytes.least,
        max_bytes: bytes.of_all,
        session_epoch: -1,
        topics,
        ..Default::default()
    }
}

/// The classified response for one partition.
#[derive(Debug)]
pub(crate) enum FetchOutcome {
    /// Records, or the point at which the logs diverge.
    Log(LeaderLog),
    /// The fetch offset is outside the leader's log.
    OffsetOutOfRange,
    /// The leader has only the snapshot with this end for the fetch offset.
    Snapshot(LogEnd),
    /// The node is not the leader, or cannot serve the partition now.
    Retry(ErrorCode),
}

pub(crate) fn classify(data: PartitionData) -> FetchOutcome {
    match ErrorCode::from(data.error_code) {
        ErrorCode::None => {}
        ErrorCode::OffsetOutOfRange | ErrorCode::OffsetMovedToTieredStorage => {
            return FetchOutcome::OffsetOutOfRange;
        }
        code => return FetchOutcome::Retry(code),
    }
    if data.snapshot_id.end_offset >= 0 && data.snapshot_id.epoch >= 0 {
        return FetchOutcome::Snapshot(LogEnd {
            offset: data.snapshot_id.end_offset,
            epoch: data.snapshot_id.epoch,
        });
    }
    let diverging = data.diverging_epoch;
    FetchOutcome::Log(LeaderLog {
        log_start: data.log_start_offset.max(0),
        high_watermark: data.high_watermark,
        found: match diverging.epoch >= 0 || diverging.end_offset >= 0 {
            true => Found::Parted(EpochEnd {
                leader_epoch: diverging.epoch,
                end_offset: diverging.end_offset,
            }),
            false => Found::Records(data.records.unwrap_or_default()),
        },
    })
}

/// The total size of the records in a response.
pub(crate) fn bytes_in(response: &FetchResponse) -> usize {
    let partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    let records = partitions.filter_map(|data| data.records.as_ref());
    records.map(|records| records.len()).sum()
}
