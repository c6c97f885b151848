//! Truncates a log to an offset, as a follower does when it diverges from the leader (KIP-101).
//!
//! An index lookup and a short scan find the position. Producer state is then rebuilt from the
//! newest snapshot below it and the following batches. Later segments are durably deleted first, so
//! that a crash cannot restore one after new records were written.

use alloc::{boxed::Box, collections::VecDeque, vec::Vec};

use bytes::Bytes;

use super::{
    Effect, FileName, Log, Producers, Segment,
    index::{self, Tail},
    producers::ProducerUndo,
    read::Damaged,
    recovery::replay,
    roll,
    scan::{Request, Scan, Scanned},
    snapshot,
};
use crate::{limits::TXN_INDEX_ENTRY_BYTES, time::Timestamp};

/// A truncation in progress.
///
/// Call contract: as for [`super::Recovery`], except that each step borrows the log. The log may be
/// queried between steps, but not appended to. Before the first step, all appends must be written
/// ([`Log::is_written`]) and the checkpointed recovery point must be at or below the offset.
#[derive(Debug)]
pub struct Truncation {
    offset: i64,
    now: Timestamp,
    read_pending: bool,
    phase: Phase,
}

/// The driver's next action, after it has executed the pushed effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TruncationStep {
    /// Read these bytes and pass them to the next step.
    Read(Request),
    /// The log ends at the offset. The truncation is durable once the pushed effects are complete.
    Done,
}

#[derive(Debug)]
enum Phase {
    Offsets,
    Times,
    Aborted,
    FindPosition(Box<Scan>),
    Snapshots,
    Replay(Box<Replay>),
    Done,
}

#[derive(Debug)]
struct Replay {
    from: i64,
    producers: Producers,
    at: usize,
    scan: Option<Scan>,
    undo: Vec<ProducerUndo>,
}

enum Position {
    Need(Request),
    Found,
    /// The batch also has earlier records of the log, from this offset on.
    InsideBatch(i64),
}

enum PhaseOutcome {
    Next(Phase),
    Read(Request),
}

impl Log {
    /// Starts a truncation to `offset`. `None` if the log already ends at or below it.
    #[must_use]
    pub fn truncate_to(&self, offset: i64, now: Timestamp) -> Option<Truncation> {
        (offset < self.log_end).then_some(Truncation {
            offset,
            now,
            read_pending: false,
            phase: Phase::Offsets,
        })
    }

    /// Deletes all segments and restarts the log at `offset` (Kafka's `truncateFullyAndStartAt`).
    /// Used when a follower's log ends below the leader's log start offset, or must be truncated
    /// below its first segment.
    pub fn restart_at(&mut self, offset: i64, now: Timestamp, out: &mut Vec<Effect>) {
        self.truncate_summaries(0, out);
        // Delete oldest first and sync after each deletion, so that a power loss leaves no gap.
        let mut files = Vec::new();
        for segment in &self.segments {
            if !files.is_empty() {
                out.extend([Effect::Delete(files), Effect::SyncDir]);
            }
            files = segment.files().to_vec();
        }
        let snapshots = core::mem::take(&mut self.snapshots).into_iter();
        files.extend(snapshots.map(FileName::ProducerSnapshot));
        out.extend([Effect::Delete(files), Effect::SyncDir]);
        let segment = Segment::new(offset, now);
        out.extend(roll::create_files(&segment));
        out.push(Effect::SyncDir);
        self.segments = VecDeque::from([segment]);
        (
            self.log_start,
            self.log_end,
            self.written,
            self.sealed_bytes,
        ) = (offset, offset, offset, 0);
        self.producers = Producers::default();
        self.undo.clear();
        self.forget_missing_from(i64::MIN, out);
        self.recent.clear();
        self.preceding_epoch = None;
        if self.epochs.truncate_from_end(i64::MIN) {
            out.push(self.epochs_effect());
        }
    }
}

impl Truncation {
    /// The log end offset after the truncation. A batch is removed whole, so a step lowers an
    /// offset inside one. The checkpoint must follow before that step's effects are executed.
    #[must_use]
    pub fn offset(&self) -> i64 {
        self.offset
    }

    /// Continues with the bytes that the previous step requested.
    ///
    /// # Errors
    /// If the log is corrupt. The partition is then unusable.
    pub fn step(
        &mut self,
        log: &mut Log,
        read: Option<Bytes>,
        out: &mut Vec<Effect>,
    ) -> Result<TruncationStep, Damaged> {
        let mut read = read.filter(|_| core::mem::take(&mut self.read_pending));
        if log
            .segments
            .front()
            .is_some_and(|first| first.base > self.offset)
        {
            log.restart_at(self.offset, self.now, out);
            self.phase = Phase::Done;
        }
        loop {
            let read = read.take();
            let outcome = match &mut self.phase {
                Phase::Offsets => self.offsets(log, read),
                Phase::Times => self.times(log, read),
                Phase::Aborted => self.aborted(log, read),
                Phase::FindPosition(scan) => match find_position(scan, self.offset, log, read)? {
                    Position::Need(request) => PhaseOutcome::Read(request),
                    Position::InsideBatch(start) => {
                        self.offset = start;
                        PhaseOutcome::Next(Phase::Offsets)
                    }
                    Position::Found => {
                        let position = scan.at;
                        self.truncate_at(log, position, out);
                        PhaseOutcome::Next(Phase::Snapshots)
                    }
                },
                Phase::Snapshots => self.snapshots(log, read, out),
                Phase::Replay(replay) => match replay.step(log, self.now, read)? {
                    Some(request) => PhaseOutcome::Read(request),
                    None => {
                        log.producers = core::mem::take(&mut replay.producers);
                        PhaseOutcome::Next(Phase::Done)
                    }
                },
                Phase::Done => return Ok(TruncationStep::Done),
            };
            match outcome {
                PhaseOutcome::Next(phase) => self.phase = phase,
                PhaseOutcome::Read(request) => {
                    self.read_pending = true;
                    return Ok(TruncationStep::Read(request));
                }
            }
        }
    }

    fn segment<'a>(&self, log: &'a mut Log) -> &'a mut Segment {
        let at = log.segment_at(self.offset);
        &mut log.segments[at]
    }

    fn offsets(&self, log: &mut Log, read: Option<Bytes>) -> PhaseOutcome {
        let segment = self.segment(log);
        match read {
            None if segment.offsets.reaches_into_file(self.offset) => {
                return read_all(
                    FileName::OffsetIndex(segment.base),
                    segment.offsets.file_len(),
                );
            }
            None => segment.offsets.truncate(self.offset),
            Some(bytes) => {
                let entries = index::offset::entries(&bytes, segment.base);
                let (count, last) = retained_prefix(entries, |entry| entry.offset < self.offset);
                segment.offsets = Tail::in_file(count, last);
            }
        }
        PhaseOutcome::Next(Phase::Times)
    }

    fn times(&self, log: &mut Log, read: Option<Bytes>) -> PhaseOutcome {
        let segment = self.segment(log);
        match read {
            None if segment.times.reaches_into_file(self.offset) => {
                return read_all(FileName::TimeIndex(segment.base), segment.times.file_len());
            }
            None => segment.times.truncate(self.offset),
            Some(bytes) => {
                let entries = index::time::entries(&bytes, segment.base);
                let (count, last) = retained_prefix(entries, |entry| entry.offset < self.offset);
                segment.times = Tail::in_file(count, last);
            }
        }
        PhaseOutcome::Next(Phase::Aborted)
    }

    fn aborted(&self, log: &mut Log, read: Option<Bytes>) -> PhaseOutcome {
        let segment = self.segment(log);
        if let Some(bytes) = read {
            // Drop an index that does not parse. Fetches could not have used it either.
            segment.aborted = index::txn::decode_all(&bytes).unwrap_or_default();
        } else if (segment.aborted.len() as u64) < segment.aborted_count {
            let len = segment.aborted_count * TXN_INDEX_ENTRY_BYTES as u64;
            return read_all(FileName::TxnIndex(segment.base), len);
        }
        let mut aborted = core::mem::take(&mut segment.aborted);
        aborted.retain(|entry| entry.last_offset < self.offset);
        segment.set_aborted(aborted);
        let start = segment
            .offsets
            .last()
            .map_or(0, |entry| u64::from(entry.position));
        segment.largest = segment.times.last().unwrap_or(index::time::TimeEntry {
            timestamp: -1,
            offset: segment.base,
        });
        let scan = Scan::new(segment.base, None, start, segment.size, segment.base);
        PhaseOutcome::Next(Phase::FindPosition(Box::new(scan)))
    }

    /// Removes everything from `position` on, including later segments.
    fn truncate_at(&self, log: &mut Log, position: u64, out: &mut Vec<Effect>) {
        let at = log.segment_at(self.offset);
        // A sealed segment may become active again and regrow to the same lengths.
        let kept = log
            .summaries
            .saturating_sub((log.segments.len() - 1 - at) as u64);
        // The active segment may have an entry too.
        log.summaries += 1;
        log.truncate_summaries(kept, out);
        let later = log.snapshots.split_off(&(self.offset + 1));
        let mut files: Vec<_> = later.into_iter().map(FileName::ProducerSnapshot).collect();
        // Delete newest first and sync after each deletion. A power loss may keep any subset of
        // unsynced deletions, which would leave a gap.
        for segment in log.segments.drain(at + 1..).rev() {
            files.extend(segment.files());
            out.extend([Effect::Delete(core::mem::take(&mut files)), Effect::SyncDir]);
        }
        if !files.is_empty() {
            out.extend([Effect::Delete(files), Effect::SyncDir]);
        }
        let segment = log.active_mut();
        segment.size = position;
        segment.since_index = 0;
        segment.snapshot_size = segment.snapshot_size.min(position);
        if position == 0 {
            segment.first_timestamp = None;
            segment.created = self.now;
        }
        out.extend(
            segment
                .lengths()
                .map(|(file, len)| Effect::Truncate { file, len }),
        );
        // Sync the indexes too, even emptied ones. Recovery may rely on them below a later
        // snapshot.
        out.extend(segment.files().map(Effect::Sync));
        log.sealed_bytes = log.segments.iter().rev().skip(1).map(Segment::size).sum();
        log.log_end = self.offset;
        log.written = self.offset;
        log.log_start = log.log_start.min(self.offset);
        log.recent.clear();
        log.forget_missing_from(self.offset, out);
        log.preceding_epoch = None;
        if log.epochs.truncate_from_end(self.offset) {
            out.push(log.epochs_effect());
        }
    }

    /// Loads the newest valid producer snapshot.
    fn snapshots(&self, log: &mut Log, read: Option<Bytes>, out: &mut Vec<Effect>) -> PhaseOutcome {
        let newest = log.snapshots.last().copied();
        let (from, producers) = match (newest, read) {
            (None, _) => (
                log.segments.front().map_or(0, Segment::base_offset),
                Producers::default(),
            ),
            (Some(offset), None) => {
                return read_all(
                    FileName::ProducerSnapshot(offset),
                    crate::limits::PRODUCER_SNAPSHOT_BYTES_MAX,
                );
            }
            (Some(offset), Some(bytes)) => match snapshot::parse(&bytes) {
                Ok(entries) => (
                    offset,
                    Producers::from_snapshot(entries, self.now, log.config.producer_id_expiration),
                ),
                Err(_) => {
                    log.snapshots.remove(&offset);
                    out.push(Effect::Delete(alloc::vec![FileName::ProducerSnapshot(
                        offset
                    )]));
                    return PhaseOutcome::Next(Phase::Snapshots);
                }
            },
        };
        let at = log.segment_at(from);
        PhaseOutcome::Next(Phase::Replay(Box::new(Replay {
            from,
            producers,
            at,
            scan: None,
            undo: Vec::new(),
        })))
    }
}

impl Replay {
    fn step(
        &mut self,
        log: &Log,
        now: Timestamp,
        read: Option<Bytes>,
    ) -> Result<Option<Request>, Damaged> {
        if let (Some(bytes), Some(scan)) = (read, &mut self.scan) {
            scan.supply(bytes);
        }
        if self.from >= log.log_end {
            return Ok(None);
        }
        while let Some(segment) = log.segments.get(self.at) {
            let new = || Scan::new(segment.base, None, 0, segment.size, segment.base);
            let scan = self.scan.get_or_insert_with(new);
            match scan.next() {
                Scanned::Need(request) => return Ok(Some(request)),
                Scanned::Batch { header, bytes, .. } => {
                    if header.base_offset >= self.from {
                        replay(&mut self.producers, now, &header, &bytes, &mut self.undo);
                    }
                }
                Scanned::End => {
                    self.scan = None;
                    self.at += 1;
                }
                Scanned::Damaged { position, reason } => {
                    return Err(Damaged {
                        segment: segment.base,
                        position,
                        reason,
                    });
                }
            }
        }
        Ok(None)
    }
}

/// Positions the scan at the first batch that reaches `offset`.
fn find_position(
    scan: &mut Scan,
    offset: i64,
    log: &mut Log,
    read: Option<Bytes>,
) -> Result<Position, Damaged> {
    if let Some(bytes) = read {
        scan.supply(bytes);
    }
    let at = log.segment_at(offset);
    let segment = &mut log.segments[at];
    loop {
        match scan.next() {
            Scanned::Need(request) => return Ok(Position::Need(request)),
            Scanned::Batch {
                header, position, ..
            } => {
                if header.last_offset() >= offset {
                    scan.at = position;
                    let start = header.base_offset.max(segment.base).max(log.log_start);
                    return Ok(match start < offset {
                        true => Position::InsideBatch(start),
                        false => Position::Found,
                    });
                }
                segment.update_largest_timestamp(header.max_timestamp, header.last_offset());
            }
            Scanned::End => return Ok(Position::Found),
            Scanned::Damaged { position, reason } => {
                return Err(Damaged {
                    segment: segment.base,
                    position,
                    reason,
                });
            }
        }
    }
}

fn read_all(file: FileName, len: u64) -> PhaseOutcome {
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    PhaseOutcome::Read(Request {
        file,
        mark: None,
        at: 0,
        len,
    })
}

/// The number of leading entries that satisfy `keep`, and the last of them.
fn retained_prefix<E>(
    entries: impl Iterator<Item = E>,
    keep: impl Fn(&E) -> bool,
) -> (u64, Option<E>) {
    entries
        .take_while(keep)
        .fold((0, None), |(count, _), entry| (count + 1, Some(entry)))
}
