//! The fields of a record batch header.

use core::fmt;
use core::str::FromStr;

/// Size of a batch header in bytes. The records follow it.
pub const HEADER_LEN: usize = 61;
/// Size of the base offset and length fields, which the batch length excludes.
pub const LOG_OVERHEAD: usize = 12;
/// The only supported record format version.
pub const MAGIC: i8 = 2;
/// The leader epoch of a batch that has none.
pub const NO_EPOCH: i32 = -1;
/// The producer ID of a non-idempotent producer.
pub const NO_PRODUCER_ID: i64 = -1;
/// The producer epoch of a non-idempotent producer.
pub const NO_PRODUCER_EPOCH: i16 = -1;
/// The base sequence of a control batch or of a non-idempotent producer's batch.
pub const NO_SEQUENCE: i32 = -1;
/// The timestamp of a record or batch that has none.
pub const NO_TIMESTAMP: i64 = -1;

/// Byte offsets of the header fields.
pub(super) mod at {
    pub(in crate::records) const BASE_OFFSET: usize = 0;
    pub(in crate::records) const BATCH_LENGTH: usize = 8;
    pub(in crate::records) const LEADER_EPOCH: usize = 12;
    pub(in crate::records) const MAGIC: usize = 16;
    pub(in crate::records) const CRC: usize = 17;
    /// The CRC covers the batch from this field to its end.
    pub(in crate::records) const ATTRIBUTES: usize = 21;
    pub(in crate::records) const LAST_OFFSET_DELTA: usize = 23;
    pub(in crate::records) const BASE_TIMESTAMP: usize = 27;
    pub(in crate::records) const MAX_TIMESTAMP: usize = 35;
    pub(in crate::records) const PRODUCER_ID: usize = 43;
    pub(in crate::records) const PRODUCER_EPOCH: usize = 51;
    pub(in crate::records) const BASE_SEQUENCE: usize = 53;
    pub(in crate::records) const RECORDS_COUNT: usize = 57;
}

/// How the records of a batch are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Compression {
    /// Uncompressed.
    #[default]
    None = 0,
    /// gzip (RFC 1952).
    Gzip = 1,
    /// Snappy, with snappy-java's (xerial) framing.
    Snappy = 2,
    /// LZ4, in its frame format.
    Lz4 = 3,
    /// Zstandard (KIP-110).
    Zstd = 4,
}

/// A compression type that Kafka does not define.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown compression type {0}")]
pub struct UnknownCompression(pub u8);

impl Compression {
    /// All compression types, ordered by ID.
    pub const ALL: [Compression; 5] = [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];

    /// Kafka's name, as in `compression.type`.
    pub const fn name(self) -> &'static str {
        match self {
            Compression::None => "none",
            Compression::Gzip => "gzip",
            Compression::Snappy => "snappy",
            Compression::Lz4 => "lz4",
            Compression::Zstd => "zstd",
        }
    }
}

impl TryFrom<u8> for Compression {
    type Error = UnknownCompression;
    fn try_from(code: u8) -> Result<Self, UnknownCompression> {
        Compression::ALL
            .get(usize::from(code))
            .copied()
            .ok_or(UnknownCompression(code))
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Compression {
    type Err = UnknownCompression;
    fn from_str(name: &str) -> Result<Self, UnknownCompression> {
        Compression::ALL
            .into_iter()
            .find(|c| c.name() == name)
            .ok_or(UnknownCompression(u8::MAX))
    }
}

/// The source of a batch's timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TimestampType {
    /// The producer sets each record's timestamp.
    #[default]
    CreateTime,
    /// The leader's append time applies to every record. It is stored as the batch's max timestamp.
    LogAppendTime,
}

/// The attributes bit field of a batch header.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Attributes(pub i16);

impl Attributes {
    const COMPRESSION: i16 = 0b111;
    const LOG_APPEND_TIME: i16 = 1 << 3;
    const TRANSACTIONAL: i16 = 1 << 4;
    const CONTROL: i16 = 1 << 5;
    const DELETE_HORIZON: i16 = 1 << 6;

    /// How the records are compressed.
    pub fn compression(self) -> Result<Compression, UnknownCompression> {
        Compression::try_from((self.0 & Self::COMPRESSION) as u8)
    }

    /// Whether the producer or the leader set the timestamps.
    pub const fn timestamp_type(self) -> TimestampType {
        if self.0 & Self::LOG_APPEND_TIME == 0 {
            TimestampType::CreateTime
        } else {
            TimestampType::LogAppendTime
        }
    }

    /// Whether the batch belongs to a transaction.
    pub const fn is_transactional(self) -> bool {
        self.0 & Self::TRANSACTIONAL != 0
    }

    /// Whether the batch holds control records, which are not delivered to applications.
    pub const fn is_control(self) -> bool {
        self.0 & Self::CONTROL != 0
    }

    /// Whether the base timestamp holds the delete horizon: the time from which compaction may
    /// remove the batch's tombstones (KIP-534).
    pub const fn has_delete_horizon(self) -> bool {
        self.0 & Self::DELETE_HORIZON != 0
    }

    /// Returns a copy with the given compression type.
    #[must_use]
    pub const fn with_compression(self, compression: Compression) -> Self {
        Attributes(self.0 & !Self::COMPRESSION | compression as i16)
    }

    /// Returns a copy with the given timestamp type.
    #[must_use]
    pub const fn with_timestamp_type(self, timestamp_type: TimestampType) -> Self {
        self.with(
            Self::LOG_APPEND_TIME,
            matches!(timestamp_type, TimestampType::LogAppendTime),
        )
    }

    /// Returns a copy with the transactional flag set or cleared.
    #[must_use]
    pub const fn with_transactional(self, on: bool) -> Self {
        self.with(Self::TRANSACTIONAL, on)
    }

    /// Returns a copy with the control flag set or cleared.
    #[must_use]
    pub const fn with_control(self, on: bool) -> Self {
        self.with(Self::CONTROL, on)
    }

    /// Returns a copy with the delete horizon flag set or cleared.
    #[must_use]
    pub const fn with_delete_horizon(self, on: bool) -> Self {
        self.with(Self::DELETE_HORIZON, on)
    }

    const fn with(self, flag: i16, on: bool) -> Self {
        Attributes(if on { self.0 | flag } else { self.0 & !flag })
    }
}

impl fmt::Debug for Attributes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attributes")
            .field("compression", &self.compression())
            .field("timestamp_type", &self.timestamp_type())
            .field("transactional", &self.is_transactional())
            .field("control", &self.is_control())
            .field("delete_horizon", &self.has_delete_horizon())
            .finish()
    }
}

/// A batch header, with its fields in wire order. The magic byte is always [`MAGIC`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// The offset of the first record. Compaction preserves it even if it removes that record.
    pub base_offset: i64,
    /// Number of bytes in the batch after this field.
    pub batch_length: i32,
    /// The epoch of the leader that appended the batch.
    pub partition_leader_epoch: i32,
    /// CRC-32C of the batch's bytes after this field.
    pub crc: u32,
    /// Compression type, timestamp type and flags.
    pub attributes: Attributes,
    /// The last offset, relative to the base offset. Compaction preserves it.
    pub last_offset_delta: i32,
    /// The base of the records' timestamp deltas. It is also the delete horizon if that flag is
    /// set.
    pub base_timestamp: i64,
    /// The largest record timestamp, or the append time for `LogAppendTime`.
    pub max_timestamp: i64,
    /// The ID of the idempotent producer, or [`NO_PRODUCER_ID`].
    pub producer_id: i64,
    /// The epoch of the idempotent producer, or [`NO_PRODUCER_EPOCH`].
    pub producer_epoch: i16,
    /// The sequence number of the first record.
    pub base_sequence: i32,
    /// Number of records in the batch. After compaction it may be less than the number of offsets.
    pub records_count: i32,
}

impl BatchHeader {
    /// Parses the fields without validating them. [`super::batches`] checks the magic byte and
    /// length.
    pub fn read(bytes: &[u8; HEADER_LEN]) -> Self {
        BatchHeader {
            base_offset: i64::from_be_bytes(get(bytes, at::BASE_OFFSET)),
            batch_length: i32::from_be_bytes(get(bytes, at::BATCH_LENGTH)),
            partition_leader_epoch: i32::from_be_bytes(get(bytes, at::LEADER_EPOCH)),
            crc: u32::from_be_bytes(get(bytes, at::CRC)),
            attributes: Attributes(i16::from_be_bytes(get(bytes, at::ATTRIBUTES))),
            last_offset_delta: i32::from_be_bytes(get(bytes, at::LAST_OFFSET_DELTA)),
            base_timestamp: i64::from_be_bytes(get(bytes, at::BASE_TIMESTAMP)),
            max_timestamp: i64::from_be_bytes(get(bytes, at::MAX_TIMESTAMP)),
            producer_id: i64::from_be_bytes(get(bytes, at::PRODUCER_ID)),
            producer_epoch: i16::from_be_bytes(get(bytes, at::PRODUCER_EPOCH)),
            base_sequence: i32::from_be_bytes(get(bytes, at::BASE_SEQUENCE)),
            records_count: i32::from_be_bytes(get(bytes, at::RECORDS_COUNT)),
        }
    }

    /// Writes the fields and the magic byte. Does not recompute the CRC.
    pub fn write(&self, bytes: &mut [u8; HEADER_LEN]) {
        put(bytes, at::BASE_OFFSET, self.base_offset.to_be_bytes());
        put(bytes, at::BATCH_LENGTH, self.batch_length.to_be_bytes());
        put(
            bytes,
            at::LEADER_EPOCH,
            self.partition_leader_epoch.to_be_bytes(),
        );
        put(bytes, at::MAGIC, MAGIC.to_be_bytes());
        put(bytes, at::CRC, self.crc.to_be_bytes());
        put(bytes, at::ATTRIBUTES, self.attributes.0.to_be_bytes());
        put(
            bytes,
            at::LAST_OFFSET_DELTA,
            self.last_offset_delta.to_be_bytes(),
        );
        put(bytes, at::BASE_TIMESTAMP, self.base_timestamp.to_be_bytes());
        put(bytes, at::MAX_TIMESTAMP, self.max_timestamp.to_be_bytes());
        put(bytes, at::PRODUCER_ID, self.producer_id.to_be_bytes());
        put(bytes, at::PRODUCER_EPOCH, self.producer_epoch.to_be_bytes());
        put(bytes, at::BASE_SEQUENCE, self.base_sequence.to_be_bytes());
        put(bytes, at::RECORDS_COUNT, self.records_count.to_be_bytes());
    }

    /// Size of the batch in bytes, including the header.
    pub fn size(&self) -> usize {
        LOG_OVERHEAD + usize::try_from(self.batch_length).unwrap_or_default()
    }

    /// The offset of the last record.
    pub fn last_offset(&self) -> i64 {
        self.base_offset
            .saturating_add(i64::from(self.last_offset_delta))
    }

    /// The first offset after the batch.
    pub fn next_offset(&self) -> i64 {
        self.last_offset().saturating_add(1)
    }

    /// Whether the producer is idempotent.
    pub fn has_producer_id(&self) -> bool {
        self.producer_id > NO_PRODUCER_ID
    }

    /// The sequence number of the last record, or [`NO_SEQUENCE`].
    pub fn last_sequence(&self) -> i32 {
        match self.base_sequence {
            NO_SEQUENCE => NO_SEQUENCE,
            base => increment_sequence(base, self.last_offset_delta),
        }
    }

    /// The time from which compaction may remove the batch's tombstones (KIP-534).
    pub fn delete_horizon(&self) -> Option<i64> {
        self.attributes
            .has_delete_horizon()
            .then_some(self.base_timestamp)
    }
}

/// Adds `by` to a sequence number, wrapping from `i32::MAX` to 0.
pub fn increment_sequence(sequence: i32, by: i32) -> i32 {
    (i64::from(sequence) + i64::from(by)).rem_euclid(1 << 31) as i32
}

/// Subtracts `by` from a sequence number, wrapping from 0 to `i32::MAX`.
pub fn decrement_sequence(sequence: i32, by: i32) -> i32 {
    (i64::from(sequence) - i64::from(by)).rem_euclid(1 << 31) as i32
}

fn get<const N: usize>(bytes: &[u8; HEADER_LEN], at: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[at..at + N]);
    field
}

fn put<const N: usize>(bytes: &mut [u8; HEADER_LEN], at: usize, field: [u8; N]) {
    bytes[at..at + N].copy_from_slice(&field);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_wrap_to_zero() {
        assert_eq!(increment_sequence(i32::MAX, 1), 0);
        assert_eq!(increment_sequence(i32::MAX - 1, 3), 1);
        assert_eq!(decrement_sequence(0, 1), i32::MAX);
        assert_eq!(decrement_sequence(5, 2), 3);
    }

    #[test]
    fn attribute_flags_are_independent() {
        let all = Attributes::default()
            .with_compression(Compression::Zstd)
            .with_timestamp_type(TimestampType::LogAppendTime)
            .with_transactional(true)
            .with_control(true)
            .with_delete_horizon(true);
        assert_eq!(all.0, 0b111_1100);
        assert_eq!(
            all.with_compression(Compression::Gzip).compression(),
            Ok(Compression::Gzip)
        );
        assert_eq!(all.with_control(false).0, 0b101_1100);
        assert_eq!(Attributes(7).compression(), Err(UnknownCompression(7)));
    }

    #[test]
    fn header_round_trips() {
        let header = BatchHeader {
            base_offset: 1 << 40,
            batch_length: 1000,
            partition_leader_epoch: 7,
            crc: 0xdead_beef,
            attributes: Attributes(0x19),
            last_offset_delta: 9,
            base_timestamp: 123,
            max_timestamp: 456,
            producer_id: 77,
            producer_epoch: 3,
            base_sequence: i32::MAX - 3,
            records_count: 10,
        };
        let mut bytes = [0; HEADER_LEN];
        header.write(&mut bytes);
        assert_eq!(BatchHeader::read(&bytes), header);
        assert_eq!(bytes[16], 2);
        assert_eq!(
            (header.next_offset(), header.last_sequence()),
            ((1 << 40) + 10, 5)
        );
    }
}
