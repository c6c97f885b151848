//! A disk of the simulated world, one for each node.
//!
//! madsim's own file model keeps unsynced data through a power loss and knows no rename; this one
//! models what `ottla_io::disk` promises and no more. A file has two images: what the page cache
//! shows, and what is durable. A write changes the first and joins a list of unsynced operations;
//! a sync moves those that were complete when it began into the second. Names have the same two
//! images, and a directory's sync moves its creates, renames and removals. A process that is killed
//! leaves both images as they are; a power loss draws from the seed which unsynced operations had
//! reached the device ([`fate`]) and makes that the only image.
//!
//! It is harsher than ext4 in its usual mode where POSIX allows it: syncing a new file does not make
//! its name durable, and unsynced name changes do not reach the device in order.

mod damage;
mod fate;
mod faults;
mod file;
mod names;
mod state;
mod survival;
mod syncs;

use std::{
    collections::BTreeMap,
    io::{Error, ErrorKind, Result},
    ops::Deref,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ottla::metadata::QUORUM_STATE;
use ottla_io::{
    Disk, OpenMode,
    disk::Entry,
    memory::Memory,
    syncs::{Asked, Syncs},
};
use tokio::sync::watch;

use self::{damage::Misdirection, file::OpenGuard, state::DiskState, syncs::Synced};
pub use self::{fate::Losses, faults::DiskFaults, file::SimFile};
use crate::{
    clock::SimClock,
    event::{Aside, NodeId, Recorder, What, Work, controller_known},
    process::Process,
    random::SimRandom,
};

/// The disk of a node: it outlives the node's processes.
#[derive(Clone)]
pub struct DiskDevice {
    node: NodeId,
    clock: SimClock,
    recorder: Recorder,
    state: Arc<Mutex<DiskState>>,
    stalled: watch::Sender<bool>,
}

impl DiskDevice {
    /// An empty disk of `capacity` bytes.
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

    /// Has each file synced by itself from now on, however many wait. A sync of the whole file system also covers what nobody
    /// asked for, and so hides a sync that the broker has forgotten.
    pub fn sync_files_alone(&self) {
        self.lock().syncs_alone = true;
    }

    /// The disk as `process` sees it.
    #[must_use]
    pub fn mount(&self, process: Process) -> SimDisk {
        let mounted = Mounted {
            device: self.clone(),
            process,
        };
        SimDisk {
            memory: Arc::default(),
            syncs: Arc::new(Syncs::new(mounted.clone(), SYNCED_TOGETHER_MIN)),
            mounted,
        }
    }

    /// The process that used the disk was killed: its handles and locks are gone.
    pub fn process_ended(&self) {
        self.lock().process_ended();
    }

    /// The node lost power: what was not synced is kept, lost or torn, as the seed says.
    pub fn power_lost(&self) -> Losses {
        let keeps_all = self.recorder.lock().keeps_all();
        let mut state = self.lock();
        let unsynced = match keeps_all {
            true => state.unsynced_writes(),
            false => Vec::new(),
        };
        let losses = state.power_lost();
        self.recorder
            .aside(self.node, || Aside::Survival(state.survival(&unsynced)));
        losses
    }

    /// Whether a loss of power now may leave of a write all but the few bytes it begins with.
    #[must_use]
    pub fn is_at_a_delicate_moment(&self) -> bool {
        self.lock().has_split_head()
    }

    /// Sets the faults that the disk shows from now on.
    pub fn set_faults(&self, faults: DiskFaults) {
        {
            let mut state = self.lock();
            state.faults = faults;
            state.is_suspect |= faults.may_fail();
        }
        self.stalled.send_replace(faults.stalled);
    }

    /// Whether a process may have come to grief over it at any time: it failed, had no room or lost what was durable, or could
    /// have.
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.lock().is_suspect
    }

    /// The faults that it shows.
    #[must_use]
    pub fn faults(&self) -> DiskFaults {
        self.lock().faults
    }

    /// Bytes that files take up.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.lock().used
    }

    /// The files of the folders of this name, as the page cache shows them.
    #[must_use]
    pub fn folder(&self, name: &str) -> BTreeMap<String, Vec<u8>> {
        self.lock().folder(name)
    }

    /// Shows the segments of the folder of this name that may hold something from an offset on, in their order, as the page cache has
    /// them.
    pub fn show_log(&self, folder: &str, from: i64, see: impl FnMut(&[u8])) {
        self.lock().show_log(folder, from, see);
    }

    /// The names of the folders in its log directories, which are folders of the root.
    #[must_use]
    pub fn log_folders(&self) -> Vec<String> {
        self.lock().log_folders()
    }

    /// The segments of partitions' logs that hold something which is not durable, by path, each with the number of the oldest such
    /// write.
    #[must_use]
    pub fn unsynced_logs(&self) -> BTreeMap<String, u64> {
        self.lock().unsynced_logs()
    }

    /// Flips bits of files whose path contains `files`, where they are durable and at rest. Gives the
    /// path and the bit's place of each.
    pub fn rot(&self, files: &str, bits: u32) -> Vec<(String, u64)> {
        self.lock().rot(files, bits)
    }

    /// The next write to a file whose path contains `files` goes to another place, where something
    /// else is at rest, while the page cache shows what was meant.
    pub fn misdirect_next(&self, files: &str) {
        self.lock().misdirection = Some(Misdirection::new(files));
    }

    /// The disk is replaced by an empty one.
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

/// A node's disk as one of its processes sees it.
#[derive(Clone, Debug)]
pub struct SimDisk {
    mounted: Mounted,
    /// What the process remembers, as on a real disk.
    memory: Arc<Memory>,
    syncs: Arc<Syncs<Mounted>>,
}

/// The same without what the process has made of it.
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

/// So many that wait are synced together. A real file system wants more of them; so many seldom wait in a run.
const SYNCED_TOGETHER_MIN: usize = 2;

/// How long an operation takes, before faults.
#[derive(Clone, Copy)]
enum Cost {
    /// The page cache answers: often at once.
    Memory,
    /// The device answers.
    Device,
}

impl SimDisk {
    /// Has something made durable, beside whatever else waits for that.
    async fn sync(&self, synced: Synced) -> Result<()> {
        let Asked { answer, begins } = self.syncs.ask(synced);
        if begins {
            let syncs = Arc::clone(&self.syncs);
            drop(madsim::task::spawn(async move { syncs.work().await }));
        }
        match answer.await {
            Ok(answer) => answer,
            // Only the process's end takes it away.
            Err(_) => std::future::pending().await,
        }
    }
}

impl Mounted {
    /// Performs one operation: it takes its time, and its effect comes at the beginning or the end
    /// of it, so that one whose future is dropped half-way may or may not have happened.
    async fn perform<T>(
        &self,
        operation: &'static str,
        cost: Cost,
        act: impl FnOnce(&mut DiskState) -> Result<T>,
    ) -> Result<T> {
        self.process.only_alive().await;
        let (delay, effect_first, fails, stalled, late) = {
            let mut state = self.device.lock();
            (
                state.draw_delay(cost),
                state.draw_effect_first(),
                state.draw_failure(operation),
                state.draw_stalled(operation, cost),
                state.lateness(operation),
            )
        };
        if !late.is_zero() {
            self.wait(late).await;
        }
        if stalled {
            self.until_it_goes_on().await;
        }
        if delay.is_zero() {
            return self.finish(operation, fails, act);
        }
        if effect_first {
            let result = self.finish(operation, fails, act);
            self.wait(delay).await;
            return result;
        }
        self.wait(delay).await;
        self.finish(operation, fails, act)
    }

    fn finish<T>(
        &self,
        operation: &'static str,
        fails: bool,
        act: impl FnOnce(&mut DiskState) -> Result<T>,
    ) -> Result<T> {
        let result = if fails {
            if operation.starts_with("sync") {
                self.note_lost_sync();
            }
            // EIO, as a failing device gives it.
            Err(Error::from_raw_os_error(5))
        } else {
            act(&mut self.device.lock())
        };
        if let Err(error) = &result {
            let error = error.to_string();
            self.record(What::DiskError { operation, error });
        }
        result
    }

    /// A sync fails: what it was to cover may be gone.
    fn note_lost_sync(&self) {
        let recorder = &self.device.recorder;
        recorder.work(self.device.node, Work::UnsyncedLost);
    }

    async fn wait(&self, delay: Duration) {
        self.device.clock.sleep(delay).await;
        self.process.only_alive().await;
    }

    async fn until_it_goes_on(&self) {
        // The device keeps the sender.
        let mut stalled = self.device.stalled.subscribe();
        let _ = stalled.wait_for(|stalled| !*stalled).await;
        self.process.only_alive().await;
    }

    fn record(&self, what: What) {
        self.device.recorder.record(self.device.node, what);
    }

    fn aside(&self, make: impl FnOnce() -> Aside) {
        self.device.recorder.aside(self.device.node, make);
    }

    fn record_name(&self, operation: &'static str, path: &Path) {
        self.record(What::DiskName {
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
                self.aside(|| Aside::Opened {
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
        self.process.only_alive().await;
        self.device.lock().check_dir(path)?;
        self.sync(Synced::Names(path.to_owned())).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.perform("rename", Cost::Memory, |state| {
            state.rename(from, to)?;
            self.record_name("rename from", from);
            self.record_name("rename to", to);
            // Every leader that is known anywhere is written down: none is missed, however short its time.
            if to.ends_with(QUORUM_STATE)
                && let Some(known) = controller_known(state.contents(to))
            {
                self.record(What::Work(known));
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

/// The error of a call that a file opened for reading cannot serve (EBADF).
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
