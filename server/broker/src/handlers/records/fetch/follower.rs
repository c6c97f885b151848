//! A follower's fetch: it reports the follower's progress, and reads up to the log end offset.

use std::sync::{MutexGuard, PoisonError};

use ottla_core::{
    metadata::throttles::{self, Side},
    replication::Throttle,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{FetchRequest, FetchResponse},
};

use super::{
    Fetch,
    read::{self, Delivery, PartitionFetch, Visibility},
    response::{self, PartitionResponse},
};
use crate::{broker::Broker, handlers::records::leader_hints, storage::Isolation};

pub(super) fn visibility(id: i32) -> Visibility {
    Visibility {
        isolation: Isolation::LogEnd,
        anywhere: false,
        replica: Some(id),
    }
}

pub(super) async fn handle<I: Io>(fetch: &Fetch<'_, I>, replica: Replica) -> FetchResponse {
    let (broker, limits) = (fetch.broker, fetch.limits());
    let mut fetches = fetch.topic_partitions(visibility(replica.id));
    replica.check(broker, &mut fetches);
    replica.record_progress(fetch, &fetches, |_| Some(replica.broker_epoch));
    throttle(broker, &replica, &mut fetches);
    let permit = read::wait_and_reserve(broker, &broker.replica_memory, limits, &fetches).await;
    let results = read::read_all(
        &fetches,
        limits.max_bytes,
        permit,
        0,
        PartitionResponse::new,
    )
    .await;
    record_throttled_bytes(broker, &fetches, &results);
    let mut response = response::build(fetch, results);
    leader_hints::add_to_fetch(broker, fetch.context, &mut response);
    response
}

/// The replica that sent a fetch.
#[derive(Clone, Copy)]
pub(super) struct Replica {
    pub(super) id: i32,
    pub(super) broker_epoch: i64,
    /// The directory id of its metadata log.
    pub(super) directory_id: Uuid,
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
    fn check<I: Io>(&self, broker: &Broker<I>, fetches: &mut [PartitionFetch<I>]) {
        let image = broker.metadata.cache.image();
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
                // A follower that sends an epoch may have newer metadata, and retries.
                fetch.partition = Err(match fetch.requested.current_leader_epoch {
                    0.. => ErrorCode::UnknownLeaderEpoch,
                    _ => ErrorCode::NotLeaderOrFollower,
                });
            }
        }
    }

    /// Reports the replica's progress to each partition. Unless its log diverges, the replica has
    /// durably stored everything below its fetch offset. `broker_epoch` maps that offset to the
    /// broker epoch to report, or to `None` if the progress must not advance the high watermark.
    pub(super) fn record_progress<I: Io>(
        &self,
        fetch: &Fetch<'_, I>,
        fetches: &[PartitionFetch<I>],
        broker_epoch: impl Fn(i64) -> Option<i64>,
    ) {
        if self.id == fetch.broker.metadata.cache.node_id() {
            // This node sent the fetch to discover the leader
            // (`controller.quorum.bootstrap.servers` may include it), and has since become the
            // leader.
            return;
        }
        let connection = &fetch.context.connection;
        for fetch in fetches {
            let end = fetch.requested.fetch_offset;
            if let Some(partition) = fetch.validated_partition()
                && let Some(broker_epoch) = broker_epoch(end)
            {
                partition.replica_fetched(
                    self.id,
                    (end, fetch.last_epoch),
                    fetch.requested.log_start_offset,
                    broker_epoch,
                    connection.fetch_sent_after(),
                );
            }
        }
    }
}

/// Sets each partition's throttle state. A throttled partition gets no records while the rate is
/// exceeded.
fn throttle<I: Io>(broker: &Broker<I>, replica: &Replica, fetches: &mut [PartitionFetch<I>]) {
    let (image, me) = (
        broker.metadata.cache.image(),
        broker.metadata.cache.node_id(),
    );
    let now = broker.io.now().monotonic;
    for fetch in fetches {
        let Ok(partition) = &fetch.partition else {
            continue;
        };
        let rate = throttles::rate(&image, Side::Leader, me, replica.id, partition.name());
        fetch.delivery = match rate {
            None => Delivery::Unthrottled,
            Some(rate) if lock_throttle(broker).wait(now, rate).is_zero() => Delivery::WithinQuota,
            Some(_) => Delivery::OverQuota,
        };
    }
}

/// Charges the returned bytes of throttled partitions to the replication throttle.
fn record_throttled_bytes<I: Io>(
    broker: &Broker<I>,
    fetches: &[PartitionFetch<I>],
    results: &[PartitionResponse],
) {
    let results = fetches.iter().zip(results);
    let counted = results.filter(|(fetch, _)| fetch.delivery == Delivery::WithinQuota);
    let bytes: usize = counted.map(|(_, result)| result.summary.record_bytes).sum();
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
