//! [`BatchBuilder`] encodes records into a batch.

use bytes::{BufMut, Bytes, BytesMut};

use super::header::at;
use super::{
    Attributes, BatchHeader, Compression, HEADER_LEN, LOG_OVERHEAD, NO_EPOCH, NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP, RecordHeader, TimestampType, crc32c,
};
use crate::codec::varint;

/// The reason that a record cannot be appended to a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    /// The offset is not greater than the previous one, or is too far from the base offset.
    #[error(
        "invalid offset {got} for a batch with base offset {base_offset} and next offset {least}"
    )]
    Offset {
        /// The batch's base offset.
        base_offset: i64,
        /// The lowest offset allowed.
        least: i64,
        /// The record's offset.
        got: i64,
    },
    /// The delta between the timestamp and the batch's base timestamp overflows.
    #[error("the timestamp {got} is too far from {base}")]
    Timestamp {
        /// The batch's base timestamp.
        base: i64,
        /// The record's timestamp.
        got: i64,
    },
    /// The batch would exceed the maximum of its 32-bit length field.
    #[error("the batch would have {length} bytes")]
    TooLong {
        /// The resulting size in bytes.
        length: usize,
    },
}

/// Encodes records directly into the buffer of a batch.
///
/// The setters fill in the batch header. By default the batch is uncompressed, starts at offset 0,
/// and has no producer ID.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    /// Space reserved for the header, followed by the records.
    buffer: BytesMut,
    header: BatchHeader,
    /// The default, and lowest allowed, offset delta of the next record.
    next_delta: i32,
    append_time: Option<i64>,
    delete_horizon: Option<i64>,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl BatchBuilder {
    /// Creates an empty builder with a new buffer.
    pub fn new() -> Self {
        Self::with_buffer(BytesMut::new())
    }

    /// Creates an empty builder that reuses the memory of `buffer`. Existing contents are
    /// discarded.
    pub fn with_buffer(mut buffer: BytesMut) -> Self {
        buffer.clear();
        buffer.put_bytes(0, HEADER_LEN);
        BatchBuilder {
            buffer,
            header: BatchHeader {
                base_offset: 0,
                batch_length: 0,
                partition_leader_epoch: NO_EPOCH,
                crc: 0,
                attributes: Attributes::default(),
                last_offset_delta: -1,
                base_timestamp: NO_TIMESTAMP,
                max_timestamp: NO_TIMESTAMP,
                producer_id: NO_PRODUCER_ID,
                producer_epoch: NO_PRODUCER_EPOCH,
                base_sequence: NO_SEQUENCE,
                records_count: 0,
            },
            next_delta: 0,
            append_time: None,
            delete_horizon: None,
        }
    }

    /// Creates an empty builder for a subset of another batch's records, as compaction needs. It
    /// keeps all fields of `header`, including the last offset, except for the record count,
    /// compression and record timestamps.
    pub fn like(header: &BatchHeader) -> Self {
        let mut new = Self::new();
        new.delete_horizon = header.delete_horizon();
        if header.attributes.timestamp_type() == TimestampType::LogAppendTime {
            new.append_time = Some(header.max_timestamp);
        }
        new.header = BatchHeader {
            attributes: header.attributes.with_compression(Compression::None),
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            records_count: 0,
            ..*header
        };
        new
    }

    /// Sets the base offset, from which record offsets are encoded as deltas.
    #[must_use]
    pub fn base_offset(mut self, offset: i64) -> Self {
        self.header.base_offset = offset;
        self
    }

    /// Sets the epoch of the leader that appends the batch.
    #[must_use]
    pub fn leader_epoch(mut self, epoch: i32) -> Self {
        self.header.partition_leader_epoch = epoch;
        self
    }

    /// Sets the idempotent producer's ID and epoch, and the first record's sequence number.
    #[must_use]
    pub fn producer(mut self, id: i64, epoch: i16, base_sequence: i32) -> Self {
        self.header.producer_id = id;
        self.header.producer_epoch = epoch;
        self.header.base_sequence = base_sequence;
        self
    }

    /// Sets whether the batch belongs to a transaction.
    #[must_use]
    pub fn transactional(mut self, on: bool) -> Self {
        self.header.attributes = self.header.attributes.with_transactional(on);
        self
    }

    /// Sets whether the batch is a control batch.
    #[must_use]
    pub fn control(mut self, on: bool) -> Self {
        self.header.attributes = self.header.attributes.with_control(on);
        self
    }

    pub(super) fn make_control(&mut self) {
        self.header.attributes = self.header.attributes.with_control(true);
    }

    /// Sets the timestamp type to `LogAppendTime`, which gives every record the timestamp `time`.
    #[must_use]
    pub fn log_append_time(mut self, time: i64) -> Self {
        self.append_time = Some(time);
        self
    }

    /// Sets the time from which compaction may remove tombstones. Call this before appending
    /// records.
    #[must_use]
    pub fn delete_horizon(mut self, time: i64) -> Self {
        self.delete_horizon = Some(time);
        self
    }

    /// Number of records appended so far.
    pub fn count(&self) -> usize {
        self.header.records_count as usize
    }

    /// Whether no record has been appended.
    pub fn is_empty(&self) -> bool {
        self.header.records_count == 0
    }

    /// Current uncompressed size of the batch in bytes, including the header.
    pub fn size(&self) -> usize {
        self.buffer.len()
    }

    /// The offset of the next record.
    pub fn next_offset(&self) -> i64 {
        self.header.base_offset + i64::from(self.next_delta)
    }

    /// Upper bound on the uncompressed size after appending this record.
    pub fn size_with(
        &self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[RecordHeader<'_>],
    ) -> usize {
        self.size() + varint::MAX_LEN_32 + body_len(i64::MIN, i32::MAX, key, value, headers)
    }

    /// Adds a record at the next offset.
    pub fn push(
        &mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<(), BuildError> {
        self.push_at(self.next_offset(), timestamp, key, value, &[])
    }

    /// Appends a record with headers at `offset`, which must be at least
    /// [`BatchBuilder::next_offset`].
    pub fn push_at(
        &mut self,
        offset: i64,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[RecordHeader<'_>],
    ) -> Result<(), BuildError> {
        let (base_offset, least) = (self.header.base_offset, self.next_offset());
        let delta = offset
            .checked_sub(base_offset)
            .and_then(|delta| i32::try_from(delta).ok());
        let delta = delta
            .filter(|&delta| delta >= self.next_delta && delta < i32::MAX)
            .ok_or(BuildError::Offset {
                base_offset,
                least,
                got: offset,
            })?;
        let base = match (self.delete_horizon, self.is_empty()) {
            (Some(horizon), _) => horizon,
            (None, true) => timestamp,
            (None, false) => self.header.base_timestamp,
        };
        let timestamp_delta = timestamp.checked_sub(base).ok_or(BuildError::Timestamp {
            base,
            got: timestamp,
        })?;
        let body = body_len(timestamp_delta, delta, key, value, headers);
        let length = self.size() + varint::MAX_LEN_32 + body;
        if i32::try_from(length).is_err() {
            return Err(BuildError::TooLong { length });
        }
        self.header.base_timestamp = base;
        self.header.max_timestamp = self.header.max_timestamp.max(timestamp);
        self.header.records_count += 1;
        self.header.last_offset_delta = self.header.last_offset_delta.max(delta);
        self.next_delta = delta + 1;
        self.write(body, timestamp_delta, delta, key, value, headers);
        Ok(())
    }

    fn write(
        &mut self,
        body: usize,
        timestamp_delta: i64,
        delta: i32,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[RecordHeader<'_>],
    ) {
        self.buffer.reserve(body + varint::MAX_LEN_32);
        self.put_varint(body as i64);
        self.buffer.put_i8(0);
        self.put_varint(timestamp_delta);
        self.put_varint(i64::from(delta));
        self.put_nullable(key);
        self.put_nullable(value);
        self.put_varint(headers.len() as i64);
        for header in headers {
            self.put_nullable(Some(header.key));
            self.put_nullable(header.value);
        }
    }

    fn put_varint(&mut self, value: i64) {
        let (bytes, len) = varint::encode_u64(varint::zigzag(value));
        self.buffer.put_slice(&bytes[..len]);
    }

    fn put_nullable(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => {
                self.put_varint(bytes.len() as i64);
                self.buffer.put_slice(bytes);
            }
            None => self.put_varint(-1),
        }
    }

    /// Finishes the batch without compression.
    pub fn build(mut self) -> Bytes {
        let header = self.finished_header(self.buffer.len(), Compression::None);
        seal(&mut self.buffer, header);
        self.buffer.freeze()
    }

    /// Finishes the batch, and calls `compress` to compress the encoded records.
    pub fn build_with<E>(
        self,
        compression: Compression,
        compress: impl FnOnce(&[u8]) -> Result<alloc::vec::Vec<u8>, E>,
    ) -> Result<Bytes, E> {
        if compression == Compression::None {
            return Ok(self.build());
        }
        let payload = compress(&self.buffer[HEADER_LEN..])?;
        let mut batch = BytesMut::with_capacity(HEADER_LEN + payload.len());
        batch.put_bytes(0, HEADER_LEN);
        batch.put_slice(&payload);
        let header = self.finished_header(batch.len(), compression);
        seal(&mut batch, header);
        Ok(batch.freeze())
    }

    fn finished_header(&self, size: usize, compression: Compression) -> BatchHeader {
        let mut header = self.header;
        let timestamp_type = if self.append_time.is_some() {
            TimestampType::LogAppendTime
        } else {
            TimestampType::CreateTime
        };
        header.attributes = header
            .attributes
            .with_compression(compression)
            .with_timestamp_type(timestamp_type)
            .with_delete_horizon(self.delete_horizon.is_some());
        header.base_timestamp = self.delete_horizon.unwrap_or(header.base_timestamp);
        header.max_timestamp = self.append_time.unwrap_or(header.max_timestamp);
        // `push_at` rejects any record that would overflow this length.
        header.batch_length = (size - LOG_OVERHEAD) as i32;
        header.last_offset_delta = header.last_offset_delta.max(0);
        header
    }
}

/// Writes the header into its reserved space, and computes the CRC.
fn seal(batch: &mut [u8], header: BatchHeader) {
    let mut bytes = [0; HEADER_LEN];
    header.write(&mut bytes);
    batch[..HEADER_LEN].copy_from_slice(&bytes);
    let crc = crc32c(&batch[at::ATTRIBUTES..]);
    batch[at::CRC..at::ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
}

/// Encoded size of a record, excluding its length prefix.
fn body_len(
    timestamp_delta: i64,
    delta: i32,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: &[RecordHeader<'_>],
) -> usize {
    let attributes = 1;
    let headers_len: usize = headers
        .iter()
        .map(|header| nullable_len(Some(header.key)) + nullable_len(header.value))
        .sum();
    attributes
        + varint::len_i64(timestamp_delta)
        + varint::len_i64(i64::from(delta))
        + nullable_len(key)
        + nullable_len(value)
        + varint::len_i64(headers.len() as i64)
        + headers_len
}

fn nullable_len(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint::len_i64(bytes.len() as i64) + bytes.len())
}
