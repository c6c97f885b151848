//! Write cache and read-ahead for files that use direct I/O.
//!
//! Direct I/O bypasses the page cache, so this module caches recent writes and read-ahead data.
//! Cached data must be invalidated before its file changes, or reads would return records that are
//! not in the log. The real disk and the simulated disk share this code so that the simulator tests
//! that rule.

mod read_ahead;
mod recent_writes;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::{Bytes, BytesMut};
use ottla_core::marks;

use self::{read_ahead::ReadAhead, recent_writes::RecentWrites};

/// The bounded write cache and read-ahead queue that all files of a process share.
#[derive(Debug, Default)]
pub struct DirectIoCache {
    recent: RecentWrites,
    ahead: ReadAhead,
}

impl DirectIoCache {
    /// Performs queued read-aheads until none remain. Call this on a thread that may block.
    pub fn read_ahead(&self) {
        self.ahead.run_worker();
    }
}

/// One open file's view of the [`DirectIoCache`]. Dropping it invalidates the file's cached data.
#[derive(Debug)]
pub struct FileCache {
    shared: Arc<DirectIoCache>,
    file_id: u64,
    /// No cached write extends past this position.
    end: AtomicU64,
    /// The highest position that has been read.
    read_end: AtomicU64,
    /// No read-ahead extends past this position.
    read_ahead_end: AtomicU64,
}

impl FileCache {
    /// Creates an empty cache for a newly opened file.
    #[must_use]
    pub fn new(shared: Arc<DirectIoCache>) -> Self {
        Self {
            file_id: shared.recent.next_file_id(),
            shared,
            end: AtomicU64::new(0),
            read_end: AtomicU64::new(0),
            read_ahead_end: AtomicU64::new(0),
        }
    }

    /// Caches `bytes`, which were just written at position `at`.
    pub fn insert(&self, at: u64, bytes: Bytes) {
        let end = at + bytes.len() as u64;
        self.shared.recent.insert(self.file_id, at, bytes);
        self.end.fetch_max(end, Ordering::Release);
    }

    /// Returns up to `len` cached bytes at position `at`. The result is empty on a cache miss.
    pub async fn read(&self, at: u64, len: usize) -> Bytes {
        if at < self.end.load(Ordering::Acquire) {
            let cached = self.shared.recent.read(self.file_id, at, len);
            if !cached.is_empty() {
                marks::READ_FROM_LAST_WRITES.reach();
                return cached;
            }
        }
        let Some(read) = self.shared.ahead.take(self.file_id, at) else {
            return Bytes::new();
        };
        let mut cached = read.await.unwrap_or_default();
        cached.truncate(len);
        if !cached.is_empty() {
            marks::READ_AHEAD_OF_A_READER.reach();
        }
        cached
    }

    /// Records a read, and returns whether it ends at or before the highest position read earlier.
    pub fn is_read_again(&self, at: u64, len: usize) -> bool {
        let end = at + len as u64;
        end <= self.read_end.fetch_max(end, Ordering::Relaxed)
    }

    /// Queues a read-ahead of `len` bytes at position `at`. Returns true if the caller must arrange
    /// a call to [`DirectIoCache::read_ahead`].
    pub fn schedule_read_ahead(
        &self,
        at: u64,
        len: usize,
        read: impl FnOnce() -> Option<Bytes> + Send + 'static,
    ) -> bool {
        let end = at.saturating_add(len as u64);
        self.read_ahead_end.fetch_max(end, Ordering::AcqRel);
        self.shared.ahead.schedule(self.file_id, at, len, read)
    }

    /// Drops cached data that extends past `at`. Call this before truncating or overwriting the
    /// file.
    pub fn invalidate(&self, at: u64) {
        if at < self.end.fetch_min(at, Ordering::AcqRel) {
            self.shared.recent.invalidate(self.file_id, at);
        }
        // `read_ahead_end` is never lowered, because another thread may be about to queue a
        // read-ahead in that range.
        if at < self.read_ahead_end.load(Ordering::Acquire) {
            self.shared.ahead.invalidate(self.file_id, at);
        }
    }
}

impl Drop for FileCache {
    fn drop(&mut self) {
        self.invalidate(0);
    }
}

/// Copies `first` and `second` into one buffer.
#[must_use]
pub fn concat(first: &Bytes, second: &Bytes) -> Bytes {
    let mut both = BytesMut::with_capacity(first.len() + second.len());
    both.extend_from_slice(first);
    both.extend_from_slice(second);
    both.freeze()
}
