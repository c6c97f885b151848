//! Snapshots of the metadata log: `OFFSET-EPOCH.checkpoint` (KIP-630), and `bootstrap.checkpoint`,
//! which has the same format.
//!
//! A snapshot is a sequence of batches: a control batch with the header and the voter set, the
//! metadata records, and a control batch with the footer. It is written to a temporary file and
//! renamed once durable, so a file with the final name is complete.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use ottla_io::{Disk, File, OpenMode};
use ottla_wire::{
    metadata::MetadataRecord,
    raft::{SnapshotFooterRecord, SnapshotHeaderRecord, VotersRecord},
    records::ControlRecord,
};

use super::records::{
    DecodeBatchError, EncodeBatchError, LogRecord, decode_batches, encode_batch, encode_control,
};

const SUFFIX: &str = ".checkpoint";
/// Appended to the file name while the snapshot is being written.
pub(crate) const PART_SUFFIX: &str = ".part";
const RECORDS_PER_BATCH: usize = 4096;

/// Identifies a snapshot, which covers all records below `end_offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotId {
    /// The offset after the last record that the snapshot covers.
    pub end_offset: i64,
    /// The leader epoch of that record.
    pub epoch: i32,
}

impl SnapshotId {
    /// The snapshot of an empty log, which formatting writes for a dynamic quorum.
    pub const EMPTY: Self = Self {
        end_offset: 0,
        epoch: 0,
    };

    /// The file name, zero-padded as in Kafka.
    #[must_use]
    pub fn file_name(self) -> String {
        format!("{:020}-{:010}{SUFFIX}", self.end_offset, self.epoch)
    }

    /// Parses a file name; `None` if it is not a snapshot's.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (offset, epoch) = name.strip_suffix(SUFFIX)?.split_once('-')?;
        if offset.len() != 20 || epoch.len() != 10 {
            return None;
        }
        Some(Self {
            end_offset: offset.parse().ok()?,
            epoch: epoch.parse().ok()?,
        })
    }
}

/// Why a snapshot cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// Its records cannot be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeBatchError),
    /// Writing, syncing or renaming the file failed.
    #[error("{path}: {source}")]
    Io {
        /// The snapshot's final path.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct SnapshotContents {
    /// The timestamp of the last covered record; 0 for a bootstrap file.
    pub last_contained_timestamp: i64,
    /// The KRaft control records that follow the header.
    pub quorum: Vec<ControlRecord>,
    pub records: Vec<MetadataRecord>,
    /// The `metadata.version`, which selects each record's version.
    pub metadata_version: i16,
}

/// The batches of a snapshot, in order.
pub(super) fn encode_snapshot(
    contents: &SnapshotContents,
    epoch: i32,
    now: i64,
) -> Result<Vec<Bytes>, EncodeBatchError> {
    let header = SnapshotHeaderRecord {
        last_contained_log_timestamp: contents.last_contained_timestamp,
        ..Default::default()
    };
    let mut head = vec![ControlRecord::SnapshotHeader(header)];
    head.extend(contents.quorum.iter().cloned());
    let mut batches = vec![encode_control(&head, 0, epoch, now)?];
    let mut offset = i64::try_from(head.len()).unwrap_or(i64::MAX);
    for records in contents.records.chunks(RECORDS_PER_BATCH) {
        batches.push(encode_batch(
            records,
            contents.metadata_version,
            offset,
            epoch,
            now,
        )?);
        offset += i64::try_from(records.len()).unwrap_or(i64::MAX);
    }
    let footer = ControlRecord::SnapshotFooter(SnapshotFooterRecord::default());
    batches.push(encode_control(&[footer], offset, epoch, now)?);
    Ok(batches)
}

/// Writes a snapshot atomically: the file gets its final name once it is complete and durable.
pub(crate) async fn write_snapshot<D: Disk>(
    disk: &D,
    path: &Path,
    contents: &SnapshotContents,
    epoch: i32,
    now: i64,
) -> Result<(), SnapshotError> {
    let batches = encode_snapshot(contents, epoch, now)?;
    write_encoded(disk, path, batches).await
}

/// Writes an already encoded snapshot, like [`write_snapshot`].
pub(super) async fn write_encoded<D: Disk>(
    disk: &D,
    path: &Path,
    chunks: Vec<Bytes>,
) -> Result<(), SnapshotError> {
    let mut part = path.as_os_str().to_owned();
    part.push(PART_SUFFIX);
    let part = PathBuf::from(part);
    let write = async {
        let file = disk.open(&part, OpenMode::Create).await?;
        file.truncate(0).await?;
        let mut at = 0;
        for chunk in chunks {
            let len = chunk.len() as u64;
            file.write_at(at, vec![chunk]).await?;
            at += len;
        }
        file.sync_data().await?;
        disk.rename(&part, path).await?;
        match path.parent() {
            Some(dir) => disk.sync_dir(dir).await,
            None => Ok(()),
        }
    };
    let written = write.await;
    if written.is_err() {
        // Free the space of the partial file, if it exists: the disk may be full.
        let _ = disk.remove_file(&part).await;
    }
    written.map_err(|source| SnapshotError::Io {
        path: path.to_owned(),
        source,
    })
}

/// Checks a snapshot without replaying it. Returns `None` if it is corrupt or incomplete, and
/// otherwise its VotersRecord, if any.
pub(super) fn check_snapshot(bytes: Bytes) -> Option<Option<VotersRecord>> {
    let (mut has_footer, mut voters) = (false, None);
    let decoded = decode_batches(bytes, |_, record| {
        match record {
            LogRecord::Control(ControlRecord::SnapshotFooter(_)) => has_footer = true,
            LogRecord::Control(ControlRecord::KRaftVoters(record)) => voters = Some(record),
            _ => {}
        }
        Ok::<_, DecodeBatchError>(())
    });
    (decoded.is_ok() && has_footer).then_some(voters)
}

/// A chunk of a snapshot file.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotPart {
    /// The size of the whole file.
    pub size: u64,
    /// The bytes at the requested position.
    pub bytes: Bytes,
}

/// Reads up to `max_bytes` of a snapshot file.
pub(super) async fn read_part<D: Disk>(
    disk: &D,
    path: &Path,
    position: u64,
    max_bytes: usize,
) -> io::Result<SnapshotPart> {
    let file = disk.open(path, OpenMode::Read).await?;
    let size = file.len().await?;
    let bytes = match position < size {
        true => file.read_at(position, max_bytes).await?,
        false => Bytes::new(),
    };
    Ok(SnapshotPart { size, bytes })
}

/// The snapshots in a directory, oldest first; empty if the directory does not exist.
pub async fn list_snapshots<D: Disk>(disk: &D, dir: &Path) -> io::Result<Vec<SnapshotId>> {
    let entries = match disk.list(dir).await {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut found: Vec<_> = entries
        .iter()
        .filter_map(|e| SnapshotId::parse(&e.name))
        .collect();
    found.sort_unstable();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_file_name_matches_kafkas_format() {
        let id = SnapshotId {
            end_offset: 1510,
            epoch: 3,
        };
        assert_eq!(id.file_name(), "00000000000000001510-0000000003.checkpoint");
        assert_eq!(SnapshotId::parse(&id.file_name()), Some(id));
        for other in [
            "bootstrap.checkpoint",
            "1-2.checkpoint",
            "00000000000000001510.snapshot",
        ] {
            assert_eq!(SnapshotId::parse(other), None, "{other}");
        }
    }
}
