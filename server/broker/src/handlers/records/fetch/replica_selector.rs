//! Selects a consumer's preferred read replica: one in its rack (KIP-392).

use ottla_core::metadata::{BrokerRegistration, MetadataImage};
use ottla_io::Io;
use ottla_wire::{Str, messages::FetchRequest};

use super::read::{Delivery, PartitionFetch};
use crate::{broker::Broker, context::RequestContext};

/// Sets the preferred replica of each partition with an ISR member in the consumer's rack, unless
/// this leader is in that rack. The consumer gets the replica's id instead of records.
pub(super) fn select<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &FetchRequest,
    fetches: &mut [PartitionFetch<I>],
) {
    if !broker.settings.reads_by_rack || request.rack_id.is_empty() {
        return;
    }
    let image = broker.metadata.cache.image();
    let (rack, listener) = (&request.rack_id, &*context.connection.listener);
    let me = image.broker(broker.metadata.cache.node_id());
    if me.is_some_and(|me| me.rack.as_ref() == Some(rack)) {
        return;
    }
    for fetch in fetches.iter_mut().filter(|fetch| fetch.visibility.anywhere) {
        if let Some(replica) = best_replica(&image, fetch, rack, listener) {
            fetch.delivery = Delivery::Redirect(replica);
        }
    }
}

/// The eligible replica with the highest log end offset.
fn best_replica<I: Io>(
    image: &MetadataImage,
    fetch: &PartitionFetch<I>,
    rack: &Str,
    listener: &str,
) -> Option<i32> {
    let is_eligible = |broker: &BrokerRegistration| {
        broker.is_active()
            && broker.rack.as_ref() == Some(rack)
            && broker.endpoint(listener).is_some()
    };
    // The leader itself reports an invalid offset or epoch.
    let partition = fetch.validated_partition()?;
    let others = partition
        .read_replica_candidates(fetch.requested.fetch_offset)
        .into_iter();
    let eligible = others.filter(|(id, _)| image.broker(*id).is_some_and(is_eligible));
    eligible
        .max_by_key(|(id, end)| (*end, -id))
        .map(|(id, _)| id)
}
