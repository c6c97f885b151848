//! Finds the anchor: the offset at which crash recovery can start inside the segment that contains
//! the recovery point.
//!
//! The log periodically writes a producer snapshot inside a segment, after syncing the segment's
//! indexes ([`Log::append`](crate::log::Log::append)). A close does the same. The anchor is the
//! offset of the newest snapshot at or below the recovery point. Batches, indexes and producer
//! state are durable below it. Recovery reads the indexes (a small fraction of the segment), keeps
//! their entries below the anchor, and scans from the batch of the last one.
//!
//! All cheap checks are made:
//! - entries must increase and point inside the file;
//! - the first batch scanned must match its index entry, and a batch must start at the anchor;
//! - the last retained entry of each index must match the log, because a torn entry above the
//!   anchor may look like one below it;
//! - the scan, or else the segment's summary, must show that the time index is complete.
//!
//! If a check fails, recovery reads the whole segment, like any later one.

use alloc::{boxed::Box, vec::Vec};

use bytes::Bytes;

use super::{Directory, RecoveringSegment, RecoveryError, read_whole_file};
use crate::{
    batch::BatchHeader,
    limits::{
        BATCH_HEADER_BYTES, INDEX_FILE_BYTES_MAX, OFFSET_INDEX_ENTRY_BYTES, TIME_INDEX_ENTRY_BYTES,
    },
    log::{
        FileName, Segment,
        index::{Tail, offset, time, txn},
        read::header_at,
        scan::{Request, Scan, Scanned},
        summary::SegmentSummary,
    },
    time::Timestamp,
};

/// The point in a segment below which recovery does not scan.
#[derive(Clone, Copy, Debug)]
pub(super) struct Anchor {
    /// The snapshot's offset; indexes and producers are complete below it.
    pub(super) offset: i64,
    /// The last offset of the batch at which the scan begins, if an index entry named it.
    pub(super) first_last_offset: Option<i64>,
    /// Whether the offset, time and transaction index files have no entries above the anchor.
    pub(super) ended: [bool; 3],
    /// Whether a summary shows that the transaction index is complete below the anchor.
    pub(super) is_summarised: bool,
}

/// The result of one step of the anchor search.
#[derive(Debug)]
pub(super) enum AnchorStep {
    /// The driver must read these bytes first.
    Read(Request),
    /// The state below the anchor of the segment with index `at`.
    At {
        at: usize,
        segment: Box<Segment>,
        anchor: Anchor,
    },
    /// A check failed, so the anchor cannot be used.
    Unusable,
}

/// Loads and verifies a segment's indexes below the anchor.
#[derive(Debug)]
pub(super) struct AnchorSearch {
    at: usize,
    anchor: Anchor,
    segment: Segment,
    part: Part,
    /// A summary that was written at or after the anchor.
    summary: Option<SegmentSummary>,
    /// Index entries still to be verified against the log.
    checks: Vec<EntryCheck>,
    scan: Option<Scan>,
}

/// An expectation about the batch whose last offset is `offset`.
#[derive(Clone, Copy, Debug)]
struct EntryCheck {
    offset: i64,
    expected: Expected,
}

#[derive(Clone, Copy, Debug)]
enum Expected {
    MaxTimestamp(i64),
    MarkerOf(i64),
}

impl EntryCheck {
    fn matches(self, header: &BatchHeader) -> bool {
        header.last_offset() == self.offset
            && match self.expected {
                Expected::MaxTimestamp(timestamp) => header.max_timestamp == timestamp,
                Expected::MarkerOf(producer_id) => {
                    header.attributes.is_control() && header.producer_id == producer_id
                }
            }
    }
}

#[derive(Clone, Copy, Debug)]
enum Part {
    Offsets,
    Times,
    Aborted,
    FirstHeader,
}

impl AnchorSearch {
    /// `None` if the segment that contains the recovery point has no anchor.
    pub(super) fn new(
        segments: &[RecoveringSegment],
        directory: &Directory,
        recovery_point: i64,
        now: Timestamp,
    ) -> Option<Self> {
        let at = segments.iter().position(|found| found.rebuild)?;
        let base = segments[at].segment.base;
        let end = segments
            .get(at + 1)
            .map_or(i64::MAX, |next| next.segment.base);
        let (offset, _) = directory.newest_snapshot(recovery_point.min(end - 1))?;
        (segments[at].checked && offset > base && directory.has_indexes(base)).then(|| Self {
            at,
            anchor: Anchor {
                offset,
                first_last_offset: None,
                ended: [false; 3],
                is_summarised: false,
            },
            segment: Segment::new(base, now),
            part: Part::Offsets,
            summary: segments[at]
                .summary
                .filter(|it| it.is_sealed || it.last.offset + 1 >= offset),
            checks: Vec::new(),
            scan: None,
        })
    }

    /// The segment's base offset.
    pub(super) fn base(&self) -> i64 {
        self.segment.base
    }

    /// Continues with the bytes that the previous step requested.
    pub(super) fn step(
        &mut self,
        mut read: Option<Bytes>,
        directory: &Directory,
        log_len: u64,
    ) -> Result<AnchorStep, RecoveryError> {
        while self.scan.is_none() {
            let base = self.segment.base;
            let file = match self.part {
                Part::Offsets => FileName::OffsetIndex(base),
                Part::Times => FileName::TimeIndex(base),
                Part::Aborted => FileName::TxnIndex(base),
                Part::FirstHeader => FileName::Log(base),
            };
            let len = match self.part {
                Part::FirstHeader => BATCH_HEADER_BYTES as u64,
                _ => directory.len(file).unwrap_or(0),
            };
            let bytes = match read.take() {
                None if len > INDEX_FILE_BYTES_MAX => return Ok(AnchorStep::Unusable),
                None if len > 0 => {
                    return Ok(AnchorStep::Read(read_whole_file(
                        file,
                        len,
                        INDEX_FILE_BYTES_MAX,
                    )?));
                }
                None => Bytes::new(),
                Some(bytes) => bytes,
            };
            let Some(next) = self.load(&bytes, len, log_len) else {
                return Ok(AnchorStep::Unusable);
            };
            match next {
                Some(part) => self.part = part,
                None => break,
            }
        }
        match self.verify_entries(read, log_len) {
            Some(Some(request)) => Ok(AnchorStep::Read(request)),
            Some(None) => Ok(AnchorStep::At {
                at: self.at,
                segment: Box::new(self.segment.clone()),
                anchor: self.anchor,
            }),
            None => Ok(AnchorStep::Unusable),
        }
    }

    /// Verifies the index entries against the log. `None` on a mismatch; otherwise the next read,
    /// if any.
    #[expect(clippy::option_option, reason = "invalid, finished, or the next read")]
    fn verify_entries(&mut self, mut read: Option<Bytes>, log_len: u64) -> Option<Option<Request>> {
        while let Some(&check) = self.checks.last() {
            let segment = &self.segment;
            let scan = self.scan.get_or_insert_with(|| {
                let (from, upto) = position_range(segment, check.offset);
                let upto = upto.unwrap_or(log_len).min(log_len);
                Scan::new(segment.base, None, from, upto, segment.base)
            });
            if let Some(bytes) = read.take() {
                scan.supply(bytes);
            }
            match scan.next() {
                Scanned::Need(request) => return Some(Some(request)),
                Scanned::Batch { header, .. } if header.last_offset() < check.offset => {}
                Scanned::Batch { header, .. } if check.matches(&header) => {
                    self.scan = None;
                    self.checks.pop();
                }
                Scanned::Batch { .. } | Scanned::End | Scanned::Damaged { .. } => return None,
            }
        }
        Some(None)
    }

    /// Loads one file's bytes. `None` if they are invalid; otherwise the next file to read, if any.
    #[expect(clippy::option_option, reason = "invalid, finished, or the next file")]
    fn load(&mut self, bytes: &[u8], len: u64, log_len: u64) -> Option<Option<Part>> {
        let (segment, below) = (&mut self.segment, self.anchor.offset);
        if bytes.len() as u64 != len {
            return None;
        }
        match self.part {
            Part::Offsets => {
                segment.offsets = offsets_below(bytes, segment.base, below)?;
                self.anchor.ended[0] = segment.encode_offsets_from(0).len() as u64 == len;
                if let Some(last) = segment.offsets.last() {
                    segment.size = u64::from(last.position);
                    self.anchor.first_last_offset = Some(last.offset);
                }
                (segment.size < log_len).then_some(Some(Part::Times))
            }
            Part::Times => {
                segment.times = times_below(bytes, segment.base, below)?;
                self.anchor.ended[1] = segment.encode_times_from(0).len() as u64 == len;
                if let Some(last) = segment.times.last() {
                    segment.largest = last;
                    self.checks.push(EntryCheck {
                        offset: last.offset,
                        expected: Expected::MaxTimestamp(last.timestamp),
                    });
                }
                let is_summarised = self.summary.is_some_and(|summary| {
                    summary.largest == segment.largest
                        || time::entries(bytes, segment.base).any(|it| it == summary.largest)
                });
                (segment.has_largest_in_tail() || is_summarised).then_some(Some(Part::Aborted))
            }
            Part::Aborted => {
                let mut entries = txn::decode_all(bytes).ok()?;
                self.anchor.is_summarised = self.summary.is_some_and(|summary| {
                    entries.retain(|it| summary.is_sealed || it.last_offset <= summary.last.offset);
                    txn::checksum(&entries) == summary.aborted_sum
                });
                entries.retain(|entry| entry.last_offset < below);
                segment.set_aborted(entries);
                self.anchor.ended[2] = segment.encode_aborted_from(0).len() as u64 == len;
                self.checks
                    .extend(segment.aborted.last().map(|last| EntryCheck {
                        offset: last.last_offset,
                        expected: Expected::MarkerOf(last.producer_id),
                    }));
                Some(Some(Part::FirstHeader))
            }
            Part::FirstHeader => {
                let header = header_at(bytes).ok();
                segment.first_timestamp = header.map(|(header, _)| header.max_timestamp);
                Some(None)
            }
        }
    }
}

/// The byte range that contains the batch ending at `offset`, between two offset index entries.
fn position_range(segment: &Segment, offset: i64) -> (u64, Option<u64>) {
    let (mut from, mut upto) = (0, None);
    for entry in segment.offsets.from(0) {
        if entry.offset > offset {
            upto = Some(u64::from(entry.position));
            break;
        }
        from = u64::from(entry.position);
    }
    (from, upto)
}

/// The offset index entries below `below`. `None` unless the whole file is strictly increasing.
fn offsets_below(bytes: &[u8], base: i64, below: i64) -> Option<Tail<offset::OffsetEntry>> {
    let aligned = bytes.len().is_multiple_of(OFFSET_INDEX_ENTRY_BYTES);
    let entries: Vec<_> = offset::entries(bytes, base).collect();
    let increasing = entries.is_sorted_by(|a, b| a.offset < b.offset && a.position < b.position);
    let first = entries.first().is_none_or(|first| first.offset >= base);
    let mut tail = Tail::new();
    for entry in entries.into_iter().take_while(|entry| entry.offset < below) {
        tail.push(entry);
    }
    (aligned && increasing && first).then_some(tail)
}

/// The time index entries below `below`. `None` unless the whole file is strictly increasing.
fn times_below(bytes: &[u8], base: i64, below: i64) -> Option<Tail<time::TimeEntry>> {
    let aligned = bytes.len().is_multiple_of(TIME_INDEX_ENTRY_BYTES);
    let entries: Vec<_> = time::entries(bytes, base).collect();
    let increasing = entries.is_sorted_by(|a, b| a.offset < b.offset && a.timestamp < b.timestamp);
    let first = entries
        .first()
        .is_none_or(|first| first.offset >= base && first.timestamp >= 0);
    let mut tail = Tail::new();
    for entry in entries.into_iter().take_while(|entry| entry.offset < below) {
        tail.push(entry);
    }
    (aligned && increasing && first).then_some(tail)
}
