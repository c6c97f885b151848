//! The journal file's space: two halves that are written in turn, one frame at a time.

use bytes::{Bytes, BytesMut};

use super::format::{self, BLOCK, ENTRY_HEADER_BYTES, FRAME_HEADER_BYTES, Token};
use crate::limits::{JOURNAL_APPEND_BYTES_MAX, JOURNAL_FRAME_BYTES_MAX, JOURNAL_GROWTH_BYTES};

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
    /// How far this process has written the file.
    file_bytes: usize,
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
            ..Self::default()
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.frame_bytes_max > 0
    }

    /// Whether the next entry needs a new lap. A frame begins only where the largest one fits.
    pub(super) fn is_at_end_of_lap(&self) -> bool {
        self.pending.is_empty() && self.used + self.frame_bytes_max > self.half_bytes
    }

    pub(super) fn begin_lap(&mut self) {
        (self.lap, self.used) = (self.lap + 1, 0);
    }

    /// Adds an entry to the next frame, unless that is full.
    pub(super) fn push(&mut self, at: (Token, i64, u32), pieces: &[Bytes]) -> Option<FrameId> {
        let len = ENTRY_HEADER_BYTES + pieces.iter().map(Bytes::len).sum::<usize>();
        if self.pending.len().max(FRAME_HEADER_BYTES) + len > self.frame_bytes_max {
            return None;
        }
        format::push_entry(&mut self.pending, at, pieces);
        Some(FrameId(self.sealed.0 + 1))
    }

    /// Whether a frame is due: a sync waits for it, or it is large enough to write efficiently.
    pub(super) fn has_due_frame(&self) -> bool {
        let is_large = self.pending.len() * 8 >= self.frame_bytes_max;
        let is_due = !self.pending.is_empty() && (self.awaited > self.sealed || is_large);
        is_due && self.completed == self.sealed
    }

    pub(super) fn take_frame(&mut self) -> Option<FrameWrite> {
        if !self.has_due_frame() {
            return None;
        }
        let mut frame = core::mem::take(&mut self.pending);
        format::seal(&mut frame);
        let half = (self.lap % 2) as usize * self.half_bytes;
        let position = half + self.used;
        self.used += frame.len();
        self.sealed.0 += 1;
        // A write that grows the file must also commit the file system's own journal. Zeros after
        // the frame let the next small frames overwrite allocated space instead.
        if position + frame.len() > self.file_bytes && frame.len() <= JOURNAL_APPEND_BYTES_MAX {
            let zeros = JOURNAL_GROWTH_BYTES.min(self.frame_bytes_max);
            frame.resize(frame.len() + zeros.min(self.half_bytes - self.used), 0);
        }
        self.file_bytes = self.file_bytes.max(position + frame.len());
        Some(FrameWrite {
            position: position as u64,
            bytes: frame.freeze(),
        })
    }

    pub(super) fn on_written(&mut self, is_durable: bool) {
        self.completed = self.sealed;
        if !is_durable {
            self.failed = self.sealed;
        }
    }
}
