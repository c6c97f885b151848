//! Removes the directories that were renamed for deletion.
//!
//! A checkpoint entry without a directory looks like a lost replica, and would keep a later topic
//! of the same name offline. So while a checkpoint may still list the partition, only the files
//! are removed. That frees a full disk, and the directory's name records the deletion.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Weak,
    time::Duration,
};

use futures_util::FutureExt;
use ottla_core::partition::TopicPartition;
use ottla_io::{Disk, Io};

use super::{Shared, files::RemovalLock, partition_dirs::owner_of_deleted};

/// The interval between checks of whether an emptied directory can be removed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl<I: Io> Shared<I> {
    /// Removes a renamed directory after `delay`, in the background because it may be large.
    pub(super) fn remove_after(&self, delay: Duration, dir: PathBuf) {
        let (io, removal_lock) = (self.io.clone(), self.files.removal_lock());
        let storage = Weak::clone(&self.me);
        let owner = dir
            .file_name()
            .and_then(|it| owner_of_deleted(it.to_str()?));
        let is_needed = move || {
            let storage = storage.upgrade()?;
            Some(
                owner
                    .as_ref()
                    .is_some_and(|it| storage.would_be_missing(it)),
            )
        };
        let task = async move {
            io.sleep(delay).await;
            let mut is_empty = false;
            while let Some(is_needed) = is_needed() {
                if !is_needed {
                    return remove(&io, &removal_lock, &dir).await;
                }
                // `remove` reports an error that persists.
                is_empty = is_empty || remove_files(&io, &removal_lock, &dir).await.is_ok();
                io.sleep(CHECK_INTERVAL).await;
            }
        };
        self.io.spawn_detached("delete-partition", task.boxed());
    }

    /// Whether a restart could find a checkpoint entry for `name`, but no replica.
    fn would_be_missing(&self, name: &TopicPartition) -> bool {
        let is_listed =
            self.missing.has(name) || self.directories.iter().any(|it| it.stale().contains(name));
        is_listed && !self.partitions().contains_key(name)
    }
}

async fn remove_files<I: Io>(io: &I, removal_lock: &RemovalLock, dir: &Path) -> io::Result<()> {
    let _guard = removal_lock.lock().await;
    for entry in io.disk().list(dir).await? {
        if !entry.is_dir {
            let path = dir.join(entry.name);
            io.disk().remove_file_gradually(&path).await?;
        }
    }
    Ok(())
}

/// Removes a renamed directory under the removal lock. The next start removes any remains.
pub(super) async fn remove<I: Io>(io: &I, removal_lock: &RemovalLock, dir: &Path) {
    let _guard = removal_lock.lock().await;
    match io.disk().remove_dir_all(dir).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(dir = %dir.display(), %error, "failed to remove the directory of a deleted partition");
        }
        _ => {}
    }
}
