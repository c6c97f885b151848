//! Reports which unsynced writes survived a power loss, for the trace viewer.
//!
//! The report compares the disk before and after the power loss, so it always matches the data that
//! the broker finds.

use bytes::Bytes;

use super::state::{Change, DiskState, Inode, usize_of};
use crate::event::{Persisted, WriteOutcome};

/// The unit that a device writes atomically.
const SECTOR: usize = 512;

impl DiskState {
    /// The inode, position and data of every unsynced write.
    pub(super) fn unsynced_writes(&self) -> Vec<(u64, u64, Bytes)> {
        let mut writes = Vec::new();
        for (inode, contents) in &self.inodes {
            let Inode::File(file) = contents else {
                continue;
            };
            for (_, change) in &file.unsynced {
                if let Change::Write { at, bytes } = change {
                    writes.push((*inode, *at, bytes.clone()));
                }
            }
        }
        writes
    }

    /// Reports how much of each write is on the disk now.
    pub(super) fn survival(&self, writes: &[(u64, u64, Bytes)]) -> Vec<WriteOutcome> {
        let of = |(inode, at, bytes): &(u64, u64, Bytes)| {
            let image = match self.inodes.get(inode) {
                Some(Inode::File(file)) => &file.cached[..],
                _ => &[],
            };
            let left = surviving_part(image, usize_of(*at), bytes);
            WriteOutcome {
                inode: *inode,
                at: *at,
                left,
            }
        };
        writes.iter().map(of).collect()
    }
}

fn surviving_part(image: &[u8], at: usize, bytes: &[u8]) -> Persisted {
    let (mut any_kept, mut any_lost) = (false, false);
    let mut from = 0;
    while from < bytes.len() {
        // Sectors are aligned to the start of the file.
        let to = bytes.len().min(from + SECTOR - (at + from) % SECTOR);
        let found = image.get(at + from..at + to);
        match found == Some(&bytes[from..to]) {
            true => any_kept = true,
            false => any_lost = true,
        }
        from = to;
    }
    match (any_kept, any_lost) {
        (true, true) => Persisted::Some,
        (false, true) => Persisted::Nothing,
        _ => Persisted::All,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_is_reported_as_kept_torn_or_lost() {
        let bytes = vec![7; 1_000];
        let mut image = vec![0; 300];
        image.extend(&bytes);
        assert_eq!(surviving_part(&image, 300, &bytes), Persisted::All);
        image.truncate(600);
        assert_eq!(surviving_part(&image, 300, &bytes), Persisted::Some);
        image.truncate(500);
        assert_eq!(surviving_part(&image, 300, &bytes), Persisted::Nothing);
        assert_eq!(surviving_part(&[], 0, &bytes), Persisted::Nothing);
    }
}
