//! Reads the structure of records without keeping their keys, values or headers, from a slice or
//! from a stream of decompressed chunks.

use alloc::boxed::Box;

use ottla_wire::{
    codec::varint::{self, VarintError},
    records::{CodecError, Decompressor},
};

/// Why the records of a batch are malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordFault {
    /// The data ends before the record does.
    #[error("the data ends before the record does")]
    Truncated,
    /// A varint is wider than its type.
    #[error("a varint is too long")]
    Varint,
    /// A length or count that cannot be null is negative.
    #[error("a length is negative")]
    NegativeLength,
    /// The fields do not add up to the record's length.
    #[error("its length does not match its fields")]
    LengthMismatch,
    /// The base timestamp plus the record's delta does not fit in 64 bits.
    #[error("its timestamp overflows")]
    TimestampOverflow,
    /// Data follows the number of records that the header declares.
    #[error("the batch header does not count it")]
    Uncounted,
}

/// The fields before a record's key.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordPrefix {
    /// The length of all fields after this one.
    pub(super) len: usize,
    pub(super) attributes: u8,
    pub(super) timestamp_delta: i64,
    pub(super) offset_delta: i32,
    /// The length of the key, value and headers.
    pub(super) rest_len: usize,
}

/// Bytes that hold records.
pub(super) trait Source {
    /// Increases by one for each byte that is read. Only differences are meaningful.
    fn position(&self) -> usize;
    fn byte(&mut self) -> Result<u8, RecordFault>;
    fn varint(&mut self) -> Result<i32, RecordFault>;
    fn varlong(&mut self) -> Result<i64, RecordFault>;
    fn skip(&mut self, len: usize) -> Result<(), RecordFault>;

    #[inline]
    fn length(&mut self) -> Result<usize, RecordFault> {
        usize::try_from(self.varint()?).map_err(|_| RecordFault::NegativeLength)
    }

    /// Skips a length and its bytes. False for null, which in Kafka is any negative length.
    #[inline]
    fn skip_nullable(&mut self) -> Result<bool, RecordFault> {
        match usize::try_from(self.varint()?) {
            Ok(len) => self.skip(len).map(|()| true),
            Err(_) => Ok(false),
        }
    }

    #[inline]
    fn prefix(&mut self) -> Result<RecordPrefix, RecordFault> {
        let (len, start) = (self.length()?, self.position());
        Ok(RecordPrefix {
            len,
            attributes: self.byte()?,
            timestamp_delta: self.varlong()?,
            offset_delta: self.varint()?,
            rest_len: len
                .checked_sub(self.position().wrapping_sub(start))
                .ok_or(RecordFault::LengthMismatch)?,
        })
    }

    /// Reads one record. Returns its prefix and whether it has a key.
    #[inline]
    fn record(&mut self) -> Result<(RecordPrefix, bool), RecordFault> {
        let (prefix, start) = (self.prefix()?, self.position());
        let has_key = self.skip_nullable()?;
        self.skip_nullable()?;
        for _ in 0..self.length()? {
            let key_len = self.length()?;
            self.skip(key_len)?;
            self.skip_nullable()?;
        }
        match self.position().wrapping_sub(start) == prefix.rest_len {
            true => Ok((prefix, has_key)),
            false => Err(RecordFault::LengthMismatch),
        }
    }
}

impl From<VarintError> for RecordFault {
    fn from(error: VarintError) -> Self {
        match error {
            VarintError::Short => Self::Truncated,
            VarintError::TooLong => Self::Varint,
        }
    }
}

impl Source for &[u8] {
    #[inline]
    fn position(&self) -> usize {
        self.len().wrapping_neg()
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, RecordFault> {
        let byte = self.split_off_first();
        byte.copied().ok_or(RecordFault::Truncated)
    }

    #[inline]
    fn varint(&mut self) -> Result<i32, RecordFault> {
        let (value, len) = varint::read_i32(self)?;
        self.skip(len).map(|()| value)
    }

    #[inline]
    fn varlong(&mut self) -> Result<i64, RecordFault> {
        let (value, len) = varint::read_i64(self)?;
        self.skip(len).map(|()| value)
    }

    #[inline]
    fn skip(&mut self, len: usize) -> Result<(), RecordFault> {
        *self = self.get(len..).ok_or(RecordFault::Truncated)?;
        Ok(())
    }
}

/// A [`Source`] whose records may span chunks. A codec error ends the data, and
/// [`RecordStream::finish`] reports it.
pub(super) struct RecordStream<'a> {
    decompressor: Box<dyn Decompressor + 'a>,
    /// The total length of the chunks before the current one.
    chunk_start: usize,
    /// The position within the current chunk.
    at: usize,
    error: Option<CodecError>,
}

impl<'a> RecordStream<'a> {
    pub(super) fn new(decompressor: Box<dyn Decompressor + 'a>) -> Self {
        Self {
            decompressor,
            chunk_start: 0,
            at: 0,
            error: None,
        }
    }

    /// The unread bytes of the current chunk; empty only at the end of the data.
    pub(super) fn buffered(&mut self) -> &[u8] {
        if self.at == self.decompressor.chunk().len() && self.error.is_none() {
            (self.chunk_start, self.at) = (self.position(), 0);
            self.error = self.decompressor.advance().err();
        }
        &self.decompressor.chunk()[self.at..]
    }

    /// Like [`Source::record`], but faster for a record within the current chunk.
    pub(super) fn next_record(&mut self) -> Result<(RecordPrefix, bool), RecordFault> {
        let mut chunk = self.buffered();
        let len = chunk.len();
        let Ok(record) = chunk.record() else {
            return self.record();
        };
        let read = len - chunk.len();
        self.at += read;
        Ok(record)
    }

    /// Reads `len` bytes and passes them to `sink` in pieces.
    pub(super) fn copy(
        &mut self,
        mut len: usize,
        mut sink: impl FnMut(&[u8]),
    ) -> Result<(), RecordFault> {
        while len > 0 {
            let buffered = self.buffered();
            let piece = &buffered[..len.min(buffered.len())];
            if piece.is_empty() {
                return Err(RecordFault::Truncated);
            }
            sink(piece);
            let copied = piece.len();
            self.at += copied;
            len -= copied;
        }
        Ok(())
    }

    /// How many bytes were decompressed so far.
    pub(super) fn decompressed_len(&self) -> usize {
        self.chunk_start + self.decompressor.chunk().len()
    }

    /// Returns the codec's error, or else [`Decompressor::is_portable`].
    pub(super) fn finish(self) -> Result<bool, CodecError> {
        self.error.map_or(Ok(self.decompressor.is_portable()), Err)
    }

    /// The bytes of the next varint, padded with zeros.
    fn varint_bytes(&mut self) -> Result<[u8; varint::MAX_LEN_64], RecordFault> {
        let mut bytes = [0; varint::MAX_LEN_64];
        for byte in &mut bytes {
            *byte = self.byte()?;
            if *byte < 0x80 {
                break;
            }
        }
        Ok(bytes)
    }
}

impl Source for RecordStream<'_> {
    fn position(&self) -> usize {
        self.chunk_start + self.at
    }

    fn byte(&mut self) -> Result<u8, RecordFault> {
        let byte = self.buffered().byte()?;
        self.at += 1;
        Ok(byte)
    }

    fn varint(&mut self) -> Result<i32, RecordFault> {
        self.varint_bytes()?.as_slice().varint()
    }

    fn varlong(&mut self) -> Result<i64, RecordFault> {
        self.varint_bytes()?.as_slice().varlong()
    }

    fn skip(&mut self, len: usize) -> Result<(), RecordFault> {
        self.copy(len, |_| ())
    }
}
