//! Syncs on the simulated disk: of a file, a directory or the whole file system.

use std::{
    io::{Error, Result},
    path::PathBuf,
};

use ottla_io::syncs::FileSystem;

use super::{Cost, Mounted};
use crate::event::EventKind;

/// The object that a sync makes durable.
#[derive(Clone, Debug)]
pub enum SyncTarget {
    /// A file's data, by inode number.
    File(u64),
    /// A directory's entries.
    Directory(PathBuf),
}

/// The error returned by a failing device.
fn eio() -> Error {
    Error::from_raw_os_error(5)
}

impl FileSystem for Mounted {
    type File = SyncTarget;

    fn may_be_whole(&self) -> bool {
        !self.device.lock().syncfs_disabled
    }

    async fn sync_whole(&self) -> Result<()> {
        self.process.park_if_dead().await;
        let (barrier, fails, files) = {
            let mut state = self.device.lock();
            (
                state.barrier(),
                state.draw_failure("sync"),
                state.unsynced_files(),
            )
        };
        for (inode, len) in &files {
            let (inode, len) = (*inode, *len);
            self.record(EventKind::DiskSyncBegun { inode, len });
        }
        self.perform("syncfs", Cost::Device, |state| {
            if fails {
                self.note_lost_sync();
                state.fail_one_sync(barrier);
                return Err(eio());
            }
            for (inode, _) in files {
                let len = state.sync(inode, barrier);
                self.record(EventKind::DiskSync { inode, len });
            }
            state.sync_all_dirs(barrier);
            Ok(())
        })
        .await
    }

    async fn sync(&self, target: &SyncTarget) -> Result<()> {
        self.process.park_if_dead().await;
        let inode = match target {
            SyncTarget::File(inode) => *inode,
            SyncTarget::Directory(path) => {
                let barrier = self.device.lock().barrier();
                let names = self.perform("sync_dir", Cost::Device, |state| {
                    self.record_name("sync_dir", path);
                    state.sync_dir(path, barrier)
                });
                return names.await;
            }
        };
        let (barrier, len, fails) = {
            let mut state = self.device.lock();
            (
                state.barrier(),
                state.len(inode),
                state.draw_failure("sync"),
            )
        };
        self.record(EventKind::DiskSyncBegun { inode, len });
        self.perform("sync_data", Cost::Device, |state| {
            if state.unreported_errors.remove(&inode) {
                // The file lost data in a failed `syncfs`, whose error did not identify the file.
                return Err(eio());
            }
            if fails {
                self.note_lost_sync();
                state.fail_sync(inode, barrier);
                return Err(eio());
            }
            let len = state.sync(inode, barrier);
            self.record(EventKind::DiskSync { inode, len });
            Ok(())
        })
        .await
    }
}
