//! Loads a metadata directory: the latest snapshot, then the log after it.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use ottla_core::{
    controller::{Controller, Input},
    metadata::ReplayError,
    time::Now,
};
use ottla_io::{Disk, Io};
use ottla_wire::{
    metadata::MetadataRecord,
    raft::VotersRecord,
    records::{ControlRecord, batches},
};

use super::{
    credentials::LoggedCredentials,
    format::{BOOTSTRAP, first_snapshot, metadata_records},
};
use crate::{
    quorum::{
        DecodeBatchError, LogRecord, PART_SUFFIX, SnapshotId, decode_batches, list_snapshots,
        voters_records,
    },
    storage::{Isolation, PartitionHandle, ReadError},
};

/// The size of one read from the log.
const READ_BYTES: usize = 4 << 20;

/// Why a metadata directory cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A file cannot be read.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory that was being read.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The log exists but is offline. The cause was logged when opening it failed.
    #[error(
        "{0}: the metadata log cannot be opened. If it is damaged, replace that directory with a copy from another node"
    )]
    Offline(PathBuf),
    /// A snapshot or the log cannot be decoded.
    #[error("{path}: {error}")]
    Damaged {
        /// The snapshot file or the partition directory.
        path: PathBuf,
        /// The decoding error.
        error: DecodeBatchError,
    },
    /// A record refers to something that is not in the image.
    #[error("{path}: the record at offset {offset}: {error}")]
    Replay {
        /// The snapshot file or the partition directory.
        path: PathBuf,
        /// The record's offset.
        offset: i64,
        /// The inconsistency that replay found.
        error: ReplayError,
    },
    /// A snapshot has no footer, so it is incomplete.
    #[error("{path} ends before its footer")]
    NoFooter {
        /// The snapshot file.
        path: PathBuf,
    },
    /// The log ends before the latest snapshot does. New records would get offsets that the
    /// snapshot covers, and would be lost.
    #[error("the log ends at {log_end}, the snapshot at {snapshot_end}")]
    Short {
        /// The log end offset.
        log_end: i64,
        /// The snapshot's end offset.
        snapshot_end: i64,
    },
    /// A read below the log end offset returned no records.
    #[error("the log returned no records at offset {offset}, below its end offset {log_end}")]
    Unreadable {
        /// The offset of the read.
        offset: i64,
        /// The log end offset.
        log_end: i64,
    },
    /// The log starts after the end of the latest snapshot.
    #[error("the log begins at {log_start}, the newest snapshot ends at {snapshot_end}")]
    Gap {
        /// The log start offset.
        log_start: i64,
        /// The snapshot's end offset.
        snapshot_end: i64,
    },
    /// The log cannot be read.
    #[error("the metadata log: {0}")]
    Log(#[from] ReadError),
}

/// A load error that does not have its path yet.
enum BatchFailure {
    Decode(DecodeBatchError),
    Replay { offset: i64, error: ReplayError },
}

impl From<DecodeBatchError> for BatchFailure {
    fn from(error: DecodeBatchError) -> Self {
        Self::Decode(error)
    }
}

impl BatchFailure {
    fn at(self, path: PathBuf) -> LoadError {
        match self {
            Self::Decode(error) => LoadError::Damaged { path, error },
            Self::Replay { offset, error } => LoadError::Replay {
                path,
                offset,
                error,
            },
        }
    }
}

/// The loaded state other than the image, which the controller holds.
#[derive(Clone, Debug, Default)]
pub(super) struct Loaded {
    /// The latest VotersRecord; `None` for a static quorum.
    pub voters: Option<VotersRecord>,
    /// Whether the voters were written to the log, and not only to the snapshot created by
    /// formatting.
    pub voters_in_log: bool,
    /// The highest epoch in the log and its snapshots.
    pub epoch: i32,
    /// The snapshot that was loaded.
    pub snapshot: Option<SnapshotId>,
    /// The largest record timestamp.
    pub timestamp: i64,
    /// The offset after the last record.
    pub next_offset: i64,
}

impl Loaded {
    fn control(&mut self, record: ControlRecord, in_log: bool) {
        if let ControlRecord::KRaftVoters(voters) = record {
            self.voters = Some(voters);
            self.voters_in_log |= in_log;
        }
    }
}

/// Replays batches into the controller. Returns whether they contained a snapshot footer.
fn replay_batches(
    controller: &mut Controller,
    loaded: &mut Loaded,
    bytes: Bytes,
    snapshot: Option<SnapshotId>,
    from: i64,
) -> Result<bool, BatchFailure> {
    let mut footer = false;
    let decoded = decode_batches(bytes, |offset, record| match record {
        _ if offset < from => Ok(()),
        LogRecord::Control(control) => {
            footer |= matches!(control, ControlRecord::SnapshotFooter(_));
            loaded.control(control, snapshot.is_none_or(|id| id > SnapshotId::EMPTY));
            Ok(())
        }
        // They are the log's first records, which the first active controller appends.
        LogRecord::Metadata(_) if snapshot == Some(SnapshotId::EMPTY) => Ok(()),
        LogRecord::Metadata(record) => {
            // All records of a snapshot are replayed at its last offset.
            let offset = snapshot.map_or(offset, |id| id.end_offset - 1);
            let input = Input::Replay { offset, record };
            let step = controller.step(Now::default(), input, &mut Vec::new());
            step.map_err(|error| BatchFailure::Replay { offset, error })
        }
    })?;
    if let Some(decoded) = decoded {
        loaded.epoch = loaded.epoch.max(decoded.epoch);
        loaded.timestamp = loaded.timestamp.max(decoded.timestamp);
        if snapshot.is_none() {
            loaded.next_offset = decoded.next_offset;
        }
    }
    Ok(footer)
}

/// Replays the latest valid snapshot in `dir`, if any, into a controller created by `new`. A
/// corrupt snapshot is skipped with a warning; an older one is retained for this case.
pub(super) async fn load_snapshot<I: Io>(
    io: &I,
    dir: PathBuf,
    new: impl Fn() -> Controller,
) -> Result<(Controller, Loaded), LoadError> {
    remove_partial_snapshots(io, &dir).await;
    let found = list_snapshots(io.disk(), &dir).await;
    let found = found.map_err(|source| LoadError::Io {
        path: dir.clone(),
        source,
    })?;
    let mut newest_error = None;
    for &id in found.iter().rev() {
        let (mut controller, mut loaded) = (new(), Loaded::default());
        let path = dir.join(id.file_name());
        match replay_snapshot(io, path, id, &mut controller, &mut loaded).await {
            Ok(()) => return Ok((controller, loaded)),
            // An I/O error may be transient, so it does not mean that the snapshot is corrupt.
            Err(error @ LoadError::Io { .. }) => return Err(error),
            // Neither does a feature level of a newer release.
            Err(
                error @ LoadError::Replay {
                    error: ReplayError::UnsupportedFeature { .. },
                    ..
                },
            ) => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "skipping a corrupt metadata snapshot");
                newest_error.get_or_insert(error);
            }
        }
    }
    match newest_error {
        Some(error) => Err(error),
        None => Ok((new(), Loaded::default())),
    }
}

/// The VotersRecords in the log from `from` on. Uncommitted ones are included, because they are in
/// effect too. The same pass completes `credentials`.
pub(super) async fn log_voters<I: Io>(
    log: &PartitionHandle<I>,
    dir: &Path,
    from: i64,
    mut credentials: Option<&mut LoggedCredentials>,
) -> Result<Vec<(i64, VotersRecord)>, LoadError> {
    let offline = || LoadError::Offline(dir.to_owned());
    let offsets = log.offsets_if_open().ok_or_else(offline)?;
    let mut next = from.max(offsets.log_start);
    let mut voter_records = Vec::new();
    while next < offsets.log_end {
        let bytes = log.read_from(next, READ_BYTES, Isolation::LogEnd).await?;
        voter_records.extend(voters_records(&bytes));
        if let Some(credentials) = &mut credentials {
            let added = credentials.add(bytes.clone());
            added.map_err(|error| BatchFailure::Decode(error).at(dir.to_owned()))?;
        }
        let Some(last) = batches(bytes).map_while(Result::ok).last() else {
            break;
        };
        next = last.header().next_offset();
    }
    Ok(voter_records)
}

/// Deletes partially written snapshots.
async fn remove_partial_snapshots<I: Io>(io: &I, dir: &Path) {
    let Ok(entries) = io.disk().list(dir).await else {
        return;
    };
    for entry in entries {
        let part = entry.name.strip_suffix(PART_SUFFIX);
        if part.and_then(SnapshotId::parse).is_none() {
            continue;
        }
        let path = dir.join(&entry.name);
        if let Err(error) = io.disk().remove_file(&path).await {
            tracing::warn!(path = %path.display(), %error, "an unfinished snapshot cannot be removed");
        }
    }
}

async fn replay_snapshot<I: Io>(
    io: &I,
    path: PathBuf,
    id: SnapshotId,
    controller: &mut Controller,
    loaded: &mut Loaded,
) -> Result<(), LoadError> {
    let bytes = io.disk().read(&path).await;
    let bytes = bytes.map_err(|source| LoadError::Io {
        path: path.clone(),
        source,
    })?;
    replay_snapshot_bytes(path, (id, bytes), controller, loaded)
}

/// Replays a whole snapshot. `path` names it in errors.
pub(super) fn replay_snapshot_bytes(
    path: PathBuf,
    (id, bytes): (SnapshotId, Bytes),
    controller: &mut Controller,
    loaded: &mut Loaded,
) -> Result<(), LoadError> {
    let footer =
        replay_batches(controller, loaded, bytes, Some(id), 0).map_err(|s| s.at(path.clone()))?;
    if !footer {
        return Err(LoadError::NoFooter { path });
    }
    loaded.snapshot = Some(id);
    loaded.epoch = loaded.epoch.max(id.epoch);
    loaded.next_offset = id.end_offset;
    Ok(())
}

/// Replays the log from the end of the snapshot on.
pub(super) async fn load_log<I: Io>(
    log: &PartitionHandle<I>,
    dir: PathBuf,
    controller: &mut Controller,
    loaded: &mut Loaded,
) -> Result<(), LoadError> {
    // An offline log must not be treated as empty: all topics would appear deleted.
    let offsets = log
        .offsets_if_open()
        .ok_or_else(|| LoadError::Offline(dir.clone()))?;
    let (log_start, log_end) = (offsets.log_start, offsets.log_end);
    if log_start > loaded.next_offset {
        return Err(LoadError::Gap {
            log_start,
            snapshot_end: loaded.next_offset,
        });
    }
    if log_end < loaded.next_offset {
        return Err(LoadError::Short {
            log_end,
            snapshot_end: loaded.next_offset,
        });
    }
    while loaded.next_offset < log_end {
        let from = loaded.next_offset;
        let bytes = log.read_from(from, READ_BYTES, Isolation::LogEnd).await?;
        if bytes.is_empty() {
            return Err(LoadError::Unreadable {
                offset: from,
                log_end,
            });
        }
        replay_batches(controller, loaded, bytes, None, from)
            .map_err(|failure| failure.at(dir.clone()))?;
    }
    Ok(())
}

/// A new cluster's first records. Kafka 4.4 formats them into the snapshot at offset 0 (KIP-1170),
/// and earlier releases into the bootstrap file. Empty if neither has any.
pub(super) async fn load_bootstrap<I: Io>(
    io: &I,
    directory: &Path,
) -> Result<Vec<MetadataRecord>, LoadError> {
    let records = read_records(io, directory.join(BOOTSTRAP)).await?;
    if !records.is_empty() {
        return Ok(records);
    }
    match read_records(io, first_snapshot(directory)).await {
        // `load_snapshot` deals with a damaged snapshot.
        Err(LoadError::Damaged { .. }) => Ok(records),
        result => result,
    }
}

/// The metadata records of a snapshot file; empty if it does not exist.
async fn read_records<I: Io>(io: &I, path: PathBuf) -> Result<Vec<MetadataRecord>, LoadError> {
    let bytes = match io.disk().read(&path).await {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(source) => return Err(LoadError::Io { path, source }),
    };
    metadata_records(bytes).map_err(|error| LoadError::Damaged { path, error })
}
