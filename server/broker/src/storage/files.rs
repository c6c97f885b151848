//! A bounded cache of the open files of all partitions.
//!
//! A broker has far more files than file descriptors. Recently used files stay open, and the others
//! are reopened on demand. An evicted handle stays valid for a running read, because clones share
//! the open file.
//!
//! An operation that opens a file or a directory first takes a [`Slot`], because thousands of
//! partitions may start one at the same moment, as at a shutdown. It waits only for the disk while
//! it holds that, and never takes a second one, so slots cannot deadlock.
//!
//! A segment with unsynced writes stays open. The kernel records a write-back error in the inode,
//! which it may evict once the file is closed, and a later sync would then succeed.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ottla_core::log::FileName;
use ottla_io::{Disk, File, Io, OpenMode, disk::is_out_of_files};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{Storage, descriptors::Budget};

/// The number that a partition got when it was opened, and one of its files.
type Key = (u64, FileName);

type Handle<I> = <<I as Io>::Disk as Disk>::File;

/// Serializes the removal of deleted files. Freeing a large file is slow and occupies one of the
/// few blocking threads ([`BLOCKING_THREADS_MAX`](ottla_core::limits::BLOCKING_THREADS_MAX)).
/// Removing all files of a large topic at once would block the disk calls of all other partitions.
pub(super) type RemovalLock = Arc<tokio::sync::Mutex<()>>;

/// The right to have up to two descriptors outside the cache. `None` needs no such right.
pub(super) type Slot<'a> = Option<SemaphorePermit<'a>>;

/// A cache of open files with clock eviction. A use only sets a flag, because there is one for
/// every write.
pub(super) struct OpenFiles<I: Io> {
    io: I,
    budget: Budget,
    slots: Semaphore,
    state: Mutex<State<Handle<I>>>,
    removal_lock: RemovalLock,
}

struct State<F: File> {
    files: BTreeMap<Key, Opened<F>>,
    /// The eviction order, next candidate first. An entry whose number differs from the file's is
    /// stale.
    clock: VecDeque<(u64, Key)>,
    opened: u64,
    /// The accepted connections, which take descriptors from the cache.
    connections: usize,
    /// Counts invalidations. An open that overlaps with one may have returned the old file.
    invalidations: u64,
    /// The segments with unsynced writes, each with the number of its last write.
    unsynced: BTreeMap<Key, (F, u64)>,
    writes: u64,
    /// The errors of early syncs, for each segment's next sync to return.
    sync_errors: BTreeMap<Key, io::Error>,
}

struct Opened<F: File> {
    file: F,
    number: u64,
    used: bool,
}

impl<I: Io> OpenFiles<I> {
    pub(super) fn new(io: I, budget: Budget) -> Self {
        let state = State {
            files: BTreeMap::new(),
            clock: VecDeque::new(),
            opened: 0,
            connections: 0,
            invalidations: 0,
            unsynced: BTreeMap::new(),
            writes: 0,
            sync_errors: BTreeMap::new(),
        };
        Self {
            io,
            budget,
            slots: Semaphore::new(budget.slots),
            state: Mutex::new(state),
            removal_lock: RemovalLock::default(),
        }
    }

    /// The removal lock. Holding it does not keep the cached files open.
    pub(super) fn removal_lock(&self) -> RemovalLock {
        Arc::clone(&self.removal_lock)
    }

    /// How many partitions close at a time. They fill the slots, and their files fit the cache.
    pub(super) fn closes_max(&self) -> usize {
        2 * self.budget.slots
    }

    /// Waits for a free slot.
    pub(super) async fn slot(&self) -> Slot<'_> {
        self.slots.acquire().await.ok()
    }

    /// The file, if it is open.
    pub(super) fn cached(&self, partition: u64, name: FileName) -> Option<Handle<I>> {
        self.state().touch((partition, name))
    }

    /// Whether the file stays open until its next sync.
    pub(super) fn is_unsynced(&self, partition: u64, name: FileName) -> bool {
        self.state().unsynced.contains_key(&(partition, name))
    }

    /// The file, opened in `mode` if it is not open yet.
    pub(super) async fn get(
        &self,
        partition: u64,
        dir: &Path,
        name: FileName,
        mode: OpenMode,
    ) -> io::Result<Handle<I>> {
        let key = (partition, name);
        let invalidations = {
            let mut state = self.state();
            if let Some(file) = state.touch(key) {
                return Ok(file);
            }
            state.invalidations
        };
        // Always open for writing too, so that one handle serves both. After two concurrent misses
        // the later handle stays in the cache.
        let mode = if mode == OpenMode::Read {
            OpenMode::ReadWrite
        } else {
            mode
        };
        let path = dir.join(name.to_string());
        let file = match self.io.disk().open(&path, mode).await {
            Err(error) if is_out_of_files(&error) => {
                // Something outside the budget has used up the reserve.
                self.state().evict_some();
                self.io.disk().open(&path, mode).await?
            }
            opened => opened?,
        };
        let mut state = self.state();
        if state.invalidations == invalidations {
            let max = self.budget.files(state.connections);
            state.insert(key, file.clone(), max);
        }
        Ok(file)
    }

    /// Keeps a segment open from a write until its next sync. If such segments fill three quarters
    /// of the cache, it is synced now instead.
    pub(super) async fn on_written(&self, partition: u64, name: FileName, file: Handle<I>) {
        let key = (partition, name);
        let is_safe = !matches!(name, FileName::Log(_)) || {
            let mut state = self.state();
            let max = self.budget.files(state.connections);
            state.keep_open(key, &file, max - max / 4)
        };
        if !is_safe && let Err(error) = Box::pin(file.sync_data()).await {
            self.state().sync_errors.insert(key, error);
        }
    }

    /// Syncs a file, through the handle of its first unsynced write. A missing file is ignored.
    pub(super) async fn sync(
        &self,
        (partition, dir): (u64, &Path),
        name: FileName,
    ) -> io::Result<()> {
        let key = (partition, name);
        let unsynced = self.state().unsynced.get(&key).cloned();
        let (file, last_write) = match unsynced {
            Some(unsynced) => unsynced,
            None => match self.get(partition, dir, name, OpenMode::Read).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                opened => (opened?, 0),
            },
        };
        let synced = file.sync_data().await;
        let mut state = self.state();
        if state
            .unsynced
            .get(&key)
            .is_some_and(|it| it.1 == last_write)
        {
            state.unsynced.remove(&key);
        }
        state.sync_errors.remove(&key).map_or(synced, Err)
    }

    /// Makes the next use of a file open it again.
    pub(super) fn invalidate(&self, partition: u64, name: FileName) {
        let mut state = self.state();
        state.invalidations += 1;
        state.files.remove(&(partition, name));
    }

    /// Like [`OpenFiles::invalidate`], for all files of a partition.
    pub(super) fn invalidate_all(&self, partition: u64) {
        let mut state = self.state();
        state.invalidations += 1;
        remove_partition(&mut state.files, partition);
    }

    /// Closes a file that was replaced or deleted.
    pub(super) fn forget(&self, partition: u64, name: FileName) {
        self.invalidate(partition, name);
        let mut state = self.state();
        state.unsynced.remove(&(partition, name));
        state.sync_errors.remove(&(partition, name));
    }

    /// Closes all files of a partition that will not be synced again.
    pub(super) fn forget_all(&self, partition: u64) {
        self.invalidate_all(partition);
        let mut state = self.state();
        remove_partition(&mut state.unsynced, partition);
        remove_partition(&mut state.sync_errors, partition);
    }

    fn state(&self) -> MutexGuard<'_, State<Handle<I>>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<I: Io> Storage<I> {
    /// Whether the budget has a descriptor for one more connection.
    pub(crate) fn admits_connection(&self) -> bool {
        let files = &self.shared.files;
        let state = files.state();
        files.budget.admits(state.connections, state.unsynced.len())
    }

    /// Counts an accepted connection, and closes a file for it if necessary.
    pub(crate) fn on_connection_opened(&self) {
        let files = &self.shared.files;
        let mut state = files.state();
        state.connections += 1;
        let max = files.budget.files(state.connections);
        while state.files.len() > max && state.evict_one() {}
    }

    pub(crate) fn on_connection_closed(&self) {
        self.shared.files.state().connections -= 1;
    }
}

fn remove_partition<T>(map: &mut BTreeMap<Key, T>, partition: u64) {
    let [first, end] = [partition, partition + 1].map(|it| (it, FileName::Log(i64::MIN)));
    while let Some((&key, _)) = map.range(first..end).next() {
        map.remove(&key);
    }
}

impl<F: File> State<F> {
    /// Records a write. Returns false if `max` other segments are kept open.
    fn keep_open(&mut self, key: Key, file: &F, max: usize) -> bool {
        self.writes += 1;
        let has_slot = self.unsynced.len() < max;
        match self.unsynced.get_mut(&key) {
            Some((_, last_write)) => *last_write = self.writes,
            None if has_slot => _ = self.unsynced.insert(key, (file.clone(), self.writes)),
            None => return false,
        }
        true
    }

    fn touch(&mut self, key: Key) -> Option<F> {
        let opened = self.files.get_mut(&key)?;
        opened.used = true;
        Some(opened.file.clone())
    }

    fn insert(&mut self, key: Key, file: F, max: usize) {
        self.files.remove(&key);
        while self.files.len() >= max && self.evict_one() {}
        if self.clock.len() > 2 * self.files.len() + 16 {
            let files = &self.files;
            self.clock.retain(|(number, key)| {
                let cached = files.get(key);
                cached.is_some_and(|opened| opened.number == *number)
            });
        }
        self.opened += 1;
        self.clock.push_back((self.opened, key));
        self.files.insert(
            key,
            Opened {
                file,
                number: self.opened,
                used: false,
            },
        );
    }

    /// Closes the first synced file that was not used since the clock last passed it.
    fn evict_one(&mut self) -> bool {
        for _ in 0..2 * self.clock.len() {
            let Some((number, key)) = self.clock.pop_front() else {
                break;
            };
            let is_unsynced = self.unsynced.contains_key(&key);
            match self.files.get_mut(&key) {
                Some(opened) if opened.number == number && (opened.used || is_unsynced) => {
                    opened.used = false;
                    self.clock.push_back((number, key));
                }
                Some(opened) if opened.number == number => {
                    self.files.remove(&key);
                    return true;
                }
                _ => {}
            }
        }
        false
    }

    /// Closes the least used quarter.
    fn evict_some(&mut self) {
        for _ in 0..self.files.len().div_ceil(4) {
            self.evict_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsynced_segments_stay_open_within_the_limit_and_keep_their_errors() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().to_owned();
        let test = |io| async move {
            let (files, log) = (OpenFiles::new(io, Budget::fixed(4)), FileName::Log(0));
            for partition in 0..10 {
                let file = files.get(partition, &dir, log, OpenMode::Create).await;
                files.on_written(partition, log, file.unwrap()).await;
            }
            let open: Vec<_> = files.state().files.keys().map(|it| it.0).collect();
            assert_eq!(open, [0, 1, 2, 9]);
            files.invalidate_all(0);
            files.sync((1, &dir), log).await.unwrap();
            files.forget(2, log);
            assert!(files.state().unsynced.keys().eq([&(0, log)]));
            files
                .state()
                .sync_errors
                .insert((5, log), io::Error::other("write-back"));
            files.invalidate_all(5);
            assert!(files.sync((5, &dir), log).await.is_err());
        };
        ottla_io::real::run(test).unwrap();
    }
}
