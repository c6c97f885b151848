//! Read-ahead for direct I/O.
//!
//! A consumer that is catching up fetches the next megabyte as soon as it has processed the
//! previous one. The device would be idle in between, so the next range is read during that time
//! ([`crate::disk::File::expect_read`]). This applies only to data that is not in the page cache,
//! which has its own read-ahead.

use std::{
    collections::VecDeque,
    fmt,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use ottla_core::limits::READ_AHEAD_BYTES_MAX;
use tokio::sync::oneshot;

/// An entry that has not been claimed for this long may be evicted for a new one.
const EVICTION_AGE: Duration = Duration::from_secs(1);

/// Maximum number of read-ahead threads: enough to keep a device busy. The remaining blocking
/// threads serve reads that a caller is waiting for.
const WORKERS_MAX: usize = 2;

/// Queued, in-flight and completed read-aheads, oldest first.
#[derive(Debug, Default)]
pub(super) struct ReadAhead(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    all: VecDeque<Entry>,
    bytes: usize,
    workers: usize,
}

struct Entry {
    file: u64,
    at: u64,
    len: usize,
    queued_at: Instant,
    read: oneshot::Receiver<Bytes>,
    /// The read to perform. `None` once a worker has started it.
    job: Option<Box<dyn FnOnce() + Send>>,
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let started = self.job.is_none();
        write!(
            f,
            "{} bytes at {} of file {}, started: {started}",
            self.len, self.at, self.file
        )
    }
}

impl Entries {
    fn remove(&mut self, index: usize) -> Option<Entry> {
        let entry = self.all.remove(index)?;
        self.bytes -= entry.len;
        Some(entry)
    }
}

impl ReadAhead {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a read of `len` bytes at position `at`, unless it is already queued or the memory
    /// budget is exhausted. Returns true if the caller must start a worker that calls
    /// [`ReadAhead::run_worker`].
    pub(super) fn schedule(
        &self,
        file: u64,
        at: u64,
        len: usize,
        read: impl FnOnce() -> Option<Bytes> + Send + 'static,
    ) -> bool {
        // Evicted entries must be dropped after the lock is released. An entry's closure may hold
        // the last reference to its file, and closing the file takes the lock to invalidate its
        // entries.
        let mut evicted = Vec::new();
        let mut entries = self.entries();
        let known = |entry: &Entry| (entry.file, entry.at) == (file, at);
        if entries.all.iter().any(known) {
            return false;
        }
        while entries.bytes + len > READ_AHEAD_BYTES_MAX {
            let Some(oldest) = entries.all.front() else {
                return false;
            };
            if oldest.queued_at.elapsed() < EVICTION_AGE {
                return false;
            }
            evicted.extend(entries.remove(0));
        }
        let (sender, receiver) = oneshot::channel();
        entries.bytes += len;
        entries.all.push_back(Entry {
            file,
            at,
            len,
            queued_at: Instant::now(),
            read: receiver,
            job: Some(Box::new(move || {
                // The send fails if the entry was removed, which is harmless.
                let _ = read().map(|bytes| sender.send(bytes));
            })),
        });
        let start_worker = entries.workers < WORKERS_MAX;
        entries.workers += usize::from(start_worker);
        start_worker
    }

    /// Performs queued reads until none remain.
    pub(super) fn run_worker(&self) {
        loop {
            let mut entries = self.entries();
            let Some(read) = entries.all.iter_mut().find_map(|entry| entry.job.take()) else {
                entries.workers -= 1;
                return;
            };
            drop(entries);
            read();
        }
    }

    /// Removes the entry that starts at position `at`, and returns its result if the read has
    /// started. A read that has not started is cancelled: it may be queued after reads on a hung
    /// device, and the caller can perform the read itself.
    pub(super) fn take(&self, file: u64, at: u64) -> Option<oneshot::Receiver<Bytes>> {
        let mut entries = self.entries();
        let mut all = entries.all.iter();
        let index = all.position(|entry| (entry.file, entry.at) == (file, at))?;
        let entry = entries.remove(index)?;
        entry.job.is_none().then_some(entry.read)
    }

    /// Drops the file's entries that extend past `at`, before a truncation or overwrite.
    pub(super) fn invalidate(&self, file: u64, at: u64) {
        let mut entries = self.entries();
        entries
            .all
            .retain(|entry| entry.file != file || entry.at + entry.len as u64 <= at);
        entries.bytes = entries.all.iter().map(|entry| entry.len).sum();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Queues a read-ahead of ten bytes.
    fn schedule(ahead: &ReadAhead, file: u64, at: u64) -> bool {
        ahead.schedule(file, at, 10, || Some(Bytes::from_static(b"piece")))
    }

    #[test]
    fn entry_is_taken_once_and_only_at_its_start_position() {
        let ahead = ReadAhead::default();
        assert!(schedule(&ahead, 1, 100), "the caller must start a worker");
        assert!(!schedule(&ahead, 1, 100), "the read is already queued");
        ahead.run_worker();
        assert!(ahead.take(1, 105).is_none() && ahead.take(2, 100).is_none());
        let read = ahead.take(1, 100).unwrap().blocking_recv();
        assert_eq!(read.unwrap(), "piece");
        assert!(ahead.take(1, 100).is_none());
        assert_eq!(ahead.entries().bytes, 0);
    }

    #[test]
    fn take_cancels_an_unstarted_read_and_at_most_two_workers_start() {
        let ahead = ReadAhead::default();
        let started: Vec<bool> = (0..4).map(|at| schedule(&ahead, 1, at)).collect();
        assert_eq!(started, [true, true, false, false]);
        assert!(ahead.take(1, 3).is_none());
        ahead.run_worker();
        assert!(ahead.take(1, 3).is_none() && ahead.take(1, 2).is_some());
        assert!(schedule(&ahead, 1, 5), "one worker slot is free");
    }

    #[test]
    fn invalidate_keeps_entries_before_the_position_and_of_other_files() {
        let ahead = ReadAhead::default();
        for (file, at) in [(1, 0), (1, 10), (2, 10)] {
            schedule(&ahead, file, at);
        }
        ahead.run_worker();
        ahead.invalidate(1, 10);
        assert!(ahead.take(1, 10).is_none());
        assert!(ahead.take(1, 0).is_some() && ahead.take(2, 10).is_some());
    }

    #[test]
    fn eviction_that_closes_a_file_does_not_deadlock() {
        struct LastFileHandle(Arc<ReadAhead>);
        impl Drop for LastFileHandle {
            fn drop(&mut self) {
                self.0.invalidate(1, 0);
            }
        }
        let ahead = Arc::new(ReadAhead::default());
        let last = LastFileHandle(Arc::clone(&ahead));
        ahead.schedule(1, 0, READ_AHEAD_BYTES_MAX, move || {
            drop(last);
            None
        });
        let long_ago = Instant::now().checked_sub(EVICTION_AGE);
        ahead.entries().all[0].queued_at = long_ago.expect("the uptime exceeds the eviction age");
        schedule(&ahead, 2, 0);
        assert_eq!(ahead.entries().all.len(), 1);
    }

    #[test]
    fn full_budget_rejects_reads_until_an_entry_can_be_evicted() {
        let ahead = ReadAhead::default();
        ahead.schedule(1, 0, READ_AHEAD_BYTES_MAX, || None);
        schedule(&ahead, 1, 1);
        assert_eq!(ahead.entries().all.len(), 1);
        let long_ago = Instant::now().checked_sub(EVICTION_AGE);
        ahead.entries().all[0].queued_at = long_ago.expect("the uptime exceeds the eviction age");
        schedule(&ahead, 1, 1);
        let known: Vec<u64> = ahead.entries().all.iter().map(|entry| entry.at).collect();
        assert_eq!(known, [1]);
    }
}
