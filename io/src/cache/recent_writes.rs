//! Cache of recent direct I/O writes.
//!
//! A caught-up consumer reads each byte within milliseconds of its write. This cache serves those
//! reads without accessing the device. It holds at most [`RECENT_WRITES_BYTES_MAX`] across all
//! files.

use std::{
    collections::VecDeque,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use ottla_core::limits::RECENT_WRITES_BYTES_MAX;

/// A read shares the write's buffer if it covers at least 1/N of it. Smaller reads are copied,
/// because a shared slice keeps the whole buffer in memory.
const SHARE_DIVISOR: usize = 4;

/// The most recent writes to a node's files, oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentWrites {
    writes: Mutex<Writes>,
    files: AtomicU64,
}

#[derive(Debug, Default)]
struct Writes {
    all: VecDeque<Write>,
    bytes: usize,
}

#[derive(Debug)]
struct Write {
    file: u64,
    at: u64,
    bytes: Bytes,
}

impl Write {
    fn end(&self) -> u64 {
        self.at + self.bytes.len() as u64
    }

    /// Returns the bytes of this write between the file positions `at` and `end`.
    fn slice(&self, at: u64, end: u64) -> Bytes {
        let [from, to] = [at, end.min(self.end())].map(|at| (at - self.at) as usize);
        if (to - from) * SHARE_DIVISOR < self.bytes.len() {
            return Bytes::copy_from_slice(&self.bytes[from..to]);
        }
        self.bytes.slice(from..to)
    }
}

impl RecentWrites {
    /// Allocates a unique ID for an open file.
    pub(super) fn next_file_id(&self) -> u64 {
        self.files.fetch_add(1, Ordering::Relaxed)
    }

    fn writes(&self) -> MutexGuard<'_, Writes> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Caches a write, and evicts the oldest writes of any file to stay within the limit.
    pub(super) fn insert(&self, file: u64, at: u64, bytes: Bytes) {
        let mut writes = self.writes();
        writes.bytes += bytes.len();
        writes.all.push_back(Write { file, at, bytes });
        while writes.bytes > RECENT_WRITES_BYTES_MAX {
            let Some(oldest) = writes.all.pop_front() else {
                break;
            };
            writes.bytes -= oldest.bytes.len();
        }
    }

    /// Drops the file's writes that extend past `at`, before a truncation or overwrite.
    pub(super) fn invalidate(&self, file: u64, at: u64) {
        let mut writes = self.writes();
        writes
            .all
            .retain(|write| write.file != file || write.end() <= at);
        writes.bytes = writes.all.iter().map(|write| write.bytes.len()).sum();
    }

    /// Returns up to `len` contiguous cached bytes at position `at`. The result is empty on a cache
    /// miss.
    pub(super) fn read(&self, file: u64, at: u64, len: usize) -> Bytes {
        let end = at.saturating_add(len as u64);
        let mut next = at;
        let mut pieces = Vec::new();
        for write in self.writes().all.iter().filter(|write| write.file == file) {
            if (write.at..write.end()).contains(&next) && next < end {
                let piece = write.slice(next, end);
                next += piece.len() as u64;
                pieces.push(piece);
            }
        }
        match &pieces[..] {
            [one] => one.clone(),
            several => several.concat().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(len: usize, with: u8) -> Bytes {
        vec![with; len].into()
    }

    #[test]
    fn read_joins_contiguous_writes_and_stops_at_a_gap() {
        let recent = RecentWrites::default();
        let [one, other] = [(); 2].map(|()| recent.next_file_id());
        recent.insert(one, 10, filled(5, 1));
        recent.insert(other, 15, filled(5, 9));
        recent.insert(one, 15, filled(5, 2));
        recent.insert(one, 30, filled(5, 3));
        assert_eq!(recent.read(one, 12, 100), [1, 1, 1, 2, 2, 2, 2, 2][..]);
        assert_eq!(recent.read(one, 12, 4), [1, 1, 1, 2][..]);
        assert!(recent.read(one, 9, 100).is_empty() && recent.read(one, 20, 5).is_empty());
        recent.invalidate(one, 20);
        assert!(recent.read(one, 30, 5).is_empty());
        recent.invalidate(one, 16);
        assert_eq!(recent.read(one, 12, 100), [1; 3][..]);
        assert_eq!(recent.read(other, 15, 5), [9; 5][..]);
    }

    #[test]
    fn small_read_is_copied_and_oldest_write_is_evicted() {
        let recent = RecentWrites::default();
        let (file, large) = (
            recent.next_file_id(),
            filled(RECENT_WRITES_BYTES_MAX / 2, 7),
        );
        recent.insert(file, 0, large.clone());
        let pointer = |at, len| recent.read(file, at, len).as_ptr();
        assert_eq!(pointer(0, large.len()), large.as_ptr());
        assert_ne!(pointer(0, 100), large.as_ptr());
        recent.insert(file, large.len() as u64, large.clone());
        assert_eq!(recent.read(file, 0, 2 * large.len()).len(), 2 * large.len());
        recent.insert(file, 2 * large.len() as u64, filled(1, 8));
        assert!(recent.read(file, 0, 1).is_empty());
        assert_eq!(recent.read(file, large.len() as u64, 1), [7][..]);
    }
}
