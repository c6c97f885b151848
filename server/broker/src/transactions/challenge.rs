//! Challenges version 1 requests that may have been abandoned, by the rules of
//! [`ottla_core::transaction::challenge`]. Clients retry each error here on the same connection.

use std::sync::{MutexGuard, PoisonError};

use ottla_core::{
    batch::BatchHeader,
    group::OFFSETS_TOPIC,
    partition::{Marker, ProducerIdAndEpoch},
    transaction::{
        Reply, Request,
        challenge::{Challenges, Destination, Kind, retries_safely},
        delayed::Arrival,
    },
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str};

use super::{
    call_coordinator,
    delayed::{self, Step},
};
use crate::{
    broker::Broker,
    context::RequestContext,
    storage::{PartitionHandle, TopicPartition},
};

/// Checks a batch just before its append.
pub(crate) fn check_produce<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    to: &PartitionHandle<I>,
    header: &BatchHeader,
) -> Result<(), ErrorCode> {
    let producer = ProducerIdAndEpoch {
        id: header.producer_id,
        epoch: header.producer_epoch,
    };
    let kind = Kind::Produce(header.base_sequence);
    // A follower rejects the batch by itself.
    match partition(to, producer).is_none_or(|it| admit(broker, context, it, kind)) {
        true => Ok(()),
        false => Err(ErrorCode::NotEnoughReplicas),
    }
}

/// Checks a TxnOffsetCommit, also with [`delayed::check`].
pub(crate) fn check_offsets<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    producer: ProducerIdAndEpoch,
    (id, group): (&str, &str),
    digest: i64,
) -> Result<(), ErrorCode> {
    let step = Step::CommitOffsets { id, group };
    if delayed::last_connection(broker, producer, step) <= Some(context.connection.id)
        && let Some(index) = broker.groups.partition_of(group)
        && let Some(offsets) = broker
            .storage
            .get(&TopicPartition::new(OFFSETS_TOPIC, index))
        && let Some(destination) = partition(&offsets, producer)
        && !admit(broker, context, destination, Kind::CommitOffsets(digest))
    {
        return Err(ErrorCode::CoordinatorLoadInProgress);
    }
    match delayed::check(broker, context, producer, step) {
        // KafkaJS retries no other code.
        Err(ErrorCode::CoordinatorNotAvailable) if context.api_version < 2 => {
            Err(ErrorCode::UnknownTopicOrPartition)
        }
        result => result,
    }
}

/// Checks an EndTxn, also with [`delayed::check`].
pub(crate) async fn check_end<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    producer: ProducerIdAndEpoch,
    id: &Str,
    commit: bool,
) -> Result<(), ErrorCode> {
    let (step, destination) = (Step::End { id }, coordinator(broker, producer, id));
    // A producer awaits each response of its coordinator, so only a first request is doubtful.
    if delayed::last_connection(broker, producer, step) < Some(context.connection.id)
        && !admit(broker, context, destination, Kind::End(commit))
    {
        match call_coordinator(broker, id, Request::Describe(id.clone())).await {
            Ok(Reply::Described(state)) if state.producer == producer => {
                return Err(ErrorCode::CoordinatorLoadInProgress);
            }
            // The request can change nothing, and gets its usual response.
            Ok(_) | Err(ErrorCode::TransactionalIdNotFound) => {}
            Err(code) => return Err(code),
        }
    }
    delayed::check(broker, context, producer, step)?;
    lock(broker).on_end(destination, false, broker.io.now().monotonic);
    Ok(())
}

/// Records a successful InitProducerId.
pub(crate) fn on_init<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    producer: ProducerIdAndEpoch,
    id: &str,
) {
    let destination = coordinator(broker, producer, id);
    lock(broker).on_init(destination, arrival(broker, context));
}

/// Records a producer's successful AddPartitionsToTxn or AddOffsetsToTxn.
pub(crate) fn on_added<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    producer: ProducerIdAndEpoch,
    id: &str,
) {
    let arrival = arrival(broker, context);
    // Otherwise the producer may have aborted on another connection, or at another coordinator.
    let is_current = delayed::last_connection(broker, producer, Step::Add { id })
        == Some(arrival.order)
        && broker.transactions.returned_at(id) < Some(arrival.connected);
    if is_current {
        lock(broker).on_added(producer, arrival);
    }
}

/// Records a marker before its append.
pub(super) fn on_marker<I: Io>(broker: &Broker<I>, to: &PartitionHandle<I>, marker: Marker) {
    if !marker.bumps_epoch
        && let Some(destination) = partition(to, marker.producer)
    {
        lock(broker).on_end(destination, !marker.commit, broker.io.now().monotonic);
    }
}

fn admit<I: Io>(broker: &Broker<I>, context: &RequestContext, to: Destination, kind: Kind) -> bool {
    let software = context.connection.client_software.get();
    let is_admitted = !software.is_some_and(|it| retries_safely(&it.name, &it.version))
        || lock(broker).admit(to, kind, arrival(broker, context));
    if !is_admitted {
        tracing::debug!(producer = ?to.sender.0, ?kind, "challenged a transactional request");
    }
    is_admitted
}

/// `None` unless this broker leads the partition.
fn partition<I: Io>(
    handle: &PartitionHandle<I>,
    producer: ProducerIdAndEpoch,
) -> Option<Destination> {
    let (leader_epoch, may_have_ended) = handle.marker_history(producer)?;
    let name = handle.name();
    Some(Destination {
        sender: (producer, delayed::hash((&name.topic, name.partition))),
        term: leader_epoch.unsigned_abs().into(),
        may_have_ended,
    })
}

fn coordinator<I: Io>(broker: &Broker<I>, producer: ProducerIdAndEpoch, id: &str) -> Destination {
    Destination {
        sender: (producer, Step::End { id }.destination()),
        term: broker.transactions.returned_at(id).map_or(0, |it| it.0),
        may_have_ended: true,
    }
}

fn arrival<I: Io>(broker: &Broker<I>, context: &RequestContext) -> Arrival {
    Arrival {
        order: context.connection.id,
        connected: context.connection.since,
        at: broker.io.now().monotonic,
    }
}

fn lock<I: Io>(broker: &Broker<I>) -> MutexGuard<'_, Challenges> {
    broker
        .transaction_challenges
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}
