//! Hides the batches that compaction has emptied from consumers.
//!
//! Replicas need them for leader epochs and producer state. A consumer needs only one at the end of
//! the log, to advance its position there, and some clients fail on the others.

use alloc::vec::Vec;

use bytes::Bytes;
use ottla_wire::records::MAGIC;

use crate::{batch, limits::BATCH_HEADER_BYTES};

/// The offset after `batch`, if that is exactly one empty batch.
#[must_use]
pub fn end_of(batch: &[u8]) -> Option<i64> {
    let is_empty = batch.len() == BATCH_HEADER_BYTES && batch::magic_of(batch) == MAGIC;
    let header = is_empty.then(|| batch::read_header(batch))??;
    // A damaged batch must reach the consumer, which reports it.
    batch::crc_matches(&header, batch).then(|| header.next_offset())
}

/// Removes the empty batches from the whole batches of a read. The last batch stays if it reaches
/// `visible_end`, or if nothing else stays. In the second case the caller should read on after it.
#[must_use]
pub fn remove(records: Bytes, visible_end: i64) -> Bytes {
    if split(&records).all(|batch| batch.len() != BATCH_HEADER_BYTES) {
        return records;
    }
    let (mut kept, mut left) = (Vec::new(), records.len());
    for batch in split(&records) {
        left -= batch.len();
        if end_of(batch).is_none_or(|end| left == 0 && (end >= visible_end || kept.is_empty())) {
            kept.push(batch);
        }
    }
    kept.concat().into()
}

/// Splits by the length field alone, which legacy messages have in the same place.
fn split(mut records: &[u8]) -> impl Iterator<Item = &[u8]> {
    core::iter::from_fn(move || {
        let (prefix, _) = records.split_first_chunk::<12>()?;
        let length = u32::from_be_bytes(*prefix.last_chunk()?) as usize;
        records.split_off(..length.saturating_add(prefix.len()).min(records.len()))
    })
}
