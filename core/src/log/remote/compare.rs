//! Finds the records that a restored log shares with the store, by reading both.
//!
//! Two copies of a cluster use the same leader epochs for different records. The ledger says which
//! epochs precede the backup, but only if the partition was tiered by then. Nor does it show that
//! the objects are intact, which matters before a take-over discards the local log.

use alloc::{collections::BTreeMap, string::String};
use core::ops::Range;

use bytes::Bytes;

use super::{Manifest, RemoteSegment, SegmentId, object::Index};
use crate::{
    limits::REMOTE_CHUNK_BYTES,
    log::{
        Log, Request,
        scan::{Scan, Scanned},
    },
};

/// The offsets that are both in one object and in one local segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlap {
    offsets: Range<i64>,
    object: RemoteSegment,
    base: i64,
    size: u64,
}

impl Overlap {
    fn at(start: i64, manifest: &Manifest, log: &Log) -> Option<Self> {
        let object = *manifest.segments.get(manifest.position_of(start))?;
        let mut segments = log.segments().skip(log.segment_at(start));
        let local = segments.next()?;
        let local_end = segments.next().map_or(log.log_end(), |it| it.base);
        let offsets = start..local_end.min(object.end);
        (object.start <= start && !offsets.is_empty()).then_some(Self {
            offsets,
            object,
            base: local.base,
            size: local.size,
        })
    }

    /// The object's name in the partition's directory.
    #[must_use]
    pub fn name(&self) -> String {
        self.object.name()
    }

    fn key(&self) -> (SegmentId, i64, i64) {
        (self.object.id, self.offsets.start, self.offsets.end)
    }
}

/// The result for one [`Overlap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Likeness {
    /// The batches below this offset are equal. A damaged local batch equals no other.
    EqualBelow(i64),
    /// The object is missing or damaged.
    Unreadable,
}

/// The result for a log.
#[derive(Debug)]
pub(super) struct Shared {
    /// The store is known to have the local records below this offset.
    pub(super) end: i64,
    /// The offsets of the object that comes next, if it is missing or damaged.
    pub(super) unreadable: Option<Range<i64>>,
}

/// The overlaps that a leader has read.
#[derive(Debug, Default)]
pub(super) struct Compared(BTreeMap<(SegmentId, i64, i64), Likeness>);

impl Compared {
    pub(super) fn insert(&mut self, overlap: &Overlap, likeness: Likeness) {
        self.0.insert(overlap.key(), likeness);
    }

    /// The result, or the overlap to read next.
    pub(super) fn shared(&self, manifest: &Manifest, log: &Log) -> Result<Shared, Overlap> {
        let (mut end, mut unreadable) = (log.log_start(), None);
        while let Some(overlap) = Overlap::at(end.max(manifest.log_start), manifest, log) {
            match self.0.get(&overlap.key()) {
                None => return Err(overlap),
                Some(Likeness::Unreadable) => unreadable = Some(overlap.object.offsets()),
                Some(&Likeness::EqualBelow(it)) if it > overlap.offsets.start => end = it,
                Some(_) => {}
            }
            if end < overlap.offsets.end {
                break;
            }
        }
        Ok(Shared { end, unreadable })
    }

    /// The operator may restore those objects.
    pub(super) fn forget_unreadable(&mut self) {
        self.0.retain(|_, it| *it != Likeness::Unreadable);
    }
}

/// The driver's next action.
#[derive(Debug)]
pub enum CompareStep {
    /// Read these bytes of the local log, and pass them to the next step.
    ReadLocal(Request),
    /// The same for the object. A missing one has no bytes.
    ReadRemote(Range<u64>),
    /// There is nothing more to read.
    Done(Likeness),
}

/// The comparison of one [`Overlap`].
#[derive(Debug)]
pub struct Comparison {
    /// The offsets that are left.
    offsets: Range<i64>,
    /// The position of the object's index, until it is verified.
    index: Option<Range<u64>>,
    local: Scan,
    remote: Scan,
    /// The local batch whose counterpart is being read. It is empty after the last one.
    expected: Option<Bytes>,
}

impl Comparison {
    /// Starts at the beginning of both files.
    #[must_use]
    pub fn new(overlap: &Overlap) -> Self {
        let Overlap { object, base, .. } = *overlap;
        Self {
            offsets: overlap.offsets.clone(),
            index: Some(object.index_range()),
            local: Scan::new(base, None, 0, overlap.size, base),
            remote: Scan::new(object.start, None, 0, object.size(), 0)
                .in_chunks_of(REMOTE_CHUNK_BYTES),
            expected: None,
        }
    }

    /// Continues with the bytes that the previous step requested, if any.
    pub fn step(&mut self, mut read: Option<Bytes>) -> CompareStep {
        if let Some(range) = self.index.clone() {
            match read.take().map(|it| Index::decode(&it)) {
                None => return CompareStep::ReadRemote(range),
                Some(Err(_)) => return CompareStep::Done(Likeness::Unreadable),
                Some(Ok(_)) => self.index = None,
            }
        }
        while !self.offsets.is_empty() {
            let scan = match self.expected {
                None => &mut self.local,
                Some(_) => &mut self.remote,
            };
            if let Some(bytes) = read.take() {
                scan.supply(bytes);
            }
            let (batch, end) = match scan.next() {
                Scanned::Need(it) if self.expected.is_none() => return CompareStep::ReadLocal(it),
                Scanned::Need(it) => return CompareStep::ReadRemote(it.at..it.at + it.len as u64),
                Scanned::Damaged { .. } if self.expected.is_none() => break,
                Scanned::Damaged { .. } => return CompareStep::Done(Likeness::Unreadable),
                Scanned::Batch { header, .. } if header.last_offset() < self.offsets.start => {
                    continue;
                }
                Scanned::Batch { header, bytes, .. } if header.base_offset < self.offsets.end => {
                    (bytes, header.next_offset().min(self.offsets.end))
                }
                Scanned::Batch { .. } | Scanned::End => (Bytes::new(), self.offsets.end),
            };
            match self.expected.take() {
                None => self.expected = Some(batch),
                Some(expected) if expected == batch => self.offsets.start = end,
                Some(_) => break,
            }
        }
        CompareStep::Done(Likeness::EqualBelow(self.offsets.start))
    }
}
