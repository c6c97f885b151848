//! The last sector of a frame is the XOR of its other sectors, so any one of them can be restored.
//!
//! One wrong sector in the newest frame may be damage or an interrupted write. Restoring it is
//! right in both cases, so recovery need not know which.

use bytes::{Bytes, BytesMut};
use crc32fast::Hasher;

use super::format::{self, BLOCK, Frame};
use crate::limits::JOURNAL_FRAME_BYTES_MAX;

/// The unit that a device writes atomically.
pub(super) const SECTOR: usize = 512;

/// XORs each sector of `bytes` into `sum`.
pub(super) fn fold(sum: &mut [u8], bytes: &[u8]) {
    for sector in bytes.chunks(SECTOR) {
        sum.iter_mut().zip(sector).for_each(|(a, b)| *a ^= b);
    }
}

/// The frame at the start of `bytes`, if one of its sectors is wrong.
pub(super) fn repair(bytes: &Bytes) -> Option<Frame> {
    repair_body(bytes).or_else(|| repair_header(bytes))
}

fn corrected(frame: &[u8], sector: usize, error: &[u8]) -> Option<Frame> {
    let mut frame = BytesMut::from(frame);
    fold(&mut frame[sector * SECTOR..], error);
    format::parse_frame(&frame.freeze())?.ok()
}

/// A CRC is linear: the difference between two checksums shows how far from the end the error is.
fn repair_body(bytes: &[u8]) -> Option<Frame> {
    let end = format::body_end(bytes)?;
    let frame = bytes.get(..end.next_multiple_of(BLOCK))?;
    let (mut error, last) = ([0; SECTOR], (end - 1) / SECTOR);
    fold(&mut error, frame);
    let difference = format::checksum_difference(&frame[..end]);
    // Inverting the initial value and the result leaves only the linear part.
    let mut hasher = Hasher::new_with_initial(u32::MAX);
    hasher.update(&error);
    let sector = (1..last).rev().find(|sector| {
        hasher.update(&[0; SECTOR][..SECTOR.min(end - (sector + 1) * SECTOR)]);
        !hasher.clone().finalize() == difference
    });
    corrected(frame, sector.unwrap_or(last), &error)
}

/// The frame's length is unknown, so this tries each.
fn repair_header(bytes: &[u8]) -> Option<Frame> {
    let mut error = [0; SECTOR];
    let len = (BLOCK..=bytes.len().min(JOURNAL_FRAME_BYTES_MAX))
        .step_by(BLOCK)
        .find(|&len| {
            fold(&mut error, &bytes[len - BLOCK..len]);
            let mut header = error;
            fold(&mut header, &bytes[..SECTOR]);
            format::body_end(&header).is_some_and(|end| end.next_multiple_of(BLOCK) == len)
        })?;
    corrected(&bytes[..len], 0, &error)
}
