//! [`Encoder`] writes a message as a list of buffers for a vectored write.
//!
//! Small values go into one buffer. For a byte field of at least [`SHARE_FROM`] bytes (usually
//! records), the encoder keeps a reference and notes its position. [`Encoder::finish`] splits the
//! buffer at those positions, so payloads are never copied between the log and the socket.

use alloc::vec::Vec;

use bytes::{BufMut, Bytes, BytesMut};

use super::varint;
use crate::{Str, Uuid};

/// Strings and byte fields of at least this size are shared. For smaller fields, a copy is
/// cheaper than another buffer in a vectored write.
pub const SHARE_FROM: usize = 1024;

/// Once this much is copied, memory matters more than speed, and shorter fields are shared too.
const LARGE_BUFFER_BYTES: usize = 8 << 20;
const LARGE_BUFFER_SHARE_FROM: usize = 256;

/// Initial capacity of a frame's buffer. Most responses fit in it.
const FRAME_CAPACITY: usize = 256;

/// The reason that a message could not be encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// A non-ignorable field is set, but does not exist in this version.
    #[error("{field} is set, but does not exist in version {version}")]
    Lacks {
        /// The field's name, as `Struct.field`.
        field: &'static str,
        /// The version being encoded.
        version: i16,
    },
    /// A field is null, but is not nullable in this version.
    #[error("{field} is null, which this version does not allow")]
    Null {
        /// The field's name, as `Struct.field`.
        field: &'static str,
    },
    /// A field exceeds the maximum length of its type.
    #[error("{field} has length {length}; the maximum is {max}")]
    TooLong {
        /// The field's name, as `Struct.field`.
        field: &'static str,
        /// The actual length, in bytes or array elements.
        length: usize,
        /// The maximum length.
        max: usize,
    },
    /// Unknown tagged fields are not in ascending order, or one has the tag of a known field.
    #[error("tag {tag} is out of order after tag {previous}")]
    TagOrder {
        /// The out-of-order tag.
        tag: u32,
        /// The preceding tag.
        previous: u32,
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
}

/// Builds the error for a field that is set but does not exist in `version`.
pub(crate) fn lacks(field: &'static str, version: i16) -> EncodeError {
    EncodeError::Lacks { field, version }
}

/// Writes values sequentially. Large byte fields are shared instead of copied.
#[derive(Debug, Default)]
pub struct Encoder {
    buffer: BytesMut,
    /// Shared slices, each with its insertion position in `buffer`, in order. A gap is empty.
    shared: Vec<(usize, Bytes)>,
    shared_len: usize,
    framed: bool,
    copied_max: Option<usize>,
    /// The gaps that are still to come, last first, and the byte fields written so far.
    gaps: Vec<Gap>,
    byte_fields: usize,
}

/// A byte field whose contents the sender supplies, instead of the message.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Gap {
    /// The number of non-null byte fields before it.
    pub field: usize,
    /// The size of its contents.
    pub len: usize,
}

/// The start of a tagged field's value, where its length is inserted afterwards.
#[derive(Debug)]
#[must_use]
pub struct TagStart {
    at: usize,
    shared: usize,
    shared_len: usize,
}

impl Encoder {
    /// Creates an encoder without a length prefix.
    pub fn new() -> Self {
        Encoder::default()
    }

    /// Creates an encoder that appends to `buffer`, to reuse its memory or to continue after a
    /// header.
    pub fn with_buffer(buffer: BytesMut) -> Self {
        Encoder {
            buffer,
            ..Encoder::default()
        }
    }

    /// Creates an encoder whose output starts with a four-byte length prefix, like a frame on a
    /// socket.
    pub fn framed() -> Self {
        let mut e = Encoder {
            buffer: BytesMut::with_capacity(FRAME_CAPACITY),
            framed: true,
            ..Encoder::default()
        };
        e.i32(0);
        e
    }

    /// Fails the next string or list once more than `bytes` are copied, or once the frame is near
    /// the largest that its prefix can express.
    #[doc(hidden)]
    pub fn limit_copies(&mut self, bytes: usize) {
        self.copied_max = Some(bytes);
    }

    /// Writes only the lengths of these fields, which must be in order. The result must be read
    /// with [`Pieces::with_gaps`].
    #[doc(hidden)]
    pub fn leave_gaps(&mut self, mut gaps: Vec<Gap>) {
        gaps.reverse();
        (self.gaps, self.byte_fields) = (gaps, 0);
    }

    /// Counts a byte field, and writes it if it is a gap.
    #[cold]
    fn try_gap(&mut self, flex: bool, at: &'static str) -> Result<bool, EncodeError> {
        let gap = self.gaps.pop_if(|gap| gap.field == self.byte_fields);
        self.byte_fields += 1;
        if let Some(Gap { len, .. }) = gap {
            self.length(flex, false, len, at)?;
            self.shared_len += len;
            self.shared.push((self.buffer.len(), Bytes::new()));
        }
        Ok(gap.is_some())
    }

    /// Number of bytes written, including shared slices.
    pub fn len(&self) -> usize {
        self.buffer.len() + self.shared_len
    }

    /// Whether nothing has been written.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Fills in the length prefix, if any, and splits the buffer around the shared slices.
    pub fn finish(mut self) -> Pieces {
        debug_assert!(self.gaps.is_empty(), "the message lacks {:?}", self.gaps);
        let len = self.len();
        if self.framed {
            // Like each of its fields, a frame is shorter than 2^31 bytes. The server's limit is
            // far lower.
            let length = i32::try_from(len - 4).unwrap_or(i32::MAX);
            self.buffer[..4].copy_from_slice(&length.to_be_bytes());
        }
        let mut pieces = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut split_at = 0;
        for (at, slice) in self.shared {
            if at > split_at {
                pieces.push(self.buffer.split_to(at - split_at).freeze());
                split_at = at;
            }
            pieces.push(slice);
        }
        if !self.buffer.is_empty() {
            pieces.push(self.buffer.freeze());
        }
        Pieces { pieces, len }
    }

    /// Copies `bytes` to the output, without a length prefix.
    pub fn put_slice(&mut self, bytes: &[u8]) {
        self.buffer.put_slice(bytes);
    }

    /// Appends `bytes` without a length prefix. Shares them if they are at least [`SHARE_FROM`]
    /// long.
    pub fn put_bytes(&mut self, bytes: &Bytes) {
        let share_from = match self.buffer.len() {
            LARGE_BUFFER_BYTES.. => LARGE_BUFFER_SHARE_FROM,
            _ => SHARE_FROM,
        };
        if bytes.len() < share_from {
            self.buffer.put_slice(bytes);
        } else {
            self.shared_len += bytes.len();
            self.shared.push((self.buffer.len(), bytes.clone()));
        }
    }

    /// Writes a `BOOLEAN`: one byte, 1 for true.
    pub fn bool(&mut self, value: bool) {
        self.buffer.put_u8(u8::from(value));
    }

    /// Writes an `INT8`.
    pub fn i8(&mut self, value: i8) {
        self.buffer.put_i8(value);
    }

    /// Writes a big-endian `INT16`.
    pub fn i16(&mut self, value: i16) {
        self.buffer.put_i16(value);
    }

    /// Writes a big-endian `UINT16`.
    pub fn u16(&mut self, value: u16) {
        self.buffer.put_u16(value);
    }

    /// Writes a big-endian `INT32`.
    pub fn i32(&mut self, value: i32) {
        self.buffer.put_i32(value);
    }

    /// Writes a big-endian `UINT32`.
    pub fn u32(&mut self, value: u32) {
        self.buffer.put_u32(value);
    }

    /// Writes a big-endian `INT64`.
    pub fn i64(&mut self, value: i64) {
        self.buffer.put_i64(value);
    }

    /// Writes a big-endian `FLOAT64`.
    pub fn f64(&mut self, value: f64) {
        self.buffer.put_f64(value);
    }

    /// Writes a 16-byte `UUID`.
    pub fn uuid(&mut self, value: Uuid) {
        self.buffer.put_slice(&value.0);
    }

    /// Writes an `UNSIGNED_VARINT`.
    pub fn uvarint(&mut self, value: u32) {
        self.put_varint(u64::from(value));
    }

    /// Writes a zigzag-encoded 32-bit `VARINT`.
    pub fn varint(&mut self, value: i32) {
        self.put_varint(varint::zigzag(i64::from(value)));
    }

    /// Writes a zigzag-encoded 64-bit `VARLONG`.
    pub fn varlong(&mut self, value: i64) {
        self.put_varint(varint::zigzag(value));
    }

    fn put_varint(&mut self, value: u64) {
        let (bytes, len) = varint::encode_u64(value);
        self.buffer.put_slice(&bytes[..len]);
    }

    /// Writes a length: compact if `flex`, else 16 bits if `short`, else 32 bits.
    pub(super) fn length(
        &mut self,
        flex: bool,
        short: bool,
        length: usize,
        field: &'static str,
    ) -> Result<(), EncodeError> {
        // Kafka applies the 16-bit limit to compact strings too, and reads other lengths as `int`.
        let max = if short {
            i16::MAX as usize
        } else {
            i32::MAX as usize - 1
        };
        if length > max {
            return Err(EncodeError::TooLong { field, length, max });
        }
        if let Some(copied_max) = self.copied_max {
            let frame_max = (i32::MAX as usize).saturating_sub(copied_max);
            for (length, max) in [(self.buffer.len(), copied_max), (self.len(), frame_max)] {
                if length > max {
                    let field = "the message";
                    return Err(EncodeError::TooLong { field, length, max });
                }
            }
        }
        match (flex, short) {
            (true, _) => self.uvarint(length as u32 + 1),
            (false, true) => self.i16(length as i16),
            (false, false) => self.i32(length as i32),
        }
        Ok(())
    }

    /// Writes the null marker, or fails if the field is not nullable.
    pub(super) fn null(
        &mut self,
        flex: bool,
        short: bool,
        nullable: bool,
        field: &'static str,
    ) -> Result<(), EncodeError> {
        match (nullable, flex, short) {
            (false, ..) => return Err(EncodeError::Null { field }),
            (true, true, _) => self.uvarint(0),
            (true, false, true) => self.i16(-1),
            (true, false, false) => self.i32(-1),
        }
        Ok(())
    }

    /// Writes a non-nullable string. `at` names the field in errors.
    pub fn str(&mut self, flex: bool, text: &Str, at: &'static str) -> Result<(), EncodeError> {
        self.length(flex, true, text.len(), at)?;
        self.put_bytes(text.as_bytes_shared());
        Ok(())
    }

    /// Writes a string. `None` is an error unless `nullable` is set.
    pub fn opt_str(
        &mut self,
        flex: bool,
        nullable: bool,
        text: Option<&Str>,
        at: &'static str,
    ) -> Result<(), EncodeError> {
        match text {
            Some(text) => self.str(flex, text, at),
            None => self.null(flex, true, nullable, at),
        }
    }

    /// Writes a non-nullable byte field.
    pub fn bytes(
        &mut self,
        flex: bool,
        bytes: &Bytes,
        at: &'static str,
    ) -> Result<(), EncodeError> {
        if !self.gaps.is_empty() && self.try_gap(flex, at)? {
            return Ok(());
        }
        self.length(flex, false, bytes.len(), at)?;
        self.put_bytes(bytes);
        Ok(())
    }

    /// Writes a byte field. `None` is an error unless `nullable` is set.
    pub fn opt_bytes(
        &mut self,
        flex: bool,
        nullable: bool,
        bytes: Option<&Bytes>,
        at: &'static str,
    ) -> Result<(), EncodeError> {
        match bytes {
            Some(bytes) => self.bytes(flex, bytes, at),
            None => self.null(flex, false, nullable, at),
        }
    }

    /// Marks the start of a value whose length is inserted afterwards.
    pub(super) fn start(&self) -> TagStart {
        TagStart {
            at: self.buffer.len(),
            shared: self.shared.len(),
            shared_len: self.shared_len,
        }
    }

    /// Inserts, at `start`, the number of bytes written since then.
    pub(super) fn insert_length(&mut self, start: TagStart) {
        let length = self.buffer.len() - start.at + self.shared_len - start.shared_len;
        let (bytes, len) = varint::encode_u64(length as u64);
        let old_end = self.buffer.len();
        self.buffer.put_slice(&bytes[..len]);
        self.buffer.copy_within(start.at..old_end, start.at + len);
        self.buffer[start.at..start.at + len].copy_from_slice(&bytes[..len]);
        for (at, _) in &mut self.shared[start.shared..] {
            *at += len;
        }
    }
}

/// An encoded message, ready for a vectored write: small encoded buffers interleaved with shared
/// payload slices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pieces {
    pieces: Vec<Bytes>,
    len: usize,
}

impl Pieces {
    /// Total length of all pieces in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the message has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over the pieces in order. No piece is empty.
    pub fn iter(&self) -> core::slice::Iter<'_, Bytes> {
        self.pieces.iter()
    }

    /// The pieces in order, with `None` for each gap of [`Encoder::leave_gaps`].
    #[doc(hidden)]
    pub fn with_gaps(self) -> impl Iterator<Item = Option<Bytes>> {
        self.into_iter().map(|it| (!it.is_empty()).then_some(it))
    }

    /// Appends a piece, unless it is empty.
    pub fn push(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            self.len += piece.len();
            self.pieces.push(piece);
        }
    }

    /// Concatenates the pieces. Copies only if there is more than one.
    pub fn into_bytes(mut self) -> Bytes {
        if self.pieces.len() <= 1 {
            return self.pieces.pop().unwrap_or_default();
        }
        let mut all = BytesMut::with_capacity(self.len);
        self.pieces.iter().for_each(|piece| all.put_slice(piece));
        all.freeze()
    }
}

impl From<Bytes> for Pieces {
    fn from(bytes: Bytes) -> Self {
        let mut pieces = Pieces::default();
        pieces.push(bytes);
        pieces
    }
}

impl IntoIterator for Pieces {
    type Item = Bytes;
    type IntoIter = alloc::vec::IntoIter<Bytes>;
    fn into_iter(self) -> Self::IntoIter {
        self.pieces.into_iter()
    }
}

impl<'a> IntoIterator for &'a Pieces {
    type Item = &'a Bytes;
    type IntoIter = core::slice::Iter<'a, Bytes>;
    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}
