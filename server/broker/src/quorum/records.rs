//! Encodes and decodes the record batches of the metadata log and its snapshots.

use bytes::Bytes;
use ottla_core::metadata::record_version;
use ottla_wire::{
    DecodeError, EncodeError,
    metadata::MetadataRecord,
    raft::{KRaftVersionRecord, LeaderChangeMessage, VotersRecord, leader_change_message},
    records::{
        BatchBuilder, BatchError, BuildError, ControlBuildError, ControlError, ControlRecord,
        RecordError, RecordIter, batches,
    },
};

/// The largest payload of one batch, equal to Kafka's limit for the metadata log.
const PAYLOAD_BYTES_MAX: usize = 8 << 20;

/// Why records cannot be encoded as a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeBatchError {
    /// A record has a value that its version cannot represent.
    #[error(transparent)]
    Record(#[from] EncodeError),
    /// The batch is full.
    #[error(transparent)]
    Batch(#[from] BuildError),
    /// A control record does not fit.
    #[error(transparent)]
    Control(#[from] ControlBuildError),
}

/// Why a log or snapshot cannot be decoded.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum DecodeBatchError {
    /// A batch is truncated or corrupt.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// A batch's payload cannot be decompressed.
    #[error("the batch at offset {offset} cannot be decompressed: {why}")]
    Compression {
        /// The batch's base offset.
        offset: i64,
        /// The codec's error message.
        why: String,
    },
    /// A record's framing is corrupt.
    #[error("the batch at offset {offset}: {error}")]
    Record {
        /// The batch's base offset.
        offset: i64,
        /// The framing error.
        error: RecordError,
    },
    /// A metadata record has an unknown type or version.
    #[error("the record at offset {offset}: {error}")]
    Unknown {
        /// The record's offset.
        offset: i64,
        /// The decoding error.
        error: DecodeError,
    },
    /// A control record is corrupt.
    #[error("the control record at offset {offset}: {error}")]
    Control {
        /// The record's offset.
        offset: i64,
        /// The decoding error.
        error: ControlError,
    },
}

/// One record of the metadata log.
#[derive(Clone, Debug, PartialEq)]
pub enum LogRecord {
    /// A record that changes the metadata image.
    Metadata(MetadataRecord),
    /// A KRaft control record, such as a leader change or a voter set.
    Control(ControlRecord),
}

/// Encodes records as one batch, so that they are committed atomically.
pub(crate) fn encode_batch(
    records: &[MetadataRecord],
    metadata_version: i16,
    base_offset: i64,
    epoch: i32,
    timestamp: i64,
) -> Result<Bytes, EncodeBatchError> {
    let mut batch = BatchBuilder::new()
        .base_offset(base_offset)
        .leader_epoch(epoch);
    for record in records {
        let bytes = record.to_bytes(record_version(record, metadata_version))?;
        batch.push(timestamp, None, Some(&bytes))?;
    }
    Ok(batch.build())
}

/// Encodes KRaft control records as one batch.
pub(crate) fn encode_control(
    records: &[ControlRecord],
    base_offset: i64,
    epoch: i32,
    timestamp: i64,
) -> Result<Bytes, EncodeBatchError> {
    let mut batch = BatchBuilder::new()
        .base_offset(base_offset)
        .leader_epoch(epoch);
    for record in records {
        batch.push_control(timestamp, record)?;
    }
    Ok(batch.build())
}

/// The VotersRecords in `bytes`, each with its offset. Undecodable data is skipped; replay reports
/// the error later.
pub(crate) fn voters_records(bytes: &Bytes) -> Vec<(i64, VotersRecord)> {
    let mut found = Vec::new();
    for batch in batches(bytes.clone()).map_while(Result::ok) {
        let header = *batch.header();
        if !header.attributes.is_control() {
            continue;
        }
        let Ok(payload) = batch.records(PAYLOAD_BYTES_MAX) else {
            break;
        };
        for record in RecordIter::new(&header, &payload).map_while(Result::ok) {
            let offset = record.offset;
            let (key, value) = record.shared(&payload);
            let control =
                ControlRecord::decode(&key.unwrap_or_default(), value.unwrap_or_default());
            if let Ok(Some(ControlRecord::KRaftVoters(voters))) = control {
                found.push((offset, voters));
            }
        }
    }
    found
}

/// A summary of decoded batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// The offset after the last batch.
    pub next_offset: i64,
    /// The epoch of the last batch.
    pub epoch: i32,
    /// The largest timestamp of any batch.
    pub timestamp: i64,
}

/// Passes each record and its offset to `visit`. Returns `None` if there is no batch. Verifies
/// checksums, and skips control records of unknown types.
pub fn decode_batches<E: From<DecodeBatchError>>(
    bytes: Bytes,
    mut visit: impl FnMut(i64, LogRecord) -> Result<(), E>,
) -> Result<Option<Decoded>, E> {
    let mut decoded: Option<Decoded> = None;
    for batch in batches(bytes) {
        let batch = batch.map_err(DecodeBatchError::Batch)?;
        batch.check_crc().map_err(DecodeBatchError::Batch)?;
        let header = *batch.header();
        let offset = header.base_offset;
        let payload =
            batch
                .records(PAYLOAD_BYTES_MAX)
                .map_err(|error| DecodeBatchError::Compression {
                    offset,
                    why: error.to_string(),
                })?;
        for record in RecordIter::new(&header, &payload) {
            let record = record.map_err(|error| DecodeBatchError::Record { offset, error })?;
            let offset = record.offset;
            let (key, value) = record.shared(&payload);
            let value = value.unwrap_or_default();
            if header.attributes.is_control() {
                let control = ControlRecord::decode(&key.unwrap_or_default(), value)
                    .map_err(|error| DecodeBatchError::Control { offset, error })?;
                if let Some(control) = control {
                    visit(offset, LogRecord::Control(control))?;
                }
            } else {
                let (record, _) = MetadataRecord::decode(value)
                    .map_err(|error| DecodeBatchError::Unknown { offset, error })?;
                visit(offset, LogRecord::Metadata(record))?;
            }
        }
        decoded = Some(Decoded {
            next_offset: header.next_offset(),
            epoch: header.partition_leader_epoch,
            timestamp: header
                .max_timestamp
                .max(decoded.map_or(-1, |d| d.timestamp)),
        });
    }
    Ok(decoded)
}

/// The KRaftVersionRecord and VotersRecord for a snapshot or the start of the log; empty for a
/// static quorum.
#[must_use]
pub(crate) fn quorum_records(voters: Option<&VotersRecord>) -> Vec<ControlRecord> {
    let Some(voters) = voters else {
        return Vec::new();
    };
    let version = KRaftVersionRecord {
        kraft_version: 1,
        ..Default::default()
    };
    vec![
        ControlRecord::KRaftVersion(version),
        ControlRecord::KRaftVoters(voters.clone()),
    ]
}

/// The LeaderChange record that starts an epoch.
#[must_use]
pub(crate) fn leader_change(node_id: i32, voters: &[i32]) -> ControlRecord {
    let voter = |&voter_id: &i32| leader_change_message::Voter {
        voter_id,
        ..Default::default()
    };
    ControlRecord::LeaderChange(LeaderChangeMessage {
        leader_id: node_id,
        voters: voters.iter().map(voter).collect(),
        granting_voters: vec![voter(&node_id)],
        ..Default::default()
    })
}
