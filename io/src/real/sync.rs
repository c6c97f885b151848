//! Connects the sync scheduler ([`crate::syncs`]) to `fsync`, `fdatasync` and `syncfs`.

use std::{
    fs::File as StdFile,
    io::{Error, Result},
    sync::Arc,
};

use futures_util::FutureExt;
use rustix::fs::{fstatfs, syncfs};
use tokio::runtime::Handle;

use crate::syncs::{FileSystem, PendingSync, Syncs};

/// Minimum number of pending syncs that triggers a `syncfs`.
const SYNCFS_THRESHOLD: usize = 8;

/// File systems whose `syncfs` waits for the device and reports errors: ext4, XFS, btrfs and F2FS.
const SYNCFS_FILE_SYSTEMS: [i64; 4] = [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010];

/// A file or directory to sync.
#[derive(Debug)]
pub(super) struct SyncTarget {
    file: Arc<StdFile>,
    /// Whether to use `fsync` instead of `fdatasync`. Directory entries are metadata.
    with_metadata: bool,
}

/// A mounted file system. `syncfs` reports the write errors since its descriptor was opened, so one
/// descriptor is opened before any file is written and used for every call.
#[derive(Debug)]
pub(super) struct Mount {
    /// `None` if `syncfs` is unavailable or unreliable on this file system.
    dir: Option<StdFile>,
}

/// These calls block, so they must run on a blocking thread.
impl FileSystem for Mount {
    type File = SyncTarget;

    fn may_be_whole(&self) -> bool {
        self.dir.is_some()
    }

    async fn sync_whole(&self) -> Result<()> {
        match &self.dir {
            Some(dir) => Ok(syncfs(dir)?),
            None => Err(std::io::ErrorKind::Unsupported.into()),
        }
    }

    async fn sync(&self, target: &SyncTarget) -> Result<()> {
        match target.with_metadata {
            true => target.file.sync_all(),
            false => target.file.sync_data(),
        }
    }
}

/// Runs the syncs of one file system on blocking threads.
#[derive(Debug)]
pub(super) struct RealSyncs {
    runtime: Handle,
    syncs: Arc<Syncs<Mount>>,
}

impl RealSyncs {
    /// Creates the scheduler for the file system that contains `dir`. Files are synced individually
    /// if `dir` is `None` or `syncfs` is unreliable there.
    pub(super) fn new(runtime: Handle, dir: Option<StdFile>) -> Self {
        let supports_syncfs = |dir: &StdFile| {
            fstatfs(dir).is_ok_and(|system| SYNCFS_FILE_SYSTEMS.contains(&system.f_type))
                && syncfs_reports_errors(rustix::system::uname().release())
        };
        let dir = dir.filter(supports_syncfs);
        Self {
            runtime,
            syncs: Arc::new(Syncs::new(Mount { dir }, SYNCFS_THRESHOLD)),
        }
    }

    /// Makes a file's data durable, and also all of its metadata if `with_metadata` is set.
    pub(super) async fn sync(&self, file: Arc<StdFile>, with_metadata: bool) -> Result<()> {
        let PendingSync { answer, begins } = self.syncs.submit(SyncTarget {
            file,
            with_metadata,
        });
        if begins {
            let syncs = Arc::clone(&self.syncs);
            // The future blocks this thread instead of suspending, so one poll completes it.
            let work = move || syncs.work().now_or_never();
            drop(self.runtime.spawn_blocking(work));
        }
        answer
            .await
            .unwrap_or_else(|error| Err(Error::other(error)))
    }
}

/// Whether `syncfs` reports write errors on this kernel, as it does since Linux 5.8.
fn syncfs_reports_errors(release: &std::ffi::CStr) -> bool {
    let release = release.to_string_lossy();
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map_while(|number| number.parse::<u32>().ok());
    (numbers.next(), numbers.next()) >= (Some(5), Some(8))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncfs_is_trusted_only_from_linux_5_8() {
        for (release, expected) in [
            (c"6.18.44-fc", true),
            (c"5.8.0", true),
            (c"5.10.0-23-amd64", true),
            (c"5.4.0-150-generic", false),
            (c"4.19.0", false),
            (c"", false),
        ] {
            assert_eq!(syncfs_reports_errors(release), expected, "{release:?}");
        }
    }
}
