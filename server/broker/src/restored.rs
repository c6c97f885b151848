//! Marks a stopped node as restored or current (ADR 0030). The file `ottla-device` holds the
//! [names](Disk::device) of the device on which it last started; on another, it marks itself.

use std::{
    io::{self, ErrorKind},
    path::PathBuf,
};

use ottla_core::quorum::device::{self, DEVICE_FILE};
use ottla_io::{Disk, Io};

use crate::{
    quorum::{CommitPoint, METADATA_PARTITION_DIR, QUORUM_STATE, QuorumState},
    settings::BrokerSettings,
    storage::{self, OpenError},
};

/// Records whether a stopped node's logs may lack records that the node has acknowledged.
///
/// # Errors
/// `NotFound` if the node has no metadata log, and `WouldBlock` if it is running.
#[doc(hidden)]
pub async fn mark_restored<I: Io>(
    io: &I,
    settings: &BrokerSettings,
    is_restored: bool,
) -> io::Result<()> {
    // A clone that is marked as current still may not use the original's tiered storage.
    mark_if_changed(io, settings).await?;
    mark(io, settings, is_restored).await
}

async fn mark<I: Io>(io: &I, settings: &BrokerSettings, is_restored: bool) -> io::Result<()> {
    let (disk, root) = (io.disk(), &settings.metadata.metadata_log_dir);
    let dir = root.join(METADATA_PARTITION_DIR);
    disk.metadata(&dir).await?;
    let _lock = disk.lock(&root.join(storage::LOCK)).await?;
    let path = dir.join(QUORUM_STATE);
    let mut point = CommitPoint::default();
    if is_restored {
        point = CommitPoint::read(disk, &dir).await;
        point.is_copy = true;
        // Tiered storage recognises a copied cluster by the identity of these files.
        let identity = root.join(ottla_core::log::remote::changes::IDENTITY_FILE);
        storage::remove_if_exists(io, &identity).await?;
        let bootstrap = root.join(crate::metadata::BOOTSTRAP);
        if let Ok(contents) = disk.read(&bootstrap).await {
            disk.replace(&bootstrap, contents).await?;
        }
        // One directory without its marker makes the broker's restart unclean.
        storage::remove_if_exists(io, &root.join(storage::CLEAN_SHUTDOWN)).await?;
        disk.sync_dir(root).await?;
    } else if let Some(state) = QuorumState::read(disk, &path).await? {
        state.with_complete_log().write(disk, &path).await?;
    }
    point.write(disk, &dir).await?;
    // This comes last, so that a node that crashes while it marks itself does so again.
    record_device(io, settings).await
}

/// Marks the node if its device has changed. Must precede the opening of the log directories.
pub(crate) async fn check_device<I: Io>(
    io: &I,
    settings: &BrokerSettings,
) -> Result<(), OpenError> {
    let path = settings.metadata.metadata_log_dir.clone();
    match mark_if_changed(io, settings).await {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(OpenError::InUse { path }),
        // Without a metadata log there is nothing to mark.
        Err(source) if source.kind() != ErrorKind::NotFound => {
            Err(OpenError::Unwritable { path, source })
        }
        _ => Ok(()),
    }
}

async fn mark_if_changed<I: Io>(io: &I, settings: &BrokerSettings) -> io::Result<()> {
    let Some((path, present)) = present(io, settings).await else {
        return Ok(());
    };
    let stored = match io.disk().read(&path).await {
        Ok(stored) => Some(String::from_utf8_lossy(&stored).into_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            return Err(io::Error::new(
                error.kind(),
                format!("{DEVICE_FILE}: {error}"),
            ));
        }
    };
    let log = path.with_file_name(METADATA_PARTITION_DIR);
    let has_commit_point = stored.is_none() && CommitPoint::exists(io.disk(), &log).await?;
    if device::has_changed(stored.as_deref(), &present, has_commit_point) {
        mark(io, settings, true).await?;
        tracing::warn!(
            before = ?stored.unwrap_or_else(|| format!("{DEVICE_FILE} is missing")),
            now = ?present,
            "the metadata log is on another device than at the last start, so this node counts as restored from a snapshot"
        );
    }
    Ok(())
}

/// Stores the present device. The caller holds the directory's lock.
pub(crate) async fn record_device<I: Io>(io: &I, settings: &BrokerSettings) -> io::Result<()> {
    if let Some((path, present)) = present(io, settings).await
        && !io.disk().read(&path).await.is_ok_and(|it| it == present)
    {
        io.disk().replace(&path, present.into()).await?;
    }
    Ok(())
}

/// The file's path and what it should hold, if the platform names devices.
async fn present<I: Io>(io: &I, settings: &BrokerSettings) -> Option<(PathBuf, String)> {
    let root = &settings.metadata.metadata_log_dir;
    let names = io.disk().device(root).await;
    let names = names.unwrap_or_else(|_| device::UNKNOWN.to_owned());
    (!names.is_empty()).then(|| (root.join(DEVICE_FILE), names))
}
