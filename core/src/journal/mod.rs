//! The journal of a log directory: one durable write for the small appends of many partitions.
//!
//! A partition appends to its segment in the page cache, or in a [`tail`]. A small append is copied
//! into the journal. The partition's sync then waits for the journal instead of the segment, and
//! the segment is synced much later, before the journal reuses that space. Recovery first replays
//! the journal into the segment. Whenever the journal cannot help (a large write, no space, an
//! error), the partition syncs its segment, so nothing waits for journal space.
//!
//! Entries are valid while their [`Token`]'s file is in the partition directory. The partition
//! syncs its segment and renames that file before any change other than an append. A replay thus
//! never restores truncated, compacted or deleted records. See docs/adr/0024.
//!
//! | A partition's state | Event | Next state |
//! |---|---|---|
//! | none, Direct | a write | Direct |
//! | Direct | a sync of small writes only, none of them the first after a roll | Eligible |
//! | Eligible | [`Journal::next_job`]; or that while a partition is Unrestored or Lost | Acquiring; none |
//! | Acquiring | the token file is durable; or cannot be created | Active; none |
//! | Acquiring | the sync of the token file fails | Unrestored |
//! | Active | a write or a sync | Active |
//! | Active | [`Journal::begin_release`] | Releasing |
//! | Active, Releasing | a sync of the segment fails | Unrestored |
//! | none | [`Journal::hold`], at startup | Unrestored |
//! | Releasing, Unrestored | the segment is durable and the token file is gone | none |
//! | Unrestored | the log opens although the journal lacks entries | Lost |
//! | Lost | the log is reopened for a leader's records or an unclean election, and the token file is gone | none |

#[doc(hidden)]
pub mod background;
mod contents;
mod format;
#[doc(hidden)]
pub mod guard;
mod invariants;
#[doc(hidden)]
pub mod offline;
mod pacing;
mod parity;
pub(crate) mod probe;
#[doc(hidden)]
pub mod queue;
#[doc(hidden)]
pub mod recovery;
mod ring;
#[doc(hidden)]
pub mod tail;
#[cfg(test)]
mod tests;

use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};

use bytes::Bytes;

#[doc(hidden)]
pub use self::contents::{Contents, Defect};
pub use self::{
    contents::scan,
    format::{
        BLOCK, Entry, GUARD_DIR, JOURNAL_FILE, RELEASED_FILE, Replay, Token, UnknownVersion, replay,
    },
    ring::FrameWrite,
};
use self::{
    format::{Claim, JournalId},
    pacing::Pacing,
    ring::{FrameId, Lap, Ring},
};
use crate::{
    limits::{GATHERING_PARTITIONS_MIN, JOURNAL_APPEND_BYTES_MAX},
    marks,
};

/// Identifies an open partition to the journal.
pub type PartitionId = u64;

/// The journal's state machine. A partition has at most one sync, job or release in flight. Its
/// writes may overlap those, and a wait for frames may overlap a [`Job::Flush`].
#[derive(Debug)]
pub struct Journal {
    ring: Ring,
    partitions: BTreeMap<PartitionId, State>,
    /// The number of partitions whose oldest needed entry is in an even and in an odd lap.
    pins: [usize; 2],
    pacing: Pacing,
    /// The number of partitions that may need any entry in the file.
    unrestored: usize,
    issued_tokens: i64,
    /// The file's entries, while an unrestored partition keeps new ones out.
    scanned: Option<Arc<Contents>>,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Has no token. Says whether all writes since the last sync were small.
    Direct {
        is_small: bool,
    },
    Eligible {
        segment: i64,
    },
    Acquiring {
        segment: i64,
    },
    Active(Active),
    Releasing(Active),
    Unrestored,
    /// The log does not change. Its token file stays, so that the next start finds the loss again,
    /// or replays a journal that was put back.
    Lost,
}

#[derive(Clone, Copy, Debug)]
struct Active {
    token: Token,
    claim: Option<Claim>,
    segment: i64,
    /// Whether a write since the start of the last segment sync has no entry.
    has_gap: bool,
    /// The first and the last frame with entries that no sync has covered.
    unsynced: Option<(FrameId, FrameId)>,
    /// The lap of the oldest entry that the segment file may lack.
    pinned: Option<Lap>,
    /// The value of `pinned` once the running segment sync succeeds.
    next_pinned: Option<Lap>,
}

/// What the driver does after [`Journal::on_write`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wakeups {
    /// Whether to call [`Journal::take_frame`].
    pub writer: bool,
    /// The partitions that have a new [`Job`].
    pub partitions: Vec<PartitionId>,
}

/// Work for a partition that has no sync in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// Durably create a token file, and call [`Journal::on_acquired`].
    Acquire,
    /// Sync the segment with this base offset, so that the journal can reuse its space.
    Flush(i64),
    /// Write a [`tail`] that has reached its age.
    WriteTail,
}

/// What must happen before a partition's files change other than by an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The partition has no token file to remove.
    Done,
    /// Sync `segment`, if set. Then durably remove the token's file and call [`Journal::remove`].
    Token {
        /// The partition's token.
        token: Token,
        /// The base offset of the segment that may lack journaled writes.
        segment: Option<i64>,
    },
    /// Only the journal may have the data. Replay each token file in the directory, sync the
    /// segments, durably remove the token files, and call [`Journal::remove`].
    Replay,
}

impl Journal {
    /// A journal whose file grows to `bytes`. With less than 32 KiB it accepts no entries.
    #[must_use]
    pub fn new(bytes: u64) -> Self {
        Self {
            ring: Ring::new(bytes),
            partitions: BTreeMap::new(),
            pins: [0; 2],
            pacing: Pacing::default(),
            unrestored: 0,
            issued_tokens: 0,
            scanned: None,
        }
    }

    /// The contents of a new journal file. They must be durable before the first token file exists.
    #[doc(hidden)]
    pub fn begin_file(&mut self, random: u64) -> Bytes {
        self.ring.begin_file(JournalId::new(random))
    }

    /// A token for [`Job::Acquire`], which proves that this journal's file existed.
    #[doc(hidden)]
    pub fn issue_token(&mut self) -> Token {
        self.issued_tokens += 1;
        self.ring.id.token(self.issued_tokens)
    }

    /// Keeps the file unchanged for an open partition that has lost entries.
    #[doc(hidden)]
    pub fn mark_lost(&mut self, partition: PartitionId) {
        self.hold(partition);
        self.partitions.insert(partition, State::Lost);
    }

    /// Whether [`Journal::mark_lost`] applies to a partition.
    #[doc(hidden)]
    #[must_use]
    pub fn is_lost(&self, partition: PartitionId) -> bool {
        matches!(self.partitions.get(&partition), Some(State::Lost))
    }

    /// Keeps the file unchanged for a partition that an earlier process may have journaled.
    pub fn hold(&mut self, partition: PartitionId) {
        let sample = self.sample(partition);
        self.remove(partition);
        self.partitions.insert(partition, State::Unrestored);
        self.unrestored += 1;
        self.report(sample, "Hold");
    }

    /// Forgets a partition that needs no entry any more.
    pub fn remove(&mut self, partition: PartitionId) {
        self.pacing.on_freed(partition);
        match self.partitions.remove(&partition) {
            Some(State::Unrestored | State::Lost) => self.unrestored -= 1,
            Some(State::Active(mut active) | State::Releasing(mut active)) => {
                active.pin(None, &mut self.pins);
            }
            _ => {}
        }
    }

    /// Reports a completed write to a segment. `pieces` is `None` if the write is larger than
    /// [`JOURNAL_APPEND_BYTES_MAX`], or if the partition is not to use the journal.
    pub fn on_write(
        &mut self,
        partition: PartitionId,
        (segment, position): (i64, u64),
        pieces: Option<&[Bytes]>,
    ) -> Wakeups {
        let sample = self.sample(partition);
        let is_small = |pieces: &&[Bytes]| {
            pieces.iter().map(Bytes::len).sum::<usize>() <= JOURNAL_APPEND_BYTES_MAX
        };
        let pieces = pieces.filter(is_small).filter(|_| self.ring.is_enabled());
        let mut wakeups = Wakeups::default();
        let has_space = pieces.is_some() && self.make_space(&mut wakeups.partitions);
        let direct = State::Direct { is_small: true };
        match self.partitions.entry(partition).or_insert(direct) {
            // This write overlaps the roll's release, and their order must not decide on a token.
            State::Direct { is_small } if position == 0 && segment > 0 => *is_small = false,
            State::Direct { is_small } => *is_small &= pieces.is_some(),
            State::Active(active) => {
                let entry = pieces.zip(u32::try_from(position).ok());
                let entry = entry.filter(|_| has_space && segment == active.segment);
                let frame = entry.and_then(|(pieces, at)| {
                    // The claim shares the frame of the oldest needed entry, and so lasts as long.
                    if let (None, Some(claim)) = (active.next_pinned, active.claim) {
                        self.ring
                            .push(claim.header(self.ring.id.number_of(active.token)), &[])?;
                    }
                    self.ring.push((active.token, segment, at), pieces)
                });
                match frame {
                    Some(frame) => active.on_entry(frame, self.ring.lap, &mut self.pins),
                    None => active.has_gap = true,
                }
            }
            _ => {}
        }
        self.report(sample, "Write");
        wakeups.writer = self.ring.has_due_frame();
        wakeups
    }

    /// Whether every write to a segment since its last sync began has an entry.
    #[doc(hidden)]
    #[must_use]
    pub fn covers(&self, partition: PartitionId, segment: i64) -> bool {
        let state = self.partitions.get(&partition);
        matches!(state, Some(State::Active(it)) if it.segment == segment && !it.has_gap)
    }

    /// Whether enough partitions use the journal for a [`tail`] to pay off.
    #[doc(hidden)]
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.pins[0] + self.pins[1] >= GATHERING_PARTITIONS_MIN
    }

    /// Whether a partition needs a replay. A sync of its segment proves nothing then.
    #[doc(hidden)]
    #[must_use]
    pub fn is_held(&self, partition: PartitionId) -> bool {
        matches!(self.partitions.get(&partition), Some(State::Unrestored))
    }

    /// The partitions that have a new [`Job::Flush`]. Call this after each sync of a segment.
    #[doc(hidden)]
    pub fn next_flushes(&mut self) -> &[PartitionId] {
        let needs_sync = |partition| {
            let state = self.partitions.get(&partition);
            state.is_some_and(|it| it.needs_lap_before(self.ring.lap))
        };
        self.pacing.advance(self.ring.lap_progress(), needs_sync)
    }

    /// Begins a new lap if that is necessary and possible. Returns whether an entry may be added.
    fn make_space(&mut self, to_flush: &mut Vec<PartitionId>) -> bool {
        if self.unrestored > 0 {
            return false;
        }
        to_flush.extend(self.next_flushes());
        if !self.ring.is_at_end_of_lap() {
            return true;
        }
        if self.pins[half(self.ring.lap + 1)] > 0 {
            marks::JOURNAL_FULL.reach();
            return false;
        }
        if !self.ring.begin_lap() {
            return false;
        }
        let is_pinned = |state: &State| matches!(state, State::Active(it) if it.pinned.is_some());
        let pinned = self.partitions.iter().filter(|(_, state)| is_pinned(state));
        self.pacing = Pacing::new(pinned.map(|(partition, _)| *partition));
        true
    }

    /// Starts a sync of a segment. Returns the frames to wait for with [`Journal::end_wait`], or
    /// `None` if the driver must sync the segment file.
    pub fn begin_wait(&mut self, partition: PartitionId, segment: i64) -> Option<Wait> {
        let Some(State::Active(active)) = self.partitions.get_mut(&partition) else {
            return None;
        };
        if active.has_gap || active.segment != segment {
            return None;
        }
        // Without new entries, the previous sync has covered all writes.
        let (first, last) = active.unsynced.take().unwrap_or_default();
        self.ring.awaited = self.ring.awaited.max(last);
        Some(Wait { first, last })
    }

    /// Whether the frames of a wait are durable, or `None` until their writes have ended. If they
    /// are not, the driver must sync the segment file.
    #[must_use]
    pub fn end_wait(&self, wait: Wait) -> Option<bool> {
        let has_failed = wait.last > FrameId::default() && self.ring.failed >= wait.first;
        (self.ring.completed >= wait.last).then_some(!has_failed)
    }

    /// Whether [`Journal::take_frame`] has a frame.
    #[must_use]
    pub fn has_due_frame(&self) -> bool {
        self.ring.has_due_frame()
    }

    /// The next write to the journal file, if one is due and none is in flight.
    pub fn take_frame(&mut self) -> Option<FrameWrite> {
        if self.unrestored == 0 && self.pins[half(self.ring.lap + 1)] == 0 {
            self.ring.free_other_half();
        }
        self.ring.take_frame()
    }

    /// Reports the result of the write from [`Journal::take_frame`].
    pub fn on_frame_written(&mut self, is_durable: bool) {
        self.ring.on_written(is_durable);
        self.forget_scan();
        if cfg!(debug_assertions) {
            self.assert_invariants();
        }
    }

    /// The contents of the file.
    ///
    /// # Errors
    /// If the driver must read the file, call [`Journal::on_scanned`], and ask again.
    #[doc(hidden)]
    pub fn scanned(&self) -> Result<Arc<Contents>, ScanStart> {
        self.scanned.clone().ok_or(ScanStart(self.ring.completed))
    }

    /// Keeps a scan unless a frame was written meanwhile. A read that overlaps two writes can miss
    /// the first, which would look like damage.
    #[doc(hidden)]
    pub fn on_scanned(&mut self, start: ScanStart, contents: Contents) {
        self.scanned = (start.0 == self.ring.completed).then(|| Arc::new(contents));
    }

    /// Drops the scan, because the file was replaced or no partition needs it.
    #[doc(hidden)]
    pub fn forget_scan(&mut self) {
        self.scanned = None;
    }

    /// Reports that a sync of a segment file starts. It covers the writes reported so far.
    pub fn begin_segment_sync(&mut self, partition: PartitionId, segment: i64) {
        let sample = self.sample(partition);
        match self.partitions.get_mut(&partition) {
            Some(state @ State::Direct { is_small: true }) => *state = State::Eligible { segment },
            Some(State::Direct { .. }) => self.remove(partition),
            Some(State::Active(active) | State::Releasing(active)) if active.segment == segment => {
                (active.has_gap, active.unsynced, active.next_pinned) = (false, None, None);
            }
            _ => {}
        }
        self.report(sample, "SyncBegun");
    }

    /// Reports that the sync of a [`Job::Flush`] starts. It acknowledges nothing, so the writes so
    /// far still need their frames. No other sync of the segment may start before it ends.
    #[doc(hidden)]
    pub fn begin_flush(&mut self, partition: PartitionId) {
        let sample = self.sample(partition);
        if let Some(State::Active(active)) = self.partitions.get_mut(&partition) {
            active.next_pinned = None;
        }
        self.report(sample, "SyncBegun");
    }

    /// Reports the result of either sync.
    pub fn end_segment_sync(&mut self, partition: PartitionId, segment: i64, is_durable: bool) {
        let sample = self.sample(partition);
        match self.partitions.get_mut(&partition) {
            Some(State::Active(active) | State::Releasing(active)) if active.segment == segment => {
                match is_durable {
                    true => {
                        active.unsynced = active.next_pinned.and(active.unsynced);
                        active.pin(active.next_pinned, &mut self.pins);
                    }
                    // The kernel may have dropped the pages, and will not write them again.
                    false => self.hold(partition),
                }
            }
            Some(State::Eligible { .. }) if !is_durable => self.remove(partition),
            _ => {}
        }
        let state = self.partitions.get(&partition);
        if !state.is_some_and(|it| it.needs_lap_before(self.ring.lap)) {
            self.pacing.on_freed(partition);
        }
        self.report(sample, "SyncEnded");
    }

    /// Takes a partition's next job. It has priority over the partition's queued syncs.
    pub fn next_job(&mut self, partition: PartitionId) -> Option<Job> {
        let sample = self.sample(partition);
        let state = self.partitions.get_mut(&partition)?;
        match *state {
            // The first token begins a new file.
            State::Eligible { .. } if self.unrestored > 0 => {
                self.remove(partition);
                None
            }
            State::Eligible { segment } => {
                *state = State::Acquiring { segment };
                self.report(sample, "Acquire");
                Some(Job::Acquire)
            }
            State::Active(active) if self.pacing.is_due(partition) => {
                marks::JOURNAL_SPACE_REUSED.reach();
                Some(Job::Flush(active.segment))
            }
            _ => None,
        }
    }

    /// Ends [`Job::Acquire`], with the token if its file is durable.
    pub fn on_acquired(&mut self, partition: PartitionId, token: Option<Token>) {
        let sample = self.sample(partition);
        if let (Some(State::Acquiring { segment }), Some(token)) =
            (self.partitions.remove(&partition), token)
        {
            let active = Active {
                token,
                segment,
                claim: None,
                // Writes since the last sync have no entries.
                has_gap: true,
                unsynced: None,
                pinned: None,
                next_pinned: None,
            };
            self.partitions.insert(partition, State::Active(active));
        }
        self.report(sample, "Acquired");
    }

    /// Gives the name of its directory to a partition that has just acquired a token.
    #[doc(hidden)]
    pub fn name_directory(&mut self, partition: PartitionId, dir: &str) {
        if let Some(State::Active(active)) = self.partitions.get_mut(&partition) {
            active.claim = Some(Claim::new(dir));
        }
    }

    /// Stops journaling a partition's writes. After an error, call this again to resume.
    pub fn begin_release(&mut self, partition: PartitionId) -> Release {
        let sample = self.sample(partition);
        match self.partitions.get(&partition).copied() {
            Some(State::Unrestored) => Release::Replay,
            Some(State::Lost) => Release::Done,
            Some(State::Active(active) | State::Releasing(active)) => {
                self.partitions.insert(partition, State::Releasing(active));
                self.report(sample, "Release");
                Release::Token {
                    token: active.token,
                    segment: active.pinned.map(|_| active.segment),
                }
            }
            _ => {
                self.remove(partition);
                Release::Done
            }
        }
    }

    /// Whether a token file may exist. Without the journal file, it would report a loss.
    #[doc(hidden)]
    #[must_use]
    pub fn has_tokens(&self) -> bool {
        let has_none = |it: &State| matches!(it, State::Direct { .. } | State::Eligible { .. });
        !self.partitions.values().all(has_none)
    }

    /// Whether no partition needs an entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.unrestored == 0 && self.pins == [0; 2]
    }
}

/// The last frame that was written before a scan.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct ScanStart(FrameId);

/// The frames that one sync depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    first: FrameId,
    last: FrameId,
}

impl State {
    fn needs_lap_before(&self, lap: Lap) -> bool {
        matches!(self, Self::Active(it) if it.pinned.is_some_and(|it| it < lap))
    }
}

impl Active {
    fn on_entry(&mut self, frame: FrameId, lap: Lap, pins: &mut [usize; 2]) {
        self.unsynced.get_or_insert((frame, frame)).1 = frame;
        self.next_pinned.get_or_insert(lap);
        self.pin(self.pinned.or(Some(lap)), pins);
    }

    fn pin(&mut self, lap: Option<Lap>, pins: &mut [usize; 2]) {
        if let Some(old) = core::mem::replace(&mut self.pinned, lap) {
            pins[half(old)] -= 1;
        }
        if let Some(new) = lap {
            pins[half(new)] += 1;
        }
    }
}

fn half(lap: Lap) -> usize {
    usize::from(lap % 2 == 1)
}
