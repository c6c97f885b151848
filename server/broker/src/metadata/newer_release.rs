//! Rejects the directory of a newer Kafka before this node changes anything in it.

use std::{collections::BTreeMap, path::Path};

use ottla_core::metadata::{MetadataDelta, MetadataImage, ReplayError};
use ottla_io::{Disk, Io};
use ottla_wire::metadata::MetadataRecord;

use super::{BOOTSTRAP, LoadError};
use crate::quorum::{
    DecodeBatchError, LogRecord, METADATA_PARTITION_DIR, SnapshotId, decode_batches,
};

/// A larger file is not read into memory. The replay of the log checks its levels.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// Whether Kafka may have run on the metadata directory `dir` since Ottla last did. Both replace
/// `quorum-state` at an election, and Ottla then replaces a file of its own.
async fn may_be_from_kafka<D: Disk>(disk: &D, dir: &Path) -> bool {
    let born = async |name| disk.identity(&dir.join(name)).await.ok().map(|it| it >> 64);
    let own = born("ottla-clock").await.max(born("ottla-committed").await);
    own.is_none() || born("quorum-state").await > own
}

/// Checks the last level of each feature in a metadata directory of Kafka. Any other fault is left
/// to the regular start.
pub(crate) async fn check_levels<I: Io>(io: &I, directory: &Path) -> Result<(), LoadError> {
    let dir = directory.join(METADATA_PARTITION_DIR);
    if !may_be_from_kafka(io.disk(), &dir).await {
        return Ok(());
    }
    let mut entries = io.disk().list(&dir).await.unwrap_or_default();
    if entries.is_empty() {
        return Ok(());
    }
    entries.retain(|it| it.len <= FILE_BYTES_MAX);
    entries.sort_by(|one, other| one.name.cmp(&other.name));
    let snapshot = entries
        .iter()
        .rfind(|it| SnapshotId::parse(&it.name).is_some());
    let segments = entries.iter().filter(|it| it.name.ends_with(".log"));
    let files = snapshot
        .into_iter()
        .chain(segments)
        .map(|it| dir.join(&it.name));
    let files = Vec::from_iter([directory.join(BOOTSTRAP)].into_iter().chain(files));
    let mut levels = BTreeMap::new();
    for path in files {
        let bytes = io.disk().read(&path).await.unwrap_or_default();
        // A newer record type ends the decoding. The level that allows it comes before it.
        let _ = decode_batches(bytes, |offset, record| {
            if let LogRecord::Metadata(MetadataRecord::FeatureLevel(record)) = record {
                levels.insert(record.name.to_string(), (path.clone(), offset, record));
            }
            Ok::<_, DecodeBatchError>(())
        });
    }
    for (path, offset, record) in levels.into_values() {
        let replayed = MetadataImage::new().replay(&record.into(), &mut MetadataDelta::default());
        if let Err(error @ ReplayError::UnsupportedFeature { .. }) = replayed {
            return Err(LoadError::Replay {
                path,
                offset,
                error,
            });
        }
    }
    Ok(())
}
