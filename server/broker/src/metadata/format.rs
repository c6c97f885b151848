//! Writes the files that `kafka-storage.sh format --standalone` puts in an empty metadata
//! directory, except for the `meta.properties` that [`crate::storage`] writes.

use std::{
    io,
    path::{Path, PathBuf},
    slice,
};

use bytes::Bytes;
use ottla_core::{metadata::features::Levels, quorum::ReplicaKey};
use ottla_io::{Disk, Io};
use ottla_wire::{
    Str, Uuid,
    metadata::{FeatureLevelRecord, MetadataRecord, UserScramCredentialRecord},
    raft::VotersRecord,
};

use super::MetadataSettings;
use crate::quorum::{
    DecodeBatchError, LogRecord, METADATA_PARTITION_DIR, SnapshotContents, SnapshotError,
    SnapshotId, Voter, decode_batches, quorum_records, voter_entry, write_snapshot,
};

/// The name of the file that holds a new cluster's first records.
pub const BOOTSTRAP: &str = "bootstrap.checkpoint";

/// A new cluster's first records: one FeatureLevelRecord for each enabled feature.
#[must_use]
pub fn bootstrap_records(levels: &Levels) -> Vec<MetadataRecord> {
    let record = |(name, feature_level)| {
        FeatureLevelRecord {
            name: Str::from_static(name),
            feature_level,
            ..Default::default()
        }
        .into()
    };
    let enabled = levels.iter().filter(|(_, level)| *level > 0);
    enabled.map(record).collect()
}

/// The initial state that formatting writes for a new cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BootstrapSettings {
    /// The initial voter set.
    pub voters: InitialVoters,
    /// The initial feature levels.
    pub levels: Levels,
    /// The initial SCRAM credentials.
    pub credentials: Vec<UserScramCredentialRecord>,
}

/// The initial voter set of a dynamic quorum (KIP-853).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum InitialVoters {
    /// This node, if it is configured to form a cluster by itself. Otherwise it learns the voters
    /// from the leader.
    #[default]
    Configured,
    /// This node is the only voter (`--standalone`).
    Standalone,
    /// These voters (`--initial-controllers`). Each must be formatted with the same list. With
    /// none, the node joins a quorum (`--no-initial-controllers`).
    Named(Vec<Voter>),
}

impl InitialVoters {
    /// The VotersRecord for the log's first snapshot; `None` if that snapshot has no voters.
    pub(super) fn record(
        &self,
        settings: &MetadataSettings,
        directory_id: Uuid,
    ) -> Option<VotersRecord> {
        let (id, endpoint) = (settings.node_id, &settings.controller);
        let me = ReplicaKey { id, directory_id };
        let voters = match self {
            _ if settings.is_static_quorum => return None,
            Self::Configured if !settings.begins_alone => return None,
            Self::Named(voters) if voters.is_empty() => return None,
            Self::Configured | Self::Standalone => vec![voter_entry(me, slice::from_ref(endpoint))],
            Self::Named(voters) => {
                let voter =
                    |voter: &Voter| voter_entry(voter.key, slice::from_ref(&voter.endpoint));
                voters.iter().map(voter).collect()
            }
        };
        Some(VotersRecord {
            voters,
            ..Default::default()
        })
    }
}

/// The inputs for formatting a metadata directory.
#[derive(Clone, Debug)]
pub struct FormatSettings {
    /// `metadata.log.dir`.
    pub directory: PathBuf,
    /// The initial voter set of a dynamic quorum; `None` to write no voters.
    pub voters: Option<VotersRecord>,
    /// The initial feature levels.
    pub levels: Levels,
    /// The initial SCRAM credentials.
    pub credentials: Vec<UserScramCredentialRecord>,
}

/// The snapshot that formatting writes.
pub(super) fn first_snapshot(directory: &Path) -> PathBuf {
    let dir = directory.join(METADATA_PARTITION_DIR);
    dir.join(SnapshotId::EMPTY.file_name())
}

/// The records of a snapshot, without its control records.
pub(super) fn metadata_records(snapshot: Bytes) -> Result<Vec<MetadataRecord>, DecodeBatchError> {
    let mut records = Vec::new();
    decode_batches(snapshot, |_, record| {
        if let LogRecord::Metadata(record) = record {
            records.push(record);
        }
        Ok::<_, DecodeBatchError>(())
    })?;
    Ok(records)
}

/// Whether Kafka 4.4 has formatted the directory. A snapshot that cannot be decoded counts too, so
/// that it is reported and not replaced.
async fn has_bootstrap_snapshot<D: Disk>(disk: &D, path: &Path) -> io::Result<bool> {
    match disk.read(path).await {
        Ok(bytes) => Ok(!metadata_records(bytes).is_ok_and(|it| it.is_empty())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Formats a metadata directory unless it has bootstrap records or a log. Returns whether it did.
/// Every release of Kafka reads the bootstrap file, so the records go there.
pub async fn format_if_needed<I: Io>(
    io: &I,
    settings: &FormatSettings,
) -> Result<bool, SnapshotError> {
    let disk = io.disk();
    let dir = settings.directory.join(METADATA_PARTITION_DIR);
    let bootstrap = settings.directory.join(BOOTSTRAP);
    let fail = |path: &Path| {
        let path = path.to_owned();
        move |source: io::Error| SnapshotError::Io { path, source }
    };
    let path = first_snapshot(&settings.directory);
    if exists(disk, &bootstrap).await.map_err(fail(&bootstrap))?
        || has_log(disk, &dir).await.map_err(fail(&dir))?
        || has_bootstrap_snapshot(disk, &path)
            .await
            .map_err(fail(&path))?
    {
        return Ok(false);
    }
    disk.create_dir_all(&dir).await.map_err(fail(&dir))?;
    disk.sync_dir(&settings.directory)
        .await
        .map_err(fail(&settings.directory))?;
    let now = io.now().wall.0;
    if let Some(voters) = &settings.voters {
        let contents = SnapshotContents {
            last_contained_timestamp: now,
            quorum: quorum_records(Some(voters)),
            records: Vec::new(),
            metadata_version: settings.levels.metadata_version(),
        };
        write_snapshot(disk, &path, &contents, 0, now).await?;
    }
    let users = settings.credentials.iter().cloned();
    let mut records = bootstrap_records(&settings.levels);
    records.extend(users.map(MetadataRecord::from));
    // Write the bootstrap file last, so that an interrupted format is repeated.
    let contents = SnapshotContents {
        last_contained_timestamp: 0,
        quorum: Vec::new(),
        records,
        metadata_version: settings.levels.metadata_version(),
    };
    write_snapshot(disk, &bootstrap, &contents, 0, now).await?;
    Ok(true)
}

async fn exists<D: Disk>(disk: &D, path: &Path) -> io::Result<bool> {
    match disk.metadata(path).await {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether the partition directory has a non-empty segment.
async fn has_log<D: Disk>(disk: &D, dir: &Path) -> io::Result<bool> {
    match disk.list(dir).await {
        Ok(entries) => Ok(entries
            .iter()
            .any(|e| e.name.ends_with(".log") && e.len > 0)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
