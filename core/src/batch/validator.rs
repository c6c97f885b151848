//! Validates a produced batch on the leader, like Kafka's `LogValidator`.
//!
//! The validator reads every record, compressed or not, and keeps none of them in memory.
//!
//! | the batch | result |
//! | --- | --- |
//! | is valid | stored byte for byte |
//! | has a wrong max timestamp, or the `LogAppendTime` flag | header corrected |
//! | has wrong offset deltas | renumbered, but rejected if it would stay compressed as it is |
//! | has a codec other than the topic's `compression.type` | records rewritten |
//! | has compressed framing that only Java clients can read | records rewritten |
//! | is malformed, too large, or lacks a key in a compacted topic | rejected |
//!
//! The log enforces the timestamp limits, after it has checked for a duplicate: the retry of a
//! stored batch must succeed even if the clock has moved. Followers and recovery check only
//! checksums, so a batch that is already stored always replicates.

use alloc::{string::String, vec::Vec};
use core::ops::RangeInclusive;

use bytes::Bytes;
use ottla_wire::{
    ErrorCode,
    records::{self, CodecError, Codecs, Compression, HEADER_LEN},
};

use super::{
    BatchError, BatchHeader, Batches, Origin, RecordFault, check_produced_header,
    reader::RecordStream, rewrite, scan::Scan,
};
use crate::time::Timestamp;

/// The first version of Produce that may carry zstd (KIP-110).
const PRODUCE_VERSION_ZSTD: i16 = 7;

/// `message.timestamp.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum TimestampType {
    /// The timestamp set by the producer.
    #[default]
    CreateTime,
    /// The time at which the leader appended it.
    LogAppendTime,
}

/// What a topic and a request allow in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rules {
    /// `max.message.bytes`. It applies before and after a rewrite.
    pub max_message_bytes: usize,
    /// See [`super::BATCH_DECOMPRESSED_BYTES_MAX`].
    pub decompressed_bytes_max: usize,
    /// `max.decompressed.message.bytes`.
    pub(crate) record_bytes_max: usize,
    /// Whether the topic is compacted.
    pub requires_keys: bool,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// From `message.timestamp.before.max.ms` and `message.timestamp.after.max.ms`.
    pub allowed_timestamps: RangeInclusive<i64>,
    /// The topic's `compression.type` and its level; `None` keeps the producer's codec.
    pub compression: Option<(Compression, Option<i32>)>,
    /// The version of the Produce request.
    pub produce_version: i16,
}

/// How much work the caller allows, so that it can move large batches to another thread.
///
/// The unit is the time to decompress and read one byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkBudget {
    remaining: usize,
    may_compress: bool,
}

impl WorkBudget {
    /// Never causes [`ValidationError::OverBudget`].
    pub const UNLIMITED: Self = Self::new(usize::MAX);

    /// Allows this much work.
    #[must_use]
    pub const fn new(units: usize) -> Self {
        Self {
            remaining: units,
            may_compress: true,
        }
    }

    /// Forbids compression, whose cost at a high level is hundreds of times that of reading.
    #[must_use]
    pub const fn without_compression(mut self) -> Self {
        self.may_compress = false;
        self
    }

    /// The cost that is known in advance. Uncompressed values are only checksummed and skipped.
    /// Compressed data usually grows at least fourfold, so a large batch fails before any work.
    fn input_cost(codec: Compression, len: usize) -> usize {
        match codec {
            Compression::None => len / 8,
            _ => len.saturating_mul(4),
        }
    }

    fn spend(&mut self, units: usize) -> Result<(), ValidationError> {
        let remaining = self.remaining.checked_sub(units);
        self.remaining = remaining.ok_or(ValidationError::OverBudget)?;
        Ok(())
    }
}

/// A record that breaks a rule of its topic (KIP-467).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordViolation {
    /// The record's position in its batch.
    pub index: i32,
    /// The rule that it breaks.
    pub violation: Violation,
}

/// The rule that a record breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Violation {
    /// The topic is compacted.
    #[error("Compacted topic cannot accept message without key.")]
    MissingKey,
    /// The timestamp is too far from the broker's clock.
    #[error("Timestamp {timestamp} is out of range; it must be within [{earliest}, {latest}].")]
    Timestamp {
        /// The record's timestamp.
        timestamp: i64,
        /// The earliest that the topic allows.
        earliest: i64,
        /// The latest that the topic allows.
        latest: i64,
    },
}

/// Why [`validate`] did not accept a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ValidationError {
    /// The header, size or checksum is wrong.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The batch is transactional, and has no producer id.
    #[error("a transactional batch needs a producer id")]
    Transactional,
    /// The request is too old for zstd.
    #[error("zstd requires version {PRODUCE_VERSION_ZSTD} of the Produce request or later")]
    ZstdNotSupported,
    /// The codec rejects the data.
    #[error("the batch is not valid {codec} data: {reason}")]
    Undecodable {
        /// The codec that the header names.
        codec: Compression,
        /// The codec's error.
        reason: String,
    },
    /// A record cannot be parsed.
    #[error("record {index} of the batch is malformed: {fault}")]
    Malformed {
        /// The record's position in the batch.
        index: i32,
        /// What is wrong with it.
        fault: RecordFault,
    },
    /// The records of a compressed batch are not numbered from zero.
    #[error("the offset deltas of the compressed records are not 0, 1, 2 and so on")]
    OffsetDeltas,
    /// At least one record lacks a key.
    #[error("One or more records have been rejected")]
    Violations(Vec<RecordViolation>),
    /// See [`super::BATCH_DECOMPRESSED_BYTES_MAX`].
    #[error("the batch exceeds the limit of {max} decompressed bytes")]
    DecompressedTooLarge {
        /// The limit.
        max: usize,
    },
    /// A record of a compressed batch is too large.
    #[error("a record exceeds max.decompressed.message.bytes ({max}) when it is decompressed")]
    RecordTooLarge {
        /// `max.decompressed.message.bytes`.
        max: usize,
    },
    /// The rewritten batch is too large.
    #[error("the batch exceeds max.message.bytes ({max}) when stored with compression {codec}")]
    RewrittenTooLarge {
        /// The codec that the topic stores.
        codec: Compression,
        /// `max.message.bytes`.
        max: usize,
    },
    /// Not a verdict: the caller must retry with a larger [`WorkBudget`].
    #[error("validation exceeded its work budget")]
    OverBudget,
}

impl ValidationError {
    /// The error code of the Produce response.
    ///
    /// Undecodable data has a valid checksum, so a retry would send the same bytes. It gets
    /// `INVALID_RECORD`, because clients retry `CORRUPT_MESSAGE`.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        let is_timestamp = |record: &RecordViolation| record.violation != Violation::MissingKey;
        match self {
            Self::Batch(error) => error.code(),
            Self::Transactional => ErrorCode::InvalidTxnState,
            Self::ZstdNotSupported => ErrorCode::UnsupportedCompressionType,
            Self::Violations(records) if records.iter().any(is_timestamp) => {
                ErrorCode::InvalidTimestamp
            }
            Self::Undecodable { .. }
            | Self::Malformed { .. }
            | Self::OffsetDeltas
            | Self::RecordTooLarge { .. }
            | Self::Violations(_) => ErrorCode::InvalidRecord,
            Self::DecompressedTooLarge { .. } | Self::RewrittenTooLarge { .. } => {
                ErrorCode::MessageTooLarge
            }
            Self::OverBudget => ErrorCode::UnknownServerError,
        }
    }
}

/// A batch that may be appended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Validated {
    /// The producer's bytes, or the corrected copy.
    pub batch: Batches,
    /// The records to name in the response if the log rejects the batch for its timestamps.
    pub timestamp_violations: Vec<RecordViolation>,
}

/// Validates the records that a Produce request has for one partition, and charges `budget`.
///
/// # Errors
/// When the batch is rejected, or `budget` does not suffice to decide.
pub fn validate(
    bytes: &Bytes,
    rules: &Rules,
    codecs: &dyn Codecs,
    budget: &mut WorkBudget,
) -> Result<Validated, ValidationError> {
    let claimed = super::read_header(bytes).and_then(|header| header.attributes.compression().ok());
    let claimed = claimed.unwrap_or_default();
    let target = rules.compression.map_or(claimed, |(codec, _)| codec);
    if target != claimed && target != Compression::None && !budget.may_compress {
        return Err(ValidationError::OverBudget);
    }
    budget.spend(WorkBudget::input_cost(claimed, bytes.len()))?;
    let (header, codec) = check_produced_header(bytes, rules.max_message_bytes)?;
    check_attributes(&header, codec, rules)?;
    let mut batch = ProducedBatch {
        header,
        codec,
        payload: &bytes[HEADER_LEN..],
        rules,
        codecs,
        budget,
    };
    let mut scan = Scan::new(&header, rules);
    let is_portable = batch.scan(&mut scan)?;
    if !scan.is_consecutive && codec != Compression::None && target == codec {
        return Err(ValidationError::OffsetDeltas);
    }
    if codec != Compression::None && scan.record_bytes_max > rules.record_bytes_max {
        let max = rules.record_bytes_max;
        return Err(ValidationError::RecordTooLarge { max });
    }
    if scan.has_missing_key {
        return Err(ValidationError::Violations(scan.violations));
    }
    let times = scan.timestamps();
    let attributes = header.attributes.with_compression(target);
    let corrected = BatchHeader {
        attributes: attributes.with_timestamp_type(records::TimestampType::CreateTime),
        max_timestamp: times.1.0,
        ..header
    };
    let bytes = if target != codec || !scan.is_consecutive || !is_portable {
        rewrite::assemble(corrected, &batch.rewrite(target)?, bytes)
    } else if corrected != header {
        rewrite::assemble(corrected, batch.payload, bytes)
    } else {
        bytes.clone()
    };
    Ok(Validated {
        batch: Batches {
            bytes,
            origin: Origin::Client,
            times: Some(times),
        },
        timestamp_violations: scan.violations,
    })
}

fn check_attributes(
    header: &BatchHeader,
    codec: Compression,
    rules: &Rules,
) -> Result<(), ValidationError> {
    if header.attributes.is_transactional() && !header.has_producer_id() {
        return Err(ValidationError::Transactional);
    }
    if codec == Compression::Zstd && rules.produce_version < PRODUCE_VERSION_ZSTD {
        return Err(ValidationError::ZstdNotSupported);
    }
    // Kafka clears a producer's `LogAppendTime` flag, except in these two cases.
    let is_flag_rejected = rules.timestamp_type == TimestampType::LogAppendTime
        || header.max_timestamp == Timestamp::NONE.0;
    if header.attributes.timestamp_type() == records::TimestampType::LogAppendTime
        && is_flag_rejected
    {
        return Err(BatchError::AppendTime.into());
    }
    Ok(())
}

/// A batch whose header is valid.
struct ProducedBatch<'a> {
    header: BatchHeader,
    codec: Compression,
    payload: &'a [u8],
    rules: &'a Rules,
    codecs: &'a dyn Codecs,
    budget: &'a mut WorkBudget,
}

impl ProducedBatch<'_> {
    /// Reads every record. Returns whether every client can read the compressed framing.
    fn scan(&mut self, scan: &mut Scan) -> Result<bool, ValidationError> {
        match self.codec {
            Compression::None => scan.slice(self.payload).map(|()| true),
            _ => self.read(|stream| scan.stream(stream)),
        }
    }

    /// The records with consecutive offset deltas, compressed with `target`.
    fn rewrite(&mut self, target: Compression) -> Result<Vec<u8>, ValidationError> {
        if target != Compression::None && !self.budget.may_compress {
            return Err(ValidationError::OverBudget);
        }
        let (max, count) = (self.rules.max_message_bytes, self.header.records_count);
        let failed = |error| match error {
            CodecError::TooLarge => ValidationError::RewrittenTooLarge { codec: target, max },
            error => undecodable(target, &error),
        };
        let level = self.rules.compression.and_then(|(_, level)| level);
        let mut output = self.codecs.compressor(target, level, max - HEADER_LEN);
        self.read(|input| rewrite::renumber(input, count, &mut *output).map_err(failed))?;
        output.finish().map_err(failed)
    }

    /// Passes the decompressed records to `reader`. A codec error outranks the reader's error,
    /// which it has caused.
    fn read(
        &mut self,
        reader: impl FnOnce(&mut RecordStream<'_>) -> Result<(), ValidationError>,
    ) -> Result<bool, ValidationError> {
        let max = self.rules.decompressed_bytes_max;
        let allowed = max.min(self.budget.remaining);
        let decompressor = self.codecs.decompressor(self.codec, self.payload, allowed);
        let mut stream = RecordStream::new(decompressor);
        let result = reader(&mut stream);
        self.budget.spend(stream.decompressed_len())?;
        match stream.finish() {
            Ok(is_portable) => result.map(|()| is_portable),
            Err(CodecError::TooLarge) if allowed < max => Err(ValidationError::OverBudget),
            Err(CodecError::TooLarge) => Err(ValidationError::DecompressedTooLarge { max }),
            Err(error) => Err(undecodable(self.codec, &error)),
        }
    }
}

fn undecodable(codec: Compression, error: &CodecError) -> ValidationError {
    let reason = alloc::format!("{error}");
    ValidationError::Undecodable { codec, reason }
}

#[cfg(test)]
mod tests;
