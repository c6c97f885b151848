//! Syncs of a simulated disk: of one file, of a folder's names, or of all there is.

use std::{
    io::{Error, Result},
    path::PathBuf,
};

use ottla_io::syncs::FileSystem;

use super::{Cost, Mounted};
use crate::event::What;

/// What is made durable.
#[derive(Clone, Debug)]
pub enum Synced {
    /// A file's bytes.
    File(u64),
    /// A folder's names.
    Names(PathBuf),
}

/// As a failing device gives it.
fn eio() -> Error {
    Error::from_raw_os_error(5)
}

impl FileSystem for Mounted {
    type File = Synced;

    fn may_be_whole(&self) -> bool {
        !self.device.lock().syncs_alone
    }

    async fn sync_whole(&self) -> Result<()> {
        self.process.only_alive().await;
        let (mark, fails, files) = {
            let mut state = self.device.lock();
            (
                state.mark(),
                state.draw_failure("sync"),
                state.unsynced_files(),
            )
        };
        for (inode, len) in &files {
            let (inode, len) = (*inode, *len);
            self.record(What::DiskSyncBegun { inode, len });
        }
        self.perform("syncfs", Cost::Device, |state| {
            if fails {
                self.note_lost_sync();
                state.fail_one_sync(mark);
                return Err(eio());
            }
            for (inode, _) in files {
                let len = state.sync(inode, mark);
                self.record(What::DiskSync { inode, len });
            }
            state.sync_names(mark);
            Ok(())
        })
        .await
    }

    async fn sync(&self, synced: &Synced) -> Result<()> {
        self.process.only_alive().await;
        let inode = match synced {
            Synced::File(inode) => *inode,
            Synced::Names(path) => {
                let mark = self.device.lock().mark();
                let names = self.perform("sync_dir", Cost::Device, |state| {
                    self.record_name("sync_dir", path);
                    state.sync_dir(path, mark)
                });
                return names.await;
            }
        };
        let (mark, len, fails) = {
            let mut state = self.device.lock();
            (state.mark(), state.len(inode), state.draw_failure("sync"))
        };
        self.record(What::DiskSyncBegun { inode, len });
        self.perform("sync_data", Cost::Device, |state| {
            if state.untold.remove(&inode) {
                // It was lost in a sync of the whole, which did not say whose it was.
                return Err(eio());
            }
            if fails {
                self.note_lost_sync();
                state.fail_sync(inode, mark);
                return Err(eio());
            }
            let len = state.sync(inode, mark);
            self.record(What::DiskSync { inode, len });
            Ok(())
        })
        .await
    }
}
