//! The parts of a segment's object that reads use.
//!
//! The batches are stored as in the log, and are read in chunks of whole batches. The index has a
//! checksum for each chunk, and every aborted transaction that overlaps the segment. A read
//! therefore needs no other segment.

use alloc::{sync::Arc, vec::Vec};
use core::ops::Range;

use bytes::Bytes;
use ottla_wire::{Decoder, records::crc32c};

use super::{
    Corrupt,
    format::{self, Numbers},
};
use crate::{
    batch::BatchHeader,
    log::{TimePlan, TimeTarget, index::txn::AbortedTxn, read::header_at},
};

/// A fetch scans the headers of at most this many bytes to find its first batch.
const MARK_INTERVAL_BYTES: usize = 32 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChunkEntry {
    /// The position after the chunk.
    pub(super) end_position: u32,
    /// The offset after its last batch.
    pub(super) end_offset: i64,
    pub(super) max_timestamp: i64,
    pub(super) crc: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    pub(super) chunks: Vec<ChunkEntry>,
    /// In the order of their markers.
    pub(super) aborted: Vec<AbortedTxn>,
}

impl Index {
    pub(super) fn encode(&self) -> Bytes {
        let chunks = self.chunks.iter().flat_map(|it| {
            [
                it.end_position.into(),
                it.end_offset,
                it.max_timestamp,
                it.crc.into(),
            ]
        });
        let aborted = self.aborted.iter().flat_map(|it| {
            [
                it.producer_id,
                it.first_offset,
                it.last_offset,
                it.last_stable_offset,
            ]
        });
        let chunks = [self.chunks.len() as i64].into_iter().chain(chunks);
        format::encode(chunks.chain([self.aborted.len() as i64]).chain(aborted))
    }

    pub(super) fn decode(bytes: &Bytes) -> Result<Self, Corrupt> {
        let mut numbers = Numbers::new(bytes)?;
        let chunks = numbers.list(|it| {
            Ok(ChunkEntry {
                end_position: it.next()?,
                end_offset: it.next()?,
                max_timestamp: it.next()?,
                crc: it.next()?,
            })
        })?;
        let aborted = numbers.list(|it| {
            Ok(AbortedTxn {
                producer_id: it.next()?,
                first_offset: it.next()?,
                last_offset: it.next()?,
                last_stable_offset: it.next()?,
            })
        })?;
        numbers.finish().map(|()| Self { chunks, aborted })
    }

    /// The size of the index at the start of `bytes`.
    pub(super) fn size_at(bytes: &Bytes) -> Option<usize> {
        let mut decoder = Decoder::new(bytes.clone());
        decoder.varlong().ok()?;
        for _list in 0..2 {
            for _ in 0..decoder.varlong().ok()?.checked_mul(4)? {
                decoder.varlong().ok()?;
            }
        }
        Some(bytes.len() - decoder.remaining().checked_sub(size_of::<u32>())?)
    }

    /// The position of a chunk in the object.
    pub(super) fn range(&self, chunk: usize) -> Range<u64> {
        let start = chunk
            .checked_sub(1)
            .map_or(0, |it| self.chunks[it].end_position);
        start.into()..self.chunks[chunk].end_position.into()
    }

    /// The first chunk that ends after `offset`.
    pub(super) fn chunk_of(&self, offset: i64) -> usize {
        self.chunks.partition_point(|it| it.end_offset <= offset)
    }
}

/// Verified batches from an object.
#[derive(Debug)]
pub struct Chunk {
    bytes: Bytes,
    /// The base offsets and positions of some batches.
    marks: Vec<(i64, usize)>,
}

/// The batches of a chunk that a fetch gets.
pub(super) struct Selected {
    pub(super) bytes: Bytes,
    pub(super) next_offset: i64,
    /// Whether the batch after them, if any, is at or after the end of the requested range.
    pub(super) is_exhausted: bool,
}

impl Chunk {
    pub(super) fn new(bytes: Bytes, entry: ChunkEntry) -> Result<Self, Corrupt> {
        if crc32c(&bytes) != entry.crc {
            return Err(Corrupt::Checksum);
        }
        let mut marks = Vec::<(i64, usize)>::new();
        for (header, range) in batches(&bytes, 0) {
            if marks
                .last()
                .is_none_or(|it| range.start >= it.1 + MARK_INTERVAL_BYTES)
            {
                marks.push((header.base_offset, range.start));
            }
        }
        Ok(Self { bytes, marks })
    }

    /// The batches.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Plans a search of these batches, for [`find::search`](crate::log::find::search) at
    /// position 0.
    #[must_use]
    pub fn plan_time(&self, target: TimeTarget, offsets: Range<i64>) -> TimePlan {
        TimePlan::without_index(target, offsets, self.bytes.len() as u64)
    }

    /// Whole batches from the one that holds the start of `offsets`.
    pub(super) fn select(&self, offsets: &Range<i64>, max_bytes: usize, min_one: bool) -> Selected {
        let after = self.marks.partition_point(|it| it.0 <= offsets.start);
        let from = after.checked_sub(1).map_or(0, |it| self.marks[it].1);
        let (mut found, mut next_offset, mut is_exhausted) = (0..0, offsets.start, true);
        let candidates =
            batches(&self.bytes, from).skip_while(|it| it.0.last_offset() < offsets.start);
        for (header, range) in candidates.take_while(|it| it.0.last_offset() < offsets.end) {
            let start = if found.is_empty() {
                range.start
            } else {
                found.start
            };
            if range.end - start > max_bytes && !(min_one && found.is_empty()) {
                is_exhausted = false;
                break;
            }
            (found, next_offset) = (start..range.end, header.next_offset());
        }
        Selected {
            bytes: self.bytes.slice(found),
            next_offset,
            is_exhausted,
        }
    }
}

/// The headers and positions of the batches from position `at` on.
fn batches(bytes: &[u8], mut at: usize) -> impl Iterator<Item = (BatchHeader, Range<usize>)> {
    core::iter::from_fn(move || {
        let (header, size) = header_at(bytes.get(at..)?).ok()?;
        let start = at;
        at += size;
        (at <= bytes.len()).then_some((header, start..at))
    })
}

/// The result of one read from the store: an index, a chunk, or all of a segment with one chunk.
#[derive(Debug)]
pub struct Piece {
    pub(super) index: Arc<Index>,
    pub(super) chunk: Option<Chunk>,
}

impl Piece {
    /// The chunk, unless this is only an index.
    #[must_use]
    pub fn chunk(&self) -> Option<&Chunk> {
        self.chunk.as_ref()
    }

    /// The number and the largest timestamp of each chunk that may have one of `offsets`.
    pub fn chunks_in(&self, offsets: Range<i64>) -> impl Iterator<Item = (usize, i64)> {
        let (first, last) = (
            self.index.chunk_of(offsets.start),
            self.index.chunk_of(offsets.end - 1),
        );
        let chunks = self
            .index
            .chunks
            .iter()
            .enumerate()
            .take(last + 1)
            .skip(first);
        chunks.map(|(number, it)| (number, it.max_timestamp))
    }
}
