//! Selects a consumer's preferred read replica: one in its rack (KIP-392).

use ottla_core::metadata::{BrokerRegistration, MetadataImage};
use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{FetchRequest, fetch_response::PartitionData},
};

use super::fetch::PartitionFetch;
use crate::{broker::Broker, context::RequestContext, storage::ReadPlan};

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
    let image = broker.metadata.image();
    let (rack, listener) = (&request.rack_id, &*context.connection.listener);
    let me = image.broker(broker.metadata.node_id());
    if me.is_some_and(|me| me.rack.as_ref() == Some(rack)) {
        return;
    }
    for fetch in fetches.iter_mut().filter(|fetch| fetch.anywhere) {
        fetch.preferred_replica = best_replica(&image, fetch, rack, listener);
    }
}

/// The eligible replica with the highest log end offset.
fn best_replica<I: Io>(
    image: &MetadataImage,
    fetch: &PartitionFetch<I>,
    rack: &Str,
    listener: &str,
) -> Option<i32> {
    let partition = fetch.partition.as_ref().ok()?;
    let is_eligible = |broker: &BrokerRegistration| {
        broker.is_active()
            && broker.rack.as_ref() == Some(rack)
            && broker.endpoint(listener).is_some()
    };
    // The leader itself reports an invalid offset or epoch.
    let plan = fetch.plan(1, true).ok()?;
    if plan.diverging.is_some() {
        return None;
    }
    let others = partition
        .read_replica_candidates(fetch.requested.fetch_offset)
        .into_iter();
    let eligible = others.filter(|(id, _)| image.broker(*id).is_some_and(is_eligible));
    eligible
        .max_by_key(|(id, end)| (*end, -id))
        .map(|(id, _)| id)
}

/// The partition data that redirects a consumer to another replica.
pub(super) fn redirect(preferred_replica: i32, plan: &ReadPlan) -> PartitionData {
    PartitionData {
        high_watermark: plan.offsets.high_watermark,
        last_stable_offset: plan.offsets.last_stable,
        log_start_offset: plan.offsets.log_start,
        preferred_read_replica: preferred_replica,
        records: Some(bytes::Bytes::new()),
        ..Default::default()
    }
}
