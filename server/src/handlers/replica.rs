//! Replicas that fetch: what their requests say of them, and which log a controller gives.

use std::sync::{Arc, MutexGuard, PoisonError};

use ottla_core::{
    fetch::{PartitionResponseSummary, PartitionRequest},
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

use super::fetch::{Pace, Reader};
use crate::{
    broker::Broker,
    context::ConnectionInfo,
    metadata::SnapshotId,
    quorum::Quorum,
    replication::{self, Side},
    storage::{PartitionHandle, TopicPartition},
};

/// A node that copies logs.
pub(super) struct Replica {
    id: i32,
    broker_epoch: i64,
    /// Its replica of the metadata log.
    directory_id: Uuid,
}

impl Replica {
    /// Who asks; none if it is a client.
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

    /// Refuses what a broker asks that was registered anew since, and what is of partitions that it does not hold: what it says
    /// that it holds must settle nothing (KIP-903).
    pub(super) fn check<I: Io>(&self, broker: &Broker<I>, readers: &mut [Reader<I>]) {
        let image = broker.metadata.image();
        let registered = image.broker(self.id).map_or(-1, |broker| broker.epoch);
        let is_old = (0..registered).contains(&self.broker_epoch);
        for reader in readers {
            let Ok(partition) = &reader.partition else {
                continue;
            };
            let name = partition.name();
            let topic = image.topic(&name.topic);
            let known = topic.and_then(|topic| topic.partition(name.partition));
            if is_old {
                reader.partition = Err(ErrorCode::NotLeaderOrFollower);
            } else if known.is_some_and(|known| !known.has_replica(self.id)) {
                reader.partition = Err(ErrorCode::UnknownLeaderEpoch);
            }
        }
    }

    /// Tells each partition how much of it the replica holds for good: all below the offset that it fetches from, if
    /// its log is the beginning of this one.
    pub(super) fn note<I: Io>(
        &self,
        broker: &Arc<Broker<I>>,
        connection: &ConnectionInfo,
        readers: &[Reader<I>],
    ) {
        if self.id == broker.metadata.node_id() {
            // It looked for the quorum's leader (`controller.quorum.bootstrap.servers` may name this node too), and has
            // become that meanwhile.
            return;
        }
        for reader in readers {
            let (Ok(partition), Ok(plan)) = (&reader.partition, reader.plan(1, true)) else {
                continue;
            };
            if plan.diverging.is_some() {
                continue;
            }
            let wanted = &reader.wanted;
            let (end, log_start) = (wanted.fetch_offset, wanted.log_start_offset);
            let mut broker_epoch = self.broker_epoch;
            if is_metadata(partition.name())
                && let Some(quorum) = broker.metadata.quorum()
            {
                let key = ReplicaKey {
                    id: self.id,
                    directory_id: self.directory_id,
                };
                // What it had on another disk settles nothing any more, as with a broker that was started anew.
                broker_epoch = quorum.fetched(key, end).replaced;
                if quorum.voters().member(key).is_none() {
                    // What it holds settles nothing.
                    continue;
                }
            }
            let last_epoch = reader.last_epoch();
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

/// Marks the readers whose replica is copied at a limited rate: those for whom it is not their time yet get nothing.
pub(super) fn throttle<I: Io>(broker: &Broker<I>, replica: &Replica, readers: &mut [Reader<I>]) {
    let (image, me) = (broker.metadata.image(), broker.metadata.node_id());
    let now = broker.io.now().monotonic;
    for reader in readers {
        let Ok(partition) = &reader.partition else {
            continue;
        };
        let rate = replication::rate(&image, Side::Leader, me, replica.id, partition.name());
        reader.pace = match rate {
            None => Pace::Free,
            Some(rate) if locked(broker).wait(now, rate).is_zero() => Pace::Counted,
            Some(_) => Pace::Held,
        };
    }
}

/// What replicas got that are copied at a limited rate.
pub(super) fn count<I: Io>(
    broker: &Broker<I>,
    readers: &[Reader<I>],
    answers: &[(PartitionData, PartitionResponseSummary)],
) {
    let answers = readers.iter().zip(answers);
    let counted = answers.filter(|(reader, _)| reader.pace == Pace::Counted);
    let bytes: usize = counted.map(|(_, (_, told))| told.record_bytes).sum();
    if bytes > 0 {
        locked(broker).moved(bytes as u64);
    }
}

fn locked<I: Io>(broker: &Broker<I>) -> MutexGuard<'_, Throttle> {
    broker
        .throttle
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}

/// Says who leads the quorum. Apache Kafka's followers end when a leader knows of less that is settled than they do: it says
/// nothing of that before it knows more.
pub(super) fn name_leader<I: Io>(
    broker: &Arc<Broker<I>>,
    readers: &[Reader<I>],
    is_open: bool,
    answers: &mut [(PartitionData, PartitionResponseSummary)],
) {
    let Some(quorum) = broker.metadata.quorum() else {
        return;
    };
    let leader = *quorum.leader().borrow();
    for (reader, (data, _)) in readers.iter().zip(answers) {
        // Older ones do not say what they know (KIP-1166).
        let known = reader.wanted.high_watermark;
        let may_know = known < i64::MAX || is_open;
        if may_know && data.high_watermark < known {
            data.high_watermark = -1;
        }
        data.current_leader = LeaderIdAndEpoch {
            leader_id: leader.id.unwrap_or(-1),
            leader_epoch: leader.epoch,
            ..Default::default()
        };
    }
}

/// Whether what a replica of the metadata has ends where the log begins, or a snapshot ends that is here, too. Both have the
/// same there.
pub(super) fn is_bare<I: Io>(broker: &Arc<Broker<I>>, wanted: &PartitionRequest) -> bool {
    let end = SnapshotId {
        end_offset: wanted.fetch_offset,
        epoch: wanted.last_fetched_epoch,
    };
    wanted.fetch_offset == 0 || broker.metadata.quorum().and_then(Quorum::snapshot) == Some(end)
}

/// Names a snapshot to those who ask for what lies before the metadata log.
pub(super) fn offer_snapshot<I: Io>(
    broker: &Arc<Broker<I>>,
    readers: &[Reader<I>],
    answers: &mut [(PartitionData, PartitionResponseSummary)],
) {
    let snapshot = broker.metadata.quorum().and_then(Quorum::snapshot);
    let Some(SnapshotId { end_offset, epoch }) = snapshot else {
        return;
    };
    for (reader, (data, _)) in readers.iter().zip(answers) {
        let partition = reader.partition.as_ref().ok();
        let offsets = partition.and_then(PartitionHandle::offsets_if_open);
        if data.error_code == ErrorCode::OffsetOutOfRange as i16
            && let Some(offsets) = offsets
            && reader.needs_snapshot()
        {
            data.error_code = ErrorCode::None as i16;
            (data.high_watermark, data.log_start_offset) =
                (offsets.high_watermark, offsets.log_start);
            if offsets.log_start == end_offset && reader.last_epoch() == Some(epoch) {
                // It has what is in the snapshot, and parted there.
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

/// The one log that a controller gives.
pub(super) fn metadata_log<I: Io>(
    broker: &Arc<Broker<I>>,
    topic: &Str,
    topic_id: Uuid,
    partition: i32,
) -> Result<PartitionHandle<I>, ErrorCode> {
    let log = broker.metadata.log();
    let is_meant = topic_id == Uuid::METADATA_TOPIC || *topic == *log.name().topic;
    match is_meant && partition == log.name().partition {
        true => Ok(log.clone()),
        false => Err(ErrorCode::UnknownTopicOrPartition),
    }
}

fn is_metadata(name: &TopicPartition) -> bool {
    &*name.topic == "__cluster_metadata"
}
