//! The records of a batch, read from its decompressed bytes.

use bytes::Bytes;

use super::{BatchHeader, TimestampType};
use crate::codec::varint::{self, VarintError};

/// The reason that a batch's records could not be parsed. Positions are byte offsets from the first
/// record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The input ends in the middle of a record, or a record's declared length ends in the middle
    /// of a field.
    #[error("truncated record at byte {position}: need {needed} bytes, {remaining} remain")]
    Short {
        /// Position of the field.
        position: usize,
        /// Size of the field in bytes.
        needed: usize,
        /// Bytes remaining in the input or record.
        remaining: usize,
    },
    /// A varint overflows its type.
    #[error("varint at byte {position} is too long")]
    Varint {
        /// Position of the varint.
        position: usize,
    },
    /// A non-nullable length or count is negative.
    #[error("negative length {length} at byte {position}")]
    NegativeLength {
        /// Position of the length field.
        position: usize,
        /// The decoded length.
        length: i32,
    },
    /// A record's declared length exceeds the size of its fields.
    #[error("record ends at byte {end}, but its fields end at byte {position}")]
    Unused {
        /// End position of the last field.
        position: usize,
        /// Declared end position of the record.
        end: usize,
    },
    /// An offset is out of order, or exceeds the batch's last offset.
    #[error("offset delta {got} at byte {position} is out of range ({least} to {most})")]
    OffsetDelta {
        /// Position of the offset delta.
        position: usize,
        /// The decoded offset delta.
        got: i32,
        /// The lowest delta allowed.
        least: i32,
        /// The highest delta allowed.
        most: i32,
    },
    /// A timestamp overflows 64 bits.
    #[error("timestamp at byte {position} overflows: base {base}, delta {delta}")]
    Timestamp {
        /// Position of the timestamp delta.
        position: usize,
        /// The batch's base timestamp.
        base: i64,
        /// The record's timestamp delta.
        delta: i64,
    },
    /// The batch has trailing bytes after the last record.
    #[error("{remaining} trailing bytes after the last record, at byte {position}")]
    Trailing {
        /// End position of the last record.
        position: usize,
        /// Number of trailing bytes.
        remaining: usize,
    },
}

/// A record, borrowed from the bytes of its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The absolute offset: the base offset plus the record's delta.
    pub offset: i64,
    /// The record's create time, or the batch's log append time.
    pub timestamp: i64,
    /// The key; `None` if it is null.
    pub key: Option<&'a [u8]>,
    /// The value; `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// The headers, which are parsed on access.
    pub headers: Headers<'a>,
    /// Uncompressed size in bytes, including the length prefix.
    pub size: usize,
}

impl Record<'_> {
    /// Returns the key and value as shared slices of `from`, which must be the buffer that the
    /// record was parsed from.
    pub fn shared(&self, from: &Bytes) -> (Option<Bytes>, Option<Bytes>) {
        (
            self.key.map(|key| from.slice_ref(key)),
            self.value.map(|value| from.slice_ref(value)),
        )
    }
}

/// The headers of a record, in order. A key may occur more than once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headers<'a> {
    bytes: &'a [u8],
    count: usize,
}

/// A header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHeader<'a> {
    /// The key. It should be UTF-8, but is not validated.
    pub key: &'a [u8],
    /// The value; `None` if it is null.
    pub value: Option<&'a [u8]>,
}

impl RecordHeader<'_> {
    /// The key as a string, if it is valid UTF-8.
    pub fn key_str(&self) -> Option<&str> {
        core::str::from_utf8(self.key).ok()
    }
}

impl<'a> Headers<'a> {
    /// Number of headers, including duplicate keys.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether the record has no headers.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The headers in order.
    pub fn iter(&self) -> impl Iterator<Item = RecordHeader<'a>> + use<'a> {
        let mut cursor = Cursor {
            bytes: self.bytes,
            at: 0,
        };
        // The headers were validated when the record was parsed, so this cannot fail.
        (0..self.count).map_while(move |_| cursor.header().ok())
    }

    /// The last header with `key`, which most applications treat as the effective one.
    pub fn last(&self, key: &str) -> Option<RecordHeader<'a>> {
        self.iter()
            .filter(|header| header.key == key.as_bytes())
            .last()
    }
}

/// Strict parser of a batch's records. The record count must match the header, each length must be
/// exact, and offsets must increase and stay within the batch. Iteration ends after the first
/// error.
#[derive(Clone, Debug)]
pub struct RecordIter<'a> {
    cursor: Cursor<'a>,
    base_offset: i64,
    base_timestamp: i64,
    append_time: Option<i64>,
    left: i32,
    min_delta: i32,
    last_delta: i32,
    consecutive: bool,
    failed: bool,
}

impl<'a> RecordIter<'a> {
    /// Reads `records`, the decompressed payload of the batch with this header.
    pub fn new(header: &BatchHeader, records: &'a [u8]) -> Self {
        let append_time = match header.attributes.timestamp_type() {
            TimestampType::CreateTime => None,
            TimestampType::LogAppendTime => Some(header.max_timestamp),
        };
        RecordIter {
            cursor: Cursor {
                bytes: records,
                at: 0,
            },
            base_offset: header.base_offset,
            base_timestamp: header.base_timestamp,
            append_time,
            left: header.records_count,
            min_delta: 0,
            last_delta: header.last_offset_delta,
            consecutive: false,
            failed: false,
        }
    }

    /// Requires a record at every offset of the batch, as in a batch from a producer.
    #[must_use]
    pub fn consecutive(mut self) -> Self {
        self.consecutive = true;
        self
    }

    fn record(&mut self) -> Result<Record<'a>, RecordError> {
        let start = self.cursor.at;
        let length = self.cursor.length()?;
        let end = self.cursor.at + length;
        let mut cursor = Cursor {
            bytes: self.cursor.bytes.get(..end).unwrap_or_default(),
            at: self.cursor.at,
        };
        // Skip the record attributes, which are unused.
        cursor.take(1)?;
        let position = cursor.at;
        let (base, delta) = (self.base_timestamp, cursor.varlong()?);
        let timestamp = match self.append_time {
            Some(time) => time,
            None => base.checked_add(delta).ok_or(RecordError::Timestamp {
                position,
                base,
                delta,
            })?,
        };
        let delta = self.offset_delta(&mut cursor)?;
        let key = cursor.nullable()?;
        let value = cursor.nullable()?;
        let headers = cursor.headers()?;
        if cursor.at != end {
            return Err(RecordError::Unused {
                position: cursor.at,
                end,
            });
        }
        self.cursor.at = end;
        let offset = self.base_offset.saturating_add(i64::from(delta));
        Ok(Record {
            offset,
            timestamp,
            key,
            value,
            headers,
            size: end - start,
        })
    }

    fn offset_delta(&mut self, cursor: &mut Cursor<'a>) -> Result<i32, RecordError> {
        let position = cursor.at;
        let got = cursor.varint()?;
        let least = self.min_delta;
        let most = if self.consecutive {
            least.min(self.last_delta)
        } else {
            self.last_delta
        };
        if got < least || got > most {
            return Err(RecordError::OffsetDelta {
                position,
                got,
                least,
                most,
            });
        }
        self.min_delta = got.saturating_add(1);
        Ok(got)
    }
}

impl<'a> Iterator for RecordIter<'a> {
    type Item = Result<Record<'a>, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        if self.left <= 0 {
            let (position, remaining) = (self.cursor.at, self.cursor.remaining());
            self.failed = true;
            return (remaining > 0).then_some(Err(RecordError::Trailing {
                position,
                remaining,
            }));
        }
        self.left -= 1;
        let record = self.record();
        self.failed = record.is_err();
        Some(record)
    }
}

/// Validates a producer's records and returns their minimum and maximum timestamp. Timestamps of -1
/// are ignored, and both results are -1 if no record has a timestamp.
///
/// This is a fast path for a broker that scans every produced record: it takes a fifth of the time
/// of [`RecordIter`]. It handles only well-formed, consecutive `CreateTime` records, and returns
/// `None` otherwise. The caller then falls back to [`RecordIter`], which also reports the error.
pub fn timestamps(header: &BatchHeader, records: &[u8]) -> Option<(i64, i64)> {
    let is_consecutive = header.last_offset_delta == header.records_count - 1;
    if !is_consecutive || header.attributes.timestamp_type() != TimestampType::CreateTime {
        return None;
    }
    let mut left = FastCursor(records);
    let (mut min, mut max) = (i64::MAX, -1);
    for offset_delta in 0..header.records_count {
        let length = left.length()?;
        let mut record = FastCursor(left.take(length)?);
        // Skip the record attributes, which are unused.
        record.take(1)?;
        let timestamp = header.base_timestamp.checked_add(record.varlong()?)?;
        if record.varint()? != offset_delta {
            return None;
        }
        // Key and value.
        record.skip_nullable()?;
        record.skip_nullable()?;
        for _ in 0..record.length()? {
            let key = record.length()?;
            record.take(key)?;
            record.skip_nullable()?;
        }
        if !record.0.is_empty() {
            return None;
        }
        if timestamp != -1 {
            min = min.min(timestamp);
            max = max.max(timestamp);
        }
    }
    left.0.is_empty().then_some((min.min(max), max))
}

/// A cursor for the fast path. It does not track positions for error messages.
struct FastCursor<'a>(&'a [u8]);

impl<'a> FastCursor<'a> {
    #[inline]
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    #[inline]
    fn varint(&mut self) -> Option<i32> {
        let (value, len) = varint::read_i32(self.0).ok()?;
        self.take(len)?;
        Some(value)
    }

    #[inline]
    fn varlong(&mut self) -> Option<i64> {
        let (value, len) = varint::read_i64(self.0).ok()?;
        self.take(len)?;
        Some(value)
    }

    #[inline]
    fn length(&mut self) -> Option<usize> {
        usize::try_from(self.varint()?).ok()
    }

    #[inline]
    fn skip_nullable(&mut self) -> Option<()> {
        match usize::try_from(self.varint()?) {
            Ok(length) => self.take(length).map(drop),
            Err(_) => Some(()),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Cursor<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Cursor<'a> {
    fn remaining(&self) -> usize {
        self.bytes.len() - self.at
    }

    fn rest(&self) -> &'a [u8] {
        self.bytes.get(self.at..).unwrap_or_default()
    }

    fn take(&mut self, needed: usize) -> Result<&'a [u8], RecordError> {
        let rest = self.rest();
        let bytes = rest.get(..needed).ok_or(RecordError::Short {
            position: self.at,
            needed,
            remaining: rest.len(),
        })?;
        self.at += needed;
        Ok(bytes)
    }

    /// Moves past a varint that was read at the cursor.
    #[inline(always)]
    fn number<T>(&mut self, read: Result<(T, usize), VarintError>) -> Result<T, RecordError> {
        match read {
            Ok((value, len)) => {
                self.at += len;
                Ok(value)
            }
            Err(error) => Err(self.varint_error(error)),
        }
    }

    #[cold]
    fn varint_error(&self, error: VarintError) -> RecordError {
        let (position, remaining) = (self.at, self.remaining());
        match error {
            VarintError::Short => RecordError::Short {
                position,
                needed: remaining + 1,
                remaining,
            },
            VarintError::TooLong => RecordError::Varint { position },
        }
    }

    #[inline(always)]
    fn varint(&mut self) -> Result<i32, RecordError> {
        self.number(varint::read_i32(self.rest()))
    }

    fn varlong(&mut self) -> Result<i64, RecordError> {
        self.number(varint::read_i64(self.rest()))
    }

    /// Reads a non-negative length, and checks it against the remaining bytes.
    fn length(&mut self) -> Result<usize, RecordError> {
        let position = self.at;
        let length = self.varint()?;
        let needed = usize::try_from(length)
            .map_err(|_| RecordError::NegativeLength { position, length })?;
        match self.remaining() {
            remaining if needed > remaining => Err(RecordError::Short {
                position: self.at,
                needed,
                remaining,
            }),
            _ => Ok(needed),
        }
    }

    /// Reads a length-prefixed byte field. As in Kafka, any negative length means null.
    #[inline(always)]
    fn nullable(&mut self) -> Result<Option<&'a [u8]>, RecordError> {
        match usize::try_from(self.varint()?) {
            Ok(length) => self.take(length).map(Some),
            Err(_) => Ok(None),
        }
    }

    fn header(&mut self) -> Result<RecordHeader<'a>, RecordError> {
        let length = self.length()?;
        let key = self.take(length)?;
        Ok(RecordHeader {
            key,
            value: self.nullable()?,
        })
    }

    #[inline(always)]
    fn headers(&mut self) -> Result<Headers<'a>, RecordError> {
        let position = self.at;
        let length = self.varint()?;
        let count = usize::try_from(length)
            .map_err(|_| RecordError::NegativeLength { position, length })?;
        let start = self.at;
        for _ in 0..count {
            self.header()?;
        }
        Ok(Headers {
            bytes: &self.bytes[start..self.at],
            count,
        })
    }
}
