//! Compresses and decompresses gzip members (RFC 1952). The codec state is reused between batches,
//! because creating it costs many times more than processing a small batch.

extern crate std;

use alloc::vec::Vec;
use core::cell::RefCell;
use std::io;

use flate2::{Compress, Compression, Crc, Decompress, FlushCompress, FlushDecompress, Status};

/// A minimal member header: magic, deflate method, no flags or timestamp, and unknown OS.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];
/// Length of the prefix (magic, method, flags) that all minimal headers share. The timestamp, extra
/// flags and OS do not affect decoding.
const FIXED_PREFIX_LEN: usize = 4;
/// The trailer holds the CRC and the length of the uncompressed data.
const TRAILER_LEN: usize = 8;

std::thread_local! {
    static DEFLATE: RefCell<Option<(Compression, Compress)>> = const { RefCell::new(None) };
    static INFLATE: RefCell<Option<Decompress>> = const { RefCell::new(None) };
}

/// Compresses `input` into one member.
pub(super) fn compress(input: &[u8], level: Compression) -> io::Result<Vec<u8>> {
    DEFLATE.with_borrow_mut(|cached| {
        let (_, deflate) = match cached {
            Some(cached) if cached.0 == level => {
                cached.1.reset();
                cached
            }
            _ => cached.insert((level, Compress::new(level, false))),
        };
        let mut out = Vec::with_capacity(HEADER.len() + TRAILER_LEN + 64 + input.len() / 2);
        out.extend_from_slice(&HEADER);
        while {
            let left = &input[deflate.total_in() as usize..];
            deflate.compress_vec(left, &mut out, FlushCompress::Finish)? != Status::StreamEnd
        } {
            out.reserve(out.len());
        }
        out.extend_from_slice(&trailer(input));
        Ok(out)
    })
}

/// Fast path for the format that clients send: one valid member with a minimal header and at most
/// `max` bytes of output. Returns `None` for any other input, valid or not.
pub(super) fn decompress(input: &[u8], max: usize) -> Option<Vec<u8>> {
    let (header, rest) = input.split_first_chunk::<{ HEADER.len() }>()?;
    let (body, trail) = rest.split_last_chunk::<TRAILER_LEN>()?;
    if header[..FIXED_PREFIX_LEN] != HEADER[..FIXED_PREFIX_LEN] {
        return None;
    }
    INFLATE.with_borrow_mut(|cached| {
        let inflate = cached.get_or_insert_with(|| Decompress::new(false));
        inflate.reset(false);
        let mut out = Vec::with_capacity(max.min(input.len().saturating_mul(4)));
        loop {
            let left = &body[inflate.total_in() as usize..];
            let status = inflate.decompress_vec(left, &mut out, FlushDecompress::None);
            if status.ok()? == Status::StreamEnd {
                break;
            }
            // Unused output capacity means that the input is truncated.
            if out.len() < out.capacity() || out.len() >= max {
                return None;
            }
            out.reserve(out.len().min(max - out.len()));
        }
        let is_valid = inflate.total_in() as usize == body.len() && *trail == trailer(&out);
        (is_valid && out.len() <= max).then_some(out)
    })
}

fn trailer(plain: &[u8]) -> [u8; TRAILER_LEN] {
    let mut crc = Crc::new();
    crc.update(plain);
    let sums = u64::from(crc.sum()) | u64::from(plain.len() as u32) << 32;
    sums.to_le_bytes()
}
