//! Connects the sync scheduler ([`crate::syncs`]) to `fsync`, `fdatasync` and `syncfs`.
//!
//! | state | a sync |
//! | --- | --- |
//! | quiet | is queued; many become one `syncfs` |
//! | busy, until [`QUIET_AFTER`] without appends | starts at once, on a thread of its own |
//!
//! Syncs have their own pool of threads, so no read and no write of the journal waits for one.

use std::{
    fs::File as StdFile,
    io::{Error, Result},
    ops::Range,
    sync::{Arc, LazyLock, Mutex},
    time::{Duration, Instant},
};

use futures_util::FutureExt;
use ottla_core::limits::{BLOCKING_THREADS_MAX, SYNC_THREADS_MAX};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::Semaphore,
};

use super::{disk::blocking, os::os};
use crate::{
    lock,
    syncs::{FileSystem, PendingSync, Syncs},
};

/// The time without appends after which no producer is expected to wait for the device.
const QUIET_AFTER: Duration = Duration::from_secs(1);

/// Idle threads get work in turn, so a longer time would keep all threads of a burst alive.
const THREAD_IDLE_MAX: Duration = Duration::from_millis(30);

/// A runtime of which only the blocking threads are used. They start on demand and end when idle.
static THREADS: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let mut builder = Builder::new_current_thread();
    builder
        .thread_name("ottla-sync")
        .max_blocking_threads(SYNC_THREADS_MAX)
        .thread_keep_alive(THREAD_IDLE_MAX)
        .build()
        .ok()
});

/// The concurrent write-backs. They block only while the device's queue is full.
const WRITE_BACKS_MAX: usize = BLOCKING_THREADS_MAX / 8;

/// Minimum number of pending syncs that triggers a `syncfs`.
const SYNCFS_THRESHOLD: usize = 8;

/// A file or directory to sync.
#[derive(Debug)]
pub(super) struct SyncTarget {
    file: Arc<StdFile>,
    /// Whether to use `fsync` instead of `fdatasync`. Directory entries are metadata.
    with_metadata: bool,
}

/// A mounted file system. `syncfs` reports the write errors since its descriptor was opened, so one
/// descriptor is opened before any file is written and used for every call.
#[derive(Debug)]
pub(super) struct Mount {
    /// `None` if `syncfs` is unavailable or unreliable on this file system.
    dir: Option<StdFile>,
    activity: Arc<Activity>,
}

/// When records were last appended.
#[derive(Debug, Default)]
pub(super) struct Activity(Mutex<Option<Instant>>);

impl Activity {
    pub(super) fn on_append(&self) {
        *lock(&self.0) = Some(Instant::now());
    }

    pub(super) fn is_busy(&self) -> bool {
        lock(&self.0).is_some_and(|last| last.elapsed() < QUIET_AFTER)
    }
}

impl SyncTarget {
    fn sync(&self) -> Result<()> {
        match self.with_metadata {
            true => self.file.sync_all(),
            false => self.file.sync_data(),
        }
    }
}

/// These calls block, so they must run on a blocking thread.
impl FileSystem for Mount {
    type File = SyncTarget;

    fn may_be_whole(&self) -> bool {
        self.dir.is_some() && !self.activity.is_busy()
    }

    async fn sync_whole(&self) -> Result<()> {
        match &self.dir {
            Some(dir) => os().sync_file_system(dir),
            None => Err(std::io::ErrorKind::Unsupported.into()),
        }
    }

    async fn sync(&self, target: &SyncTarget) -> Result<()> {
        target.sync()
    }
}

/// Runs the syncs of one file system on blocking threads.
#[derive(Debug)]
pub(super) struct RealSyncs {
    runtime: Handle,
    syncs: Arc<Syncs<Mount>>,
    activity: Arc<Activity>,
    write_back_threads: Arc<Semaphore>,
}

impl RealSyncs {
    /// Creates the scheduler for the file system that contains `dir`. Files are synced individually
    /// if `dir` is `None` or `syncfs` is unreliable there.
    pub(super) fn new(runtime: Handle, dir: Option<StdFile>, activity: Arc<Activity>) -> Self {
        let dir = dir.filter(|dir| os().can_sync_file_system(dir));
        let mount = Mount {
            dir,
            activity: Arc::clone(&activity),
        };
        Self {
            runtime,
            syncs: Arc::new(Syncs::new(mount, SYNCFS_THRESHOLD)),
            activity,
            write_back_threads: Arc::new(Semaphore::new(WRITE_BACKS_MAX)),
        }
    }

    /// Starts to write a range to the device. If that is behind, the file's next sync does it.
    pub(super) fn write_back(&self, file: Arc<StdFile>, range: Range<u64>) {
        if let Ok(thread) = Arc::clone(&self.write_back_threads).try_acquire_owned() {
            drop(self.runtime.spawn_blocking(move || {
                os().write_back(&file, range);
                drop(thread);
            }));
        }
    }

    /// Makes a file's data durable, and also all of its metadata if `with_metadata` is set.
    pub(super) async fn sync(&self, file: Arc<StdFile>, with_metadata: bool) -> Result<()> {
        let target = SyncTarget {
            file,
            with_metadata,
        };
        let threads = THREADS.as_ref().map_or(&self.runtime, Runtime::handle);
        if self.activity.is_busy() {
            return blocking(threads, move || target.sync()).await;
        }
        let PendingSync { answer, begins } = self.syncs.submit(target);
        if begins {
            let syncs = Arc::clone(&self.syncs);
            // The future blocks this thread instead of suspending, so one poll completes it.
            let work = move || syncs.work().now_or_never();
            drop(threads.spawn_blocking(work));
        }
        answer
            .await
            .unwrap_or_else(|error| Err(Error::other(error)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::real::run;

    /// Blocks `count` threads of a pool until the returned senders are dropped.
    fn stall(pool: &Handle, count: usize) -> Vec<std::sync::mpsc::Sender<()>> {
        let stall = |_| {
            let (sender, receiver) = std::sync::mpsc::channel();
            drop(pool.spawn_blocking(move || receiver.recv()));
            sender
        };
        (0..count).map(stall).collect()
    }

    #[test]
    fn stalled_syncs_delay_neither_another_sync_nor_a_durable_write() {
        use crate::{Disk, File, Io, OpenMode};
        let dir = tempfile::tempdir().unwrap();
        run(|io| async move {
            let (disk, path) = (io.disk(), dir.path().join("file"));
            let file = disk.open(&path, OpenMode::Create).await.unwrap();
            let _syncs = stall(THREADS.as_ref().unwrap().handle(), 4 * BLOCKING_THREADS_MAX);
            file.write_durably(0, "frame".into()).await.unwrap();
            let _reads = stall(&Handle::current(), BLOCKING_THREADS_MAX);
            disk.expect_appends();
            file.sync_data().await.unwrap();
        })
        .unwrap();
    }

    #[test]
    fn file_system_is_synced_only_without_recent_appends() {
        let mount = Mount {
            dir: Some(tempfile::tempfile().unwrap()),
            activity: Arc::default(),
        };
        let now = Instant::now();
        for (last, is_whole) in [
            (None, true),
            (Some(now + QUIET_AFTER * 3_600), false),
            (Some(now - QUIET_AFTER), true),
        ] {
            *lock(&mount.activity.0) = last;
            assert_eq!(mount.may_be_whole(), is_whole);
        }
    }
}
