//! The simulated disk. Each node has one.
//!
//! madsim's file model keeps unsynced data across a power loss and has no rename. This model
//! provides exactly the guarantees of `ottla_io::disk`.
//!
//! A file has two images: the page cache and the durable data. A write changes the cached image and
//! is added to a list of unsynced operations. A sync applies the operations that completed before
//! it started to the durable image. Directories have the same two images, and a directory sync
//! persists creates, renames and removals.
//!
//! Killing a process changes neither image. A power loss randomly selects the unsynced operations
//! that reached the device (`power_loss`) and discards the page cache.
//!
//! Where POSIX allows it, the model is stricter than ext4 in its default mode. Syncing a new file
//! does not make its directory entry durable, and unsynced directory changes reach the device in
//! any order.

mod corruption;
mod directory;
mod faults;
mod file;
mod journal;
mod power_loss;
mod state;
mod survival;
mod syncs;
mod volume;
mod worst_case;

use std::{
    collections::BTreeMap,
    io::{Error, ErrorKind, Result},
    ops::Deref,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ottla::quorum::QUORUM_STATE;
use ottla_io::{
    Disk, OpenMode,
    cache::DirectIoCache,
    disk::Entry,
    syncs::{PendingSync, Syncs},
};
use tokio::sync::watch;

pub(crate) use self::worst_case::SafeSegment;
use self::{corruption::Misdirection, file::OpenGuard, state::DiskState, syncs::SyncTarget};
pub use self::{faults::DiskFaults, file::SimFile, power_loss::PowerLossStats};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::disk::*;
use crate::{
    clock::SimClock,
    event::{
        Annotation, EventKind, NodeId, Recorder, WorkloadEvent, controller_known, election_state,
    },
    probes,
    process::Process,
    random::SimRandom,
};

/// A node's disk, which outlives the node's processes.
#[derive(Clone)]
pub struct DiskDevice {
    node: NodeId,
    clock: SimClock,
    recorder: Recorder,
    state: Arc<Mutex<DiskState>>,
    stalled: watch::Sender<bool>,
}

impl DiskDevice {
    /// Creates an empty disk of `capacity` bytes.
    #[must_use]
    pub fn new(node: NodeId, capacity: u64, random: SimRandom, recorder: Recorder) -> Self {
        let state = Arc::new(Mutex::new(DiskState::new(capacity, random)));
        Self {
            node,
            clock: SimClock::current(),
            recorder,
            state,
            stalled: watch::channel(false).0,
        }
    }

    /// Syncs each file separately from now on, however many syncs are pending.
    ///
    /// `syncfs` also covers files for which no sync was requested, so it can hide a missing sync in
    /// the broker.
    pub fn disable_syncfs(&self) {
        self.lock().syncfs_disabled = true;
    }

    /// Returns a handle through which `process` accesses the disk.
    #[must_use]
    pub fn mount(&self, process: Process) -> SimDisk {
        let mounted = Mounted {
            device: self.clone(),
            process,
        };
        SimDisk {
            memory: Arc::default(),
            syncs: Arc::new(Syncs::new(mounted.clone(), SYNCFS_MIN_PENDING)),
            mounted,
        }
    }

    /// Releases the open files and locks of a killed process.
    pub fn process_ended(&self) {
        self.lock().process_ended();
    }

    /// Simulates a power loss. The seed determines which unsynced data is kept, lost or torn.
    pub fn power_lost(&self) -> PowerLossStats {
        let keeps_all = self.recorder.lock().keeps_all();
        let mut state = self.lock();
        let unsynced = match keeps_all {
            true => state.unsynced_writes(),
            false => Vec::new(),
        };
        let losses = state.power_lost();
        self.recorder.annotate(self.node, || {
            Annotation::Survival(state.survival(&unsynced))
        });
        losses
    }

    /// Whether a power loss now could lose only the first few bytes of a write.
    #[must_use]
    pub fn has_unsynced_split_header(&self) -> bool {
        self.lock().has_split_header()
    }

    /// Replaces the active faults.
    pub fn set_faults(&self, faults: DiskFaults) {
        {
            let mut state = self.lock();
            state.fault_changes += u64::from(state.faults != faults);
            state.faults = faults;
            state.may_have_failed |= faults.may_fail();
        }
        self.stalled.send_replace(faults.stalled);
    }

    /// Whether the disk can explain a process failure: at some point it failed, was full or lost
    /// durable data, or had a fault that allowed this.
    #[must_use]
    pub fn may_have_failed(&self) -> bool {
        self.lock().may_have_failed
    }

    /// An operation can outlast the fault that has slowed it by this much.
    pub(crate) fn longest_delay(&self) -> Duration {
        self.lock().longest_delay
    }

    /// How often the active faults have changed.
    pub(crate) fn fault_changes(&self) -> u64 {
        self.lock().fault_changes
    }

    /// The currently active faults.
    #[must_use]
    pub fn faults(&self) -> DiskFaults {
        self.lock().faults
    }

    /// The total size of all files.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.lock().used
    }

    /// The cached contents of the files in every directory called `name`, by file name.
    #[must_use]
    pub fn dir_contents(&self, name: &str) -> BTreeMap<String, Vec<u8>> {
        self.lock().dir_contents(name)
    }

    /// Whether a log starts with a segment at `start`, and a power loss may restore an earlier one.
    pub(crate) fn is_deleting_below(&self, dir: &str, start: i64) -> bool {
        self.lock().is_deleting_below(dir, start)
    }

    /// The cached contents of a file. Empty if it does not exist.
    pub(crate) fn contents(&self, path: &Path) -> Vec<u8> {
        self.lock().contents(path).to_vec()
    }

    /// Calls `visit` with the cached contents of each segment in `dir` that may hold offsets at or
    /// after `from`, in offset order.
    pub fn visit_segments(&self, dir: &str, from: i64, visit: impl FnMut(&[u8])) {
        self.lock().visit_segments(dir, from, visit);
    }

    /// The names of the subdirectories of all log directories. Log directories are children of the
    /// root.
    #[must_use]
    pub fn partition_dirs(&self) -> Vec<String> {
        self.lock().partition_dirs()
    }

    /// The log segments with unsynced data, by path, each with the sequence number of its oldest
    /// unsynced write.
    #[must_use]
    pub fn unsynced_logs(&self) -> BTreeMap<String, u64> {
        self.lock().unsynced_logs()
    }

    /// Flips random bits in the durable, unmodified parts of files whose path contains `files`.
    /// Returns the path and bit position of each flip.
    pub fn rot(&self, files: &str, bits: u32) -> Vec<(String, u64)> {
        self.lock().rot(files, bits)
    }

    /// Misdirects the next write to a file whose path contains `files`. The write overwrites other
    /// durable data, while the page cache shows it at the intended position.
    pub fn misdirect_next(&self, files: &str) {
        self.lock().misdirection = Some(Misdirection::new(files));
    }

    /// Replaces the disk with an empty one.
    pub fn wipe(&self) {
        self.lock().wipe();
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for DiskDevice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DiskDevice of node {}", self.node.0)
    }
}

/// One process's handle to its node's disk.
#[derive(Clone, Debug)]
pub struct SimDisk {
    mounted: Mounted,
    /// The process's direct I/O cache, as in the real backend.
    memory: Arc<DirectIoCache>,
    syncs: Arc<Syncs<Mounted>>,
}

/// A disk mounted by a process, without the process's cache and sync queue.
#[derive(Clone, Debug)]
pub struct Mounted {
    device: DiskDevice,
    process: Process,
}

impl Deref for SimDisk {
    type Target = Mounted;

    fn deref(&self) -> &Mounted {
        &self.mounted
    }
}

/// The number of pending syncs that are combined into one `syncfs`. The real threshold is higher,
/// but a simulated run would rarely reach it.
const SYNCFS_MIN_PENDING: usize = 2;

/// The latency class of an operation, before faults apply.
#[derive(Clone, Copy)]
enum Cost {
    /// Served by the page cache, often immediately.
    Memory,
    /// Served by the device.
    Device,
}

impl SimDisk {
    /// Makes a file or directory durable, possibly together with other pending syncs.
    async fn sync(&self, target: SyncTarget) -> Result<()> {
        let PendingSync { answer, begins } = self.syncs.submit(target);
        if begins {
            let syncs = Arc::clone(&self.syncs);
            drop(madsim::task::spawn(async move { syncs.work().await }));
        }
        match answer.await {
            Ok(answer) => answer,
            // The sender is dropped only when the process ends.
            Err(_) => std::future::pending().await,
        }
    }
}

impl Mounted {
    /// Performs one operation with simulated latency. The effect occurs either before or after the
    /// delay, so an operation whose future is dropped may or may not have been applied.
    async fn perform<T>(
        &self,
        operation: &'static str,
        cost: Cost,
        apply: impl FnOnce(&mut DiskState) -> Result<T>,
    ) -> Result<T> {
        self.process.park_if_dead().await;
        let (delay, effect_first, fails, stalled, extra_delay) = {
            let mut state = self.device.lock();
            (
                state.draw_delay(cost),
                state.draw_effect_first(),
                state.draw_failure(operation),
                state.draw_stalled(operation, cost),
                state.start_delay(operation),
            )
        };
        if !extra_delay.is_zero() {
            self.wait(extra_delay).await;
        }
        if stalled {
            self.wait_for_stall_end().await;
        }
        if delay.is_zero() {
            return self.finish(operation, fails, apply);
        }
        if effect_first {
            let result = self.finish(operation, fails, apply);
            self.wait(delay).await;
            return result;
        }
        self.wait(delay).await;
        self.finish(operation, fails, apply)
    }

    fn finish<T>(
        &self,
        operation: &'static str,
        fails: bool,
        apply: impl FnOnce(&mut DiskState) -> Result<T>,
    ) -> Result<T> {
        let result = if fails {
            if operation.starts_with("sync") {
                self.note_lost_sync();
            }
            // EIO, as returned by a failing device.
            Err(Error::from_raw_os_error(5))
        } else {
            apply(&mut self.device.lock())
        };
        if let Err(error) = &result {
            let error = error.to_string();
            self.record(EventKind::DiskError { operation, error });
        }
        result
    }

    /// Records that a failed sync may have lost unsynced data.
    fn note_lost_sync(&self) {
        let recorder = &self.device.recorder;
        recorder.work(self.device.node, WorkloadEvent::UnsyncedLost);
    }

    async fn wait(&self, delay: Duration) {
        self.device.clock.sleep(delay).await;
        self.process.park_if_dead().await;
    }

    async fn wait_for_stall_end(&self) {
        // The device owns the sender, so the wait cannot fail.
        let mut stalled = self.device.stalled.subscribe();
        let _ = stalled.wait_for(|stalled| !*stalled).await;
        self.process.park_if_dead().await;
    }

    fn record(&self, what: EventKind) {
        self.device.recorder.record(self.device.node, what);
    }

    fn annotate(&self, make: impl FnOnce() -> Annotation) {
        self.device.recorder.annotate(self.device.node, make);
    }

    fn record_name(&self, operation: &'static str, path: &Path) {
        self.record(EventKind::DiskName {
            operation,
            path: path.display().to_string(),
        });
    }
}

impl Disk for SimDisk {
    type File = SimFile;
    type Lock = SimLock;

    async fn open(&self, path: &Path, mode: OpenMode) -> Result<SimFile> {
        let inode = self
            .perform("open", Cost::Memory, |state| {
                let inode = state.open(path, mode)?;
                self.record_name("open", path);
                self.annotate(|| Annotation::Opened {
                    inode,
                    path: path.display().to_string(),
                });
                Ok(inode)
            })
            .await?;
        let guard = OpenGuard::new(self.clone(), inode);
        Ok(SimFile::new(guard, mode != OpenMode::Read))
    }

    async fn create_dir_all(&self, path: &Path) -> Result<()> {
        self.perform("create_dir_all", Cost::Memory, |state| {
            self.record_name("create_dir_all", path);
            state.create_dir_all(path)
        })
        .await
    }

    async fn sync_dir(&self, path: &Path) -> Result<()> {
        self.process.park_if_dead().await;
        self.device.lock().check_dir(path)?;
        self.sync(SyncTarget::Directory(path.to_owned())).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.perform("rename", Cost::Memory, |state| {
            state.rename(from, to)?;
            self.record_name("rename from", from);
            self.record_name("rename to", to);
            // A node persists every quorum leader that it learns of, so this records all of them,
            // however short their epoch.
            if to.ends_with(QUORUM_STATE)
                && let Some(known) = controller_known(state.contents(to))
            {
                self.record(EventKind::Work(known));
            }
            if to.ends_with(QUORUM_STATE)
                && let Some(state) = election_state(state.contents(to))
            {
                probes::note(|changes| changes.elections.push((self.device.node, state)));
            }
            if to.ends_with("recovery-point-offset-checkpoint") {
                let file = (self.device.node, state.contents(to).to_vec());
                probes::note(|changes| changes.recovery_points.push(file));
            }
            Ok(())
        })
        .await
    }

    async fn remove_file(&self, path: &Path) -> Result<()> {
        self.perform("remove_file", Cost::Memory, |state| {
            self.record_name("remove_file", path);
            state.remove_file(path)
        })
        .await
    }

    async fn remove_dir_all(&self, path: &Path) -> Result<()> {
        self.perform("remove_dir_all", Cost::Memory, |state| {
            self.record_name("remove_dir_all", path);
            state.remove_dir_all(path)
        })
        .await
    }

    async fn list(&self, path: &Path) -> Result<Vec<Entry>> {
        self.perform("list", Cost::Memory, |state| state.list(path))
            .await
    }

    async fn metadata(&self, path: &Path) -> Result<Entry> {
        self.perform("metadata", Cost::Memory, |state| state.metadata(path))
            .await
    }

    async fn identity(&self, path: &Path) -> Result<u128> {
        self.perform("metadata", Cost::Memory, |state| state.identity(path))
            .await
    }

    async fn device(&self, _: &Path) -> Result<String> {
        let serial = self.mounted.device.lock().serial;
        Ok(serial.map_or(String::new(), |it| format!("serial={it}\n")))
    }

    async fn free_space(&self, path: &Path) -> Result<u64> {
        self.perform("free_space", Cost::Memory, |state| {
            state.metadata(path)?;
            Ok(state.free())
        })
        .await
    }

    async fn total_space(&self, path: &Path) -> Result<u64> {
        self.perform("total_space", Cost::Memory, |state| {
            state.metadata(path)?;
            Ok(state.total())
        })
        .await
    }

    async fn lock(&self, path: &Path) -> Result<SimLock> {
        let inode = self
            .perform("lock", Cost::Memory, |state| {
                self.record_name("lock", path);
                state.take_lock(path)
            })
            .await?;
        Ok(SimLock {
            disk: self.clone(),
            inode,
        })
    }
}

/// A held directory lock.
#[derive(Debug)]
pub struct SimLock {
    disk: SimDisk,
    inode: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        if self.disk.process.is_alive() {
            self.disk.device.lock().release_lock(self.inode);
        }
    }
}

/// The error for a write to a file that was opened read-only (EBADF).
fn not_writable() -> Error {
    Error::from_raw_os_error(9)
}

fn of_kind<T>(kind: ErrorKind) -> Result<T> {
    Err(Error::from(kind))
}

#[cfg(test)]
mod fault_tests;
#[cfg(test)]
mod tests;
