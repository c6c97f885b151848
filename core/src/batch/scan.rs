//! One pass over the records of a produced batch, which collects what the validator decides on.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::{
    BatchHeader,
    reader::{RecordFault, RecordPrefix, RecordStream, Source},
    validator::{RecordViolation, Rules, ValidationError, Violation},
};
use crate::{limits::RECORD_ERRORS_MAX, time::Timestamp};

pub(super) struct Scan {
    base_timestamp: i64,
    count: i32,
    requires_keys: bool,
    allowed_timestamps: RangeInclusive<i64>,
    /// The index of the next record.
    index: i32,
    min_timestamp: i64,
    max_timestamp: i64,
    /// Whether each record's offset delta equals its index.
    pub(super) is_consecutive: bool,
    pub(super) has_missing_key: bool,
    /// The length of the largest record, if the batch is compressed.
    pub(super) record_bytes_max: usize,
    /// The first [`RECORD_ERRORS_MAX`] records that break a rule of the topic.
    pub(super) violations: Vec<RecordViolation>,
}

impl Scan {
    pub(super) fn new(header: &BatchHeader, rules: &Rules) -> Self {
        Self {
            base_timestamp: header.base_timestamp,
            count: header.records_count,
            requires_keys: rules.requires_keys,
            allowed_timestamps: rules.allowed_timestamps.clone(),
            index: 0,
            min_timestamp: i64::MAX,
            max_timestamp: Timestamp::NONE.0,
            is_consecutive: true,
            has_missing_key: false,
            record_bytes_max: 0,
            violations: Vec::new(),
        }
    }

    /// The smallest and largest timestamp. Records without one do not count.
    pub(super) fn timestamps(&self) -> (Timestamp, Timestamp) {
        let min = self.min_timestamp.min(self.max_timestamp);
        (Timestamp(min), Timestamp(self.max_timestamp))
    }

    /// Reads all records of an uncompressed batch.
    pub(super) fn slice(&mut self, mut records: &[u8]) -> Result<(), ValidationError> {
        let result = self.whole_records::<false>(&mut records);
        self.end(result, records)
    }

    /// Reads all records of a compressed batch.
    pub(super) fn stream(&mut self, stream: &mut RecordStream<'_>) -> Result<(), ValidationError> {
        let result = self.chunks(stream);
        self.end(result, stream.buffered())
    }

    fn chunks(&mut self, stream: &mut RecordStream<'_>) -> Result<(), RecordFault> {
        loop {
            let mut chunk = stream.buffered();
            let len = chunk.len();
            let is_done = self.whole_records::<true>(&mut chunk).is_ok();
            let read = len - chunk.len();
            stream.skip(read)?;
            if is_done {
                return Ok(());
            }
            // This record continues in the next chunk, or it is malformed and fails again.
            let (prefix, has_key) = stream.record()?;
            self.record_bytes_max = self.record_bytes_max.max(prefix.len);
            self.add(prefix, has_key)?;
        }
    }

    /// Reads records until all are read or one fails. `bytes` then starts at that record.
    fn whole_records<const IS_COMPRESSED: bool>(
        &mut self,
        bytes: &mut &[u8],
    ) -> Result<(), RecordFault> {
        let mut rest = *bytes;
        while self.index < self.count {
            let (prefix, has_key) = rest.record()?;
            if IS_COMPRESSED {
                self.record_bytes_max = self.record_bytes_max.max(prefix.len);
            }
            self.add(prefix, has_key)?;
            *bytes = rest;
        }
        Ok(())
    }

    fn end(&self, result: Result<(), RecordFault>, rest: &[u8]) -> Result<(), ValidationError> {
        let fault = match result {
            Ok(()) if rest.is_empty() => return Ok(()),
            Ok(()) => RecordFault::Uncounted,
            Err(fault) => fault,
        };
        let index = self.index;
        Err(ValidationError::Malformed { index, fault })
    }

    #[inline]
    fn add(&mut self, prefix: RecordPrefix, has_key: bool) -> Result<(), RecordFault> {
        let timestamp = self.base_timestamp.checked_add(prefix.timestamp_delta);
        let timestamp = timestamp.ok_or(RecordFault::TimestampOverflow)?;
        let mut is_timestamp_allowed = true;
        if timestamp != Timestamp::NONE.0 {
            self.min_timestamp = self.min_timestamp.min(timestamp);
            self.max_timestamp = self.max_timestamp.max(timestamp);
            is_timestamp_allowed = self.allowed_timestamps.contains(&timestamp);
        }
        if !has_key && self.requires_keys {
            self.has_missing_key = true;
            self.report(Violation::MissingKey);
        } else if !is_timestamp_allowed {
            self.report(Violation::Timestamp {
                timestamp,
                earliest: *self.allowed_timestamps.start(),
                latest: *self.allowed_timestamps.end(),
            });
        }
        if prefix.offset_delta != self.index {
            self.is_consecutive = false;
        }
        self.index += 1;
        Ok(())
    }

    #[cold]
    fn report(&mut self, violation: Violation) {
        if self.violations.len() < RECORD_ERRORS_MAX {
            let index = self.index;
            self.violations.push(RecordViolation { index, violation });
        }
    }
}
