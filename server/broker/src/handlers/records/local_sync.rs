//! A request's timeout bounds its wait for followers. Kafka does the local work in any case, so a
//! partition without followers succeeds even with a timeout of 0.

use std::time::Duration;

use ottla_core::time::Instant;
use ottla_io::Io;
use ottla_wire::{Str, Uuid};

use crate::broker::Broker;

/// The minimum wait for the local sync of a partition with one replica.
const LOCAL_SYNC_TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// How long to keep waiting after the timeout of a request that arrived at `since`.
pub(super) fn extra_sync_timeout<I: Io>(
    broker: &Broker<I>,
    since: Instant,
    (name, id, index): (&Str, Uuid, i32),
) -> Duration {
    let image = broker.metadata.cache.image();
    let topic = image.topic_by_id(id).or_else(|| image.topic(name));
    let partition = topic.and_then(|topic| topic.partition(index));
    match partition.is_some_and(|partition| partition.replicas.len() == 1) {
        true => LOCAL_SYNC_TIMEOUT_MIN.saturating_sub(broker.io.now().monotonic.since(since)),
        false => Duration::ZERO,
    }
}
