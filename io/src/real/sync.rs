//! Connects the sync scheduler ([`crate::syncs`]) to `fsync`, `fdatasync` and `syncfs`.
//!
//! | state | a sync of appends | any other sync |
//! | --- | --- | --- |
//! | quiet | starts at once, and ends this state | is queued; many become one `syncfs` |
//! | busy, until [`QUIET_AFTER`] without appends | starts at once | starts at once |
//!
//! Each of the two kinds has its own [`THREADS_MAX`] threads, so appends wait for no other kind.

use std::{
    fs::File as StdFile,
    io::{Error, Result},
    ops::Range,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures_util::FutureExt;
use ottla_core::limits::BLOCKING_THREADS_MAX;
use tokio::{runtime::Handle, sync::Semaphore};

use super::{disk::blocking, os::os};
use crate::{
    lock,
    syncs::{FileSystem, PendingSync, Syncs},
};

/// The time without appends after which no producer is expected to wait for the device.
const QUIET_AFTER: Duration = Duration::from_secs(1);

/// The concurrent syncs of one kind. The file system commits them together.
const THREADS_MAX: usize = BLOCKING_THREADS_MAX / 4;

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

/// When appends were last synced.
#[derive(Debug, Default)]
struct Activity(Mutex<Option<Instant>>);

impl Activity {
    fn is_busy(&self) -> bool {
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
    append_threads: Semaphore,
    other_threads: Semaphore,
    write_back_threads: Arc<Semaphore>,
}

impl RealSyncs {
    /// Creates the scheduler for the file system that contains `dir`. Files are synced individually
    /// if `dir` is `None` or `syncfs` is unreliable there.
    pub(super) fn new(runtime: Handle, dir: Option<StdFile>) -> Self {
        let dir = dir.filter(|dir| os().can_sync_file_system(dir));
        let activity = Arc::<Activity>::default();
        let mount = Mount {
            dir,
            activity: Arc::clone(&activity),
        };
        Self {
            runtime,
            syncs: Arc::new(Syncs::new(mount, SYNCFS_THRESHOLD)),
            activity,
            append_threads: Semaphore::new(THREADS_MAX),
            other_threads: Semaphore::new(THREADS_MAX),
            write_back_threads: Arc::new(Semaphore::new(WRITE_BACKS_MAX)),
        }
    }

    /// Notes that appends are being made durable.
    pub(super) fn on_append(&self) {
        *lock(&self.activity.0) = Some(Instant::now());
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

    /// Makes a file's appends durable.
    pub(super) async fn sync_appends(&self, file: Arc<StdFile>) -> Result<()> {
        self.on_append();
        let _thread = self.append_threads.acquire().await;
        blocking(&self.runtime, move || file.sync_data()).await
    }

    /// Makes a file's data durable, and also all of its metadata if `with_metadata` is set.
    pub(super) async fn sync(&self, file: Arc<StdFile>, with_metadata: bool) -> Result<()> {
        let target = SyncTarget {
            file,
            with_metadata,
        };
        if self.activity.is_busy() {
            let _thread = self.other_threads.acquire().await;
            return blocking(&self.runtime, move || target.sync()).await;
        }
        let PendingSync { answer, begins } = self.syncs.submit(target);
        if begins {
            let syncs = Arc::clone(&self.syncs);
            // The future blocks this thread instead of suspending, so one poll completes it.
            let work = move || syncs.work().now_or_never();
            drop(self.runtime.spawn_blocking(work));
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

    #[test]
    fn appends_are_synced_while_other_syncs_occupy_all_their_threads() {
        run(|_| async {
            let syncs = RealSyncs::new(Handle::current(), None);
            let _stalled = syncs.other_threads.acquire_many(THREADS_MAX as u32).await;
            let file = Arc::new(tempfile::tempfile().unwrap());
            syncs.sync_appends(file).await.unwrap();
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
