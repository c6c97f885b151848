//! Keeps programs that do not replay the journal out of a log directory that has one.
//!
//! The guard has two parts. Kafka rejects the subdirectory [`GUARD_DIR`]. Earlier Ottla releases
//! ignore that, but they reject a `meta.properties` with [`JOURNAL_GUARD_LINE`].

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use ottla_core::{
    journal::{GUARD_DIR, guard::without_line},
    log::checkpoint::JOURNAL_GUARD_LINE,
};
use ottla_io::{Disk, File, OpenMode};

use crate::storage::directory::META_PROPERTIES;

/// Durably creates the guard. Returns the length of `meta.properties` without its line.
pub(super) async fn create(disk: &impl Disk, log_dir: &Path) -> io::Result<u64> {
    disk.create_dir_all(&log_dir.join(GUARD_DIR)).await?;
    let path = log_dir.join(META_PROPERTIES);
    let mut plain = without_line(&disk.read(&path).await?);
    if !plain.ends_with(b"\n") {
        plain.push(b'\n');
    }
    let guarded = [&plain, JOURNAL_GUARD_LINE.as_bytes(), b"\n"].concat();
    disk.replace(&path, guarded.into()).await?;
    Ok(plain.len() as u64)
}

/// Removes the guard. `created` is the open `meta.properties` with the result of [`create`], which
/// saves reading and syncing it: a line that a power loss brings back does no harm.
pub(super) async fn remove<D: Disk>(
    disk: &D,
    log_dir: &Path,
    created: Option<(D::File, u64)>,
) -> io::Result<()> {
    match created {
        Some((file, len)) if file.len().await? == len + JOURNAL_GUARD_LINE.len() as u64 + 1 => {
            file.truncate(len).await?;
        }
        _ => remove_line(disk, &log_dir.join(META_PROPERTIES)).await?,
    }
    match disk.remove_dir_all(&log_dir.join(GUARD_DIR)).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

async fn remove_line(disk: &impl Disk, path: &Path) -> io::Result<()> {
    let guarded = disk.read(path).await?;
    let plain = without_line(&guarded);
    if !guarded.starts_with(&plain) {
        return disk.replace(path, plain.into()).await;
    }
    // This works on a full disk.
    let file = disk.open(path, OpenMode::ReadWrite).await?;
    file.truncate(plain.len() as u64).await?;
    file.sync_data().await
}
