//! The contents of a disk: the cached and durable images, unsynced operations and active faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{ErrorKind, Result},
    time::Duration,
};

use bytes::Bytes;
use ottla_faults::FaultKind;

use super::{
    Cost, DiskFaults, corruption::Misdirection, directory::DirectoryChange,
    journal::DurableEntries, of_kind,
};
use crate::random::SimRandom;

/// The inode number of the root directory.
pub(super) const ROOT: u64 = 1;

#[derive(Clone)]
pub(super) struct DiskState {
    pub(super) inodes: BTreeMap<u64, Inode>,
    pub(super) unsynced_entries: Vec<(u64, DirectoryChange)>,
    pub(super) journaled: DurableEntries,
    pub(super) faults: DiskFaults,
    pub(super) random: SimRandom,
    /// Inodes that are unlinked and not open.
    pub(super) unused: BTreeSet<u64>,
    pub(super) locks: BTreeSet<u64>,
    /// Files that lost data in a failed `syncfs`. Their next sync reports the error.
    pub(super) unreported_errors: BTreeSet<u64>,
    /// The number of operations that each kind of fault has affected, by its name.
    pub(super) hits: BTreeMap<&'static str, u64>,
    pub(super) used: u64,
    /// Changes the identity of all files when they are copied.
    pub(super) generation: u64,
    /// The serial number, if the device reports one.
    pub(super) serial: Option<u64>,
    next_inode: u64,
    next_operation: u64,
    capacity: u64,
    /// Set if the next write to a matching file will be misdirected.
    pub(super) misdirection: Option<Misdirection>,
    /// The disk has failed, been full or lost durable data, or has had a fault that allowed this.
    pub(super) may_have_failed: bool,
    pub(super) longest_delay: Duration,
    pub(super) fault_changes: u64,
    /// Each file must be synced separately.
    pub(super) syncfs_disabled: bool,
}

#[derive(Clone)]
pub(super) enum Inode {
    File(FileImages),
    Directory(DirectoryImages),
}

#[derive(Clone, Default)]
pub(super) struct FileImages {
    /// The contents in the page cache.
    pub(super) cached: Vec<u8>,
    /// The contents that are guaranteed to be on the device.
    pub(super) durable: Vec<u8>,
    /// Changes that may or may not be on the device, in order, with their operation numbers.
    pub(super) unsynced: Vec<(u64, Change)>,
    pub(super) opens: u32,
    pub(super) is_linked: bool,
    /// A full disk rejects no write below this position. The space counts as used once written.
    pub(super) allocated: u64,
    /// Data from this position on has not been read since the last power loss, so it is not cached.
    pub(super) cold_from: Option<u64>,
    /// The bytes that a process reads instead of what it wrote. The checks still see the latter.
    pub(super) misplaced: BTreeMap<usize, u8>,
}

#[derive(Clone, Default)]
pub(super) struct DirectoryImages {
    pub(super) cached: BTreeMap<String, u64>,
    pub(super) durable: BTreeMap<String, u64>,
}

/// An unsynced change to a file.
#[derive(Clone)]
pub(super) enum Change {
    Write { at: u64, bytes: Bytes },
    Truncate { len: u64 },
}

impl Change {
    pub(super) fn apply(&self, image: &mut Vec<u8>) {
        match self {
            Self::Write { at, bytes } => put(image, *at, bytes),
            Self::Truncate { len } => image.resize(usize_of(*len), 0),
        }
    }
}

/// Writes `bytes` at `at`; a gap before it reads as zeros.
pub(super) fn put(image: &mut Vec<u8>, at: u64, bytes: &[u8]) {
    if bytes.is_empty() {
        return;
    }
    let start = usize_of(at);
    let end = start + bytes.len();
    if image.len() < end {
        image.resize(end, 0);
    }
    image[start..end].copy_from_slice(bytes);
}

pub(super) fn usize_of(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

impl DiskState {
    pub(super) fn new(capacity: u64, random: SimRandom) -> Self {
        let root = Inode::Directory(DirectoryImages::default());
        Self {
            inodes: BTreeMap::from([(ROOT, root)]),
            unsynced_entries: Vec::new(),
            journaled: DurableEntries::default(),
            faults: DiskFaults::default(),
            random,
            unused: BTreeSet::new(),
            locks: BTreeSet::new(),
            unreported_errors: BTreeSet::new(),
            hits: BTreeMap::new(),
            used: 0,
            generation: 0,
            serial: None,
            next_inode: ROOT + 1,
            next_operation: 0,
            capacity,
            misdirection: None,
            may_have_failed: false,
            longest_delay: Duration::ZERO,
            fault_changes: 0,
            syncfs_disabled: false,
        }
    }

    /// The disk's capacity, ignoring any limit set by a fault.
    pub(super) fn total(&self) -> u64 {
        self.capacity
    }

    pub(super) fn free(&self) -> u64 {
        let limit = self.faults.limit_bytes.unwrap_or(self.capacity);
        limit.min(self.capacity).saturating_sub(self.used)
    }

    /// The next operation number. A sync that starts now covers only lower numbers.
    pub(super) fn barrier(&self) -> u64 {
        self.next_operation
    }

    pub(super) fn operation(&mut self) -> u64 {
        self.next_operation += 1;
        self.next_operation - 1
    }

    pub(super) fn add_inode(&mut self, inode: Inode) -> u64 {
        let number = self.next_inode;
        self.next_inode += 1;
        self.inodes.insert(number, inode);
        number
    }

    pub(super) fn file(&mut self, inode: u64) -> Option<&mut FileImages> {
        match self.inodes.get_mut(&inode) {
            Some(Inode::File(file)) => Some(file),
            _ => None,
        }
    }

    /// Counts an operation that a fault affects, and returns `is_hit`.
    fn count_hit(&mut self, kind: FaultKind, is_hit: bool) -> bool {
        if is_hit {
            *self.hits.entry(kind.name()).or_default() += 1;
        }
        is_hit
    }

    pub(super) fn draw_delay(&mut self, cost: Cost) -> Duration {
        let random = &mut self.random;
        let delay = match cost {
            Cost::Memory if random.chance(2, 3) => Duration::ZERO,
            Cost::Memory => random.micros(2..=40),
            // A device is occasionally busy with internal work.
            Cost::Device if random.chance(1, 50) => random.micros(5_000..=40_000),
            Cost::Device => random.micros(100..=1_500),
        };
        self.count_hit(
            FaultKind::SlowDisk,
            self.faults.slow > 1 && !delay.is_zero(),
        );
        let delay = delay * self.faults.slow.max(1);
        self.longest_delay = self.longest_delay.max(delay);
        delay
    }

    /// Whether an operation blocks on a stalled device. This applies to all device operations, and
    /// to reads and opens that miss the page cache.
    pub(super) fn draw_stalled(&mut self, operation: &'static str, cost: Cost) -> bool {
        let is_stalled = self.faults.stalled
            && match cost {
                Cost::Device => true,
                Cost::Memory => matches!(operation, "read" | "open") && self.random.chance(1, 4),
            };
        self.count_hit(FaultKind::StallDisk, is_stalled)
    }

    /// The delay before an operation starts.
    pub(super) fn start_delay(&mut self, operation: &'static str) -> Duration {
        let delay = self.faults.reads_late * u32::from(operation == "read");
        self.count_hit(FaultKind::LateReads, !delay.is_zero());
        delay
    }

    pub(super) fn draw_effect_first(&mut self) -> bool {
        self.random.chance(1, 2)
    }

    pub(super) fn draw_failure(&mut self, operation: &'static str) -> bool {
        let (kind, rate) = match operation {
            "read" => (FaultKind::ReadErrors, self.faults.read_errors),
            "write" | "truncate" => (FaultKind::WriteErrors, self.faults.write_errors),
            "sync" | "sync_dir" => (FaultKind::SyncErrors, self.faults.sync_errors),
            _ => return false,
        };
        let fails = rate > 0 && self.random.chance(u64::from(rate), 10_000);
        self.count_hit(kind, fails)
    }

    pub(super) fn len(&mut self, inode: u64) -> u64 {
        self.file(inode).map_or(0, |file| file.cached.len() as u64)
    }

    /// The cost of a read up to `end`. After a power loss, the first read of each byte goes to the
    /// device.
    pub(super) fn read_cost(&mut self, inode: u64, end: u64) -> Cost {
        let Some(file) = self.file(inode) else {
            return Cost::Memory;
        };
        let end = end.min(file.cached.len() as u64);
        match &mut file.cold_from {
            Some(from) if end > *from => {
                *from = end;
                Cost::Device
            }
            _ => Cost::Memory,
        }
    }

    pub(super) fn read(&mut self, inode: u64, at: u64, len: usize) -> Bytes {
        let Some(file) = self.file(inode) else {
            return Bytes::new();
        };
        let start = usize_of(at).min(file.cached.len());
        let end = start.saturating_add(len).min(file.cached.len());
        let mut bytes = file.cached[start..end].to_vec();
        for (at, byte) in file.misplaced.range(start..end) {
            bytes[at - start] = *byte;
        }
        bytes.into()
    }

    /// The free space that a file needs to reach `end`.
    fn growth(&mut self, inode: u64, end: u64) -> u64 {
        let allocated = self.file(inode).map_or(0, |it| it.allocated);
        end.saturating_sub(self.len(inode).max(allocated))
    }

    pub(super) fn allocate(&mut self, inode: u64, end: u64) -> Result<()> {
        if self.growth(inode, end) > self.free() {
            return of_kind(ErrorKind::StorageFull);
        }
        if let Some(file) = self.file(inode) {
            file.allocated = file.allocated.max(end);
        }
        Ok(())
    }

    /// Returns the number of bytes written and the result. A full disk may accept a partial write.
    pub(super) fn write(&mut self, inode: u64, at: u64, bytes: Bytes) -> (usize, Result<()>) {
        let growth = self.growth(inode, at + bytes.len() as u64);
        let free = self.free();
        let mut bytes = bytes;
        let mut result = Ok(());
        if self.count_hit(FaultKind::DiskFull, !bytes.is_empty() && growth > free) {
            // Any prefix of the bytes that fit may have been written before the error.
            let fits = (bytes.len() as u64).saturating_sub(growth - free);
            let accepted = self.random.within(0..=fits);
            bytes.truncate(usize_of(accepted));
            result = of_kind(ErrorKind::StorageFull);
            self.may_have_failed = true;
        }
        let written = bytes.len();
        let is_misdirected = written > 0 && self.misdirect(inode, at, &bytes);
        self.count_hit(FaultKind::MisdirectedWrite, is_misdirected);
        if written > 0 && !is_misdirected {
            self.change(inode, Change::Write { at, bytes });
        }
        (written, result)
    }

    /// Fails a write with EIO, possibly after applying a prefix of it.
    pub(super) fn fail_write(
        &mut self,
        inode: u64,
        at: u64,
        mut bytes: Bytes,
    ) -> (usize, Result<()>) {
        let accepted = match self.random.chance(1, 2) {
            true => self.random.within(0..=bytes.len() as u64),
            false => 0,
        };
        bytes.truncate(usize_of(accepted));
        let (written, _) = self.write(inode, at, bytes);
        (written, Err(std::io::Error::from_raw_os_error(5)))
    }

    /// Extending a file creates a hole, which takes no space until it is written.
    pub(super) fn truncate(&mut self, inode: u64, len: u64) {
        if let Some(file) = self.file(inode) {
            file.allocated = 0;
        }
        self.change(inode, Change::Truncate { len });
    }

    pub(super) fn change(&mut self, inode: u64, change: Change) {
        let operation = self.operation();
        let before = self.len(inode);
        self.journaled.on_change(inode, &change);
        if let Some(file) = self.file(inode) {
            change.apply(&mut file.cached);
            file.misplaced.retain(|position, _| match &change {
                Change::Write { at, bytes } => {
                    !(usize_of(*at)..usize_of(*at) + bytes.len()).contains(position)
                }
                Change::Truncate { len } => *position < usize_of(*len),
            });
            file.unsynced.push((operation, change));
        }
        self.used = (self.used + self.len(inode)).saturating_sub(before);
    }

    /// Makes the changes before operation number `barrier` durable. Returns the durable length.
    pub(super) fn sync(&mut self, inode: u64, barrier: u64) -> u64 {
        let Some(Inode::File(file)) = self.inodes.get_mut(&inode) else {
            return 0;
        };
        let covered = file
            .unsynced
            .partition_point(|(operation, _)| *operation < barrier);
        for (index, (_, change)) in file.unsynced[..covered].iter().enumerate() {
            change.apply(&mut file.durable);
            let later = &file.unsynced[index + 1..];
            self.journaled.on_synced(inode, change, later);
        }
        file.unsynced.drain(..covered);
        file.durable.len() as u64
    }

    /// Fails a sync. Some pages reach the device, but the kernel marks all of them clean, so no
    /// later sync writes the rest. PostgreSQL found this in 2018 ("fsyncgate").
    pub(super) fn fail_sync(&mut self, inode: u64, barrier: u64) {
        let mut random = self.random.clone();
        if let Some(file) = self.file(inode) {
            let covered = file
                .unsynced
                .partition_point(|(operation, _)| *operation < barrier);
            for (_, change) in file.unsynced.drain(..covered) {
                if random.chance(1, 2) {
                    change.apply(&mut file.durable);
                }
            }
        }
        self.random = random;
    }

    /// The inode and length of each file with unsynced changes.
    pub(super) fn unsynced_files(&self) -> Vec<(u64, u64)> {
        let files = self.inodes.iter().filter_map(|(inode, it)| match it {
            Inode::File(file) if !file.unsynced.is_empty() => {
                Some((*inode, file.cached.len() as u64))
            }
            _ => None,
        });
        files.collect()
    }

    /// Fails a `syncfs` for one randomly chosen file.
    pub(super) fn fail_one_sync(&mut self, barrier: u64) {
        let files = self.unsynced_files();
        if !files.is_empty() {
            let (inode, _) = files[self.random.index(files.len())];
            self.fail_sync(inode, barrier);
            self.unreported_errors.insert(inode);
        }
    }

    pub(super) fn close(&mut self, inode: u64) {
        if let Some(file) = self.file(inode) {
            file.opens = file.opens.saturating_sub(1);
        }
        self.release_if_unused(inode);
    }

    /// Frees the space of a file that is unlinked and closed. Its durable image remains while a
    /// power loss could restore its directory entry.
    pub(super) fn release_if_unused(&mut self, inode: u64) {
        if let Some(file) = self.file(inode)
            && !file.is_linked
            && file.opens == 0
        {
            let len = file.cached.len() as u64;
            file.cached = Vec::new();
            self.used = self.used.saturating_sub(len);
            self.unused.insert(inode);
        }
    }

    pub(super) fn process_ended(&mut self) {
        self.locks.clear();
        // A process that reopens a file does not see errors from before the open.
        self.unreported_errors.clear();
        let opened: Vec<u64> = self
            .inodes
            .iter_mut()
            .filter_map(|(number, inode)| match inode {
                Inode::File(file) if file.opens > 0 => {
                    file.opens = 0;
                    Some(*number)
                }
                _ => None,
            })
            .collect();
        for inode in opened {
            self.release_if_unused(inode);
        }
    }

    /// Drops the unused files that no power loss can restore.
    pub(super) fn forget_unused(&mut self) {
        if self.unused.is_empty() {
            return;
        }
        let mut forgotten = self.unused.clone();
        for (_, change) in &self.unsynced_entries {
            forgotten.retain(|inode| change.inode() != Some(*inode));
        }
        for inode in self.inodes.values() {
            if let Inode::Directory(directory) = inode {
                for is_linked in directory.durable.values() {
                    forgotten.remove(is_linked);
                }
            }
        }
        for inode in forgotten {
            self.unused.remove(&inode);
            self.inodes.remove(&inode);
        }
    }
}
