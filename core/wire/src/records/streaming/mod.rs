//! [`Codecs`] for gzip, snappy, lz4 and zstd, in memory that does not grow with the output.
//!
//! The decompressors accept what Kafka's broker accepts. A stream holds one chunk at a time:
//! 64 KiB for gzip and zstd (plus the zstd window, at most 128 MiB), and one block for lz4 (at most
//! 4 MiB) and snappy (at most 22 times the block's compressed size).

#![expect(
    clippy::disallowed_types,
    reason = "the mutex guards idle buffers, not the state of a machine"
)]

extern crate std;

mod compressor;
mod gzip;
mod lz4;
mod snappy;
#[cfg(test)]
mod tests;
mod zstd;

use alloc::{boxed::Box, vec::Vec};
use core::{fmt, mem};
use std::sync::{Mutex, PoisonError};

use super::{CodecError, Codecs, Compression, Compressor, Decompressor};

/// The chunk size of codecs that have no blocks. It fits in the processor's L2 cache.
const CHUNK_BYTES: usize = 64 << 10;

/// The most memory that an idle context keeps: the largest lz4 block, or zstd's default window.
const IDLE_CONTEXT_BYTES_MAX: usize = 8 << 20;

/// The real codecs. Creating a codec context costs more than decompressing a small batch, so idle
/// contexts are reused. There are never more than the peak number of concurrent streams.
#[derive(Default)]
pub struct StreamingCodecs {
    idle: Mutex<Vec<Context>>,
}

impl fmt::Debug for StreamingCodecs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamingCodecs").finish_non_exhaustive()
    }
}

impl Codecs for StreamingCodecs {
    fn decompressor<'a>(
        &'a self,
        codec: Compression,
        input: &'a [u8],
        max: usize,
    ) -> Box<dyn Decompressor + 'a> {
        match codec {
            Compression::None => self.stream(Uncompressed, input, max),
            Compression::Gzip => self.stream(gzip::Members::default(), input, max),
            Compression::Snappy => self.stream(snappy::Blocks::default(), input, max),
            Compression::Lz4 => self.stream(lz4::Frame::default(), input, max),
            Compression::Zstd => self.stream(zstd::Frames::default(), input, max),
        }
    }

    fn compressor(
        &self,
        codec: Compression,
        level: Option<i32>,
        max: usize,
    ) -> Box<dyn Compressor + '_> {
        Box::new(compressor::StreamCompressor::new(codec, level, max))
    }
}

impl StreamingCodecs {
    fn stream<'a>(
        &'a self,
        format: impl Format + 'a,
        input: &'a [u8],
        max: usize,
    ) -> Box<dyn Decompressor + 'a> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        Box::new(Stream {
            codecs: self,
            context: idle.pop().unwrap_or_default(),
            format,
            input: Input {
                bytes: input,
                is_portable: true,
            },
            chunk_len: 0,
            remaining: max,
        })
    }
}

/// What a stream borrows from [`StreamingCodecs`].
#[derive(Default)]
struct Context {
    buffer: Vec<u8>,
    inflate: Option<flate2::Decompress>,
    zstd: Option<::zstd::zstd_safe::DCtx<'static>>,
}

/// The first `len` bytes of `buffer`, which grows if necessary.
fn prefix(buffer: &mut Vec<u8>, len: usize) -> &mut [u8] {
    if buffer.len() < len {
        buffer.resize(len, 0);
    }
    &mut buffer[..len]
}

/// The compressed bytes that are not read yet.
struct Input<'a> {
    bytes: &'a [u8],
    /// See [`Decompressor::is_portable`].
    is_portable: bool,
}

impl<'a> Input<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], CodecError> {
        self.bytes.split_off(..len).ok_or_else(truncated)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let (array, rest) = self.bytes.split_first_chunk().ok_or_else(truncated)?;
        self.bytes = rest;
        Ok(*array)
    }

    /// Drops the bytes after the end of the stream, as Kafka's broker does.
    fn ignore_rest(&mut self) {
        self.is_portable &= self.bytes.is_empty();
        self.bytes = &[];
    }
}

fn truncated() -> CodecError {
    CodecError::corrupt("the data is truncated")
}

/// The framing of one codec.
trait Format {
    /// Decompresses the next chunk into the context's buffer and returns its length, which may be
    /// zero; `None` at the end of the stream. The caller rejects a chunk of more than `max` bytes.
    fn next_chunk(
        &mut self,
        input: &mut Input<'_>,
        context: &mut Context,
        max: usize,
    ) -> Result<Option<usize>, CodecError>;
}

struct Uncompressed;

impl Format for Uncompressed {
    fn next_chunk(
        &mut self,
        input: &mut Input<'_>,
        context: &mut Context,
        _max: usize,
    ) -> Result<Option<usize>, CodecError> {
        let chunk = input.take(input.bytes.len().min(CHUNK_BYTES))?;
        prefix(&mut context.buffer, chunk.len()).copy_from_slice(chunk);
        Ok((!chunk.is_empty()).then_some(chunk.len()))
    }
}

struct Stream<'a, F> {
    codecs: &'a StreamingCodecs,
    context: Context,
    format: F,
    input: Input<'a>,
    chunk_len: usize,
    /// How many more bytes may come out.
    remaining: usize,
}

impl<F: Format> Decompressor for Stream<'_, F> {
    fn advance(&mut self) -> Result<(), CodecError> {
        self.chunk_len = 0;
        while self.chunk_len == 0 {
            let (input, context) = (&mut self.input, &mut self.context);
            let Some(len) = self.format.next_chunk(input, context, self.remaining)? else {
                break;
            };
            let remaining = self.remaining.checked_sub(len);
            self.remaining = remaining.ok_or(CodecError::TooLarge)?;
            self.chunk_len = len;
        }
        Ok(())
    }

    fn chunk(&self) -> &[u8] {
        &self.context.buffer[..self.chunk_len]
    }

    fn is_portable(&self) -> bool {
        self.input.is_portable
    }
}

impl<F> Drop for Stream<'_, F> {
    fn drop(&mut self) {
        let context = mem::take(&mut self.context);
        let zstd_bytes = context.zstd.as_ref().map_or(0, |zstd| zstd.sizeof());
        if context.buffer.capacity() + zstd_bytes <= IDLE_CONTEXT_BYTES_MAX {
            let idle = self.codecs.idle.lock();
            idle.unwrap_or_else(PoisonError::into_inner).push(context);
        }
    }
}
