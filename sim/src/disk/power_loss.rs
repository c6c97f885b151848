//! The power-loss model: decides which unsynced operations reached the device.
//!
//! The kernel writes dirty pages back at any time. A device reorders writes and completes 512-byte
//! sectors one by one. A file's length is separate metadata. Each unsynced operation is therefore
//! kept, lost or torn independently.
//!
//! Each power loss also picks a [`WritebackMode`]. Uniformly random outcomes would rarely lose
//! everything, keep everything or keep a prefix, and those cases expose the most recovery bugs.

use std::collections::BTreeMap;

use super::state::{Change, DiskState, FileImages, Inode, ROOT, put, usize_of};
use crate::random::SimRandom;

const SECTOR: u64 = 512;
/// The length of the start of a batch: its base offset, its length and the adjacent fields.
const HEADER_BYTES: u64 = 24;

/// The number of unsynced operations that a power loss kept, lost and tore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PowerLossStats {
    /// Operations that reached the device completely.
    pub kept: u32,
    /// Operations that did not reach the device.
    pub lost: u32,
    /// Writes of which only some sectors reached the device.
    pub torn: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WritebackMode {
    /// Nothing was written back.
    AllLost,
    /// Everything was written back.
    AllKept,
    /// Each file was written back in order, up to a random point.
    Prefix,
    /// Each operation has an independent outcome.
    Mixed,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteOutcome {
    Kept,
    Lost,
    Torn,
}

impl DiskState {
    /// Picks one of the possible durable images and discards the page cache.
    pub(super) fn power_lost(&mut self) -> PowerLossStats {
        let mut random = self.random.clone();
        let mode = match random.within(0..=9) {
            0 | 1 => WritebackMode::AllLost,
            2 => WritebackMode::AllKept,
            3..=5 => WritebackMode::Prefix,
            _ => WritebackMode::Mixed,
        };
        let mut stats = PowerLossStats::default();
        for inode in self.inodes.values_mut() {
            if let Inode::File(file) = inode {
                apply_power_loss(file, mode, &mut random, &mut stats);
            }
        }
        let names = std::mem::take(&mut self.unsynced_entries);
        let outcomes = outcomes(names.len(), mode, &mut random);
        for ((_, change), outcome) in names.iter().zip(outcomes) {
            // A directory change is a single journal record, so it is never torn.
            if outcome == WriteOutcome::Kept
                || (outcome == WriteOutcome::Torn && random.chance(1, 2))
            {
                stats.kept += 1;
                self.apply_durable(change);
            } else {
                stats.lost += 1;
            }
        }
        self.random = random;
        self.remount();
        stats
    }

    /// Whether a file's last unsynced write starts just before a sector boundary. See
    /// [`splits_header`].
    pub(super) fn has_split_header(&self) -> bool {
        let files = self.inodes.values().filter_map(|inode| match inode {
            Inode::File(file) => file.unsynced.last(),
            Inode::Directory(_) => None,
        });
        files.into_iter().any(|(_, change)| match change {
            // Skip small writes such as index entries, which are no longer than a header.
            Change::Write { at, bytes } => {
                bytes.len() as u64 > 2 * HEADER_BYTES && splits_header(*at, bytes)
            }
            Change::Truncate { .. } => false,
        })
    }

    /// Rebuilds the cached state from the durable image, as a node does when it boots.
    fn remount(&mut self) {
        let mut found = BTreeMap::new();
        let mut stack = vec![ROOT];
        self.used = 0;
        while let Some(number) = stack.pop() {
            // A partly persisted sequence of renames can leave a file with two names. Both names
            // refer to the file.
            let Some(mut inode) = self.inodes.remove(&number) else {
                continue;
            };
            match &mut inode {
                Inode::File(file) => {
                    file.cached = file.durable.clone();
                    file.cold_from = Some(0);
                    file.is_linked = true;
                    file.opens = 0;
                    self.used += file.cached.len() as u64;
                }
                Inode::Directory(directory) => {
                    directory.cached = directory.durable.clone();
                    stack.extend(directory.durable.values());
                }
            }
            found.insert(number, inode);
        }
        self.inodes = found;
        for inode in self.inodes.values_mut() {
            inode.reset_durable_entries();
        }
        self.unused.clear();
        self.locks.clear();
    }
}

impl Inode {
    fn reset_durable_entries(&mut self) {
        if let Self::Directory(directory) = self {
            directory.durable = directory.cached.clone();
        }
    }
}

fn outcomes(count: usize, mode: WritebackMode, random: &mut SimRandom) -> Vec<WriteOutcome> {
    let end = random.index(count + 1);
    (0..count)
        .map(|index| match mode {
            WritebackMode::AllLost => WriteOutcome::Lost,
            WritebackMode::AllKept => WriteOutcome::Kept,
            WritebackMode::Prefix if index < end => WriteOutcome::Kept,
            WritebackMode::Prefix if index == end => WriteOutcome::Torn,
            WritebackMode::Prefix => WriteOutcome::Lost,
            WritebackMode::Mixed => random.pick(&[
                WriteOutcome::Kept,
                WriteOutcome::Kept,
                WriteOutcome::Lost,
                WriteOutcome::Lost,
                WriteOutcome::Torn,
            ]),
        })
        .collect()
}

fn apply_power_loss(
    file: &mut FileImages,
    mode: WritebackMode,
    random: &mut SimRandom,
    stats: &mut PowerLossStats,
) {
    if file.unsynced.is_empty() {
        return;
    }
    let unsynced = std::mem::take(&mut file.unsynced);
    let mut lengths = vec![file.durable.len() as u64];
    let outcomes = outcomes(unsynced.len(), mode, random);
    for ((_, change), outcome) in unsynced.iter().zip(outcomes) {
        let before = lengths[lengths.len() - 1];
        lengths.push(match change {
            Change::Write { at, bytes } => before.max(at + bytes.len() as u64),
            Change::Truncate { len } => *len,
        });
        match (outcome, change) {
            (WriteOutcome::Kept | WriteOutcome::Torn, Change::Write { at, bytes })
                if (outcome == WriteOutcome::Torn || mode == WritebackMode::Mixed)
                    && splits_header(*at, bytes)
                    && random.chance(3, 4) =>
            {
                stats.torn += 1;
                keep_sectors(&mut file.durable, *at, bytes, |index| index > 0);
            }
            (WriteOutcome::Kept, _) => {
                stats.kept += 1;
                change.apply(&mut file.durable);
            }
            (WriteOutcome::Torn, Change::Write { at, bytes }) => {
                stats.torn += 1;
                tear(&mut file.durable, *at, bytes, random);
            }
            (WriteOutcome::Torn | WriteOutcome::Lost, _) => stats.lost += 1,
        }
    }
    // The length is persisted separately from the data, so it can be any length that the file has
    // had. Lost bytes within that length read as zeros.
    if mode == WritebackMode::Mixed && random.chance(1, 3) {
        let len = lengths[random.index(lengths.len())];
        file.durable.resize(usize_of(len), 0);
    }
}

/// Whether a sector boundary falls within the first bytes of a write.
///
/// File formats keep fields there that no checksum covers. Such writes are rare, but they are the
/// only case in which a lost sector can look like a different valid value.
fn splits_header(at: u64, bytes: &[u8]) -> bool {
    let first = SECTOR - at % SECTOR;
    first < HEADER_BYTES && first < bytes.len() as u64
}

/// Keeps some sectors of a write: a prefix, all but the first, or a random subset.
fn tear(image: &mut Vec<u8>, at: u64, bytes: &[u8], random: &mut SimRandom) {
    let count = (at + bytes.len() as u64 - 1) / SECTOR - at / SECTOR + 1;
    let prefix = random.chance(1, 2).then(|| random.within(0..=count));
    let all_but_first = prefix.is_none() && random.chance(1, 2);
    keep_sectors(image, at, bytes, |index| match prefix {
        Some(prefix) => index < prefix,
        None if all_but_first => index > 0,
        None => random.chance(1, 2),
    });
}

/// Applies the sectors of a write that `is_kept` selects. Index 0 is the write's first sector.
fn keep_sectors(image: &mut Vec<u8>, at: u64, bytes: &[u8], mut is_kept: impl FnMut(u64) -> bool) {
    let end = at + bytes.len() as u64;
    let sectors = (at / SECTOR)..=((end - 1) / SECTOR);
    for (index, sector) in (0..).zip(sectors) {
        if is_kept(index) {
            let from = (sector * SECTOR).max(at);
            let to = ((sector + 1) * SECTOR).min(end);
            put(image, from, &bytes[usize_of(from - at)..usize_of(to - at)]);
        }
    }
}
