//! The journal file's space: two halves that are written in turn, one frame at a time.
//!
//! A half is overwritten only after a durable [`Stamp`] has declared it free. Otherwise a torn
//! write there would look like damage. If no frame of a lap has done that, an empty frame does, for
//! which the last block of each half is reserved.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::{Bytes, BytesMut};

use super::format::{
    self, BLOCK, EMPTY_FRAME_BYTES, ENTRY_HEADER_BYTES, FILLER, JournalId, Stamp, Token,
};
use crate::limits::{JOURNAL_APPEND_BYTES_MAX, JOURNAL_FRAME_BYTES_MAX, JOURNAL_GROWTH_BYTES};

/// The first bytes of a block that was never written.
const UNWRITTEN: Option<[u8; 4]> = Some([0; 4]);

/// Numbers frames in the order in which they are written, from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FrameId(u64);

/// Counts the halves that were begun. Lap `n` overwrites lap `n - 2`.
pub(super) type Lap = u64;

/// One durable write to the journal file. Report its result with
/// [`Journal::on_frame_written`](super::Journal::on_frame_written).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameWrite {
    /// The file position.
    pub position: u64,
    /// Whole blocks.
    pub bytes: Bytes,
}

#[derive(Debug, Default)]
pub(super) struct Ring {
    half_bytes: usize,
    frame_bytes_max: usize,
    pub(super) lap: Lap,
    /// Where the next frame starts in the current half.
    used: usize,
    pub(super) id: JournalId,
    /// The first frame of this lap, and the first that a segment may depend on.
    lap_start: u64,
    needed_from: u64,
    /// The stamp of the last durable frame.
    durable: Stamp,
    /// The durable length of the file.
    file_bytes: usize,
    /// The first bytes of each block, unless a write there has failed.
    heads: Vec<Option<[u8; 4]>>,
    /// The stamp of the frame in flight, and the bytes that its write covers.
    in_flight: (Stamp, Range<usize>),
    /// Whether an entry was rejected because the other half is not declared free.
    wants_lap: bool,
    /// The next frame.
    pending: BytesMut,
    /// The last frame that was handed to the driver.
    sealed: FrameId,
    /// The last frame whose write has ended, and the last one whose write failed.
    pub(super) completed: FrameId,
    pub(super) failed: FrameId,
    /// The last frame that a sync waits for.
    pub(super) awaited: FrameId,
}

impl Ring {
    pub(super) fn new(bytes: u64) -> Self {
        let half_bytes = usize::try_from(bytes / 2).unwrap_or(0) / BLOCK * BLOCK;
        let frame_bytes_max = (half_bytes / 4).min(JOURNAL_FRAME_BYTES_MAX) / BLOCK * BLOCK;
        Self {
            half_bytes,
            frame_bytes_max,
            lap_start: 1,
            needed_from: 1,
            ..Self::default()
        }
    }

    /// Frame 0 of a new file. No token exists until it is durable, so it can describe itself.
    pub(super) fn begin_file(&mut self, id: JournalId) -> Bytes {
        (self.id, self.used) = (id, BLOCK);
        self.file_bytes = BLOCK + self.growth_bytes();
        self.heads = alloc::vec![Some([FILLER; 4]); self.file_bytes / BLOCK];
        self.heads[0] = Some(format::MAGIC);
        self.durable = self.stamp();
        let mut frame = BytesMut::new();
        format::seal(&mut frame, &self.durable);
        frame.resize(self.file_bytes, FILLER);
        frame.freeze()
    }

    fn growth_bytes(&self) -> usize {
        self.frame_bytes_max.clamp(2 * BLOCK, JOURNAL_GROWTH_BYTES)
    }

    fn start_of(&self, lap: Lap) -> usize {
        (lap % 2) as usize * self.half_bytes
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.frame_bytes_max > 0
    }

    /// Whether the next entry needs a new lap. A frame begins only where the largest one fits.
    pub(super) fn is_at_end_of_lap(&self) -> bool {
        self.pending.is_empty() && self.used + self.frame_bytes_max + BLOCK > self.half_bytes
    }

    /// The bytes that this lap has used, and those after which it ends.
    pub(super) fn lap_progress(&self) -> (usize, usize) {
        let usable = self.half_bytes.saturating_sub(self.frame_bytes_max + BLOCK);
        (self.used, usable)
    }

    /// Notes that no segment depends on the previous lap.
    pub(super) fn free_other_half(&mut self) {
        self.needed_from = self.lap_start;
    }

    fn is_other_half_declared_free(&self) -> bool {
        self.durable.needed_from == self.lap_start
    }

    /// Moves to the other half, on which no segment may depend. Returns false if a frame must
    /// declare that first.
    pub(super) fn begin_lap(&mut self) -> bool {
        self.free_other_half();
        self.wants_lap = !self.is_other_half_declared_free();
        if !self.wants_lap {
            (self.lap, self.used) = (self.lap + 1, 0);
            self.lap_start = self.sealed.0 + 1;
        }
        !self.wants_lap
    }

    /// Adds an entry to the next frame, unless that is full.
    pub(super) fn push(&mut self, at: (Token, i64, u32), pieces: &[Bytes]) -> Option<FrameId> {
        let len = ENTRY_HEADER_BYTES + pieces.iter().map(Bytes::len).sum::<usize>();
        if format::sealed_len(self.pending.len().max(EMPTY_FRAME_BYTES) + len)
            > self.frame_bytes_max
        {
            return None;
        }
        format::push_entry(&mut self.pending, at, pieces);
        Some(FrameId(self.sealed.0 + 1))
    }

    /// Whether a frame is due: a sync or the next lap waits for it, or it is large.
    pub(super) fn has_due_frame(&self) -> bool {
        let is_large = self.pending.len() * 8 >= self.frame_bytes_max;
        let is_due = !self.pending.is_empty() && (self.awaited > self.sealed || is_large);
        let blocks_lap = self.wants_lap && !self.is_other_half_declared_free();
        (is_due || blocks_lap) && self.completed == self.sealed
    }

    pub(super) fn take_frame(&mut self) -> Option<FrameWrite> {
        if !self.has_due_frame() {
            return None;
        }
        let mut frame = core::mem::take(&mut self.pending);
        let position = self.start_of(self.lap) + self.used;
        // An empty frame uses no space, so that it can be repeated after an error.
        if !frame.is_empty() {
            self.used += format::sealed_len(frame.len());
        }
        self.sealed.0 += 1;
        self.wants_lap = false;
        let stamp = self.stamp();
        format::seal(&mut frame, &stamp);
        let filler = self.filler_after(position..position + frame.len());
        frame.resize(filler.end - position, FILLER);
        self.heads
            .resize(self.heads.len().max(filler.end / BLOCK), UNWRITTEN);
        for (head, block) in self.heads[position / BLOCK..]
            .iter_mut()
            .zip(frame.chunks(BLOCK))
        {
            *head = block.first_chunk().copied();
        }
        self.in_flight = (stamp, position..filler.end);
        Some(FrameWrite {
            position: position as u64,
            bytes: frame.freeze(),
        })
    }

    /// The stamp of the frame that was sealed last.
    fn stamp(&self) -> Stamp {
        let next = match self.is_at_end_of_lap() {
            true => self.start_of(self.lap + 1),
            false => self.start_of(self.lap) + self.used,
        };
        Stamp {
            journal: self.id,
            frame: self.sealed.0,
            previous: self.durable.frame,
            needed_from: self.needed_from,
            file_bytes: self.file_bytes as u64,
            next: next as u64,
            next_head: self.heads.get(next / BLOCK).copied().unwrap_or(UNWRITTEN),
        }
    }

    /// A write that grows the file must also commit the file system's own journal. Filler lets the
    /// next small frames overwrite allocated space instead. It always reaches beyond the start of
    /// the next frame, so that a file that ends there is recognised as short.
    fn filler_after(&self, frame: Range<usize>) -> Range<usize> {
        if self.lap == 0 && self.is_at_end_of_lap() {
            return frame.end..self.half_bytes + BLOCK;
        }
        let bytes = match frame.len() {
            _ if frame.end + BLOCK < self.file_bytes => 0,
            ..=JOURNAL_APPEND_BYTES_MAX => self.growth_bytes(),
            _ => BLOCK,
        };
        frame.end..(frame.end + bytes).min(self.start_of(self.lap) + self.half_bytes)
    }

    pub(super) fn on_written(&mut self, is_durable: bool) {
        self.completed = self.sealed;
        let (stamp, written) = self.in_flight.clone();
        if is_durable {
            (self.durable, self.file_bytes) = (stamp, self.file_bytes.max(written.end));
        } else {
            self.failed = self.sealed;
            self.heads[written.start / BLOCK..written.end / BLOCK].fill(None);
        }
    }
}
