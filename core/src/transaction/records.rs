//! The `__transaction_state` records, in Kafka's format. Each holds the whole state of one id.

use alloc::{sync::Arc, vec::Vec};

use bytes::Bytes;
use ottla_wire::{
    EncodeError, RawTaggedField, Str,
    transaction::{
        TransactionLogKey, TransactionLogValue, transaction_log_value::PartitionsSchema,
    },
};

use super::metadata::{Status, TransactionMetadata};
use crate::{
    coordinator::{Record, unversioned, versioned},
    partition::{ProducerIdAndEpoch, TopicPartition},
    time::Timestamp,
};

/// Lets the next coordinator recognize a retried epoch bump. Kafka ignores the field, and fences
/// such a producer.
const PREVIOUS_EPOCH_TAG: u32 = 0x6fb0;

/// Encodes an id's record, or its tombstone. `level` is that of `transaction.version`.
pub(super) fn encode(
    id: &Str,
    state: Option<&TransactionMetadata>,
    level: i16,
) -> Result<Record, EncodeError> {
    let key = TransactionLogKey {
        transactional_id: id.clone(),
    };
    Ok(Record {
        key: versioned(&key, 0)?,
        value: state.map(|state| encode_value(state, level)).transpose()?,
    })
}

fn encode_value(state: &TransactionMetadata, level: i16) -> Result<Bytes, EncodeError> {
    let mut topics: Vec<PartitionsSchema> = Vec::new();
    for TopicPartition { topic, partition } in state.partitions.iter() {
        match topics.last_mut().filter(|last| *last.topic == **topic) {
            Some(last) => last.partition_ids.push(*partition),
            None => topics.push(PartitionsSchema {
                topic: Str::from(&**topic),
                partition_ids: alloc::vec![*partition],
                ..Default::default()
            }),
        }
    }
    let previous_epoch = state.previous_epoch.map(|epoch| RawTaggedField {
        tag: PREVIOUS_EPOCH_TAG,
        data: Bytes::copy_from_slice(&epoch.to_be_bytes()),
    });
    let value = TransactionLogValue {
        producer_id: state.producer.id,
        previous_producer_id: state.previous_id.unwrap_or(-1),
        next_producer_id: state.next_id.unwrap_or(-1),
        producer_epoch: state.producer.epoch,
        transaction_timeout_ms: state.timeout_ms,
        transaction_status: state.status as i8,
        transaction_partitions: (state.status != Status::Empty).then_some(topics),
        transaction_last_update_timestamp_ms: state.updated.0,
        transaction_start_timestamp_ms: state.started.0,
        client_transaction_version: if state.bumps_epoch { 2 } else { 0 },
        unknown_tagged_fields: previous_epoch.into_iter().collect(),
        ..Default::default()
    };
    let has_tagged_fields =
        state.bumps_epoch || state.previous_id.is_some() || state.previous_epoch.is_some();
    versioned(&value, i16::from(level >= 1 || has_tagged_fields))
}

/// The id and its state. Returns `None` for a record of an unknown type or version.
pub(super) fn parse(record: &Record) -> Option<(Str, Option<TransactionMetadata>)> {
    let id = unversioned::<TransactionLogKey>(&record.key)?
        .transactional_id
        .detach();
    let Some(value) = &record.value else {
        return Some((id, None));
    };
    let value: TransactionLogValue = unversioned(value)?;
    let status = *Status::ALL.get(usize::try_from(value.transaction_status).ok()?)?;
    let is_open = status == Status::Ongoing || status.is_prepared();
    let partitions = value
        .transaction_partitions
        .iter()
        .flatten()
        .filter(|_| is_open)
        .flat_map(|it| {
            let topic: Arc<str> = Arc::from(&*it.topic);
            it.partition_ids
                .iter()
                .map(move |index| TopicPartition::new(Arc::clone(&topic), *index))
        });
    // Kafka repeats the current id as the previous one.
    let other_id = |id| Some(id).filter(|id| *id >= 0 && *id != value.producer_id);
    let bumps_epoch = value.client_transaction_version >= 2;
    let mut fields = value.unknown_tagged_fields.iter();
    let previous_epoch = fields.find(|it| it.tag == PREVIOUS_EPOCH_TAG);
    let state = TransactionMetadata {
        producer: ProducerIdAndEpoch {
            id: value.producer_id,
            epoch: value.producer_epoch,
        },
        status,
        timeout_ms: value.transaction_timeout_ms,
        partitions: Arc::new(partitions.collect()),
        started: Timestamp(value.transaction_start_timestamp_ms),
        updated: Timestamp(value.transaction_last_update_timestamp_ms),
        bumps_epoch,
        next_id: other_id(value.next_producer_id).filter(|_| bumps_epoch && status.is_prepared()),
        previous_id: other_id(value.previous_producer_id),
        previous_epoch: previous_epoch
            .and_then(|it| Some(i16::from_be_bytes(*it.data.first_chunk()?))),
    };
    Some((id, Some(state)))
}
