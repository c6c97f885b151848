//! A bounded cache of the open files of all partitions.
//!
//! A broker has far more files than file descriptors. Recently used files stay open, and the others
//! are reopened on demand. An evicted handle stays valid for a running read, because clones share
//! the open file.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ottla_core::log::FileName;
use ottla_io::{Disk, File, Io, OpenMode, disk::is_out_of_files};

/// The number that a partition got when it was opened, and one of its files.
type Key = (u64, FileName);

type Handle<I> = <<I as Io>::Disk as Disk>::File;

/// Serializes the removal of deleted files. Freeing a large file is slow and occupies one of the
/// few blocking threads ([`BLOCKING_THREADS_MAX`](ottla_core::limits::BLOCKING_THREADS_MAX)).
/// Removing all files of a large topic at once would block the syncs of all other partitions.
pub(super) type RemovalLock = Arc<tokio::sync::Mutex<()>>;

/// A cache of open files with clock eviction. A use only sets a flag, because there is one for
/// every write.
pub(super) struct OpenFiles<I: Io> {
    io: I,
    max: usize,
    state: Mutex<State<Handle<I>>>,
    removal_lock: RemovalLock,
}

struct State<F: File> {
    files: BTreeMap<Key, Opened<F>>,
    /// The eviction order, next candidate first. An entry whose number differs from the file's is
    /// stale.
    clock: VecDeque<(u64, Key)>,
    opened: u64,
    /// Counts invalidations. An open that overlaps with one may have returned the old file.
    invalidations: u64,
}

struct Opened<F: File> {
    file: F,
    number: u64,
    used: bool,
}

impl<I: Io> OpenFiles<I> {
    /// A cache of at most `max` files.
    pub(super) fn new(io: I, max: usize) -> Self {
        let state = State {
            files: BTreeMap::new(),
            clock: VecDeque::new(),
            opened: 0,
            invalidations: 0,
        };
        Self {
            io,
            max: max.max(1),
            state: Mutex::new(state),
            removal_lock: RemovalLock::default(),
        }
    }

    /// The removal lock. Holding it does not keep the cached files open.
    pub(super) fn removal_lock(&self) -> RemovalLock {
        Arc::clone(&self.removal_lock)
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
                // Connections have used more than their share of descriptors.
                self.state().evict_some();
                self.io.disk().open(&path, mode).await?
            }
            opened => opened?,
        };
        let mut state = self.state();
        if state.invalidations == invalidations {
            state.insert(key, file.clone(), self.max);
        }
        Ok(file)
    }

    /// Closes a file that was replaced or deleted.
    pub(super) fn forget(&self, partition: u64, name: FileName) {
        let mut state = self.state();
        state.invalidations += 1;
        state.files.remove(&(partition, name));
    }

    /// Closes all files of a partition.
    pub(super) fn forget_all(&self, partition: u64) {
        let mut state = self.state();
        state.invalidations += 1;
        let first = (partition, FileName::Log(i64::MIN));
        let end = (partition + 1, FileName::Log(i64::MIN));
        let own: Vec<Key> = state.files.range(first..end).map(|it| *it.0).collect();
        for key in own {
            state.files.remove(&key);
        }
    }

    fn state(&self) -> MutexGuard<'_, State<Handle<I>>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<F: File> State<F> {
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

    /// Closes the first file that was not used since the clock last passed it.
    fn evict_one(&mut self) -> bool {
        while let Some((number, key)) = self.clock.pop_front() {
            match self.files.get_mut(&key) {
                Some(opened) if opened.number == number && opened.used => {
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
