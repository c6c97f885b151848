//! Writes a file's appends to the device in small pieces, so that its next sync finds little to do.
//!
//! A sync of many megabytes would occupy the device, and the journal's writes would wait behind it.

use std::{
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
};

use super::direct::BLOCK;

/// The unsynced bytes at which they are written back.
const PIECE_BYTES: u64 = 128 << 10;

/// Where a file's appends begin that are neither synced nor written back.
#[derive(Debug)]
pub(super) struct WriteBack(AtomicU64);

impl WriteBack {
    const NONE: u64 = u64::MAX;

    pub(super) const fn new() -> Self {
        Self(AtomicU64::new(Self::NONE))
    }

    /// The blocks to write back after a write at `at`. They never include that write, for which a
    /// sync may follow at once, nor a block that the next append changes.
    pub(super) fn on_write(&self, at: u64) -> Option<Range<u64>> {
        let end = at - at % BLOCK as u64;
        let start = self.0.fetch_min(end, Ordering::Relaxed);
        let is_due = end.saturating_sub(start) >= PIECE_BYTES;
        is_due.then(|| self.0.swap(end, Ordering::Relaxed).min(start)..end)
    }

    pub(super) fn on_sync(&self) {
        self.0.store(Self::NONE, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_are_written_back_in_adjacent_pieces_of_whole_blocks() {
        let (file, mut next) = (WriteBack::new(), 0);
        for at in (0..1 << 20).step_by(1_000) {
            if let Some(range) = file.on_write(at) {
                assert_eq!(range, next..next + PIECE_BYTES);
                assert!(range.end <= at);
                next = range.end;
            }
            assert!(at - next < PIECE_BYTES);
        }
    }

    #[test]
    fn writes_that_are_each_synced_are_not_written_back() {
        let file = WriteBack::new();
        for at in (0..8 << 20).step_by(1 << 20) {
            assert_eq!(file.on_write(at), None);
            file.on_sync();
        }
    }
}
