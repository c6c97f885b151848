//! Corruption of durable data: bit rot, misdirected writes and disk replacement.
//!
//! A broker that holds the only replica cannot survive these faults. It must still never serve
//! corrupt data as valid.

use std::ops::Range;

use ottla_core::log::FileName;
use ottla_wire::records::HEADER_LEN;

use super::state::{Change, DirectoryImages, DiskState, FileImages, Inode, ROOT, put, usize_of};
use crate::{event::batches, probes};

const SECTOR: usize = 512;

/// A pending misdirected write. It affects a file whose path contains `files`.
#[derive(Clone, Debug)]
pub(super) struct Misdirection {
    files: String,
}

impl Misdirection {
    pub(super) fn new(files: &str) -> Self {
        Self {
            files: files.to_owned(),
        }
    }
}

impl FileImages {
    /// Tells the ground truth that the byte at `position` is about to be destroyed.
    fn note_damage(&self, path: &str, position: usize) {
        let offset = match path.rsplit('/').next().and_then(FileName::parse) {
            Some((FileName::Log(base), None)) => batches(&self.cached[..position])
                .last()
                .map_or(base, |it| it.0.next_offset()),
            _ => 0,
        };
        probes::note(|changes| changes.damage.push((path.to_owned(), offset)));
    }

    /// The length of the file's prefix that no unsynced change touches.
    fn stable_len(&self) -> usize {
        let touched = self.unsynced.iter().map(|(_, change)| match change {
            Change::Write { at, .. } => usize_of(*at),
            Change::Truncate { len } => usize_of(*len),
        });
        let untouched = touched.min().unwrap_or(usize::MAX);
        self.durable.len().min(self.cached.len()).min(untouched)
    }
}

impl DiskState {
    /// The files whose durable path contains `pattern`, sorted by path.
    fn durable_files(&self, pattern: &str) -> Vec<(String, u64)> {
        let mut files = Vec::new();
        let mut stack = vec![(String::new(), ROOT)];
        while let Some((path, number)) = stack.pop() {
            match self.inodes.get(&number) {
                Some(Inode::Directory(directory)) => {
                    let children = directory.durable.iter().rev();
                    stack.extend(children.map(|(name, child)| (format!("{path}/{name}"), *child)));
                }
                Some(Inode::File(file)) if file.is_linked && path.contains(pattern) => {
                    files.push((path, number));
                }
                _ => {}
            }
        }
        files
    }

    pub(super) fn rot(&mut self, pattern: &str, bits: u32) -> Vec<(String, u64)> {
        self.may_have_failed = true;
        let mut flipped = Vec::new();
        for _ in 0..bits {
            let files = self.durable_files(pattern);
            let sizes: Vec<u64> = files
                .iter()
                .map(|(_, inode)| self.file(*inode).map_or(0, |file| file.stable_len() as u64))
                .collect();
            let total: u64 = sizes.iter().sum();
            if total == 0 {
                break;
            }
            let mut at = self.random.within(0..=total - 1);
            let bit = self.random.within(0..=7);
            for ((path, inode), size) in files.into_iter().zip(sizes) {
                if at >= size {
                    at -= size;
                    continue;
                }
                if let Some(file) = self.file(inode) {
                    file.note_damage(&path, usize_of(at));
                    file.durable[usize_of(at)] ^= 1 << bit;
                    file.cached[usize_of(at)] ^= 1 << bit;
                }
                flipped.push((path, at * 8 + bit));
                break;
            }
        }
        flipped
    }

    /// Redirects a write if a misdirection is pending and a target exists. Returns whether it did.
    pub(super) fn misdirect(&mut self, inode: u64, at: u64, bytes: &[u8]) -> bool {
        let Some(misdirection) = self.misdirection.clone() else {
            return false;
        };
        let files = self.durable_files(&misdirection.files);
        let Some((intended, _)) = files.iter().find(|it| it.1 == inode) else {
            return false;
        };
        let mut targets = Vec::new();
        for (path, victim) in &files {
            if let Some(file) = self.file(*victim)
                && file.stable_len() >= bytes.len()
            {
                targets.push((path, *victim, (file.stable_len() - bytes.len()) / SECTOR));
            }
        }
        if targets.is_empty() {
            return false;
        }
        let (path, victim, last) = targets[self.random.index(targets.len())];
        let sector = usize_of(self.random.within(0..=last as u64));
        if let Some(file) = self.file(victim) {
            file.note_damage(path, sector * SECTOR);
            let position = (sector * SECTOR) as u64;
            put(&mut file.durable, position, bytes);
            put(&mut file.cached, position, bytes);
        }
        // The page cache shows the intended write, but the device never stores it at that position.
        let before = self.len(inode);
        if let Some(file) = self.file(inode) {
            put(&mut file.cached, at, bytes);
            file.note_damage(intended, usize_of(at));
        }
        self.used = (self.used + self.len(inode)).saturating_sub(before);
        self.misdirection = None;
        self.may_have_failed = true;
        true
    }

    pub(super) fn wipe(&mut self) {
        self.inodes.clear();
        self.inodes
            .insert(ROOT, Inode::Directory(DirectoryImages::default()));
        self.unsynced_entries.clear();
        self.unused.clear();
        self.locks.clear();
        self.used = 0;
        self.may_have_failed = true;
    }
}

impl DiskState {
    /// The inode, the bytes and the base offset of each durable batch of `dir` below offset `end`.
    fn durable_batches(&mut self, dir: &str, end: i64) -> Vec<(u64, Range<usize>, i64)> {
        let mut found = Vec::new();
        for (path, inode) in self.durable_files(&format!("/{dir}/")) {
            let Some(file) = self.file(inode).filter(|_| path.ends_with(".log")) else {
                continue;
            };
            let mut position = 0;
            for (header, batch) in batches(&file.cached[..file.stable_len()]) {
                if header.last_offset() < end && batch.len() > HEADER_LEN {
                    found.push((inode, position..position + batch.len(), header.base_offset));
                }
                position += batch.len();
            }
        }
        found
    }
}

impl super::DiskDevice {
    /// Flips a bit in the records of a batch of `dir` below the offset `end`, and returns its
    /// base offset.
    pub(crate) fn rot_record(&self, dir: &str, end: i64) -> Option<i64> {
        let mut state = self.lock();
        let found = state.durable_batches(dir, end);
        let (inode, bytes, offset) = found.get(state.random.index(found.len().max(1)))?;
        let at = bytes.start + HEADER_LEN + state.random.index(bytes.len() - HEADER_LEN);
        let mask = 1 << state.random.index(8);
        let file = state.file(*inode)?;
        file.durable[at] ^= mask;
        file.cached[at] ^= mask;
        state.may_have_failed = true;
        Some(*offset)
    }

    /// Reveals that such a batch was written to an earlier sector of the log, as happens when the
    /// page cache drops it. Its own place has zeros.
    pub(crate) fn misplace_batch(&self, dir: &str, end: i64) -> Option<i64> {
        let mut state = self.lock();
        let found = state.durable_batches(dir, end);
        let index = state.random.index(found.len().max(1));
        let (inode, bytes, offset) = found.get(index)?;
        let (victim, near, _) = &found[state.random.index(index + 1)];
        let batch = state.file(*inode)?.cached[bytes.clone()].to_vec();
        let target = near.start / SECTOR * SECTOR + bytes.start % SECTOR..near.end;
        state.file(*victim)?.misplaced.extend(target.zip(batch));
        state
            .file(*inode)?
            .misplaced
            .extend(bytes.clone().map(|at| (at, 0)));
        state.may_have_failed = true;
        Some(*offset)
    }
}
