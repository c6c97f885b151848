//! Kafka's four compression codecs, each with the framing that Kafka clients use.
//!
//! A few compressed bytes can expand to gigabytes, so decompression is always bounded. The output
//! is limited to `max` bytes, and memory grows only with the actual output. The codec libraries
//! need std, so this module requires the `compression` feature, which the core state machines do
//! not use.

extern crate std;

use alloc::vec::Vec;
use core::{cell::RefCell, mem};
use std::io::{self, Read, Write};

use bytes::Bytes;
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use zstd::zstd_safe::{DCtx, ResetDirective};

use super::{BatchBuilder, BatchView, Compression, HEADER_LEN, gzip};

/// Why bytes could not be compressed or decompressed.
#[derive(Debug, thiserror::Error)]
pub enum CompressionError {
    /// The output exceeds the caller's limit.
    #[error("{codec} data decompresses to more than {max} bytes")]
    TooLarge {
        /// The compression type of the input.
        codec: Compression,
        /// The limit in bytes.
        max: usize,
    },
    /// The codec rejects the data.
    #[error("bad {codec} data: {error}")]
    Corrupt {
        /// The compression type in use.
        codec: Compression,
        /// The codec's error.
        error: io::Error,
    },
    /// The batch has an unknown compression type.
    #[error("unknown compression type {code}")]
    Unknown {
        /// The compression type ID.
        code: u8,
    },
}

/// Magic bytes of snappy-java's (xerial) stream header. Two version fields follow them.
pub(super) const XERIAL_MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
pub(super) const XERIAL_HEADER_LEN: usize = 16;
/// snappy-java's uncompressed block size.
const XERIAL_BLOCK: usize = 32 * 1024;
/// A three-byte Snappy element expands to at most 64 bytes.
pub(super) const SNAPPY_MAX_RATIO: usize = 22;
/// Base-2 logarithm of the largest window that Kafka's zstd decoder accepts.
pub(super) const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// A context that has grown beyond this many bytes is not reused.
const ZSTD_CONTEXT_BYTES_MAX: usize = 4 << 20;

std::thread_local! {
    // Each thread reuses its contexts, because creating one costs more than processing a small
    // batch.
    static ZSTD_DECODER: RefCell<DCtx<'static>> = RefCell::default();
    static ZSTD_ENCODER: RefCell<zstd::bulk::Compressor<'static>> = RefCell::default();
    static SNAPPY_ENCODER: RefCell<snap::raw::Encoder> = RefCell::new(snap::raw::Encoder::new());
    static LZ4_ENCODER: RefCell<FrameEncoder<Vec<u8>>> = RefCell::new(lz4_encoder());
}

/// Decompresses `input`. Fails if the output exceeds `max` bytes.
pub fn decompress(
    codec: Compression,
    input: &[u8],
    max: usize,
) -> Result<Vec<u8>, CompressionError> {
    let corrupt = |error| CompressionError::Corrupt { codec, error };
    let too_large = CompressionError::TooLarge { codec, max };
    match codec {
        Compression::None if input.len() > max => Err(too_large),
        Compression::None => Ok(input.to_vec()),
        Compression::Gzip => match gzip::decompress(input, max) {
            Some(out) => Ok(out),
            None => read_bounded(codec, flate2::read::MultiGzDecoder::new(input), max),
        },
        Compression::Snappy => snappy(input, max)?.ok_or(too_large),
        Compression::Lz4 => read_bounded(codec, lz4_flex::frame::FrameDecoder::new(input), max),
        Compression::Zstd => ZSTD_DECODER.with_borrow_mut(|context| {
            context
                .reset(ResetDirective::SessionAndParameters)
                .map_err(|_| corrupt(io::Error::other("failed to reset the decoder")))?;
            let mut decoder = zstd::stream::read::Decoder::with_context(input, context);
            decoder
                .window_log_max(ZSTD_WINDOW_LOG_MAX)
                .map_err(corrupt)?;
            let result = read_bounded(codec, decoder, max);
            if context.sizeof() > ZSTD_CONTEXT_BYTES_MAX {
                *context = DCtx::default();
            }
            result
        }),
    }
}

fn read_bounded(
    codec: Compression,
    from: impl Read,
    max: usize,
) -> Result<Vec<u8>, CompressionError> {
    let mut out = Vec::new();
    from.take(max as u64 + 1)
        .read_to_end(&mut out)
        .map_err(|error| CompressionError::Corrupt { codec, error })?;
    if out.len() > max {
        return Err(CompressionError::TooLarge { codec, max });
    }
    Ok(out)
}

/// Decompresses one raw block or a xerial stream. Returns `None` if the output exceeds `max`.
fn snappy(input: &[u8], max: usize) -> Result<Option<Vec<u8>>, CompressionError> {
    let mut out = Vec::new();
    let fits = if input.starts_with(&XERIAL_MAGIC) {
        snappy_stream(input, max, &mut out)
    } else {
        snappy_block(input, max, &mut out)
    };
    let corrupt = |error| CompressionError::Corrupt {
        codec: Compression::Snappy,
        error,
    };
    Ok(fits.map_err(corrupt)?.then_some(out))
}

fn snappy_stream(mut input: &[u8], max: usize, out: &mut Vec<u8>) -> io::Result<bool> {
    let short = || io::Error::from(io::ErrorKind::UnexpectedEof);
    while !input.is_empty() {
        // Streams may be concatenated, each with its own header.
        if input.starts_with(&XERIAL_MAGIC) {
            input = input.get(XERIAL_HEADER_LEN..).ok_or_else(short)?;
            continue;
        }
        let (length, rest) = input.split_first_chunk::<4>().ok_or_else(short)?;
        let block = rest
            .get(..u32::from_be_bytes(*length) as usize)
            .ok_or_else(short)?;
        input = &rest[block.len()..];
        if !snappy_block(block, max, out)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn snappy_block(block: &[u8], max: usize, out: &mut Vec<u8>) -> io::Result<bool> {
    let length = snap::raw::decompress_len(block)?;
    if length > max - out.len() {
        return Ok(false);
    }
    if length > block.len().saturating_mul(SNAPPY_MAX_RATIO) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "a block claims more than it can hold",
        ));
    }
    let start = out.len();
    out.resize(start + length, 0);
    let written = snap::raw::Decoder::new().decompress(block, &mut out[start..])?;
    out.truncate(start + written);
    Ok(true)
}

/// Compresses `input` at `level`, or at Kafka's default level. Snappy and this LZ4 implementation
/// ignore the level.
pub fn compress(
    codec: Compression,
    level: Option<i32>,
    input: &[u8],
) -> Result<Vec<u8>, CompressionError> {
    let result = match codec {
        Compression::None => Ok(input.to_vec()),
        Compression::Gzip => gzip::compress(input, gzip_level(level)),
        Compression::Snappy => to_snappy_stream(input),
        Compression::Lz4 => to_lz4_frame(input),
        Compression::Zstd => ZSTD_ENCODER.with_borrow_mut(|encoder| {
            encoder.set_compression_level(level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL))?;
            let result = encoder.compress(input);
            if encoder.context_mut().sizeof() > ZSTD_CONTEXT_BYTES_MAX {
                *encoder = zstd::bulk::Compressor::default();
            }
            result
        }),
    };
    result.map_err(|error| CompressionError::Corrupt { codec, error })
}

pub(super) fn gzip_level(level: Option<i32>) -> flate2::Compression {
    let level = level
        .and_then(|level| u32::try_from(level).ok())
        .filter(|level| *level <= 9);
    level.map_or(flate2::Compression::default(), flate2::Compression::new)
}

pub(super) fn to_snappy_stream(input: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = Vec::with_capacity(XERIAL_HEADER_LEN + input.len() / 2);
    out.extend_from_slice(&XERIAL_MAGIC);
    // The format version and the minimum compatible version.
    out.extend_from_slice(&1u32.to_be_bytes());
    out.extend_from_slice(&1u32.to_be_bytes());
    SNAPPY_ENCODER.with_borrow_mut(|encoder| {
        for chunk in input.chunks(XERIAL_BLOCK) {
            let block = encoder.compress_vec(chunk)?;
            out.extend_from_slice(&(block.len() as u32).to_be_bytes());
            out.extend_from_slice(&block);
        }
        Ok(out)
    })
}

pub(super) fn lz4_encoder() -> FrameEncoder<Vec<u8>> {
    // Kafka's reader requires independent blocks, and its writer uses this block size.
    let info = FrameInfo::new()
        .block_mode(BlockMode::Independent)
        .block_size(BlockSize::Max64KB);
    FrameEncoder::with_frame_info(info, Vec::new())
}

fn to_lz4_frame(input: &[u8]) -> io::Result<Vec<u8>> {
    LZ4_ENCODER.with_borrow_mut(|encoder| {
        // A reused encoder emits no frame for empty input.
        if input.is_empty() {
            *encoder = lz4_encoder();
        }
        encoder.get_mut().reserve(input.len() / 2);
        encoder.write_all(input)?;
        encoder.try_finish().map_err(io::Error::other)?;
        Ok(mem::take(encoder.get_mut()))
    })
}

impl BatchView {
    /// Returns the encoded records, decompressed to at most `max` bytes. The records of an
    /// uncompressed batch are shared without copying.
    pub fn records(&self, max: usize) -> Result<Bytes, CompressionError> {
        match self.header().attributes.compression() {
            Ok(Compression::None) => Ok(self.shared().slice(HEADER_LEN..)),
            Ok(codec) => decompress(codec, self.payload(), max).map(Bytes::from),
            Err(unknown) => Err(CompressionError::Unknown { code: unknown.0 }),
        }
    }
}

impl BatchBuilder {
    /// Finishes the batch, and compresses its records with `codec`.
    pub fn build_compressed(
        self,
        codec: Compression,
        level: Option<i32>,
    ) -> Result<Bytes, CompressionError> {
        self.build_with(codec, |records| compress(codec, level, records))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests fail by panicking")]
mod tests {
    use std::vec;

    use super::*;

    const CODECS: [Compression; 4] = [
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];

    #[test]
    fn failed_decompression_does_not_affect_later_calls() {
        let plain: Vec<u8> = (0..300_000_u32).map(|at| (at % 251 / 7) as u8).collect();
        for codec in CODECS {
            let compressed = compress(codec, None, &plain).unwrap();
            for _ in 0..3 {
                assert!(
                    decompress(codec, &compressed, plain.len() - 1).is_err(),
                    "{codec}"
                );
                assert!(decompress(codec, &compressed[..compressed.len() / 2], 1 << 20).is_err());
                assert!(decompress(codec, &[7; 40], 1 << 20).is_err(), "{codec}");
                assert_eq!(decompress(codec, &compressed, 1 << 20).unwrap(), plain);
                assert_eq!(
                    compress(codec, None, &plain).unwrap(),
                    compressed,
                    "{codec}"
                );
                let empty = compress(codec, None, &[]).unwrap();
                assert!(decompress(codec, &empty, 0).unwrap().is_empty(), "{codec}");
            }
        }
    }

    #[test]
    fn gzip_reads_multiple_members_and_optional_header_fields() {
        let plain = b"one and another".repeat(50);
        let (first, second) = plain.split_at(70);
        let named = |part: &[u8]| {
            let mut encoder = flate2::GzBuilder::new()
                .filename("a name")
                .comment("and more")
                .write(Vec::new(), flate2::Compression::best());
            encoder.write_all(part).unwrap();
            encoder.finish().unwrap()
        };
        let usual = |part: &[u8]| compress(Compression::Gzip, None, part).unwrap();
        let gunzip = |compressed: &[u8]| decompress(Compression::Gzip, compressed, plain.len());
        for joined in [
            [usual(first), usual(second)].concat(),
            [named(first), usual(second)].concat(),
            named(&plain),
        ] {
            assert_eq!(gunzip(&joined).unwrap(), plain);
        }
        let mut broken = usual(&plain);
        let sum = broken.len() - 5;
        broken[sum] ^= 1;
        assert!(gunzip(&broken).is_err(), "its checksum is wrong");
        let read = |compressed: &[u8]| {
            let mut out = Vec::new();
            let result = flate2::read::GzDecoder::new(compressed).read_to_end(&mut out);
            result.map(|_| out)
        };
        assert_eq!(
            read(&usual(&plain)).unwrap(),
            plain,
            "flate2 reads our output"
        );
    }

    #[test]
    fn zstd_level_applies_to_one_call_and_large_contexts_are_dropped() {
        let plain = vec![3; 9 << 20];
        let usual = compress(Compression::Zstd, None, &plain[..1000]).unwrap();
        let compressed = compress(Compression::Zstd, Some(19), &plain).unwrap();
        assert_eq!(
            decompress(Compression::Zstd, &compressed, plain.len()).unwrap(),
            plain
        );
        assert_eq!(
            compress(Compression::Zstd, None, &plain[..1000]).unwrap(),
            usual
        );
        assert!(
            ZSTD_ENCODER.with_borrow_mut(|one| one.context_mut().sizeof())
                <= ZSTD_CONTEXT_BYTES_MAX
        );
        assert!(ZSTD_DECODER.with_borrow(DCtx::sizeof) <= ZSTD_CONTEXT_BYTES_MAX);
    }
}
