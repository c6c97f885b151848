//! Request framing: a four-byte length, followed by that many bytes.
//!
//! The length is untrusted, so it causes no allocation. The buffer grows fourfold with the bytes
//! received, so a client must send a quarter of the memory that it occupies. After a connection has
//! completed a frame, the next buffer may start at that size. The caller sets the buffer's upper
//! bound.

use std::{
    io::Result as IoResult,
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use ottla_core::limits::FRAME_GROWTH;
use tokio::io::{AsyncRead, ReadBuf};

/// Bytes of the length prefix.
const LEN_SIZE: usize = 4;

/// Bytes that are read into a stack buffer while nothing is buffered, so that an idle connection
/// holds no heap buffer.
const SCRATCH_SIZE: usize = 8 * 1024;

/// A protocol other than Kafka's, recognized by a connection's first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForeignProtocol {
    Http,
    Tls,
}

/// Why the received bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("a frame announces a negative length ({len})")]
    Negative { len: i32 },
    #[error("a frame announces {len} bytes, more than socket.request.max.bytes ({max})")]
    TooLong {
        len: i32,
        /// `socket.request.max.bytes`.
        max: usize,
    },
    #[error(
        "a frame announces {len} bytes during a login, more than sasl.server.max.receive.size ({max})"
    )]
    TooLongForLogin { len: usize, max: usize },
    #[error("it speaks HTTP, but this listener speaks Kafka's protocol")]
    Http,
    #[error("it speaks TLS, but this listener is plaintext (PLAINTEXT or SASL_PLAINTEXT)")]
    Tls,
}

/// How much of the next frame is buffered. `len` is the frame's declared length.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Buffered {
    /// The length prefix is incomplete.
    Nothing,
    Part {
        len: usize,
    },
    Whole {
        len: usize,
    },
}

/// Collects frames from a stream.
#[derive(Debug)]
pub(crate) struct FrameReader {
    buffer: BytesMut,
    /// The largest frame that this connection has completed.
    completed_max: usize,
    frame_max: usize,
    login_frame_max: Option<usize>,
    is_first: bool,
}

impl FrameReader {
    /// Creates a reader that rejects frames larger than `frame_max` bytes.
    pub(crate) fn new(frame_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            completed_max: 0,
            frame_max,
            login_frame_max: None,
            is_first: true,
        }
    }

    /// Sets or lifts the lower limit that applies during a SASL login.
    pub(crate) fn limit_for_login(&mut self, max: Option<usize>) {
        self.login_frame_max = max;
    }

    /// Validates the next length prefix, and returns how much of its frame is buffered.
    pub(crate) fn buffered(&self) -> Result<Buffered, FrameError> {
        let Some(len) = self.buffer.first_chunk::<LEN_SIZE>() else {
            return Ok(Buffered::Nothing);
        };
        if self.is_first {
            match detect_foreign_protocol(*len) {
                Some(ForeignProtocol::Http) => return Err(FrameError::Http),
                Some(ForeignProtocol::Tls) => return Err(FrameError::Tls),
                None => {}
            }
        }
        let announced = i32::from_be_bytes(*len);
        let len =
            usize::try_from(announced).map_err(|_| FrameError::Negative { len: announced })?;
        if let Some(max) = self.login_frame_max.filter(|max| len > *max) {
            return Err(FrameError::TooLongForLogin { len, max });
        }
        if len > self.frame_max {
            return Err(FrameError::TooLong {
                len: announced,
                max: self.frame_max,
            });
        }
        match self.buffer.len() - LEN_SIZE {
            arrived if arrived < len => Ok(Buffered::Part { len }),
            _ => Ok(Buffered::Whole { len }),
        }
    }

    /// The API key of the buffered frame, once it has arrived.
    pub(crate) fn api_key(&self) -> Option<i16> {
        let key = self.buffer.get(LEN_SIZE..)?.first_chunk()?;
        Some(i16::from_be_bytes(*key))
    }

    /// Removes and returns the complete buffered frame of `len` bytes.
    pub(crate) fn take(&mut self, len: usize) -> Bytes {
        self.is_first = false;
        self.completed_max = self.completed_max.max(len);
        self.buffer.advance(LEN_SIZE);
        let frame = self.buffer.split_to(len).freeze();
        if self.buffer.is_empty() {
            // The remainder of the allocation would keep the frame's memory alive.
            self.buffer = BytesMut::new();
        }
        frame
    }

    /// How many bytes are buffered.
    pub(crate) fn len(&self) -> usize {
        self.buffer.len()
    }

    /// The next buffer size for a frame of `len` bytes, based on the bytes received.
    pub(crate) fn next_share(&self, len: usize) -> usize {
        let trusted = self.completed_max;
        len.min(self.len().saturating_mul(FRAME_GROWTH).max(trusted))
    }

    /// Reads once, into a buffer of at most `allowed` bytes, which must not be full yet. `Ok(0)`
    /// means end of stream.
    pub(crate) fn poll_read<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
        allowed: usize,
        cx: &mut Context<'_>,
    ) -> Poll<IoResult<usize>> {
        if !self.buffer.is_empty() {
            self.grow_buffer(allowed);
            return read_into(&mut self.buffer, stream, cx);
        }
        let expected = (self.completed_max + LEN_SIZE).min(allowed);
        if expected > SCRATCH_SIZE {
            // The buffer is retained only if the read is ready.
            let mut buffer = BytesMut::with_capacity(expected);
            let count = ready!(read_into(&mut buffer, stream, cx))?;
            self.buffer = buffer;
            return Poll::Ready(Ok(count));
        }
        let mut scratch = [MaybeUninit::uninit(); SCRATCH_SIZE];
        let mut read = ReadBuf::uninit(&mut scratch);
        ready!(Pin::new(stream).poll_read(cx, &mut read))?;
        self.buffer.extend_from_slice(read.filled());
        Poll::Ready(Ok(read.filled().len()))
    }

    /// Grows the buffer for the next read.
    fn grow_buffer(&mut self, allowed: usize) {
        let have = self.buffer.len();
        let capacity = match self.buffered() {
            Ok(Buffered::Part { len }) => (len + LEN_SIZE).min(allowed),
            _ => SCRATCH_SIZE.min(allowed),
        };
        // At least one byte is always free, so that a read makes progress.
        let capacity = capacity.max(have + 1);
        if self.buffer.capacity() < capacity {
            // Allocate the exact size: `reserve` would round up.
            let mut larger = BytesMut::with_capacity(capacity);
            larger.extend_from_slice(&self.buffer);
            self.buffer = larger;
        }
    }
}

/// Reads once into the spare capacity of `buffer`.
fn read_into<S: AsyncRead + Unpin>(
    buffer: &mut BytesMut,
    stream: &mut S,
    cx: &mut Context<'_>,
) -> Poll<IoResult<usize>> {
    let mut read = ReadBuf::uninit(buffer.spare_capacity_mut());
    ready!(Pin::new(stream).poll_read(cx, &mut read))?;
    let count = read.filled().len();
    let filled = buffer.len() + count;
    // SAFETY: `ReadBuf` guarantees that the first `count` spare bytes are initialized.
    unsafe { buffer.set_len(filled) };
    Poll::Ready(Ok(count))
}

/// Recognizes other protocols by their first bytes. As a length, each value exceeds every limit or
/// is implausible for a first frame (TLS: 0x16030100, 369 MB).
fn detect_foreign_protocol(first: [u8; 4]) -> Option<ForeignProtocol> {
    match &first {
        b"GET " | b"POST" | b"PUT " | b"HEAD" | b"DELE" | b"OPTI" | b"PATC" | b"CONN" | b"PRI " => {
            Some(ForeignProtocol::Http)
        }
        [0x16, 0x03, _, _] => Some(ForeignProtocol::Tls),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use ottla_core::limits::FRAME_INITIAL_BYTES;

    use super::*;

    fn poll<S: AsyncRead + Unpin>(reader: &mut FrameReader, stream: &mut S) -> usize {
        let mut cx = Context::from_waker(std::task::Waker::noop());
        // Behave like a connection that gets every permit it requests.
        let share = match reader.buffered() {
            Ok(Buffered::Part { len }) => reader.next_share(len) + LEN_SIZE,
            _ => 0,
        };
        let allowed = share.max(FRAME_INITIAL_BYTES);
        match reader.poll_read(stream, allowed, &mut cx) {
            Poll::Ready(Ok(count)) => count,
            other => panic!("{other:?}"),
        }
    }

    fn frame(len: usize) -> Vec<u8> {
        let mut bytes = u32::try_from(len).unwrap().to_be_bytes().to_vec();
        bytes.extend((0..len).map(|at| (at % 251) as u8));
        bytes
    }

    #[test]
    fn frames_of_any_size_are_read_completely_and_in_order() {
        let lens = [0, 1, 8_188, 8_189, 100_000, 3, 2_000_000, 2_000_000, 17];
        let mut stream = Cursor::new(lens.map(frame).concat());
        let mut reader = FrameReader::new(10_000_000);
        for len in lens {
            while !matches!(reader.buffered(), Ok(Buffered::Whole { .. })) {
                assert!(poll(&mut reader, &mut stream) > 0);
            }
            assert_eq!(reader.buffered(), Ok(Buffered::Whole { len }));
            assert_eq!(reader.take(len), frame(len)[4..]);
        }
        assert_eq!(poll(&mut reader, &mut stream), 0);
    }

    #[test]
    fn buffer_grows_with_received_bytes_not_with_the_declared_length() {
        let mut bytes = 99_000_000_u32.to_be_bytes().to_vec();
        bytes.resize(300_000, 0);
        let mut stream = Cursor::new(bytes);
        let mut reader = FrameReader::new(100_000_000);
        while poll(&mut reader, &mut stream) > 0 {
            let most = FRAME_INITIAL_BYTES.max(reader.len() * FRAME_GROWTH + LEN_SIZE);
            assert!(reader.buffer.capacity() <= most);
        }
        assert_eq!(reader.buffered(), Ok(Buffered::Part { len: 99_000_000 }));
    }

    #[test]
    fn buffer_stays_small_without_a_permit_even_after_a_large_frame() {
        let mut bytes = frame(1 << 20);
        bytes.extend_from_slice(&frame(1 << 20)[..100]);
        let mut stream = Cursor::new(bytes);
        let mut reader = FrameReader::new(10_000_000);
        while reader.buffered() != Ok(Buffered::Whole { len: 1 << 20 }) {
            assert!(poll(&mut reader, &mut stream) > 0);
        }
        reader.take(1 << 20);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let read = reader.poll_read(&mut stream, FRAME_INITIAL_BYTES, &mut cx);
        assert!(matches!(read, Poll::Ready(Ok(100))));
        assert!(reader.buffer.capacity() <= FRAME_INITIAL_BYTES);
        assert_eq!(reader.next_share(1 << 20), 1 << 20);
    }

    #[test]
    fn invalid_lengths_and_foreign_protocols_are_reported() {
        let error_for = |first: &[u8]| {
            let mut reader = FrameReader::new(1000);
            poll(&mut reader, &mut Cursor::new(first.to_vec()));
            reader.buffered().unwrap_err()
        };
        assert_eq!(error_for(&[0xff; 4]), FrameError::Negative { len: -1 });
        assert_eq!(
            error_for(&[0, 0, 4, 0]),
            FrameError::TooLong {
                len: 1024,
                max: 1000
            }
        );
        assert_eq!(error_for(b"GET / HTTP/1.1\r\n"), FrameError::Http);
        assert_eq!(error_for(&[0x16, 0x03, 0x01, 0x02]), FrameError::Tls);
    }
}
