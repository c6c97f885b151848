//! The file `ottla-device`: the [names](Disk::device) of the device on which the node last started.
//! A node on another device may run on a snapshot, so it marks itself as restored.

use std::{
    io::{self, ErrorKind},
    path::PathBuf,
};

use ottla_core::quorum::device::{self, DEVICE_FILE};
use ottla_io::{Disk, Io};

use crate::{format::mark_restored, settings::BrokerSettings, storage::OpenError};

/// Marks the node if its device has changed. Must precede the opening of the log directories.
pub(crate) async fn check<I: Io>(io: &I, settings: &BrokerSettings) -> Result<(), OpenError> {
    let path = settings.metadata.metadata_log_dir.clone();
    match mark_if_changed(io, settings).await {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(OpenError::InUse { path }),
        // A new node has neither this file nor a metadata log.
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
    let stored = io.disk().read(&path).await?;
    if let Some(change) = device::change(&String::from_utf8_lossy(&stored), &present) {
        mark_restored(io, settings, true).await?;
        tracing::warn!(
            attribute = ?change.attribute,
            before = ?change.before,
            now = ?change.now,
            "the metadata log is on another device than at the last start, so this node counts as restored from a snapshot"
        );
    }
    Ok(())
}

/// Stores the present device. The caller holds the directory's lock. A failure does not stop the
/// node, which must start on a full disk to free space.
pub(crate) async fn write<I: Io>(io: &I, settings: &BrokerSettings) {
    if let Some((path, present)) = present(io, settings).await
        && !io.disk().read(&path).await.is_ok_and(|it| it == present)
        && let Err(error) = io.disk().replace(&path, present.into()).await
    {
        tracing::warn!(%error, "cannot record the device of the metadata log");
    }
}

/// The file's path and what it should hold, if the device has names.
async fn present<I: Io>(io: &I, settings: &BrokerSettings) -> Option<(PathBuf, String)> {
    let root = &settings.metadata.metadata_log_dir;
    let names = io.disk().device(root).await.ok()?;
    (!names.is_empty()).then(|| (root.join(DEVICE_FILE), names))
}
