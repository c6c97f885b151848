//! Opens a partition directory after a clean shutdown or a crash (Kafka's `LogLoader`).
//!
//! After a clean shutdown, recovery reads only the index tails, the newest producer snapshot and
//! the batches after the last index entry.
//!
//! After a crash, it scans everything above the recovery point, verifies checksums, lengths and
//! offsets, and rebuilds the indexes. In the segment that contains the recovery point, the scan
//! starts at the newest producer snapshot below it ([`anchor`]), or at the segment's start if there
//! is no usable one.
//! - A torn tail from unsynced writes is truncated once and reported as a [`Cut`].
//! - Batches retained above the recovery point are rewritten before they are synced. A sync that
//!   failed before the crash leaves unwritten pages marked clean, which later syncs skip
//!   (fsyncgate).
//! - Everything below the recovery point was durable, so corruption there is an error
//!   ([`RecoveryError::Damaged`], [`RecoveryError::EndsBelow`]) and never causes truncation.
//!
//! Producer state is rebuilt from the newest usable snapshot and the batches after it. A missing or
//! invalid index is rebuilt from its segment. As in Kafka, `.deleted` and `.cleaned` files are
//! removed, and `.swap` files replace the segments that they span.
//!
//! | phase | reads | next phase |
//! | --- | --- | --- |
//! | `Swaps` | each `.swap` log in full | `Epochs` |
//! | `Epochs` | `leader-epoch-checkpoint` | `Summaries` |
//! | `Summaries` | `ottla-segments`: the index tails of sealed segments | `Tails` |
//! | `Tails` | the last index entries of segments without a summary | `Anchor` or `End` |
//! | `Anchor` | the indexes of the segment that contains the recovery point | `End` |
//! | `End` | of the last segment, unless it is rebuilt: first batch header, transaction index, batches after the last index entry | `Snapshots` |
//! | `Snapshots` | producer snapshots, newest first, until one is valid | `Pass` |
//! | `Pass` | segments to verify, index or replay | done |

mod anchor;
mod directory;
mod pass;
mod summaries;

pub(super) use directory::unmark_swaps;
pub(super) use pass::replay;

use alloc::{
    boxed::Box,
    collections::{BTreeSet, VecDeque},
    string::String,
    vec::Vec,
};

use bytes::Bytes;

use self::{
    anchor::{Anchor, AnchorSearch, AnchorStep},
    directory::{Directory, SwapScan},
    pass::Pass,
};
use super::{
    Effect, FileName, Log, LogConfig, Producers, Segment, checkpoint,
    epochs::LeaderEpochs,
    index::{self, Tail},
    read::{Damage, Damaged, header_at},
    scan::{Request, Scan, Scanned},
    snapshot,
    summary::Summary,
};
use crate::{
    limits::{
        BATCH_HEADER_BYTES, CHECKPOINT_BYTES_MAX, OFFSET_INDEX_ENTRY_BYTES,
        PRODUCER_SNAPSHOT_BYTES_MAX, TIME_INDEX_ENTRY_BYTES, TXN_INDEX_ENTRY_BYTES,
    },
    marks,
    time::Timestamp,
};

/// One entry of a directory listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The file name, without a path.
    pub name: String,
    /// Its length in bytes.
    pub len: u64,
}

/// The inputs for opening a partition directory.
#[derive(Clone, Debug)]
pub struct RecoveryInput {
    /// The configuration of the opened log.
    pub config: LogConfig,
    /// The directory's files.
    pub files: Vec<Listed>,
    /// The offset below which the log was durable (`recovery-point-offset-checkpoint`). Recovery
    /// fails if the log ends below it.
    pub recovery_point: i64,
    /// The log start offset (`log-start-offset-checkpoint`), or 0 if none was checkpointed.
    pub log_start: i64,
    /// Whether the node was stopped cleanly.
    pub clean: bool,
    /// The wall-clock time, for producer expiry and segment age.
    pub now: Timestamp,
    /// The seed for `segment.jitter.ms`.
    pub seed: u64,
}

/// The driver's next action, after it has executed the pushed effects.
#[derive(Debug)]
pub enum Step {
    /// Read these bytes and pass them to the next step.
    Read(Request),
    /// The log is open.
    Done(Box<Recovered>),
}

/// An opened log, with recovery statistics.
#[derive(Debug)]
pub struct Recovered {
    /// The log. It is fully durable once the pushed effects are complete.
    pub log: Log,
    /// The torn tail that was truncated, if any.
    pub cut: Option<Cut>,
    /// Bytes of log that were read and checked.
    pub bytes_checked: u64,
    /// The number of segments whose indexes were rebuilt.
    pub indexes_rebuilt: usize,
    /// The previous log end offset, if the whole log was below the log start offset and was
    /// discarded.
    pub discarded: Option<i64>,
}

/// The truncation of a torn tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The log file.
    pub file: FileName,
    /// The new length of that file.
    pub position: u64,
    /// Why the bytes at that position were invalid.
    pub reason: Damage,
    /// The new log end offset.
    pub offset: i64,
    /// The log bytes removed, including later segments.
    pub bytes: u64,
}

/// Why a directory cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// Durable data is corrupt.
    #[error("{damaged}; everything below offset {recovery_point} was durable")]
    Damaged {
        /// The position and kind of corruption.
        damaged: Damaged,
        /// The offset below which the log was durable.
        recovery_point: i64,
    },
    /// The log is intact but ends below its recovery point: a file was truncated or removed
    /// externally.
    #[error(
        "the log ends at offset {log_end}; everything below offset {recovery_point} was durable"
    )]
    EndsBelow {
        /// The log end offset found.
        log_end: i64,
        /// The offset below which the log was durable.
        recovery_point: i64,
    },
    /// The leader epoch checkpoint is malformed.
    #[error("leader-epoch-checkpoint: {0}")]
    Epochs(checkpoint::ParseError),
    /// A file exceeds the size limit for its type.
    #[error("{file} has {got} bytes, which exceeds the limit of {max}")]
    TooLarge {
        /// The oversized file.
        file: FileName,
        /// Its length in bytes.
        got: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// `step` was called without the bytes that it requested.
    #[error("no bytes were given for a read of {file}")]
    NothingRead {
        /// The file of the requested read.
        file: FileName,
    },
}

/// The state machine that opens a partition directory.
///
/// Call contract: call [`Recovery::step`] without bytes and execute the pushed effects. While it
/// requests a read, call it again with the bytes, which may be short only at the end of the file.
/// Nothing else may modify the directory during recovery.
#[derive(Debug)]
pub struct Recovery {
    config: LogConfig,
    recovery_point: i64,
    log_start: i64,
    clean: bool,
    now: Timestamp,
    seed: u64,
    directory: Directory,
    segments: Vec<RecoveringSegment>,
    epochs: LeaderEpochs,
    epochs_on_file: usize,
    epochs_changed: bool,
    /// The entries of the summary file.
    summaries: Vec<Summary>,
    pending_read: Option<Request>,
    phase: Phase,
    bytes_checked: u64,
}

/// A segment and the recovery work that it needs.
#[derive(Debug)]
struct RecoveringSegment {
    segment: Segment,
    /// Verify its batches and rebuild its indexes.
    rebuild: bool,
    /// It is at or above the recovery point, so every restart rebuilds it until that advances.
    checked: bool,
    /// If set, it is rebuilt only from the anchor on, and `segment` holds the state below the
    /// anchor.
    anchor: Option<Anchor>,
    /// Its index tails came from the summary file.
    summarised: bool,
}

#[derive(Debug)]
enum Phase {
    Swaps(SwapScan),
    Epochs,
    Summaries,
    Tails { at: usize, part: Part },
    Anchor(Box<AnchorSearch>),
    End(End),
    Snapshots,
    Pass(Box<Pass>),
    Done,
}

/// Which index's tail is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Offsets,
    Times,
}

/// The next read from the last segment.
#[derive(Debug)]
enum End {
    FirstHeader,
    Aborted,
    Scan(Box<Scan>),
}

/// The outcome of one step of a phase.
enum PhaseOutcome {
    Again,
    Read(Request),
    Done(Box<Recovered>),
}

impl Recovery {
    /// Prepares recovery. No effect is pushed before the first [`Recovery::step`].
    #[must_use]
    pub fn new(input: RecoveryInput) -> Self {
        let RecoveryInput {
            config,
            files,
            recovery_point,
            log_start,
            clean,
            now,
            seed,
        } = input;
        let directory = Directory::new(files);
        let swaps = directory.swap_scan();
        Self {
            config,
            recovery_point,
            log_start,
            clean,
            now,
            seed,
            directory,
            segments: Vec::new(),
            epochs: LeaderEpochs::default(),
            epochs_on_file: 0,
            epochs_changed: false,
            summaries: Vec::new(),
            pending_read: None,
            phase: Phase::Swaps(swaps),
            bytes_checked: 0,
        }
    }

    /// Continues with the bytes that the previous step requested.
    ///
    /// # Errors
    /// If the directory cannot be opened. Effects pushed earlier were safe to execute.
    pub fn step(
        &mut self,
        read: Option<Bytes>,
        out: &mut Vec<Effect>,
    ) -> Result<Step, RecoveryError> {
        let mut read = match (self.pending_read.take(), read) {
            (Some(request), None) => return Err(RecoveryError::NothingRead { file: request.file }),
            (Some(_), read) => read,
            (None, _) => None,
        };
        loop {
            let outcome = match &mut self.phase {
                Phase::Swaps(_) => self.swaps(read.take(), out)?,
                Phase::Epochs => self.epochs(read.take())?,
                Phase::Summaries => self.summaries(read.take()),
                Phase::Tails { .. } => self.tails(read.take()),
                Phase::Anchor(_) => self.anchor(read.take())?,
                Phase::End(_) => self.end(read.take())?,
                Phase::Snapshots => self.snapshots(read.take(), out)?,
                Phase::Pass(_) => self.pass(read.take(), out)?,
                Phase::Done => PhaseOutcome::Again,
            };
            match outcome {
                PhaseOutcome::Again => {}
                PhaseOutcome::Read(request) => {
                    self.pending_read = Some(request);
                    return Ok(Step::Read(request));
                }
                PhaseOutcome::Done(recovered) => {
                    self.phase = Phase::Done;
                    return Ok(Step::Done(recovered));
                }
            }
        }
    }

    fn swaps(
        &mut self,
        read: Option<Bytes>,
        out: &mut Vec<Effect>,
    ) -> Result<PhaseOutcome, RecoveryError> {
        let Phase::Swaps(swaps) = &mut self.phase else {
            return Ok(PhaseOutcome::Again);
        };
        let recovery_point = self.recovery_point;
        match swaps.step(read) {
            Ok(Some(request)) => return Ok(PhaseOutcome::Read(request)),
            Ok(None) => {}
            Err(damaged) => {
                return Err(RecoveryError::Damaged {
                    damaged,
                    recovery_point,
                });
            }
        }
        if let Some(span) = swaps.span() {
            self.directory.replace_span(span);
        }
        self.directory.finish(out);
        self.phase = Phase::Epochs;
        Ok(PhaseOutcome::Again)
    }

    fn epochs(&mut self, read: Option<Bytes>) -> Result<PhaseOutcome, RecoveryError> {
        let file = FileName::LeaderEpochCheckpoint;
        if let Some(bytes) = read {
            let entries = checkpoint::parse_epochs(&bytes).map_err(RecoveryError::Epochs)?;
            self.epochs_on_file = entries.len();
            self.epochs = LeaderEpochs::new(entries);
            self.epochs_changed = self.epochs.entries().len() != self.epochs_on_file;
        } else if let Some(len) = self.directory.len(file) {
            return Ok(PhaseOutcome::Read(read_whole_file(
                file,
                len,
                CHECKPOINT_BYTES_MAX as u64,
            )?));
        }
        self.find_segments();
        self.phase = Phase::Summaries;
        Ok(PhaseOutcome::Again)
    }

    /// Lists the segments. After a crash those from the recovery point on are rebuilt.
    fn find_segments(&mut self) {
        let bases: Vec<i64> = self.directory.logs().collect();
        let first_checked = bases
            .partition_point(|&base| base <= self.recovery_point)
            .saturating_sub(1);
        for (at, &base) in bases.iter().enumerate() {
            let mut segment = Segment::new(base, self.now);
            segment.size = self.directory.len(FileName::Log(base)).unwrap_or(0);
            segment.aborted_count = self.directory.len(FileName::TxnIndex(base)).unwrap_or(0)
                / TXN_INDEX_ENTRY_BYTES as u64;
            let missing = segment.size > 0 && !self.directory.has_indexes(base);
            let checked = !self.clean && at >= first_checked;
            self.segments.push(RecoveringSegment {
                segment,
                rebuild: missing || checked,
                checked,
                anchor: None,
                summarised: false,
            });
        }
    }

    /// Reads the last entry of each index, and marks invalid indexes for rebuilding.
    fn tails(&mut self, read: Option<Bytes>) -> PhaseOutcome {
        let Phase::Tails { at, part } = self.phase else {
            return PhaseOutcome::Again;
        };
        let Some(found) = self.segments.get_mut(at) else {
            let search = AnchorSearch::new(
                &self.segments,
                &self.directory,
                self.recovery_point,
                self.now,
            );
            self.phase = match search.filter(|_| !self.clean && self.epochs_on_file > 0) {
                Some(search) => Phase::Anchor(Box::new(search)),
                None => Phase::End(End::FirstHeader),
            };
            return PhaseOutcome::Again;
        };
        let (base, next_part, next_at) = match part {
            Part::Offsets => (found.segment.base, Part::Times, at),
            Part::Times => (found.segment.base, Part::Offsets, at + 1),
        };
        let (file, entry) = match part {
            Part::Offsets => (FileName::OffsetIndex(base), OFFSET_INDEX_ENTRY_BYTES),
            Part::Times => (FileName::TimeIndex(base), TIME_INDEX_ENTRY_BYTES),
        };
        let len = self.directory.len(file).unwrap_or(0);
        if !found.rebuild && !found.summarised {
            if read.is_none() && len >= entry as u64 {
                return PhaseOutcome::Read(Request {
                    file,
                    mark: None,
                    at: len - entry as u64,
                    len: entry,
                });
            }
            found.load_index_tail(part, len, &read.unwrap_or_default());
        }
        self.phase = Phase::Tails {
            at: next_at,
            part: next_part,
        };
        PhaseOutcome::Again
    }

    /// Reads the indexes of the segment that holds the recovery point, up to the anchor.
    fn anchor(&mut self, read: Option<Bytes>) -> Result<PhaseOutcome, RecoveryError> {
        let Phase::Anchor(search) = &mut self.phase else {
            return Ok(PhaseOutcome::Again);
        };
        let log_len = self.directory.len(FileName::Log(search.base()));
        match search.step(read, &self.directory, log_len.unwrap_or(0))? {
            AnchorStep::Read(request) => return Ok(PhaseOutcome::Read(request)),
            AnchorStep::Unusable => {}
            AnchorStep::At {
                at,
                segment,
                anchor,
            } => {
                self.segments[at].segment = *segment;
                self.segments[at].anchor = Some(anchor);
            }
        }
        self.phase = Phase::End(End::FirstHeader);
        Ok(PhaseOutcome::Again)
    }

    fn end(&mut self, read: Option<Bytes>) -> Result<PhaseOutcome, RecoveryError> {
        let Phase::End(end) = &mut self.phase else {
            return Ok(PhaseOutcome::Again);
        };
        let Some(found) = self
            .segments
            .last_mut()
            .filter(|found| !found.rebuild && found.segment.size > 0)
        else {
            if let Some(found) = self.segments.last().filter(|found| !found.rebuild) {
                self.directory.log_end = Some(found.segment.base);
            }
            self.phase = Phase::Snapshots;
            return Ok(PhaseOutcome::Again);
        };
        let segment = &mut found.segment;
        match end {
            End::FirstHeader => {
                let Some(bytes) = read else {
                    let len = BATCH_HEADER_BYTES;
                    return Ok(PhaseOutcome::Read(Request {
                        file: FileName::Log(segment.base),
                        mark: None,
                        at: 0,
                        len,
                    }));
                };
                segment.first_timestamp = header_at(&bytes)
                    .ok()
                    .map(|(header, _)| header.max_timestamp);
                *end = End::Aborted;
            }
            End::Aborted => {
                let file = FileName::TxnIndex(segment.base);
                let len = self.directory.len(file).unwrap_or(0);
                let bytes = match read {
                    None if len > 0 => {
                        return Ok(PhaseOutcome::Read(read_whole_file(
                            file,
                            len,
                            PRODUCER_SNAPSHOT_BYTES_MAX,
                        )?));
                    }
                    None => Bytes::new(),
                    Some(bytes) => bytes,
                };
                match index::txn::decode_all(&bytes) {
                    Ok(aborted) => {
                        segment.aborted_count = aborted.len() as u64;
                        segment.aborted = aborted;
                    }
                    Err(_) => found.rebuild = true,
                }
                let last = found.segment.offsets.last();
                let (at, next) = last.map_or((0, found.segment.base), |last| {
                    (u64::from(last.position), found.segment.base)
                });
                *end = End::Scan(Box::new(Scan::new(
                    found.segment.base,
                    None,
                    at,
                    found.segment.size,
                    next,
                )));
            }
            End::Scan(scan) => {
                if let Some(bytes) = read {
                    scan.supply(bytes);
                }
                loop {
                    match scan.next() {
                        Scanned::Need(request) => return Ok(PhaseOutcome::Read(request)),
                        Scanned::Batch { header, bytes, .. } => {
                            self.bytes_checked += bytes.len() as u64;
                            segment.update_largest_timestamp(
                                header.max_timestamp,
                                header.last_offset(),
                            );
                        }
                        Scanned::Damaged { .. } => {
                            // The main pass decides whether this is a torn tail or corruption.
                            found.rebuild = true;
                            break;
                        }
                        Scanned::End => {
                            segment.size = scan.at;
                            self.directory.log_end = Some(scan.next_offset);
                            break;
                        }
                    }
                }
                self.phase = Phase::Snapshots;
            }
        }
        Ok(PhaseOutcome::Again)
    }

    /// Finds the newest valid producer snapshot from which the main pass can replay.
    fn snapshots(
        &mut self,
        read: Option<Bytes>,
        out: &mut Vec<Effect>,
    ) -> Result<PhaseOutcome, RecoveryError> {
        let first_rebuilt = self.segments.iter().find(|found| found.rebuild);
        let first_rebuilt = first_rebuilt.map(|found| {
            let anchor = found.anchor.map(|anchor| anchor.offset);
            anchor.unwrap_or(found.segment.base)
        });
        let below = first_rebuilt.or(self.directory.log_end).unwrap_or(i64::MAX);
        let newest = self.directory.newest_snapshot(below);
        let (from, producers) = match (newest, read) {
            (None, _) => (None, Producers::default()),
            (Some((offset, len)), None) if len <= PRODUCER_SNAPSHOT_BYTES_MAX => {
                return Ok(PhaseOutcome::Read(read_whole_file(
                    FileName::ProducerSnapshot(offset),
                    len,
                    PRODUCER_SNAPSHOT_BYTES_MAX,
                )?));
            }
            (Some((offset, _)), bytes) => match snapshot::parse(&bytes.unwrap_or_default()) {
                Ok(entries) => {
                    let expiration = self.config.producer_id_expiration;
                    (
                        Some(offset),
                        Producers::from_snapshot(entries, self.now, expiration),
                    )
                }
                Err(_) => {
                    marks::PRODUCER_SNAPSHOT_BROKEN.reach();
                    self.directory
                        .remove(FileName::ProducerSnapshot(offset), out);
                    // An anchor is unusable without its snapshot.
                    self.segments
                        .iter_mut()
                        .for_each(|found| found.anchor = None);
                    return Ok(PhaseOutcome::Again);
                }
            },
        };
        let first = self.segments.first().map_or(0, |found| found.segment.base);
        let from = from.unwrap_or(first);
        self.phase = Phase::Pass(Box::new(Pass::new(from, producers)));
        Ok(PhaseOutcome::Again)
    }
}

impl RecoveringSegment {
    fn load_index_tail(&mut self, part: Part, len: u64, tail: &[u8]) {
        let segment = &mut self.segment;
        match part {
            Part::Offsets => match index::offset::check_tail(len, tail, segment.base) {
                Ok(last) if last.is_none_or(|last| u64::from(last.position) < segment.size) => {
                    segment.offsets = Tail::in_file(len / OFFSET_INDEX_ENTRY_BYTES as u64, last);
                }
                _ => self.rebuild = true,
            },
            Part::Times => match index::time::check_tail(len, tail, segment.base) {
                Ok(last) => {
                    segment.times = Tail::in_file(len / TIME_INDEX_ENTRY_BYTES as u64, last);
                    if let Some(last) = last {
                        segment.largest = last;
                    }
                }
                Err(_) => self.rebuild = true,
            },
        }
    }
}

/// A read of a whole small file.
fn read_whole_file(file: FileName, len: u64, max: u64) -> Result<Request, RecoveryError> {
    match usize::try_from(len) {
        Ok(small) if len <= max => Ok(Request {
            file,
            mark: None,
            at: 0,
            len: small,
        }),
        _ => Err(RecoveryError::TooLarge {
            file,
            got: len,
            max,
        }),
    }
}

/// The snapshots to delete: all except the newest and those at a segment's base offset (Kafka's
/// `removeStraySnapshots`).
fn stray_snapshots(snapshots: &BTreeSet<i64>, segments: &VecDeque<Segment>) -> Vec<i64> {
    let newest = snapshots.last().copied();
    let is_base = |offset| {
        segments
            .binary_search_by_key(&offset, Segment::base_offset)
            .is_ok()
    };
    snapshots
        .iter()
        .copied()
        .filter(|&offset| Some(offset) != newest && !is_base(offset))
        .collect()
}
