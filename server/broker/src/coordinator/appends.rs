//! Appends a coordinator's records to its partition.
//!
//! A round starts everything that is queued. What is queued meanwhile goes into the next round, so
//! disk latency sets the batch size and there is no linger time.

use std::collections::VecDeque;

use futures_util::{FutureExt as _, future::BoxFuture};
use ottla_core::{
    batch::BatchError,
    coordinator::{Append, AppendFailure, Record},
    log::{self, ProducerError},
};
use ottla_io::Io;
use ottla_wire::records::BatchBuilder;

use crate::storage::{Acks, AppendError, AppendOptions, Appended, Origin, PartitionHandle};

/// One batch that is being appended.
pub(super) struct InFlight {
    /// The sequence number and record count of each of the machine's appends in the batch.
    pub(super) parts: Vec<(u64, usize)>,
    pub(super) done: BoxFuture<'static, Result<Appended, AppendError>>,
}

/// Starts the next batch. It has as many appends as fit in `bytes_max`; an oversized one goes
/// alone, so that its rejection affects no other.
pub(super) fn start_next<I: Io>(
    queue: &mut VecDeque<(u64, Append)>,
    (handle, leader_epoch): (&PartitionHandle<I>, i32),
    bytes_max: usize,
    now: i64,
) -> Option<InFlight> {
    let size = |records: &[Record]| records.iter().map(Record::size).sum::<usize>();
    let (sequence, append) = queue.pop_front()?;
    let (mut batch, mut records, mut is_shared) = (BatchBuilder::new(), Vec::new(), false);
    match append {
        Append::Marker(marker) => {
            let done = handle.append_marker(marker, Some(leader_epoch)).boxed();
            return Some(InFlight {
                parts: vec![(sequence, 1)],
                done,
            });
        }
        Append::Transactional(producer, own) => {
            batch = batch
                .producer(producer.id, producer.epoch, 0)
                .transactional(true);
            records.extend(own);
        }
        Append::Records(own) => (records, is_shared) = (own, true),
    }
    let (mut parts, mut bytes) = (vec![(sequence, records.len())], size(&records));
    let mut fits = |(_, next): &mut (u64, Append)| match next {
        Append::Records(next) if is_shared && bytes + size(next) <= bytes_max => {
            bytes += size(next);
            true
        }
        _ => false,
    };
    while let Some((sequence, Append::Records(next))) = queue.pop_front_if(&mut fits) {
        parts.push((sequence, next.len()));
        records.extend(next);
    }
    let options = AppendOptions {
        acks: Acks::All,
        origin: Origin::Coordinator,
        expected_leader_epoch: Some(leader_epoch),
    };
    let done = match records
        .iter()
        .try_for_each(|it| batch.push(now, Some(&it.key), it.value.as_deref()))
    {
        Ok(()) => handle.append_with(batch.build(), options).boxed(),
        // This needs 2 GiB of records.
        Err(_) => std::future::ready(Err(BatchError::TooLarge {
            got: size(&records),
            max: bytes_max,
        }
        .into()))
        .boxed(),
    };
    Some(InFlight { parts, done })
}

/// Maps an append error to the failure that the machine sees, and to whether the shard must reload.
/// No reload is needed if the append was rejected or rolled back, because the log end is then
/// known.
pub(super) fn classify_append_error(error: &AppendError) -> (AppendFailure, bool) {
    match error {
        AppendError::NotEnoughReplicas { .. } => (AppendFailure::NotAvailable, false),
        AppendError::Full => (AppendFailure::Full, false),
        AppendError::Batch(BatchError::TooLarge { .. })
        | AppendError::Log(log::AppendError::TooLarge { .. }) => (AppendFailure::TooLarge, false),
        AppendError::Log(log::AppendError::Producer(
            ProducerError::TransactionCoordinatorFenced { .. },
        )) => (AppendFailure::CoordinatorFenced, false),
        AppendError::Log(log::AppendError::Producer(_)) => (AppendFailure::ProducerFenced, false),
        _ => (AppendFailure::NotLeader, true),
    }
}
