//! Scans a log file batch by batch, in chunks that the driver reads.
//!
//! Every returned batch is complete and has a plausible header, a valid checksum and increasing
//! offsets. Otherwise the scan ends with the position and kind of corruption. Recovery, truncation
//! and producer state replay all use it, so each of them detects corruption.

use bytes::Bytes;

use super::{
    FileName, FileSuffix,
    read::{Damage, header_at, header_bytes},
};
use crate::{
    batch::{self, BatchHeader},
    limits::{BATCH_HEADER_BYTES, SCAN_CHUNK_BYTES, SEGMENT_OFFSETS_MAX},
};

/// A read for the driver to execute. It returns exactly `len` bytes unless the file ends earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// The file to read.
    pub file: FileName,
    /// The suffix on the file name, if any.
    pub mark: Option<FileSuffix>,
    /// The start position.
    pub at: u64,
    /// The length. Bounded by [`SCAN_CHUNK_BYTES`], a batch's size or a small file's size.
    pub len: usize,
}

/// A scan of a byte range of one log file, starting at a batch boundary.
#[derive(Debug)]
pub(super) struct Scan {
    file: FileName,
    mark: Option<FileSuffix>,
    /// Position of the next batch.
    pub(super) at: u64,
    end: u64,
    /// The next batch's first offset is not below this.
    pub(super) next_offset: i64,
    chunk: Bytes,
    chunk_at: u64,
    requested: usize,
    chunk_bytes: usize,
}

/// The result of one scan step.
#[derive(Debug)]
pub(super) enum Scanned {
    Batch {
        header: BatchHeader,
        bytes: Bytes,
        position: u64,
    },
    /// Read these bytes and pass them to [`Scan::supply`].
    Need(Request),
    End,
    Damaged {
        position: u64,
        reason: Damage,
    },
}

impl Scan {
    pub(super) fn new(
        base: i64,
        mark: Option<FileSuffix>,
        at: u64,
        end: u64,
        next_offset: i64,
    ) -> Self {
        Self {
            file: FileName::Log(base),
            mark,
            at,
            end,
            next_offset,
            chunk: Bytes::new(),
            chunk_at: at,
            requested: 0,
            chunk_bytes: SCAN_CHUNK_BYTES,
        }
    }

    pub(super) fn in_chunks_of(self, chunk_bytes: usize) -> Self {
        Self {
            chunk_bytes,
            ..self
        }
    }

    pub(super) fn supply(&mut self, bytes: Bytes) {
        // A short read means that the file is shorter than listed.
        if bytes.len() < self.requested {
            self.end = self.end.min(self.at + bytes.len() as u64);
        }
        self.chunk = bytes;
        self.chunk_at = self.at;
    }

    pub(super) fn next(&mut self) -> Scanned {
        let position = self.at;
        let left = self.end.saturating_sub(position);
        if left == 0 {
            return Scanned::End;
        }
        let damaged = |reason| Scanned::Damaged { position, reason };
        let start = usize::try_from(position - self.chunk_at)
            .unwrap_or(usize::MAX)
            .min(self.chunk.len());
        let rest = self.chunk.slice(start..);
        if rest.len() < header_bytes(left) {
            return self.need(self.chunk_bytes, left);
        }
        let (header, size) = match header_at(&rest) {
            Ok(found) => found,
            Err(reason) => return damaged(reason),
        };
        // No checksum covers the base offset. Reject one that an index entry could not represent.
        let first = self.file.base_offset().unwrap_or(0);
        let too_far = header.last_offset().saturating_sub(first) > SEGMENT_OFFSETS_MAX;
        if header.base_offset < self.next_offset || too_far {
            return damaged(Damage::Offset {
                expected: self.next_offset,
                got: header.base_offset,
            });
        }
        if size as u64 > left {
            return damaged(Damage::Torn {
                needed: size as u64,
                left,
            });
        }
        if size > rest.len() {
            return self.need(size.max(self.chunk_bytes), left);
        }
        let bytes = rest.slice(..size);
        if !batch::crc_matches(&header, &bytes) {
            return damaged(Damage::Crc);
        }
        self.at += size as u64;
        self.next_offset = header.last_offset() + 1;
        Scanned::Batch {
            header,
            bytes,
            position,
        }
    }

    /// Whether the damage just reported is a file that was cut short. A corrupt length field looks
    /// the same, except that the next batch follows.
    pub(super) fn ends_inside_batch(&self, reason: Damage) -> bool {
        let Damage::Torn { left, .. } = reason else {
            return false;
        };
        let rest = self
            .chunk
            .get((self.at - self.chunk_at) as usize..)
            .unwrap_or_default();
        let Ok((header, _)) = header_at(rest) else {
            return true;
        };
        let next = (header.last_offset() + 1).to_be_bytes();
        let is_next = |bytes: &[u8]| bytes.starts_with(&next) && header_at(bytes).is_ok();
        left <= self.chunk_bytes as u64 && !rest.windows(BATCH_HEADER_BYTES).any(is_next)
    }

    fn need(&mut self, len: usize, left: u64) -> Scanned {
        let len = usize::try_from(left).unwrap_or(usize::MAX).min(len);
        self.requested = len;
        Scanned::Need(Request {
            file: self.file,
            mark: self.mark,
            at: self.at,
            len,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::tests::batch_of;

    #[test]
    fn scan_of_a_file_shorter_than_listed_ends_cleanly() {
        let batch = batch_of(0, 1, 10);
        let mut scan = Scan::new(0, None, 0, batch.len() as u64 * 2, 0);
        let Scanned::Need(request) = scan.next() else {
            panic!()
        };
        assert_eq!((request.at, request.len), (0, batch.len() * 2));
        scan.supply(batch);
        assert!(matches!(scan.next(), Scanned::Batch { position: 0, .. }));
        assert!(matches!(scan.next(), Scanned::End));
    }

    #[test]
    fn flipped_bit_is_reported_at_the_position_of_its_batch() {
        let batch = batch_of(0, 1, 10);
        for at in [8, 16, 17, 30, 70] {
            let mut bytes = [&batch[..], &batch_of(1, 1, 10)[..]].concat();
            bytes[batch.len() + at] ^= 0x40;
            let mut scan = Scan::new(0, None, 0, bytes.len() as u64, 0);
            assert!(matches!(scan.next(), Scanned::Need(_)));
            scan.supply(bytes.into());
            assert!(matches!(scan.next(), Scanned::Batch { .. }));
            assert!(
                matches!(scan.next(), Scanned::Damaged { position, .. } if position == batch.len() as u64),
                "{at}"
            );
        }
    }
}
