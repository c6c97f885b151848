//! The contents of a partition directory, read directly from the disk: batches, indexes and
//! producer snapshots.

use std::{collections::BTreeMap, fmt};

use ottla_core::log::{FileName, snapshot};
use ottla_wire::records::{BatchHeader, HEADER_LEN};

use super::IndexedSegment;

/// A batch from an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoredBatch {
    /// The producer ID in the batch header.
    pub producer_id: i64,
    /// The producer epoch.
    pub epoch: i16,
    /// The batch's last sequence number.
    pub last_sequence: i32,
    /// The offset of the batch's last record.
    pub last_offset: i64,
}

/// The parsed files of one partition directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PartitionFiles {
    /// The base offset of the first segment.
    pub start: i64,
    /// The log end offset.
    pub end: i64,
    /// The batches that have a producer ID, in log order.
    pub batches: Vec<StoredBatch>,
    /// The segments, in offset order.
    pub segments: Vec<IndexedSegment>,
    /// The batches in each producer snapshot, by snapshot offset. Each producer's oldest batch
    /// comes first.
    pub snapshots: BTreeMap<i64, Vec<StoredBatch>>,
}

impl PartitionFiles {
    /// Parses a directory's files. An invalid batch ends its segment, and an invalid snapshot is
    /// skipped. The checkers decide whether that is a violation.
    #[must_use]
    pub fn parse<'a>(files: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Self {
        let mut stored = Self::default();
        let mut segments = BTreeMap::new();
        let mut indexes = BTreeMap::new();
        for (name, bytes) in files {
            match FileName::parse(name) {
                Some((FileName::Log(base), None)) => drop(segments.insert(base, bytes)),
                Some((file @ (FileName::OffsetIndex(_) | FileName::TimeIndex(_)), None)) => {
                    indexes.insert(file, bytes);
                }
                Some((FileName::ProducerSnapshot(offset), None)) => {
                    if let Ok(producers) = snapshot::parse(bytes) {
                        stored
                            .snapshots
                            .insert(offset, snapshot_batches(&producers));
                    }
                }
                _ => {}
            }
        }
        stored.start = segments.keys().next().copied().unwrap_or(0);
        stored.end = segments.keys().last().copied().unwrap_or(0);
        let last = stored.end;
        for (&base, bytes) in &segments {
            let of = |file| indexes.get(&file).copied().unwrap_or_default();
            let (offsets, times) = (
                of(FileName::OffsetIndex(base)),
                of(FileName::TimeIndex(base)),
            );
            let indexed = IndexedSegment::new(base, base < last, offsets, times);
            stored.add_segment(bytes, indexed);
        }
        stored
    }

    fn add_segment(&mut self, bytes: &[u8], mut segment: IndexedSegment) {
        let mut position = 0;
        for (header, batch) in batches(bytes) {
            segment.push(position, &header);
            position += batch.len() as u64;
            self.end = self.end.max(header.next_offset());
            if header.has_producer_id() && !header.attributes.is_control() {
                self.batches.push(StoredBatch {
                    producer_id: header.producer_id,
                    epoch: header.producer_epoch,
                    last_sequence: header.last_sequence(),
                    last_offset: header.last_offset(),
                });
            }
        }
        self.segments.push(segment);
    }
}

/// The batches of a segment, up to the first invalid one.
pub(crate) fn batches(segment: &[u8]) -> impl Iterator<Item = (BatchHeader, &[u8])> {
    let mut remaining = segment;
    std::iter::from_fn(move || {
        let header = BatchHeader::read(remaining.first_chunk::<HEADER_LEN>()?);
        let parts = remaining.split_at_checked(header.size());
        let (batch, rest) = parts.filter(|_| header.batch_length > 0)?;
        remaining = rest;
        Some((header, batch))
    })
}

fn snapshot_batches(producers: &[(i64, ottla_core::log::ProducerEntry)]) -> Vec<StoredBatch> {
    let batches = producers.iter().flat_map(|(producer_id, entry)| {
        entry.batches().iter().map(|batch| StoredBatch {
            producer_id: *producer_id,
            epoch: entry.producer_epoch,
            last_sequence: batch.last_sequence,
            last_offset: batch.last_offset,
        })
    });
    batches.collect()
}

impl fmt::Display for StoredBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the batch of producer {} (epoch {}) that ends with sequence number {} at offset {}",
            self.producer_id, self.epoch, self.last_sequence, self.last_offset
        )
    }
}
