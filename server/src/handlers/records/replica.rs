//! The parts of Fetch that apply only to followers and to replicas of the metadata log.

use std::sync::{Arc, MutexGuard, PoisonError};

use ottla_core::{
    fetch::{PartitionRequest, PartitionResponseSummary},
    quorum::ReplicaKey,
    replication::Throttle,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        FetchRequest,
        fetch_response::{self, LeaderIdAndEpoch, PartitionData},
    },
};

use super::fetch::{PartitionFetch, ThrottleState};
use crate::{
    broker::Broker,
    context::ConnectionInfo,
    metadata::SnapshotId,
    quorum::Quorum,
    replication::{self, Side},
    storage::{PartitionHandle, TopicPartition},
};

/// The replica that sent a fetch.
pub(super) struct Replica {
    id: i32,
    broker_epoch: i64,
    /// The directory id of its metadata log.
    directory_id: Uuid,
}

impl Replica {
    /// The request's replica, or `None` for a consumer.
    pub(super) fn of(request: &FetchRequest) -> Option<Self> {
        let state = &request.replica_state;
        let id = request.replica_id.max(state.replica_id);
        let mut topics = request.topics.iter();
        let partition = topics.find_map(|topic| topic.partitions.first());
        (id >= 0).then(|| Self {
            id,
            broker_epoch: state.replica_epoch,
            directory_id: partition.map_or(Uuid::ZERO, |p| p.replica_directory_id),
        })
    }

    /// Rejects fetches with a stale broker epoch, and for partitions that are not assigned to the
    /// replica. Their offsets must not advance the high watermark (KIP-903).
    pub(super) fn check<I: Io>(&self, broker: &Broker<I>, fetches: &mut [PartitionFetch<I>]) {
        let image = broker.metadata.image();
        let registered = image.broker(self.id).map_or(-1, |broker| broker.epoch);
        let is_stale = (0..registered).contains(&self.broker_epoch);
        for fetch in fetches {
            let Ok(partition) = &fetch.partition else {
                continue;
            };
            let name = partition.name();
            let topic = image.topic(&name.topic);
            let known = topic.and_then(|topic| topic.partition(name.partition));
            if is_stale {
                fetch.partition = Err(ErrorCode::NotLeaderOrFollower);
            } else if known.is_some_and(|known| !known.has_replica(self.id)) {
                fetch.partition = Err(ErrorCode::UnknownLeaderEpoch);
            }
        }
    }

    /// Reports the replica's progress to each partition. Unless its log diverges, the replica has
    /// durably stored everything below its fetch offset.
    pub(super) fn record_progress<I: Io>(
        &self,
        broker: &Arc<Broker<I>>,
        connection: &ConnectionInfo,
        fetches: &[PartitionFetch<I>],
    ) {
        if self.id == broker.metadata.node_id() {
            // This node sent the fetch to discover the leader
            // (`controller.quorum.bootstrap.servers` may include it), and has since become the
            // leader.
            return;
        }
        for fetch in fetches {
            let (Ok(partition), Ok(plan)) = (&fetch.partition, fetch.plan(1, true)) else {
                continue;
            };
            if plan.diverging.is_some() {
                continue;
            }
            let requested = &fetch.requested;
            let (end, log_start) = (requested.fetch_offset, requested.log_start_offset);
            let mut broker_epoch = self.broker_epoch;
            if is_metadata(partition.name())
                && let Some(quorum) = broker.metadata.quorum()
            {
                let key = ReplicaKey {
                    id: self.id,
                    directory_id: self.directory_id,
                };
                // Progress on a replaced disk no longer counts, like that of an earlier broker
                // epoch.
                broker_epoch = quorum.fetched(key, end).replaced;
                if quorum.voters().member(key).is_none() {
                    // An observer does not advance the high watermark.
                    continue;
                }
            }
            let last_epoch = fetch.last_epoch();
            partition.replica_fetched(
                self.id,
                (end, last_epoch),
                log_start,
                broker_epoch,
                connection.fetch_sent_after(),
            );
        }
    }
}

/// Sets each partition's throttle state. A throttled partition gets no records while the rate is
/// exceeded.
pub(super) fn throttle<I: Io>(
    broker: &Broker<I>,
    replica: &Replica,
    fetches: &mut [PartitionFetch<I>],
) {
    let (image, me) = (broker.metadata.image(), broker.metadata.node_id());
    let now = broker.io.now().monotonic;
    for fetch in fetches {
        let Ok(partition) = &fetch.partition else {
            continue;
        };
        let rate = replication::rate(&image, Side::Leader, me, replica.id, partition.name());
        fetch.throttle_state = match rate {
            None => ThrottleState::Unthrottled,
            Some(rate) if lock_throttle(broker).wait(now, rate).is_zero() => {
                ThrottleState::WithinQuota
            }
            Some(_) => ThrottleState::OverQuota,
        };
    }
}

/// Charges the returned bytes of throttled partitions to the replication throttle.
pub(super) fn record_throttled_bytes<I: Io>(
    broker: &Broker<I>,
    fetches: &[PartitionFetch<I>],
    results: &[(PartitionData, PartitionResponseSummary)],
) {
    let results = fetches.iter().zip(results);
    let counted = results.filter(|(fetch, _)| fetch.throttle_state == ThrottleState::WithinQuota);
    let bytes: usize = counted.map(|(_, (_, summary))| summary.record_bytes).sum();
    if bytes > 0 {
        lock_throttle(broker).moved(bytes as u64);
    }
}

fn lock_throttle<I: Io>(broker: &Broker<I>) -> MutexGuard<'_, Throttle> {
    broker
        .throttle
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}

/// Adds the quorum leader to each result, and hides a high watermark that may be below the
/// follower's. Apache Kafka's followers crash if the high watermark decreases.
pub(super) fn add_quorum_leader<I: Io>(
    broker: &Arc<Broker<I>>,
    fetches: &[PartitionFetch<I>],
    is_high_watermark_unknown: bool,
    results: &mut [(PartitionData, PartitionResponseSummary)],
) {
    let Some(quorum) = broker.metadata.quorum() else {
        return;
    };
    let leader = *quorum.leader().borrow();
    for (fetch, (data, _)) in fetches.iter().zip(results) {
        // Older followers do not send their high watermark (KIP-1166).
        let known = fetch.requested.high_watermark;
        let may_be_ahead = known < i64::MAX || is_high_watermark_unknown;
        if may_be_ahead && data.high_watermark < known {
            data.high_watermark = -1;
        }
        data.current_leader = LeaderIdAndEpoch {
            leader_id: leader.id.unwrap_or(-1),
            leader_epoch: leader.epoch,
            ..Default::default()
        };
    }
}

/// Whether a metadata replica fetches from offset 0 or from the end of this node's snapshot. The
/// two logs cannot diverge there.
pub(super) fn has_empty_log<I: Io>(broker: &Arc<Broker<I>>, requested: &PartitionRequest) -> bool {
    let end = SnapshotId {
        end_offset: requested.fetch_offset,
        epoch: requested.last_fetched_epoch,
    };
    requested.fetch_offset == 0 || broker.metadata.quorum().and_then(Quorum::snapshot) == Some(end)
}

/// Returns a snapshot id to replicas that fetch from below the metadata log's start offset.
pub(super) fn offer_snapshot<I: Io>(
    broker: &Arc<Broker<I>>,
    fetches: &[PartitionFetch<I>],
    results: &mut [(PartitionData, PartitionResponseSummary)],
) {
    let snapshot = broker.metadata.quorum().and_then(Quorum::snapshot);
    let Some(SnapshotId { end_offset, epoch }) = snapshot else {
        return;
    };
    for (fetch, (data, _)) in fetches.iter().zip(results) {
        let partition = fetch.partition.as_ref().ok();
        let offsets = partition.and_then(PartitionHandle::offsets_if_open);
        if data.error_code == ErrorCode::OffsetOutOfRange as i16
            && let Some(offsets) = offsets
            && fetch.needs_snapshot()
        {
            data.error_code = ErrorCode::None as i16;
            (data.high_watermark, data.log_start_offset) =
                (offsets.high_watermark, offsets.log_start);
            if offsets.log_start == end_offset && fetch.last_epoch() == Some(epoch) {
                // The replica has the snapshot's contents, and diverged at its end.
                data.diverging_epoch = fetch_response::EpochEndOffset {
                    epoch,
                    end_offset,
                    ..Default::default()
                };
                continue;
            }
            data.snapshot_id = fetch_response::SnapshotId {
                end_offset,
                epoch,
                ..Default::default()
            };
        }
    }
}

/// The metadata log, which is the only log that a controller listener serves.
pub(super) fn metadata_log<I: Io>(
    broker: &Arc<Broker<I>>,
    topic: &Str,
    topic_id: Uuid,
    partition: i32,
) -> Result<PartitionHandle<I>, ErrorCode> {
    let log = broker.metadata.log();
    let is_metadata_topic = topic_id == Uuid::METADATA_TOPIC || *topic == *log.name().topic;
    match is_metadata_topic && partition == log.name().partition {
        true => Ok(log.clone()),
        false => Err(ErrorCode::UnknownTopicOrPartition),
    }
}

fn is_metadata(name: &TopicPartition) -> bool {
    &*name.topic == "__cluster_metadata"
}
