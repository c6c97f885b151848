//! Reads and writes the [`Fingerprints`] of a partition's producer snapshots.

use std::{io, path::Path};

use bytes::Bytes;
use ottla_core::log::{
    Listed,
    fingerprints::{FINGERPRINTS_BYTES_MAX, FINGERPRINTS_FILE, Fingerprint, Fingerprints},
};
use ottla_io::{Disk, File, Io, OpenMode};

use super::{directory::remove_if_exists, effect_executor::LogLocation};

/// Creates the empty file of a new log. The caller syncs the directory.
pub(super) async fn create<I: Io>(location: &LogLocation<I>) -> io::Result<()> {
    if !location.is_metadata {
        let path = location.dir.join(FINGERPRINTS_FILE);
        location.io.disk().open(&path, OpenMode::Create).await?;
    }
    Ok(())
}

async fn read<I: Io>(location: &LogLocation<I>, files: &[Listed]) -> io::Result<Option<Bytes>> {
    match files.iter().find(|it| it.name == FINGERPRINTS_FILE) {
        None => Ok(None),
        Some(Listed { len: 0, .. }) => Ok(Some(Bytes::new())),
        Some(_) => {
            let path = location.dir.join(FINGERPRINTS_FILE);
            let file = location.io.disk().open(&path, OpenMode::Read).await?;
            file.read_at(0, FINGERPRINTS_BYTES_MAX).await.map(Some)
        }
    }
}

/// The fingerprints that recovery checks, for a directory with these files.
pub(super) async fn load<I: Io>(
    location: &LogLocation<I>,
    files: &[Listed],
) -> io::Result<Fingerprints> {
    let known = read(location, files)
        .await?
        .and_then(|it| Fingerprints::parse(&it));
    Ok(known.unwrap_or_default().rebuildable(files))
}

/// Copies the file of a paused log with these files into `dir`, which the caller syncs.
pub(super) async fn copy<I: Io>(
    from: &LogLocation<I>,
    files: &[Listed],
    dir: &Path,
) -> io::Result<()> {
    let Some(contents) = read(from, files).await? else {
        return Ok(());
    };
    let path = dir.join(FINGERPRINTS_FILE);
    // An attempt that timed out may still write to its file.
    remove_if_exists(&from.io, &path).await?;
    let file = from.io.disk().open(&path, OpenMode::Create).await?;
    if !contents.is_empty() {
        file.write_at(0, vec![contents]).await?;
        file.sync_data().await?;
    }
    Ok(())
}

/// Records the snapshot that is about to be written, if it needs a fingerprint.
pub(super) async fn record<I: Io>(location: &LogLocation<I>, offset: i64, pieces: &[Bytes]) {
    if let Some(new) = Fingerprint::of(offset, &pieces.concat()) {
        add(location, new).await;
    }
}

/// Adds a fingerprint. Its absence costs a scan, so an error only warns: recovery must work on a
/// full disk.
pub(super) async fn add<I: Io>(location: &LogLocation<I>, new: Fingerprint) {
    let path = location.dir.join(FINGERPRINTS_FILE);
    let written = async {
        let _slot = location.slot().await;
        let file = location.io.disk().open(&path, OpenMode::Create).await?;
        let known = Fingerprints::parse(&file.read_at(0, FINGERPRINTS_BYTES_MAX).await?);
        if known.is_none() {
            file.truncate(0).await?;
        }
        file.write_at(0, vec![known.unwrap_or_default().format_with(new)])
            .await?;
        file.sync_data().await
    };
    if let Err(error) = written.await {
        tracing::warn!(path = %path.display(), %error, "failed to record the checksum of a producer snapshot");
    }
}
