//! A fetch on a controller listener, which serves only the KRaft metadata log (KIP-595).
//!
//! Voters and observers fetch as replicas. A request without a replica id reads as a consumer does.

use ottla_core::{
    fetch::{FetchLimits, PartitionRequest},
    quorum::ReplicaKey,
    security::stale_trust::Standing,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        FetchResponse,
        fetch_response::{self, LeaderIdAndEpoch},
    },
};

use super::{
    Fetch, consumer,
    follower::{self, Replica},
    read::{self, PartitionFetch, Visibility},
    response::{self, PartitionResponse},
};
use crate::{
    broker::{Broker, FetchSessionKey},
    handlers::records::leader_hints,
    quorum::{Quorum, SnapshotId},
    storage::PartitionHandle,
};

/// The first version of Fetch that can name the quorum's leader and a snapshot.
pub(super) const VERSION_MIN: i16 = 12;

pub(super) async fn handle<I: Io>(fetch: &Fetch<'_, I>, replica: Option<Replica>) -> FetchResponse {
    let (broker, limits) = (fetch.broker, fetch.limits());
    // Kafka's controllers send 0 but expect a long poll.
    let min_bytes = limits.min_bytes.max(1);
    let limits = FetchLimits {
        min_bytes,
        ..limits
    };
    let (visibility, memory) = match replica {
        Some(it) => (follower::visibility(it.id), &broker.replica_memory),
        None => (consumer::visibility(fetch), &broker.response_memory),
    };
    let fetches = partitions(fetch, visibility);
    if let Some(replica) = &replica {
        if let Some((quorum, first)) = broker.metadata.raft.quorum().zip(fetches.first()) {
            quorum.on_fetch_epoch(key_of(replica), first.requested.current_leader_epoch);
        }
        replica.record_progress(fetch, &fetches, |end| {
            report_to_quorum(broker, replica, end)
        });
    }
    let permit = read::wait_and_reserve(broker, memory, limits, &fetches).await;
    // Sample this before the read, because the high watermark may become known during it.
    let is_high_watermark_unknown = broker.metadata.raft.log().is_high_watermark_unknown();
    let was_leased = broker.metadata.status.is_leased(broker.io.now().monotonic);
    let mut results = read::read_all(
        &fetches,
        limits.max_bytes,
        permit,
        0,
        PartitionResponse::new,
    )
    .await;
    if replica.is_none() {
        consumer::check_errors(fetch, &fetches, &mut results, was_leased).await;
    }
    add_quorum_leader(broker, &fetches, is_high_watermark_unknown, &mut results);
    offer_snapshot(broker, &fetches, &mut results);
    let mut response = response::build(fetch, results);
    leader_hints::add_to_metadata_fetch(broker, fetch.context, &mut response);
    response
}

fn partitions<I: Io>(fetch: &Fetch<'_, I>, visibility: Visibility) -> Vec<PartitionFetch<I>> {
    let partition = |(key, requested): &(FetchSessionKey, PartitionRequest)| {
        let log = match fetch.broker.standing(fetch.context) {
            Standing::Full => find(fetch.broker, key),
            _ => Err(ErrorCode::NotLeaderOrFollower),
        };
        let mut partition = PartitionFetch::new(log, *requested, visibility);
        if requested.max_bytes == 0 {
            // Kafka's controllers set only the request's total `max_bytes`.
            partition.requested.max_bytes = fetch.request.max_bytes;
        }
        if has_empty_log(fetch.broker, requested) {
            // The last fetched epoch refers to a snapshot and not to a record.
            partition.last_epoch = None;
        }
        partition
    };
    fetch.session.partitions.iter().map(partition).collect()
}

fn find<I: Io>(broker: &Broker<I>, key: &FetchSessionKey) -> Result<PartitionHandle<I>, ErrorCode> {
    let log = broker.metadata.raft.log();
    let is_metadata_topic = key.topic_id == Uuid::METADATA_TOPIC || key.topic == *log.name().topic;
    match is_metadata_topic && key.partition == log.name().partition {
        true => Ok(log.clone()),
        false => Err(ErrorCode::UnknownTopicOrPartition),
    }
}

/// Whether a metadata replica fetches from offset 0 or from the end of this node's snapshot. The
/// two logs cannot diverge there.
fn has_empty_log<I: Io>(broker: &Broker<I>, requested: &PartitionRequest) -> bool {
    let end = SnapshotId {
        end_offset: requested.fetch_offset,
        epoch: requested.last_fetched_epoch,
    };
    requested.fetch_offset == 0
        || broker.metadata.raft.quorum().and_then(Quorum::snapshot) == Some(end)
}

/// Reports the replica's log end offset to the quorum. Returns the broker epoch with which the
/// progress counts, or `None` for an observer, which does not advance the high watermark.
fn report_to_quorum<I: Io>(broker: &Broker<I>, replica: &Replica, end: i64) -> Option<i64> {
    let Some(quorum) = broker.metadata.raft.quorum() else {
        return Some(replica.broker_epoch);
    };
    // Progress on a replaced disk no longer counts, like that of an earlier broker epoch.
    quorum.on_replica_fetch(key_of(replica), end)
}

fn key_of(replica: &Replica) -> ReplicaKey {
    ReplicaKey {
        id: replica.id,
        directory_id: replica.directory_id,
    }
}

/// Adds the quorum leader to each result, and hides a high watermark that may be below the
/// follower's. Apache Kafka's followers crash if the high watermark decreases.
fn add_quorum_leader<I: Io>(
    broker: &Broker<I>,
    fetches: &[PartitionFetch<I>],
    is_high_watermark_unknown: bool,
    results: &mut [PartitionResponse],
) {
    let Some(quorum) = broker.metadata.raft.quorum() else {
        return;
    };
    let leader = *quorum.leader().borrow();
    for (fetch, PartitionResponse { data, .. }) in fetches.iter().zip(results) {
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

/// Returns a snapshot id to replicas that fetch from below the metadata log's start offset.
fn offer_snapshot<I: Io>(
    broker: &Broker<I>,
    fetches: &[PartitionFetch<I>],
    results: &mut [PartitionResponse],
) {
    let snapshot = broker.metadata.raft.quorum().and_then(Quorum::snapshot);
    let Some(SnapshotId { end_offset, epoch }) = snapshot else {
        return;
    };
    for (fetch, PartitionResponse { data, .. }) in fetches.iter().zip(results) {
        let partition = fetch.partition.as_ref().ok();
        let offsets = partition.and_then(PartitionHandle::offsets_if_open);
        if data.error_code == ErrorCode::OffsetOutOfRange as i16
            && let Some(offsets) = offsets
            && needs_snapshot(fetch)
        {
            data.error_code = ErrorCode::None as i16;
            (data.high_watermark, data.log_start_offset) =
                (offsets.high_watermark, offsets.log_start);
            if offsets.log_start == end_offset && fetch.last_epoch == Some(epoch) {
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

/// Whether the replica can catch up only from a snapshot.
fn needs_snapshot<I: Io>(fetch: &PartitionFetch<I>) -> bool {
    let (offset, last) = (fetch.requested.fetch_offset, fetch.last_epoch);
    let partition = fetch.partition.as_ref();
    partition.is_ok_and(|partition| partition.needs_snapshot(offset, last))
}
