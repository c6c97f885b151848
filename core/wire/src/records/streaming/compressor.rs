//! Compression of a stream of any length.

use alloc::{boxed::Box, vec::Vec};
use core::mem;

use flate2::write::GzEncoder;
use lz4_flex::frame::FrameEncoder;

use super::{
    CodecError, Compression, Compressor,
    std::io::{self, Write},
};
use crate::records::compression::{self, XERIAL_HEADER_LEN};

/// A stream of up to this many bytes is compressed in one call, with a reused context. A longer
/// one is worth a context of its own.
const BUFFER_BYTES: usize = 1 << 20;

/// For input of unknown length, higher zstd levels allocate up to 700 MB.
const ZSTD_STREAM_LEVEL_MAX: i32 = 19;

pub(super) struct StreamCompressor {
    codec: Compression,
    level: Option<i32>,
    max: usize,
    buffer: Vec<u8>,
    /// Created when the buffer first overflows.
    encoder: Option<Encoder>,
}

impl StreamCompressor {
    pub(super) fn new(codec: Compression, level: Option<i32>, max: usize) -> Self {
        Self {
            codec,
            level,
            max,
            buffer: Vec::new(),
            encoder: None,
        }
    }

    fn flush(&mut self) -> Result<(), CodecError> {
        let encoder = match &mut self.encoder {
            Some(encoder) => encoder,
            none => none.insert(Encoder::new(self.codec, self.level).map_err(CodecError::corrupt)?),
        };
        let output_len = encoder.write(&self.buffer).map_err(CodecError::corrupt)?;
        self.buffer.clear();
        match output_len > self.max {
            true => Err(CodecError::TooLarge),
            false => Ok(()),
        }
    }
}

impl Compressor for StreamCompressor {
    fn write(&mut self, mut bytes: &[u8]) -> Result<(), CodecError> {
        while let Some(part) = bytes.split_off(..BUFFER_BYTES - self.buffer.len()) {
            self.buffer.extend_from_slice(part);
            self.flush()?;
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<Vec<u8>, CodecError> {
        let output = match self.encoder.take() {
            None if self.codec == Compression::None => mem::take(&mut self.buffer),
            None => compression::compress(self.codec, self.level, &self.buffer)
                .map_err(CodecError::corrupt)?,
            Some(encoder) => encoder.finish(&self.buffer).map_err(CodecError::corrupt)?,
        };
        match output.len() > self.max {
            true => Err(CodecError::TooLarge),
            false => Ok(output),
        }
    }
}

enum Encoder {
    None(Vec<u8>),
    Gzip(GzEncoder<Vec<u8>>),
    Snappy(Vec<u8>),
    Lz4(Box<FrameEncoder<Vec<u8>>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    fn new(codec: Compression, level: Option<i32>) -> io::Result<Self> {
        Ok(match codec {
            Compression::None => Self::None(Vec::new()),
            Compression::Gzip => {
                Self::Gzip(GzEncoder::new(Vec::new(), compression::gzip_level(level)))
            }
            Compression::Snappy => Self::Snappy(Vec::new()),
            Compression::Lz4 => Self::Lz4(Box::new(compression::lz4_encoder())),
            Compression::Zstd => {
                let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL);
                Self::Zstd(zstd::Encoder::new(
                    Vec::new(),
                    level.min(ZSTD_STREAM_LEVEL_MAX),
                )?)
            }
        })
    }

    /// Compresses `bytes` and returns the length of the output so far.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::None(output) => output.write_all(bytes).map(|()| output.len()),
            Self::Gzip(gzip) => gzip.write_all(bytes).map(|()| gzip.get_ref().len()),
            Self::Snappy(output) => {
                // Blocks are independent, so later streams continue the first without a header.
                let stream = compression::to_snappy_stream(bytes)?;
                let skip = if output.is_empty() {
                    0
                } else {
                    XERIAL_HEADER_LEN
                };
                output.write_all(&stream[skip..]).map(|()| output.len())
            }
            Self::Lz4(lz4) => lz4.write_all(bytes).map(|()| lz4.get_ref().len()),
            Self::Zstd(zstd) => zstd.write_all(bytes).map(|()| zstd.get_ref().len()),
        }
    }

    fn finish(mut self, last: &[u8]) -> io::Result<Vec<u8>> {
        self.write(last)?;
        match self {
            Self::None(output) | Self::Snappy(output) => Ok(output),
            Self::Gzip(gzip) => gzip.finish(),
            Self::Lz4(lz4) => lz4.finish().map_err(io::Error::other),
            Self::Zstd(zstd) => zstd.finish(),
        }
    }
}
