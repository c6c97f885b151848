//! Derives the producer state at an offset of the remote log, from the last snapshot up to there
//! and the batches after it.
//!
//! | finding | consequence |
//! | --- | --- |
//! | the manifest names no snapshot | use the object's, unless the log was truncated before it |
//! | a snapshot is missing or damaged | start from the one before it, or from the first segment |
//! | a batch is missing or damaged | stop; skip the object's rest if `--accept-loss` has given it up |
//! | the log was cut after a segment, or records are missing | forget transactional producers |
//!
//! The markers of their open transactions may be lost, and a restored coordinator uses their epochs
//! again. They retry none of these batches: an object is uploaded only after its transactions have
//! ended, and its index has the aborted ones.
//!
//! A take-over with `--accept-loss` runs a [survey](Replay::survey), and gives up what that skips.
//! The consent therefore covers no object that is lost later.

use alloc::vec::Vec;
use core::ops::{Range, RangeInclusive};

use bytes::Bytes;

use super::{Entry, Manifest, RemoteSegment, SegmentId, Stop, object::Index};
use crate::{
    limits::REMOTE_CHUNK_BYTES,
    log::{
        producers::Producers,
        recovery,
        scan::{Scan, Scanned},
        snapshot,
    },
    marks,
    time::{Duration, Timestamp},
};

/// What the driver does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplayStep {
    /// Read this range of the object, and pass it to the next step. A missing object is empty.
    Read(RemoteSegment, Range<u64>),
    /// The snapshot at the offset. `None` if the record before it is not in the remote log.
    Done(Option<Bytes>),
    /// An object is missing or damaged.
    Stop(RemoteSegment, Stop),
}

#[derive(Debug)]
enum State {
    /// Looking for a snapshot among this many segments.
    Searching(usize),
    /// Reading the snapshot of the segment at this position.
    Loading(usize),
    /// Applying the batches of the segment at this position.
    Scanning(usize, Scan),
}

/// One attempt to derive the state.
#[derive(Debug)]
pub struct Replay<'a> {
    manifest: &'a Manifest,
    offset: i64,
    now: Timestamp,
    /// `None` in a survey.
    given_up: Option<&'a [RangeInclusive<SegmentId>]>,
    skipped: Option<RangeInclusive<SegmentId>>,
    state: State,
    producers: Producers,
}

impl<'a> Replay<'a> {
    /// For a log that starts at `offset`. `entry` is its partition's.
    #[must_use]
    pub fn new(manifest: &'a Manifest, entry: &'a Entry, offset: i64, now: Timestamp) -> Self {
        Self {
            given_up: Some(&entry.given_up),
            ..Self::survey(manifest, offset, now)
        }
    }

    /// Finds the lost objects that a log at `offset` needs. It never stops.
    #[must_use]
    pub fn survey(manifest: &'a Manifest, offset: i64, now: Timestamp) -> Self {
        Self {
            manifest,
            offset,
            now,
            given_up: None,
            skipped: None,
            state: State::Searching(manifest.position_of(offset)),
            producers: Producers::default(),
        }
    }

    /// The first and the last object that it has skipped.
    #[must_use]
    pub fn skipped(self) -> Option<RangeInclusive<SegmentId>> {
        self.skipped
    }

    /// Continues with the bytes that the previous step requested, if any.
    pub fn step(&mut self, mut read: Option<Bytes>) -> ReplayStep {
        if !self.manifest.has_record(self.offset - 1) {
            return ReplayStep::Done(None);
        }
        loop {
            let step = match self.state {
                State::Searching(count) => self.search(count, read.take()),
                State::Loading(at) => self.load(at, &read.take().unwrap_or_default()),
                State::Scanning(..) => self.scan(read.take()),
            };
            if let Some(step) = step {
                return step;
            }
        }
    }

    fn search(&mut self, count: usize, read: Option<Bytes>) -> Option<ReplayStep> {
        let Some(at) = count.checked_sub(1) else {
            return self.start_scan(0);
        };
        let mut segment = self.manifest.segments[at];
        if segment.snapshot_bytes == 0 {
            let Some(trailer) = read else {
                let Range { start, end } = segment.index_range();
                let range = start..end + snapshot::HEADER_BYTES as u64;
                return Some(ReplayStep::Read(segment, range));
            };
            let Some(size) = unlisted_snapshot_size(&segment, &trailer) else {
                self.state = State::Searching(at);
                return None;
            };
            segment.snapshot_bytes = size;
        }
        self.state = State::Loading(at);
        Some(ReplayStep::Read(segment, segment.snapshot_range()))
    }

    fn load(&mut self, at: usize, read: &[u8]) -> Option<ReplayStep> {
        let Ok(entries) = snapshot::parse(read) else {
            self.state = State::Searching(at);
            return None;
        };
        self.producers = Producers::from_snapshot(entries, self.now, Duration::MAX);
        self.finish_segment(at)
    }

    fn finish_segment(&mut self, at: usize) -> Option<ReplayStep> {
        if self.manifest.segments[at].end <= self.offset && self.manifest.is_cut_after(at) {
            marks::REMOTE_LOG_CONTINUED.reach();
            self.producers.forget_transactional();
        }
        self.start_scan(at + 1)
    }

    fn start_scan(&mut self, at: usize) -> Option<ReplayStep> {
        let segments = &self.manifest.segments;
        let Some(segment) = segments.get(at).filter(|it| it.start < self.offset) else {
            let snapshot = snapshot::format(self.producers.iter());
            return Some(ReplayStep::Done(Some(snapshot)));
        };
        if at > 0 && segments[at - 1].end < segment.start {
            self.producers.forget_transactional();
        }
        let scan = Scan::new(segment.start, None, 0, segment.size(), 0);
        self.state = State::Scanning(at, scan.in_chunks_of(REMOTE_CHUNK_BYTES));
        None
    }

    fn scan(&mut self, read: Option<Bytes>) -> Option<ReplayStep> {
        let State::Scanning(at, scan) = &mut self.state else {
            return None;
        };
        let (at, segment, mut undo) = (*at, self.manifest.segments[*at], Vec::new());
        let end = segment.end.min(self.offset);
        let covers = |it: &RangeInclusive<_>| it.contains(&segment.id);
        let is_skippable = self.given_up.is_none_or(|it| it.iter().any(covers));
        if let Some(bytes) = read {
            scan.supply(bytes);
        }
        while scan.next_offset < end {
            match scan.next() {
                Scanned::Need(it) => {
                    return Some(ReplayStep::Read(segment, it.at..it.at + it.len as u64));
                }
                Scanned::Batch { header, bytes, .. } if header.last_offset() < end => {
                    recovery::replay(&mut self.producers, self.now, &header, &bytes, &mut undo);
                    self.producers.on_high_watermark(end);
                }
                Scanned::Batch { .. } => {}
                Scanned::End if scan.at == segment.size() => break,
                Scanned::End | Scanned::Damaged { .. } if is_skippable => {
                    tracing::warn!(
                        object = segment.name(),
                        "skipping the producers of a missing or damaged object"
                    );
                    let id = segment.id;
                    let (first, last) = self.skipped.take().map_or((id, id), |it| it.into_inner());
                    self.skipped = Some(first.min(id)..=last.max(id));
                    self.producers.forget_transactional();
                    break;
                }
                Scanned::End | Scanned::Damaged { .. } => {
                    let stop = Stop::Producers(segment.start, segment.end);
                    return Some(ReplayStep::Stop(segment, stop));
                }
            }
        }
        self.finish_segment(at)
    }
}

/// The size of the snapshot at the segment's end, from the index and the bytes after it.
fn unlisted_snapshot_size(segment: &RemoteSegment, trailer: &Bytes) -> Option<u32> {
    let (index, header) = trailer.split_at_checked(segment.index_bytes as usize)?;
    let chunks = Index::decode(&trailer.slice_ref(index)).ok()?.chunks;
    snapshot::size_from(header)
        .filter(|_| chunks.last().map(|it| it.end_offset) == Some(segment.end))
}
