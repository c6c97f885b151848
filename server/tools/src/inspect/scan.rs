//! Splits a segment into valid batches and damaged ranges.

use bytes::Bytes;
use ottla_core::batch::{BATCH_DECOMPRESSED_BYTES_MAX, Batches};
use ottla_wire::records::{BatchError, BatchHeader, BatchView, LOG_OVERHEAD, MAGIC};

/// The position of the magic byte in every message format.
const MAGIC_AT: usize = 16;

/// A search for the next batch checksums at most this many times the segment's size. Without a
/// limit, records that resemble batch headers would make the search quadratic.
const SEARCH_FACTOR: usize = 8;

/// A range of a segment.
pub(super) struct Piece {
    pub(super) position: usize,
    pub(super) size: usize,
    pub(super) content: Content,
}

pub(super) enum Content {
    /// A batch with a valid checksum.
    Batch(BatchView),
    /// A message of format v0 or v1 with a valid checksum.
    Legacy(BatchHeader),
    /// Zeros up to the end of the file, as preallocation leaves them.
    Padding,
    /// Bytes up to the next valid batch, or to the end of the file.
    Damage(String),
}

pub(super) struct Scan {
    bytes: Bytes,
    position: usize,
    /// The offsets that a batch after a damaged range may start at.
    next_offset: i64,
    search_budget: usize,
}

impl Scan {
    pub(super) fn new(bytes: Bytes, base_offset: i64) -> Self {
        Self {
            search_budget: bytes.len().saturating_mul(SEARCH_FACTOR),
            bytes,
            position: 0,
            next_offset: base_offset,
        }
    }

    /// The position of the next valid batch after damaged bytes.
    fn search(&mut self) -> Option<usize> {
        let offsets = self.next_offset..=self.next_offset.saturating_add(i32::MAX.into());
        for at in self.position + 1..self.bytes.len().saturating_sub(MAGIC_AT) {
            if self.bytes[at + MAGIC_AT] == MAGIC as u8
                && let Ok(batch) = BatchView::new(&self.bytes.slice(at..))
                && offsets.contains(&batch.base_offset())
            {
                if batch.validate().is_ok() {
                    return Some(at);
                }
                self.search_budget = self.search_budget.checked_sub(batch.size())?;
            }
        }
        None
    }
}

impl Iterator for Scan {
    type Item = Piece;

    fn next(&mut self) -> Option<Piece> {
        let position = self.position;
        let rest = Some(self.bytes.slice(position..)).filter(|rest| !rest.is_empty())?;
        let parsed = BatchView::new(&rest).and_then(|batch| batch.validate().map(|()| batch));
        let (size, content) = match parsed {
            Ok(batch) => {
                // The checksum does not cover the base offset, so count from the previous batch.
                let count = i64::from(batch.header().last_offset_delta) + 1;
                self.next_offset = batch
                    .next_offset()
                    .min(self.next_offset.saturating_add(count));
                (batch.size(), Content::Batch(batch))
            }
            Err(_) if rest.iter().all(|byte| *byte == 0) => (rest.len(), Content::Padding),
            Err(error) => match legacy(&rest) {
                Some(header) => (header.size(), Content::Legacy(header)),
                None => {
                    let end = self.search().unwrap_or(self.bytes.len());
                    (end - position, Content::Damage(describe(error)))
                }
            },
        };
        self.position += size;
        Some(Piece {
            position,
            size,
            content,
        })
    }
}

fn legacy(rest: &Bytes) -> Option<BatchHeader> {
    rest.get(MAGIC_AT).filter(|magic| **magic < MAGIC as u8)?;
    let length = u32::from_be_bytes(*rest.get(8..)?.first_chunk()?) as usize;
    let message = rest.slice_ref(rest.get(..LOG_OVERHEAD + length)?);
    Batches::from_leader(message).ok()?.headers().pop()
}

/// The error without its position, which is relative to the batch.
fn describe(error: BatchError) -> String {
    match error {
        BatchError::OldMagic { .. } | BatchError::BadMagic { .. } => "no valid batch header".into(),
        other => other.to_string().replacen(" at 0", "", 1),
    }
}

/// The decompressed records of a batch.
pub(super) fn records(batch: &BatchView) -> Result<Bytes, String> {
    let records = batch.records(BATCH_DECOMPRESSED_BYTES_MAX);
    records.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use ottla_wire::records::BatchBuilder;
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;

    fn batch(offset: i64, value: &[u8]) -> Bytes {
        let mut builder = BatchBuilder::new().base_offset(offset);
        builder.push_at(offset, 0, None, Some(value), &[]).unwrap();
        builder.build()
    }

    proptest! {
        #[test]
        fn damage_to_one_batch_hides_no_other(
            values in vec(vec(any::<u8>(), 0..80), 1..8),
            victim: Index,
            noise in vec((any::<Index>(), any::<u8>()), 1..6),
        ) {
            let batches = (0..).zip(&values).map(|(offset, value)| batch(offset, value).to_vec());
            let mut batches: Vec<Vec<u8>> = batches.collect();
            let victim = victim.index(batches.len());
            for (at, byte) in noise {
                *at.get_mut(&mut batches[victim]) = byte;
            }
            let file = Bytes::from(batches.concat());
            let pieces: Vec<Piece> = Scan::new(file.clone(), 0).collect();
            prop_assert_eq!(pieces.iter().map(|piece| piece.size).sum::<usize>(), file.len());
            batches.remove(victim);
            for intact in batches {
                let is_it = |piece: &Piece| {
                    matches!(&piece.content, Content::Batch(found) if found.bytes() == intact)
                };
                prop_assert!(pieces.iter().any(is_it));
            }
        }
    }

    #[test]
    fn legacy_message_is_accepted_only_with_its_checksum() {
        // Offset 5, format v0, a null key and the value "a".
        let mut message =
            *b"\0\0\0\0\0\0\0\x05\0\0\0\x0f\x51\xdf\x3a\x32\0\0\xff\xff\xff\xff\0\0\0\x01a";
        let first = |bytes: &[u8]| Scan::new(Bytes::copy_from_slice(bytes), 0).next().unwrap();
        assert!(matches!(first(&message).content, Content::Legacy(it) if it.base_offset == 5));
        message[26] = b'b';
        assert!(matches!(first(&message).content, Content::Damage(_)));
    }
}
