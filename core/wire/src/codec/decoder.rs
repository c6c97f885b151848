//! [`Decoder`] reads untrusted frames.
//!
//! Three rules bound the cost of a malicious frame:
//!
//! - Each length is checked against the remaining bytes before any slicing or allocation.
//! - An array of `n` elements is rejected unless `n` minimum-size elements fit in the remaining
//!   bytes.
//! - All allocations for a frame are charged to a budget proportional to its length, because a
//!   two-byte element on the wire may decode to a 60-byte struct.
//!
//! Strings and byte fields are slices of the frame.
//!
//! As in Kafka, invalid UTF-8 in a string is replaced with U+FFFD. Some clients send Latin-1 client
//! IDs, and some store binary data in offset metadata.
//!
//! A broker also limits the number of list entries in a request: see [`Decoder::limit_entries`].

use alloc::string::String;

use bytes::Bytes;

use super::varint::{self, VarintError};
use crate::{Str, Uuid};

/// The allocation budget per byte of a frame.
///
/// The densest real frames (lists of partitions or topic IDs) need a factor of five to eight. A
/// list of two-letter names needs fourteen.
pub const ALLOCATION_FACTOR: usize = 16;

/// The allocation budget that every frame gets in addition, in bytes.
pub const ALLOCATION_FLOOR: usize = 1 << 20;

/// A list entry counts once more per this many bytes of the longest string that it is listed
/// under. A valid topic name is shorter, so the partitions of a valid topic count once each.
pub const NAME_BYTES_PER_ENTRY: usize = 256;

/// The reason that a message could not be decoded. Positions are byte offsets in the frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The frame ends in the middle of a value.
    #[error("truncated value at byte {at}: need {needed} bytes, {remaining} remain")]
    Short {
        /// Position of the value.
        at: usize,
        /// Size of the value in bytes.
        needed: usize,
        /// Bytes remaining in the frame.
        remaining: usize,
    },
    /// A length is negative, and is not the null marker -1.
    #[error("negative length {length} at byte {at}")]
    NegativeLength {
        /// Position of the length field.
        at: usize,
        /// The decoded length.
        length: i64,
    },
    /// A string exceeds Kafka's maximum of 32,767 bytes. A compact length can express more.
    #[error("string at byte {at} has {length} bytes; the maximum is {max}")]
    StringTooLong {
        /// Position of the string's first byte.
        at: usize,
        /// Length of the string in bytes.
        length: usize,
        /// Maximum length in bytes.
        max: usize,
    },
    /// An array declares more elements than the remaining bytes can hold.
    #[error(
        "array at byte {at} has {count} elements of at least {min_size} bytes; {remaining} remain"
    )]
    ArrayTooLong {
        /// Position of the first element.
        at: usize,
        /// The declared element count.
        count: usize,
        /// Minimum size of an element in bytes.
        min_size: usize,
        /// Bytes remaining in the frame.
        remaining: usize,
    },
    /// Decoding would exceed the frame's allocation budget, or [`Decoder::limit_entries`].
    #[error("allocation budget exceeded at byte {at}: need {needed} bytes, {allowed} remain")]
    TooLarge {
        /// Position of the value.
        at: usize,
        /// Bytes of memory that the value needs.
        needed: usize,
        /// Bytes remaining in the budget.
        allowed: usize,
    },
    /// A field is null, but is not nullable in this version.
    #[error("null in a non-nullable field at byte {at}")]
    Null {
        /// Position just after the null marker.
        at: usize,
    },
    /// A varint overflows its type.
    #[error("varint at byte {at} is too long")]
    Varint {
        /// Position of the varint.
        at: usize,
    },
    /// A tagged field's declared length exceeds the size of its value.
    #[error("tagged field ends at byte {end}, but its value ends at byte {at}")]
    TagLength {
        /// End position of the value.
        at: usize,
        /// Declared end position of the field.
        end: usize,
    },
    /// The frame has trailing bytes after the message.
    #[error("{remaining} trailing bytes after the message, at byte {at}")]
    Trailing {
        /// End position of the message.
        at: usize,
        /// Number of trailing bytes.
        remaining: usize,
    },
    /// The version is outside the message's supported range.
    #[error("unsupported {message} version {version} (supported: {min} to {max})")]
    UnsupportedVersion {
        /// The message's name, such as `FetchRequest`.
        message: &'static str,
        /// The requested version.
        version: i16,
        /// The lowest supported version.
        min: i16,
        /// The highest supported version.
        max: i16,
    },
    /// A record has an unknown type ID.
    #[error("unknown record type {key}")]
    UnknownRecordType {
        /// The record type ID.
        key: i16,
    },
    /// A metadata record has an unknown frame version.
    #[error("unsupported metadata record frame version {got} (expected {expected})")]
    FrameVersion {
        /// The only supported frame version.
        expected: u32,
        /// The record's frame version.
        got: u32,
    },
}

/// Reads values sequentially from an untrusted frame, with bounds checks and an allocation budget.
#[derive(Clone, Debug)]
pub struct Decoder {
    frame: Bytes,
    at: usize,
    end: usize,
    budget: usize,
    /// The entries counted so far, including those of a list that exceeded the limit.
    entries: usize,
    entries_max: usize,
    /// The length of the longest string read so far in the structs that enclose the position.
    pub(super) name_len: usize,
}

impl Decoder {
    /// Creates a decoder with the default allocation budget for the length of `frame`.
    pub fn new(frame: Bytes) -> Self {
        let budget = frame
            .len()
            .saturating_mul(ALLOCATION_FACTOR)
            .saturating_add(ALLOCATION_FLOOR);
        Decoder::with_budget(frame, budget)
    }

    /// Like [`Decoder::new`], with an explicit allocation budget in bytes.
    pub fn with_budget(frame: Bytes, budget: usize) -> Self {
        Decoder {
            at: 0,
            end: frame.len(),
            frame,
            budget,
            entries: 0,
            entries_max: usize::MAX,
            name_len: 0,
        }
    }

    /// Allows at most `max` entries from here on, in all lists and tagged fields together.
    ///
    /// The receiver of a message often repeats a name for each entry below it (a topic for each
    /// partition), so entries below a long name count several times: see [`NAME_BYTES_PER_ENTRY`].
    /// A list that exceeds the limit fails with [`DecodeError::TooLarge`] before its entries are
    /// read, and [`Decoder::exceeded_entry_limit`] is then true.
    pub fn limit_entries(&mut self, max: usize) {
        (self.entries, self.entries_max, self.name_len) = (0, max, 0);
    }

    /// Whether decoding failed because of [`Decoder::limit_entries`].
    pub fn exceeded_entry_limit(&self) -> bool {
        self.entries > self.entries_max
    }

    /// Counts the entries of a list against the limit.
    pub(super) fn count_entries(&mut self, count: usize) -> Result<(), DecodeError> {
        let needed = count.saturating_mul(1 + self.name_len / NAME_BYTES_PER_ENTRY);
        let allowed = self.entries_max.saturating_sub(self.entries);
        self.entries = self.entries.saturating_add(needed);
        if needed > allowed {
            return Err(DecodeError::TooLarge {
                at: self.at,
                needed,
                allowed,
            });
        }
        Ok(())
    }

    /// Number of unread bytes in the frame, or in the current tagged field.
    pub fn remaining(&self) -> usize {
        self.end - self.at
    }

    /// Number of bytes read so far.
    pub fn position(&self) -> usize {
        self.at
    }

    /// Consumes the remaining bytes and returns them without copying.
    pub fn rest(&mut self) -> Bytes {
        let rest = self.frame.slice(self.at..self.end);
        self.at = self.end;
        rest
    }

    /// Returns an error if any bytes remain unread.
    pub fn finish(&self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            remaining => Err(DecodeError::Trailing {
                at: self.at,
                remaining,
            }),
        }
    }

    /// Charges `needed` bytes to the allocation budget.
    pub(super) fn charge(&mut self, needed: usize) -> Result<(), DecodeError> {
        self.budget = self
            .budget
            .checked_sub(needed)
            .ok_or(DecodeError::TooLarge {
                at: self.at,
                needed,
                allowed: self.budget,
            })?;
        Ok(())
    }

    /// Skips `needed` bytes and returns their start position.
    fn take(&mut self, needed: usize) -> Result<usize, DecodeError> {
        let (at, remaining) = (self.at, self.remaining());
        if needed > remaining {
            return Err(DecodeError::Short {
                at,
                needed,
                remaining,
            });
        }
        self.at += needed;
        Ok(at)
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (at, remaining) = (self.at, self.remaining());
        let bytes = self.frame[at..self.end]
            .first_chunk::<N>()
            .ok_or(DecodeError::Short {
                at,
                needed: N,
                remaining,
            })?;
        self.at += N;
        Ok(*bytes)
    }

    /// Reads `length` bytes without copying.
    pub fn slice(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        let at = self.take(length)?;
        Ok(self.frame.slice(at..at + length))
    }

    /// Reads a `BOOLEAN`. As in Kafka, any non-zero byte is true.
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        Ok(self.i8()? != 0)
    }

    /// Reads an `INT8`.
    pub fn i8(&mut self) -> Result<i8, DecodeError> {
        self.fixed().map(i8::from_be_bytes)
    }

    /// Reads a big-endian `INT16`.
    pub fn i16(&mut self) -> Result<i16, DecodeError> {
        self.fixed().map(i16::from_be_bytes)
    }

    /// Reads a big-endian `UINT16`.
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.fixed().map(u16::from_be_bytes)
    }

    /// Reads a big-endian `INT32`.
    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        self.fixed().map(i32::from_be_bytes)
    }

    /// Reads a big-endian `UINT32`.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.fixed().map(u32::from_be_bytes)
    }

    /// Reads a big-endian `INT64`.
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        self.fixed().map(i64::from_be_bytes)
    }

    /// Reads a big-endian `FLOAT64`.
    pub fn f64(&mut self) -> Result<f64, DecodeError> {
        self.fixed().map(f64::from_be_bytes)
    }

    /// Reads a 16-byte `UUID`.
    pub fn uuid(&mut self) -> Result<Uuid, DecodeError> {
        self.fixed().map(Uuid)
    }

    /// Reads an `UNSIGNED_VARINT`.
    pub fn uvarint(&mut self) -> Result<u32, DecodeError> {
        self.varint_with(varint::read_u32)
    }

    /// Reads a zigzag-encoded 32-bit `VARINT`.
    pub fn varint(&mut self) -> Result<i32, DecodeError> {
        self.varint_with(varint::read_i32)
    }

    /// Reads a zigzag-encoded 64-bit `VARLONG`.
    pub fn varlong(&mut self) -> Result<i64, DecodeError> {
        self.varint_with(varint::read_i64)
    }

    fn varint_with<T>(
        &mut self,
        read: impl Fn(&[u8]) -> Result<(T, usize), VarintError>,
    ) -> Result<T, DecodeError> {
        let (at, remaining) = (self.at, self.remaining());
        match read(&self.frame[at..self.end]) {
            Ok((value, len)) => {
                self.at += len;
                Ok(value)
            }
            Err(VarintError::Short) => Err(DecodeError::Short {
                at,
                needed: remaining + 1,
                remaining,
            }),
            Err(VarintError::TooLong) => Err(DecodeError::Varint { at }),
        }
    }

    /// Reads a length: compact if `flex`, else 16 bits if `short`, else 32 bits. `None` means null.
    pub(super) fn length(&mut self, flex: bool, short: bool) -> Result<Option<usize>, DecodeError> {
        let at = self.at;
        if flex {
            return Ok((self.uvarint()? as usize).checked_sub(1));
        }
        let length = if short {
            i64::from(self.i16()?)
        } else {
            i64::from(self.i32()?)
        };
        match usize::try_from(length) {
            Ok(length) => Ok(Some(length)),
            Err(_) if length == -1 => Ok(None),
            Err(_) => Err(DecodeError::NegativeLength { at, length }),
        }
    }

    /// Rejects a null unless `allowed` is set.
    pub(super) fn null(&self, allowed: bool) -> Result<(), DecodeError> {
        if allowed {
            Ok(())
        } else {
            Err(DecodeError::Null { at: self.at })
        }
    }

    /// Reads a non-nullable string.
    pub fn str(&mut self, flex: bool) -> Result<Str, DecodeError> {
        Ok(self.opt_str(flex, false)?.unwrap_or_default())
    }

    /// Reads a string. Null is an error unless `nullable` is set.
    pub fn opt_str(&mut self, flex: bool, nullable: bool) -> Result<Option<Str>, DecodeError> {
        let Some(length) = self.length(flex, true)? else {
            self.null(nullable)?;
            return Ok(None);
        };
        let at = self.at;
        // Kafka applies this limit to compact strings too. A longer string could not be stored
        // later in a record with 16-bit string lengths.
        let max = i16::MAX as usize;
        if length > max {
            return Err(DecodeError::StringTooLong { at, length, max });
        }
        let bytes = self.slice(length)?;
        self.name_len = self.name_len.max(length);
        match Str::from_utf8(bytes) {
            Ok(text) => Ok(Some(text)),
            Err(_) => self.lossy_string(at, length).map(Some),
        }
    }

    /// Copies the string at `at` and replaces invalid UTF-8 with U+FFFD, which can make it longer.
    #[cold]
    fn lossy_string(&mut self, at: usize, length: usize) -> Result<Str, DecodeError> {
        let bytes = self.frame.slice(at..at + length);
        let pieces = || {
            bytes.utf8_chunks().flat_map(|chunk| {
                let is_valid = chunk.invalid().is_empty();
                [chunk.valid(), if is_valid { "" } else { "\u{fffd}" }]
            })
        };
        let (length, max) = (pieces().map(str::len).sum(), i16::MAX as usize);
        if length > max {
            return Err(DecodeError::StringTooLong { at, length, max });
        }
        self.charge(length)?;
        let mut text = String::with_capacity(length);
        text.extend(pieces());
        Ok(Str::from(text))
    }

    /// Reads a non-nullable byte field without copying.
    pub fn bytes(&mut self, flex: bool) -> Result<Bytes, DecodeError> {
        Ok(self.opt_bytes(flex, false)?.unwrap_or_default())
    }

    /// Reads a byte field without copying. Null is an error unless `nullable` is set.
    pub fn opt_bytes(&mut self, flex: bool, nullable: bool) -> Result<Option<Bytes>, DecodeError> {
        match self.length(flex, false)? {
            Some(length) => self.slice(length).map(Some),
            None => self.null(nullable).map(|()| None),
        }
    }

    /// Limits reads to the next `length` bytes, and returns the previous limit.
    pub(super) fn enter(&mut self, length: usize) -> Result<usize, DecodeError> {
        let at = self.take(length)?;
        self.at = at;
        Ok(core::mem::replace(&mut self.end, at + length))
    }

    /// Restores the limit that [`Decoder::enter`] returned. Fails if bytes before the current limit
    /// are unread.
    pub(super) fn leave(&mut self, end: usize) -> Result<(), DecodeError> {
        if self.at != self.end {
            return Err(DecodeError::TagLength {
                at: self.at,
                end: self.end,
            });
        }
        self.end = end;
        Ok(())
    }
}
