//! Reconstructs a manifest's row from a segment's object, for a manifest that was lost.

use alloc::{string::String, vec::Vec};
use core::ops::Range;

use bytes::{Buf as _, Bytes};

use super::{RemoteSegment, SegmentId, names, object::Index};
use crate::{
    limits::{BATCH_HEADER_BYTES, REMOTE_CHUNK_BYTES},
    log::{
        epochs::{EpochEntry, LeaderEpochs},
        read::header_at,
        snapshot,
    },
    time::Timestamp,
};

/// An index and a producer snapshot that are larger together are not read.
const TRAILER_BYTES_MAX: usize = 128 << 20;

/// A complete object, with the leader epochs of its records.
pub type Inspected = (RemoteSegment, Vec<EpochEntry>);

/// Reads one object from start to end. Fetches verify its checksums later, as for any other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    start: i64,
    id: SegmentId,
    read: u64,
    /// The position after the last batch whose header was read.
    batches_end: u64,
    /// The bytes from `batches_end` on.
    rest: Vec<u8>,
    epochs: LeaderEpochs,
}

impl Inspection {
    pub(super) fn new(start: i64, id: SegmentId) -> Self {
        Self {
            start,
            id,
            read: 0,
            batches_end: 0,
            rest: Vec::new(),
            epochs: LeaderEpochs::default(),
        }
    }

    /// The object's name in the partition's directory.
    #[must_use]
    pub fn name(&self) -> String {
        names::segment(self.start, self.id)
    }

    /// The next read. It repeats one byte, because a store rejects a range that starts at the end.
    #[must_use]
    pub fn range(&self) -> Range<u64> {
        self.read.saturating_sub(1)..self.read + REMOTE_CHUNK_BYTES as u64
    }

    /// Takes the result of that read, and returns whether another must follow.
    pub fn supply(&mut self, mut bytes: Bytes) -> bool {
        let range = self.range();
        let skipped = self.batches_end.max(self.read) - range.start;
        self.read = range.start + bytes.len() as u64;
        bytes.advance(bytes.len().min(skipped as usize));
        self.rest.extend(&bytes[..]);
        let mut at = 0;
        // An offset starts with a zero byte, and an index with its version.
        while let Some(rest @ [0, ..]) = self.rest.get(at..)
            && (rest.len() >= BATCH_HEADER_BYTES || self.read < range.end)
            && let Ok((header, size)) = header_at(rest)
        {
            self.epochs.assign(EpochEntry {
                epoch: header.partition_leader_epoch,
                start_offset: header.base_offset.max(self.start),
            });
            at += size;
        }
        self.batches_end += at as u64;
        self.rest.drain(..at.min(self.rest.len()));
        self.read == range.end && self.rest.len() < TRAILER_BYTES_MAX
    }

    /// `None` if the object is incomplete, or has no batch.
    #[must_use]
    pub fn finish(self, now: Timestamp) -> Option<Inspected> {
        let trailer = Bytes::from(self.rest);
        let index_bytes = Index::size_at(&trailer)?;
        let chunks = Index::decode(&trailer.slice(..index_bytes)).ok()?.chunks;
        let (last, snapshot) = (chunks.last()?, &trailer[index_bytes..]);
        let max_timestamp = chunks.iter().map(|it| it.max_timestamp).max()?;
        let segment = RemoteSegment {
            id: self.id,
            start: self.start,
            end: last.end_offset,
            max_timestamp,
            retained_since: if max_timestamp < 0 {
                now.0
            } else {
                max_timestamp
            },
            record_bytes: last.end_position,
            chunks: chunks.len() as u32,
            index_bytes: index_bytes as u32,
            snapshot_bytes: snapshot::parse(snapshot).map_or(0, |_| snapshot.len() as u32),
        };
        (segment.size() == self.batches_end).then(|| (segment, self.epochs.entries().to_vec()))
    }
}
