//! Schedules file syncs, and batches them into one `syncfs` when many are pending.
//!
//! Each `fdatasync` commits the file system's journal and flushes the device. A thousand partitions
//! that are written at once would wait for a thousand sequential syncs. When few syncs are pending,
//! each file is synced individually, which has the lowest latency. When many are pending, one
//! `syncfs` makes them all durable (docs/adr/0010: 5 ms instead of 210 ms for a thousand files). A
//! `syncfs` covers the writes made before it started. Requests that arrive while it runs wait for
//! the next one.
//!
//! A write error is reported once by the file's next `fdatasync`. It is also reported once by the
//! next `syncfs`, which does not identify the file. After one failed `syncfs`, all files are
//! therefore synced individually. The error may belong to a file with no pending sync, and must
//! still reach that file's writer.
//!
//! A file system that has shut down after an internal error may report a successful `syncfs`,
//! because it has nothing left to write (btrfs, f2fs, and ext4 before Linux 6.12). `fdatasync`
//! fails in that state, so every `syncfs` is followed by an `fdatasync` of one file.
//!
//! A bug here would lose data silently, so the real disk and the simulated disk share this code.

use std::{
    collections::VecDeque,
    future::Future,
    io::{Error, Result},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::syncs::*;
use ottla_core::marks;
use tokio::sync::oneshot;

/// Maximum number of concurrent single-file syncs.
const WORKERS_MAX: usize = 4;

/// The sync operations of a file system.
pub trait FileSystem: Send + Sync + 'static {
    /// The target of a sync: an open file or a directory.
    type File: Send + Sync + 'static;

    /// Whether the file system supports a `syncfs` that reports write errors.
    fn may_be_whole(&self) -> bool;

    /// Makes all writes that completed before this call durable (`syncfs`).
    fn sync_whole(&self) -> impl Future<Output = Result<()>> + Send;

    /// Makes one file durable.
    fn sync(&self, file: &Self::File) -> impl Future<Output = Result<()>> + Send;
}

/// The sync scheduler of one file system.
#[derive(Debug)]
pub struct Syncs<F: FileSystem> {
    system: F,
    /// Number of pending syncs at which batching starts. A `syncfs` also delays other writers to
    /// the file system, so it is not used for fewer.
    batch_threshold: usize,
    /// Whether a `syncfs` has failed, which disables batching permanently.
    failed: AtomicBool,
    state: Mutex<State<F::File>>,
}

#[derive(Debug)]
struct State<T> {
    pending: VecDeque<Job<T>>,
    /// Number of running [`Syncs::work`] calls.
    workers: usize,
    /// Whether a worker is running `syncfs`.
    syncfs: bool,
    /// Whether the threshold was reached recently. More requests are then likely, so batching
    /// continues while more than one is pending.
    batching: bool,
}

/// A pending sync and the channel for its result.
#[derive(Debug)]
struct Job<T> {
    file: T,
    done: oneshot::Sender<Result<()>>,
}

/// The reason that a batched sync failed.
#[derive(Debug)]
enum BatchError {
    /// `syncfs` failed. The affected file is unknown.
    FileSystem(Error),
    /// The `fdatasync` that follows `syncfs` failed.
    Probe(Error),
}

/// A queued sync, as returned by [`Syncs::submit`].
pub struct PendingSync {
    /// Receives the result of the sync.
    pub answer: oneshot::Receiver<Result<()>>,
    /// Whether the caller must start a worker that runs [`Syncs::work`].
    pub begins: bool,
}

impl<F: FileSystem> Syncs<F> {
    /// Creates a scheduler that uses `syncfs` when at least `batch_threshold` syncs are pending.
    pub fn new(system: F, batch_threshold: usize) -> Self {
        Self {
            system,
            batch_threshold,
            failed: AtomicBool::new(false),
            state: Mutex::new(State {
                pending: VecDeque::new(),
                workers: 0,
                syncfs: false,
                batching: false,
            }),
        }
    }

    fn state(&self) -> MutexGuard<'_, State<F::File>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a sync of `file`.
    pub fn submit(&self, file: F::File) -> PendingSync {
        let (done, answer) = oneshot::channel();
        let mut state = self.state();
        state.pending.push_back(Job { file, done });
        let begins = state.workers < WORKERS_MAX && !state.syncfs;
        state.workers += usize::from(begins);
        PendingSync { answer, begins }
    }

    /// Performs pending syncs until none remain or another worker starts a `syncfs`.
    pub async fn work(&self) {
        while let Some(jobs) = self.take() {
            let is_batch = jobs.len() > 1;
            let batched = match jobs.first().filter(|_| is_batch) {
                Some(first) => Some(self.sync_batch(&first.file).await),
                None => None,
            };
            let synced = matches!(batched, Some(Ok(())));
            // The first file reports its error only once. Syncing it again would succeed, so its
            // waiter gets this error.
            let mut probe_error = match batched {
                Some(Err(BatchError::Probe(error))) => Some(error),
                _ => None,
            };
            for Job { file, done } in jobs {
                let result = match probe_error.take() {
                    Some(error) => Err(error),
                    None if synced => Ok(()),
                    None => self.system.sync(&file).await,
                };
                // The send fails if the waiter has gone, which is harmless.
                let _ = done.send(result);
            }
            if is_batch {
                self.state().syncfs = false;
            }
        }
    }

    /// Runs `syncfs`, then syncs `probe` to check that the file system has not shut down.
    async fn sync_batch(&self, probe: &F::File) -> std::result::Result<(), BatchError> {
        marks::SYNCED_TOGETHER.reach();
        let synced = match self.system.sync_whole().await {
            Ok(()) => self.system.sync(probe).await.map_err(BatchError::Probe),
            Err(error) => Err(BatchError::FileSystem(error)),
        };
        if let Err(BatchError::FileSystem(error) | BatchError::Probe(error)) = &synced {
            tracing::warn!(%error, "file system sync failed; syncing files individually from now on");
            self.failed.store(true, Ordering::Relaxed);
        }
        synced
    }

    /// Takes the next job, or all pending jobs when batching. `None` stops the worker.
    fn take(&self) -> Option<Vec<Job<F::File>>> {
        let mut state = self.state();
        if !state.syncfs && !state.pending.is_empty() {
            let batched = self.system.may_be_whole() && !self.failed.load(Ordering::Relaxed);
            state.batching &= state.pending.len() > 1;
            state.batching |= state.pending.len() >= self.batch_threshold;
            if batched && state.batching {
                state.syncfs = state.pending.len() > 1;
                return Some(state.pending.drain(..).collect());
            }
            return Some(state.pending.pop_front().into_iter().collect());
        }
        state.workers -= 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use futures_util::FutureExt;

    use super::*;

    type SyncFn = fn() -> Result<()>;

    /// A file system whose `syncfs` result is scripted.
    struct Fake {
        syncfs: SyncFn,
        syncfs_calls: Arc<AtomicUsize>,
    }

    impl FileSystem for Fake {
        type File = SyncFn;

        fn may_be_whole(&self) -> bool {
            true
        }

        async fn sync_whole(&self) -> Result<()> {
            self.syncfs_calls.fetch_add(1, Ordering::Relaxed);
            (self.syncfs)()
        }

        async fn sync(&self, file: &SyncFn) -> Result<()> {
            file()
        }
    }

    /// Runs three rounds of many concurrent syncs. Returns the number of `syncfs` calls, and
    /// whether every sync succeeded.
    fn run_rounds(syncfs: SyncFn, file: SyncFn) -> (usize, bool) {
        const MANY: usize = 8;
        let syncfs_calls = Arc::new(AtomicUsize::new(0));
        let system = Fake {
            syncfs,
            syncfs_calls: Arc::clone(&syncfs_calls),
        };
        let syncs = Syncs::new(system, MANY);
        let mut is_durable = true;
        for _ in 0..3 {
            let submitted: Vec<_> = (0..MANY).map(|_| syncs.submit(file)).collect();
            for pending in &submitted {
                if pending.begins {
                    syncs.work().now_or_never().unwrap();
                }
            }
            for pending in submitted {
                is_durable &= pending.answer.now_or_never().unwrap().unwrap().is_ok();
            }
        }
        (syncfs_calls.load(Ordering::Relaxed), is_durable)
    }

    fn succeeds() -> Result<()> {
        Ok(())
    }

    fn fails() -> Result<()> {
        Err(Error::other("injected failure"))
    }

    #[test]
    fn pending_syncs_are_batched_until_the_first_syncfs_failure() {
        assert_eq!(run_rounds(succeeds, succeeds), (3, true));
        assert_eq!(run_rounds(fails, succeeds), (1, true));
        // On a file system that has shut down, `syncfs` succeeds and every file sync fails.
        assert_eq!(run_rounds(succeeds, fails), (1, false));
    }

    #[test]
    fn error_that_a_file_reports_once_reaches_its_waiter() {
        fn fails_once() -> Result<()> {
            static CALLS: AtomicUsize = AtomicUsize::new(0);
            match CALLS.fetch_add(1, Ordering::Relaxed) {
                0 => fails(),
                _ => succeeds(),
            }
        }
        assert_eq!(run_rounds(succeeds, fails_once), (1, false));
    }
}
