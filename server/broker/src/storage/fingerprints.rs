//! Reads and writes the [`Fingerprints`] of a partition's producer snapshots.

use std::io;

use bytes::Bytes;
use ottla_core::log::{
    Listed,
    fingerprints::{FINGERPRINTS_BYTES_MAX, FINGERPRINTS_FILE, Fingerprint, Fingerprints},
};
use ottla_io::{Disk, File, Io, OpenMode};

use super::effect_executor::LogLocation;

/// The fingerprints that recovery checks, for a directory with these files.
pub(super) async fn load<I: Io>(
    location: &LogLocation<I>,
    files: &[Listed],
) -> io::Result<Fingerprints> {
    if files.iter().all(|it| it.name != FINGERPRINTS_FILE) {
        return Ok(Fingerprints::default());
    }
    let path = location.dir.join(FINGERPRINTS_FILE);
    let file = location.io.disk().open(&path, OpenMode::Read).await?;
    let known = Fingerprints::parse(&file.read_at(0, FINGERPRINTS_BYTES_MAX).await?);
    Ok(known.unwrap_or_default().rebuildable(files))
}

/// Records the snapshot that is about to be written. It is valid without that, so an error only
/// warns: recovery must work on a full disk.
pub(super) async fn record<I: Io>(location: &LogLocation<I>, offset: i64, pieces: &[Bytes]) {
    let Some(new) = Fingerprint::of(offset, &pieces.concat()) else {
        return;
    };
    let path = location.dir.join(FINGERPRINTS_FILE);
    let written = async {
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
