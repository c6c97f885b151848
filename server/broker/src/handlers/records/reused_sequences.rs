//! Rejects a batch that has the sequence numbers of a stored batch, but other records. Kafka
//! acknowledges it as a duplicate, which loses its records.
//!
//! KafkaJS takes back the sequence numbers of a failed request, even if a batch was appended. And
//! in transaction version 1, a delayed write can take the numbers of the next transaction.

use bytes::Bytes;
use ottla_core::log::{self, ProducerError};
use ottla_io::Io;
use ottla_wire::records::{BatchView, RecordIter};

use crate::storage::{AppendError, Appended, Isolation, PartitionHandle};

/// The last Produce version of KafkaJS. Later clients keep a batch's records and sequence numbers
/// together, and are spared the lookup.
pub(super) const VERSION_MAX: i16 = 7;

/// Bounds the memory for each of the two decompressed batches.
const COMPARED_BYTES_MAX: usize = 32 << 20;

/// A copy of a batch that the partition will take for a duplicate. The original would keep the
/// request's memory reserved.
pub(super) fn retain<I: Io>(partition: &PartitionHandle<I>, batch: &Bytes) -> Option<Bytes> {
    let header = *BatchView::new(batch).ok()?.header();
    (header.producer_id >= 0 && partition.is_duplicate(&header))
        .then(|| Bytes::copy_from_slice(batch))
}

/// The result of an append, unless the log shows other records at its offsets.
pub(super) async fn confirm<I: Io>(
    io: I,
    partition: PartitionHandle<I>,
    sent: Bytes,
    append: impl Future<Output = Result<Appended, AppendError>>,
) -> Result<Appended, AppendError> {
    let appended = append.await?;
    // Retention may have deleted the batch.
    let Ok(stored) = partition
        .read_from(appended.base_offset, 1, Isolation::LogEnd)
        .await
    else {
        return Ok(appended);
    };
    match io
        .spawn_compute("compare-batches", move || conflict(&sent, &stored))
        .await
    {
        Ok(Some(error)) => Err(AppendError::Log(log::AppendError::Producer(error))),
        Ok(None) => Ok(appended),
        Err(_) => Err(AppendError::Closed),
    }
}

/// Timestamps are ignored, because KafkaJS sets them again for each retry.
fn conflict(sent: &Bytes, stored: &Bytes) -> Option<ProducerError> {
    let (sent, stored) = (BatchView::new(sent).ok()?, BatchView::new(stored).ok()?);
    let [new, old] = [sent.header(), stored.header()];
    let [new_range, old_range] = [new, old].map(|it| {
        (
            it.producer_id,
            it.producer_epoch,
            it.base_sequence,
            it.records_count,
        )
    });
    // The ranges differ if compaction has removed records.
    if new_range != old_range || sent.payload() == stored.payload() {
        return None;
    }
    let new_records = sent.records(COMPARED_BYTES_MAX).ok()?;
    let old_records = stored.records(COMPARED_BYTES_MAX).ok()?;
    let mut pairs = RecordIter::new(new, &new_records).zip(RecordIter::new(old, &old_records));
    let differs = pairs.any(|pair| {
        matches!(pair, (Ok(a), Ok(b)) if (a.key, a.value, a.headers) != (b.key, b.value, b.headers))
    });
    differs.then_some(ProducerError::OutOfOrderSequence {
        producer_id: new.producer_id,
        last: old.last_sequence(),
        got: new.base_sequence,
    })
}
