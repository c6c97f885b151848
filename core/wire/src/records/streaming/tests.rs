use alloc::{vec, vec::Vec};

use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};

use super::{std::io::Write, *};
use crate::records::compression::{compress, decompress};

const CODECS: [Compression; 4] = [
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];

fn text(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251 / 7) as u8).collect()
}

/// The whole output, and whether the stream is portable.
fn read_with(
    codecs: &StreamingCodecs,
    codec: Compression,
    input: &[u8],
    max: usize,
) -> Result<(Vec<u8>, bool), CodecError> {
    let mut stream = codecs.decompressor(codec, input, max);
    let mut output = Vec::new();
    loop {
        stream.advance()?;
        if stream.chunk().is_empty() {
            return Ok((output, stream.is_portable()));
        }
        output.extend_from_slice(stream.chunk());
    }
}

fn read(codec: Compression, input: &[u8]) -> Result<(Vec<u8>, bool), CodecError> {
    read_with(&StreamingCodecs::default(), codec, input, usize::MAX)
}

fn lz4_frame(info: FrameInfo, plain: &[u8]) -> Vec<u8> {
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn one_context_is_reused_after_errors_and_limits() {
    let (codecs, plain) = (StreamingCodecs::default(), text(200_000));
    for codec in CODECS.into_iter().chain(CODECS) {
        let packed = compress(codec, None, &plain).unwrap();
        let read = |input, max| read_with(&codecs, codec, input, max);
        assert_eq!(read(&packed, plain.len() - 1), Err(CodecError::TooLarge));
        assert!(read(&packed[..packed.len() / 2], usize::MAX).is_err());
        assert!(read(&[7; 40], usize::MAX).is_err(), "{codec}");
        assert_eq!(read(&packed, plain.len()), Ok((plain.clone(), true)));
    }
    assert_eq!(codecs.idle.lock().unwrap().len(), 1);
}

#[test]
fn no_truncation_of_a_stream_yields_all_of_its_data() {
    let plain = text(500);
    for codec in CODECS {
        let packed = compress(codec, None, &plain).unwrap();
        for len in 0..packed.len() {
            let output = read(codec, &packed[..len]).unwrap_or_default().0;
            assert_ne!(output, plain, "{codec} truncated to {len} bytes");
        }
    }
}

#[test]
fn long_streams_are_compressed_and_read_in_bounded_chunks() {
    let (codecs, plain) = (StreamingCodecs::default(), text((2 << 20) + 17));
    for codec in Compression::ALL {
        let compress_to = |max| {
            let mut compressor = codecs.compressor(codec, None, max);
            let mut parts = plain.chunks(700_001);
            parts.try_for_each(|part| compressor.write(part))?;
            compressor.finish()
        };
        let packed = compress_to(usize::MAX).unwrap();
        assert!(decompress(codec, &packed, plain.len()).unwrap() == plain);
        assert_eq!(compress_to(packed.len() - 1), Err(CodecError::TooLarge));
        let (output, is_portable) = read_with(&codecs, codec, &packed, plain.len()).unwrap();
        assert!(output == plain && is_portable, "{codec}");
        assert!(codecs.idle.lock().unwrap()[0].buffer.len() <= CHUNK_BYTES);
    }
}

#[test]
fn optional_framing_is_read_and_is_portable() {
    let plain = text(100_000);
    let mut gzip = flate2::GzBuilder::new()
        .filename("name")
        .comment("comment")
        .extra(vec![1, 2, 3])
        .write(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).unwrap();
    let lz4 = FrameInfo::new()
        .block_size(BlockSize::Max4MB)
        .block_checksums(true)
        .content_checksum(true)
        .content_size(Some(plain.len() as u64));
    let snappy = snap::raw::Encoder::new().compress_vec(&plain).unwrap();
    let zstd = plain.chunks(60_000);
    let zstd = zstd.flat_map(|part| compress(Compression::Zstd, None, part).unwrap());
    for (codec, packed) in [
        (Compression::Gzip, gzip.finish().unwrap()),
        (Compression::Lz4, lz4_frame(lz4, &plain)),
        (Compression::Snappy, snappy),
        (Compression::Zstd, zstd.collect()),
    ] {
        assert!(read(codec, &packed) == Ok((plain.clone(), true)), "{codec}");
    }
}

#[test]
fn faults_that_only_java_tolerates_are_read_but_not_portable() {
    let plain = text(1000);
    let packed = |codec, bytes| compress(codec, None, bytes).unwrap();
    let trailing = |codec| [packed(codec, &plain), vec![0, 0]].concat();
    let halves = |codec| [packed(codec, &plain[..400]), packed(codec, &plain[400..])].concat();
    let mut wrong_checksum = lz4_frame(FrameInfo::new().content_checksum(true), &plain);
    *wrong_checksum.last_mut().unwrap() ^= 1;
    for (codec, packed) in [
        (Compression::Gzip, trailing(Compression::Gzip)),
        (Compression::Gzip, halves(Compression::Gzip)),
        (Compression::Snappy, trailing(Compression::Snappy)),
        (Compression::Snappy, halves(Compression::Snappy)),
        (Compression::Lz4, trailing(Compression::Lz4)),
        (Compression::Lz4, wrong_checksum),
    ] {
        assert_eq!(read(codec, &packed), Ok((plain.clone(), false)), "{codec}");
    }
    let first_frame = (plain[..400].to_vec(), false);
    assert_eq!(
        read(Compression::Lz4, &halves(Compression::Lz4)),
        Ok(first_frame)
    );
}

#[test]
fn streams_that_java_cannot_read_are_rejected() {
    let plain = text(200_000);
    let linked = FrameInfo::new().block_mode(BlockMode::Linked);
    let mut block_checksum = lz4_frame(FrameInfo::new().block_checksums(true), &plain);
    let at = block_checksum.len() - 5;
    block_checksum[at] ^= 1;
    let mut gzip_checksum = compress(Compression::Gzip, None, &plain).unwrap();
    let at = gzip_checksum.len() - 5;
    gzip_checksum[at] ^= 1;
    let zstd = compress(Compression::Zstd, None, &plain).unwrap();
    for (codec, packed) in [
        (Compression::Lz4, lz4_frame(linked, &plain)),
        (Compression::Lz4, block_checksum),
        (Compression::Gzip, gzip_checksum),
        (Compression::Zstd, [zstd, vec![1; 9]].concat()),
    ] {
        let result = read(codec, &packed);
        assert!(matches!(result, Err(CodecError::Corrupt(_))), "{codec}");
    }
}
