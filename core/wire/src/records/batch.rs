//! Record batches in memory: splitting a buffer into batches, validation, and in-place header
//! updates.

use bytes::Bytes;

use super::header::at;
use super::{BatchHeader, Compression, HEADER_LEN, LOG_OVERHEAD, MAGIC, TimestampType, crc32c};

/// The reason that a batch is invalid, with the batch's position in the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The input ends in the middle of the batch: a torn write, or a fetch response truncated at
    /// its size limit.
    #[error("the batch at {position} needs {needed} bytes, {remaining} remain")]
    TooShort {
        /// Byte position of the batch in the input.
        position: usize,
        /// The batch's declared size, or the header size if the header is incomplete.
        needed: usize,
        /// Bytes remaining in the input.
        remaining: usize,
    },
    /// A message set of format v0 or v1, which Kafka 4 does not support.
    #[error("the batch at {position} uses the unsupported message format v{magic}")]
    OldMagic {
        /// Byte position of the message set in the input.
        position: usize,
        /// The magic byte: 0 or 1.
        magic: i8,
    },
    /// The magic byte matches no known format.
    #[error("the batch at {position} has unknown magic byte {magic}")]
    BadMagic {
        /// Byte position of the batch in the input.
        position: usize,
        /// The unknown magic byte.
        magic: i8,
    },
    /// The declared length is too small for a batch header.
    #[error("the batch at {position} has invalid length {length}")]
    BadLength {
        /// Byte position of the batch in the input.
        position: usize,
        /// The declared length.
        length: i32,
    },
    /// The checksum does not match.
    #[error(
        "the batch at {position} is corrupt (stored checksum {expected:08x}, computed {computed:08x})"
    )]
    BadCrc {
        /// Byte position of the batch in the input.
        position: usize,
        /// The CRC stored in the header.
        expected: u32,
        /// The CRC computed from the batch's bytes.
        computed: u32,
    },
    /// The compression type is unknown.
    #[error("the batch at {position} has unknown compression type {code}")]
    BadCompression {
        /// Byte position of the batch in the input.
        position: usize,
        /// The compression type ID.
        code: u8,
    },
    /// The record count is inconsistent with the offset range.
    #[error("the batch at {position} has {count} records up to offset delta {last_offset_delta}")]
    BadCount {
        /// Byte position of the batch in the input.
        position: usize,
        /// The declared record count.
        count: i32,
        /// The last offset, relative to the base offset.
        last_offset_delta: i32,
    },
    /// The base offset is negative, or the last offset overflows.
    #[error("the batch at {position} has invalid offset range {base_offset} + {last_offset_delta}")]
    BadOffset {
        /// Byte position of the batch in the input.
        position: usize,
        /// The base offset in the header.
        base_offset: i64,
        /// The last offset, relative to the base offset.
        last_offset_delta: i32,
    },
    /// The producer ID, epoch and sequence are inconsistent.
    #[error(
        "the batch at {position} has inconsistent producer ID {producer_id}, epoch {producer_epoch}, sequence {base_sequence}"
    )]
    BadProducer {
        /// Byte position of the batch in the input.
        position: usize,
        /// The producer ID in the header.
        producer_id: i64,
        /// The producer epoch in the header.
        producer_epoch: i16,
        /// The first sequence number.
        base_sequence: i32,
    },
    /// A producer sent a control batch, which only brokers write.
    #[error("the batch at {position} is a control batch, which producers must not send")]
    Control {
        /// Byte position of the batch in the input.
        position: usize,
    },
}

/// A record batch: its parsed header and all of its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch<B> {
    bytes: B,
    header: BatchHeader,
    position: usize,
}

/// A batch that shares the buffer it was split from.
pub type BatchView = Batch<Bytes>;

impl<B: AsRef<[u8]>> Batch<B> {
    /// The parsed header.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The bytes, header included.
    pub fn bytes(&self) -> &[u8] {
        self.bytes.as_ref()
    }

    /// Byte position of the batch in the input it was split from.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Size of the batch in bytes, including the header.
    pub fn size(&self) -> usize {
        self.bytes().len()
    }

    /// The offset of the first record.
    pub fn base_offset(&self) -> i64 {
        self.header.base_offset
    }

    /// The offset of the last record.
    pub fn last_offset(&self) -> i64 {
        self.header.last_offset()
    }

    /// The first offset after the batch.
    pub fn next_offset(&self) -> i64 {
        self.header.next_offset()
    }

    /// The compression type, or an error if its ID is unknown.
    pub fn compression(&self) -> Result<Compression, BatchError> {
        let position = self.position;
        self.header
            .attributes
            .compression()
            .map_err(|e| BatchError::BadCompression {
                position,
                code: e.0,
            })
    }

    /// The bytes after the header: the records, possibly compressed.
    pub fn payload(&self) -> &[u8] {
        &self.bytes()[HEADER_LEN..]
    }

    /// Verifies the CRC in the header against the batch's bytes.
    pub fn check_crc(&self) -> Result<(), BatchError> {
        let (expected, computed) = (self.header.crc, crc32c(&self.bytes()[at::ATTRIBUTES..]));
        if expected != computed {
            return Err(BatchError::BadCrc {
                position: self.position,
                expected,
                computed,
            });
        }
        Ok(())
    }

    /// Validates a batch from a log: CRC, compression type, record count and offsets. Does not
    /// parse the records.
    pub fn validate(&self) -> Result<(), BatchError> {
        self.check_crc()?;
        self.compression()?;
        let (header, position) = (&self.header, self.position);
        let (count, last_offset_delta) = (header.records_count, header.last_offset_delta);
        // Compaction may remove some or all records, but preserves the offset range.
        if count < 0 || last_offset_delta < 0 || i64::from(count) > i64::from(last_offset_delta) + 1
        {
            return Err(BatchError::BadCount {
                position,
                count,
                last_offset_delta,
            });
        }
        if header.base_offset < 0
            || header
                .base_offset
                .checked_add(i64::from(last_offset_delta) + 1)
                .is_none()
        {
            return Err(BatchError::BadOffset {
                position,
                base_offset: header.base_offset,
                last_offset_delta,
            });
        }
        Ok(())
    }

    /// Validates a batch from a producer. In addition to [`Batch::validate`], it requires a record
    /// at every offset, no control flag, and a sequence number if the batch has a producer ID.
    pub fn validate_produced(&self) -> Result<(), BatchError> {
        self.validate()?;
        let (header, position) = (&self.header, self.position);
        let (count, last_offset_delta) = (header.records_count, header.last_offset_delta);
        if count < 1 || i64::from(count) != i64::from(last_offset_delta) + 1 {
            return Err(BatchError::BadCount {
                position,
                count,
                last_offset_delta,
            });
        }
        if header.attributes.is_control() {
            return Err(BatchError::Control { position });
        }
        let unsequenced = header.base_sequence < 0 || header.producer_epoch < 0;
        let bad = if header.has_producer_id() {
            unsequenced
        } else {
            header.attributes.is_transactional()
        };
        if bad {
            return Err(BatchError::BadProducer {
                position,
                producer_id: header.producer_id,
                producer_epoch: header.producer_epoch,
                base_sequence: header.base_sequence,
            });
        }
        Ok(())
    }
}

impl BatchView {
    /// Parses the first batch in `bytes`, and ignores the rest.
    pub fn new(bytes: &Bytes) -> Result<Self, BatchError> {
        let header = read_header(bytes, 0)?;
        Ok(Batch {
            bytes: bytes.slice(..header.size()),
            header,
            position: 0,
        })
    }

    /// The batch as a shared buffer, including the header.
    pub fn shared(&self) -> &Bytes {
        &self.bytes
    }

    /// Like [`Batch::payload`], as a shared buffer.
    pub fn shared_payload(&self) -> Bytes {
        self.bytes.slice(HEADER_LEN..)
    }

    /// Returns the batch with a new base offset and leader epoch, as a new 21-byte prefix and the
    /// unchanged remainder. Use [`stamp`] instead if the buffer is mutable.
    pub fn stamped(&self, base_offset: i64, leader_epoch: i32) -> [Bytes; 2] {
        let mut head = [0; at::ATTRIBUTES];
        head.copy_from_slice(&self.bytes[..at::ATTRIBUTES]);
        stamp(&mut head, base_offset, leader_epoch);
        [
            Bytes::copy_from_slice(&head),
            self.bytes.slice(at::ATTRIBUTES..),
        ]
    }
}

/// Parses the header at `position`, and checks that the whole batch is present.
fn read_header(bytes: &[u8], position: usize) -> Result<BatchHeader, BatchError> {
    let rest = &bytes[position..];
    let remaining = rest.len();
    let too_short = |needed| BatchError::TooShort {
        position,
        needed,
        remaining,
    };
    // The magic byte has the same position in every format version.
    let Some(&magic) = rest.get(at::MAGIC) else {
        return Err(too_short(HEADER_LEN));
    };
    match magic as i8 {
        MAGIC => {}
        magic @ 0..=1 => return Err(BatchError::OldMagic { position, magic }),
        magic => return Err(BatchError::BadMagic { position, magic }),
    }
    let header = BatchHeader::read(rest.first_chunk().ok_or_else(|| too_short(HEADER_LEN))?);
    let length = header.batch_length;
    if length < (HEADER_LEN - LOG_OVERHEAD) as i32 {
        return Err(BatchError::BadLength { position, length });
    }
    if header.size() > remaining {
        return Err(too_short(header.size()));
    }
    Ok(header)
}

/// Iterator over the batches in a buffer. It ends after the first error.
#[derive(Clone, Debug)]
pub struct Batches<B> {
    bytes: B,
    position: usize,
    failed: bool,
}

/// Splits a shared buffer into batches without copying. Does not verify CRCs.
pub fn batches(bytes: Bytes) -> Batches<Bytes> {
    Batches {
        bytes,
        position: 0,
        failed: false,
    }
}

/// Splits borrowed bytes into batches.
pub fn batches_in(bytes: &[u8]) -> Batches<&[u8]> {
    Batches {
        bytes,
        position: 0,
        failed: false,
    }
}

impl<B: AsRef<[u8]>> Batches<B> {
    /// Position of the next batch, which is the end of the last valid one.
    pub fn position(&self) -> usize {
        self.position
    }

    fn next_header(&mut self) -> Option<Result<(usize, BatchHeader), BatchError>> {
        let bytes = self.bytes.as_ref();
        let position = self.position;
        if self.failed || position == bytes.len() {
            return None;
        }
        let header = read_header(bytes, position);
        match &header {
            Ok(header) => self.position += header.size(),
            Err(_) => self.failed = true,
        }
        Some(header.map(|header| (position, header)))
    }
}

impl Iterator for Batches<Bytes> {
    type Item = Result<BatchView, BatchError>;
    fn next(&mut self) -> Option<Self::Item> {
        Some(self.next_header()?.map(|(position, header)| {
            let bytes = self.bytes.slice(position..position + header.size());
            Batch {
                bytes,
                header,
                position,
            }
        }))
    }
}

impl<'a> Iterator for Batches<&'a [u8]> {
    type Item = Result<Batch<&'a [u8]>, BatchError>;
    fn next(&mut self) -> Option<Self::Item> {
        Some(self.next_header()?.map(|(position, header)| {
            let bytes = &self.bytes[position..position + header.size()];
            Batch {
                bytes,
                header,
                position,
            }
        }))
    }
}

/// Sets the base offset and leader epoch of a batch in place. The first 21 bytes of the batch
/// suffice, because the CRC does not cover these fields.
///
/// # Panics
/// If `batch` is shorter than 16 bytes. Split the input into batches first.
pub fn stamp(batch: &mut [u8], base_offset: i64, leader_epoch: i32) {
    batch[at::BASE_OFFSET..at::BATCH_LENGTH].copy_from_slice(&base_offset.to_be_bytes());
    batch[at::LEADER_EPOCH..at::MAGIC].copy_from_slice(&leader_epoch.to_be_bytes());
}

/// Sets the timestamp type and max timestamp of a complete batch in place, and recomputes its CRC.
/// The leader uses this for topics with `LogAppendTime`.
///
/// # Panics
/// If `batch` is shorter than a header. Split the input into batches first.
pub fn stamp_timestamp(batch: &mut [u8], timestamp_type: TimestampType, max_timestamp: i64) {
    let old = super::Attributes(i16::from_be_bytes([
        batch[at::ATTRIBUTES],
        batch[at::ATTRIBUTES + 1],
    ]));
    let attributes = old.with_timestamp_type(timestamp_type).0;
    batch[at::ATTRIBUTES..at::LAST_OFFSET_DELTA].copy_from_slice(&attributes.to_be_bytes());
    batch[at::MAX_TIMESTAMP..at::PRODUCER_ID].copy_from_slice(&max_timestamp.to_be_bytes());
    let crc = crc32c(&batch[at::ATTRIBUTES..]);
    batch[at::CRC..at::ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
}
