//! What an operator does to a volume: copies it, replaces it, and removes or damages files.

use std::path::Path;

use bytes::Bytes;
use ottla_io::OpenMode;

use super::{
    DiskDevice,
    state::{Change, DiskState, Inode},
};

/// A snapshot of a disk: what a power loss at that moment would have left.
pub(crate) struct Volume(DiskState);

impl Volume {
    /// Turns the snapshot into a backup of its files, which then have new identities.
    pub(crate) fn copy_files(&mut self) {
        self.0.generation += 1;
    }

    /// Puts the snapshot on a new device.
    pub(crate) fn change_device(&mut self, serial: u64) {
        self.0.serial = Some(serial);
    }

    /// Whether any directory has an entry with this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        let mut inodes = self.0.inodes.values();
        inodes.any(|it| matches!(it, Inode::Directory(dir) if dir.cached.contains_key(name)))
    }
}

impl DiskDevice {
    /// Makes the device report a serial number.
    pub(crate) fn report_serial(&self) {
        self.lock().serial = Some(0);
    }

    pub(crate) fn snapshot(&self) -> Volume {
        let mut copy = self.lock().clone();
        copy.process_ended();
        copy.power_lost();
        Volume(copy)
    }

    /// Replaces the contents. No process may be running.
    pub(crate) fn restore(&self, Volume(mut volume): Volume) {
        let mut state = self.lock();
        (volume.faults, volume.random) = (state.faults, state.random.clone());
        volume.may_have_failed |= state.may_have_failed;
        *state = volume;
    }

    /// The paths of everything in the log directories, each with whether it is a directory.
    pub(crate) fn paths(&self) -> Vec<(String, bool)> {
        let (state, mut paths) = (self.lock(), Vec::new());
        let mut stack = vec![(String::new(), super::state::ROOT, 0)];
        while let Some((path, number, depth)) = stack.pop() {
            let inode = state.inodes.get(&number);
            if let Some(Inode::Directory(directory)) = inode {
                let children = directory.cached.iter();
                stack.extend(children.map(|(name, it)| (format!("{path}/{name}"), *it, depth + 1)));
            }
            if depth > 1 {
                paths.push((path, matches!(inode, Some(Inode::Directory(_)))));
            }
        }
        paths
    }

    /// Durably replaces the contents of a file.
    pub(crate) fn overwrite(&self, path: &Path, bytes: Bytes) -> std::io::Result<()> {
        let mut state = self.lock();
        let inode = state.open(path, OpenMode::ReadWrite)?;
        state.truncate(inode, 0);
        state.change(inode, Change::Write { at: 0, bytes });
        state.sync(inode, u64::MAX);
        // The ground truth relies on no journal entry in such a file.
        state
            .journaled
            .on_change(inode, &Change::Truncate { len: 0 });
        state.close(inode);
        Ok(())
    }

    /// Durably creates a file and its directories.
    pub(crate) fn create(&self, path: &Path, bytes: Bytes) -> std::io::Result<()> {
        let mut state = self.lock();
        state.create_dir_all(path.parent().unwrap_or(path))?;
        let inode = state.open(path, OpenMode::CreateNew)?;
        state.close(inode);
        let barrier = state.barrier();
        state.sync_all_dirs(barrier);
        drop(state);
        self.overwrite(path, bytes)
    }

    /// Durably removes a file or a directory.
    pub(crate) fn remove(&self, path: &Path, is_dir: bool) -> std::io::Result<()> {
        let mut state = self.lock();
        match is_dir {
            true => state.remove_dir_all(path)?,
            false => state.remove_file(path)?,
        }
        let barrier = state.barrier();
        state.sync_all_dirs(barrier);
        Ok(())
    }
}
