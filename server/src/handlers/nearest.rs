//! Which replica a consumer had better read from: one in its rack (KIP-392).

use ottla_core::metadata::{BrokerRegistration, MetadataImage};
use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{FetchRequest, fetch_response::PartitionData},
};

use super::fetch::Reader;
use crate::{broker::Broker, context::RequestContext, storage::ReadPlan};

/// Marks the readers that have a replica in sync in their rack, where this leader is not: they get its id instead of records.
pub(super) fn send_there<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &FetchRequest,
    readers: &mut [Reader<I>],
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
    for reader in readers.iter_mut().filter(|reader| reader.anywhere) {
        reader.nearest = nearest(&image, reader, rack, listener);
    }
}

/// Of several the one that has most.
fn nearest<I: Io>(
    image: &MetadataImage,
    reader: &Reader<I>,
    rack: &Str,
    listener: &str,
) -> Option<i32> {
    let partition = reader.partition.as_ref().ok()?;
    let fits = |broker: &BrokerRegistration| {
        broker.is_active()
            && broker.rack.as_ref() == Some(rack)
            && broker.endpoint(listener).is_some()
    };
    // Whose offset or epoch is wrong hears that from the leader.
    let plan = reader.plan(1, true).ok()?;
    if plan.diverging.is_some() {
        return None;
    }
    let others = partition
        .read_replica_candidates(reader.wanted.fetch_offset)
        .into_iter();
    let near = others.filter(|(id, _)| image.broker(*id).is_some_and(fits));
    near.max_by_key(|(id, end)| (*end, -id)).map(|(id, _)| id)
}

/// The answer to a reader that is sent to another replica.
pub(super) fn answer(nearest: i32, plan: &ReadPlan) -> PartitionData {
    PartitionData {
        high_watermark: plan.offsets.high_watermark,
        last_stable_offset: plan.offsets.last_stable,
        log_start_offset: plan.offsets.log_start,
        preferred_read_replica: nearest,
        records: Some(bytes::Bytes::new()),
        ..Default::default()
    }
}
