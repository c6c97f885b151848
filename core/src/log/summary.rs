//! `ottla-segments`: a summary of each sealed segment, in one file.
//!
//! Opening a log needs the last entry of each segment's offset and time index. Reading the indexes
//! costs two files per segment, so start-up time would grow with the data. Instead, each roll
//! appends a 44-byte entry to this file.
//!
//! The file is only a cache. An entry is used only if its checksum is valid and its three lengths
//! match the files; otherwise recovery reads the indexes. Truncation and rollback durably remove
//! entries before the segments are rewritten, so no stale entry survives. Kafka ignores the file,
//! and its changes to a segment alter the lengths.

use alloc::vec::Vec;

use bytes::{Buf as _, BufMut as _};

use super::{
    Segment,
    index::{self, Tail, offset::OffsetEntry, time::TimeEntry},
};
use crate::{
    batch,
    limits::{
        OFFSET_INDEX_ENTRY_BYTES, SEGMENT_BYTES_MAX, SEGMENT_SUMMARY_BYTES, TIME_INDEX_ENTRY_BYTES,
    },
};

/// A sealed segment: the lengths of its files, and the last entries of its indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The segment's base offset.
    pub base: i64,
    size: u64,
    offsets: u64,
    times: u64,
    last_offset: Option<OffsetEntry>,
    largest: Option<TimeEntry>,
}

impl Summary {
    pub(super) fn of(segment: &Segment) -> Self {
        Self {
            base: segment.base,
            size: segment.size,
            offsets: segment.offsets.len(),
            times: segment.times.len(),
            last_offset: segment.offsets.last(),
            largest: segment.times.last(),
        }
    }

    /// Sets the segment's index tails if the base offset and the lengths of the log, offset index
    /// and time index match. Returns whether they did.
    pub(super) fn apply_to(&self, segment: &mut Segment, lengths: [u64; 3]) -> bool {
        let matches = self.base == segment.base && [self.size, self.offsets, self.times] == lengths;
        if matches {
            let entries = |len: u64, size: usize| len / size as u64;
            let count = entries(self.offsets, OFFSET_INDEX_ENTRY_BYTES);
            segment.offsets = Tail::in_file(count, self.last_offset);
            let count = entries(self.times, TIME_INDEX_ENTRY_BYTES);
            segment.times = Tail::in_file(count, self.largest);
            if let Some(largest) = self.largest {
                segment.largest = largest;
            }
        }
        matches
    }

    /// Encodes the base offset, the three file lengths, the last entry of each index (in the
    /// index's format, or zeros) and a checksum.
    #[must_use]
    pub fn encode(&self) -> [u8; SEGMENT_SUMMARY_BYTES] {
        let mut entry = [0; SEGMENT_SUMMARY_BYTES];
        let mut out = &mut entry[..];
        out.put_i64(self.base);
        for len in [self.size, self.offsets, self.times] {
            // All below SEGMENT_BYTES_MAX.
            out.put_u32(u32::try_from(len).unwrap_or(u32::MAX));
        }
        let last = self.last_offset.map(|last| last.encode(self.base));
        out.put_slice(&last.unwrap_or_default());
        let largest = self.largest.map(|largest| largest.encode(self.base));
        out.put_slice(&largest.unwrap_or_default());
        let crc = batch::crc32c(&entry[..CRC_AT]);
        entry[CRC_AT..].copy_from_slice(&crc.to_be_bytes());
        entry
    }

    fn decode(entry: &[u8; SEGMENT_SUMMARY_BYTES]) -> Option<Self> {
        let (payload, mut crc) = entry.split_at(CRC_AT);
        if batch::crc32c(payload) != crc.get_u32() {
            return None;
        }
        let mut rest = payload;
        let base = rest.get_i64();
        let [size, offsets, times] = [(); 3].map(|()| u64::from(rest.get_u32()));
        let (last_offset, largest) = rest.split_at(OFFSET_INDEX_ENTRY_BYTES);
        let whole = offsets.is_multiple_of(OFFSET_INDEX_ENTRY_BYTES as u64)
            && times.is_multiple_of(TIME_INDEX_ENTRY_BYTES as u64);
        // Index entries are relative to the base offset, so bound it to avoid overflow.
        let plausible = (0..i64::MAX >> 1).contains(&base) && size <= SEGMENT_BYTES_MAX.into();
        (plausible && whole).then(|| Self {
            base,
            size,
            offsets,
            times,
            last_offset: index::offset::entries(last_offset, base)
                .next()
                .filter(|_| offsets > 0),
            largest: index::time::entries(largest, base)
                .next()
                .filter(|_| times > 0),
        })
    }
}

/// The position of the checksum, at the end of the entry.
const CRC_AT: usize = SEGMENT_SUMMARY_BYTES - size_of::<u32>();

/// Parses entries up to the first invalid one, which marks an incomplete write.
#[must_use]
pub fn parse(file: &[u8]) -> Vec<Summary> {
    let (entries, _) = file.as_chunks();
    entries.iter().map_while(Summary::decode).collect()
}

/// Encodes a complete summary file.
#[must_use]
pub fn format(summaries: &[Summary]) -> Vec<u8> {
    summaries.iter().flat_map(Summary::encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Timestamp;

    fn segment(base: i64, indexed: bool) -> Segment {
        let mut segment = Segment::new(base, Timestamp(5));
        for at in 0..4 {
            let interval = if indexed { 100 } else { u64::MAX };
            segment.push_batch(base + 2 * at + 1, 1000 + at, 170, interval);
        }
        if indexed {
            segment.push_time_entry();
        }
        segment
    }

    fn lengths(segment: &Segment) -> [u64; 3] {
        let [(_, log), (_, offsets), (_, times), _] = segment.lengths();
        [log, offsets, times]
    }

    #[test]
    fn summary_restores_the_index_tails_of_a_segment() {
        for indexed in [true, false] {
            let sealed = segment(70, indexed);
            let file = format(&[Summary::of(&segment(0, true)), Summary::of(&sealed)]);
            assert_eq!(file.len(), 2 * SEGMENT_SUMMARY_BYTES);
            let [_, parsed] = parse(&file)[..] else {
                panic!("two were written");
            };
            let mut found = Segment::new(70, Timestamp(9));
            found.size = sealed.size;
            assert!(parsed.apply_to(&mut found, lengths(&sealed)));
            assert_eq!(found.offsets.last(), sealed.offsets.last());
            assert_eq!(found.times.last(), sealed.times.last());
            assert_eq!(lengths(&found), lengths(&sealed));
            let largest = if indexed { 1003 } else { -1 };
            assert_eq!(found.largest_timestamp(), largest);
        }
    }

    #[test]
    fn entry_with_wrong_lengths_or_a_flipped_bit_is_ignored() {
        let sealed = segment(70, true);
        let summary = Summary::of(&sealed);
        for part in 0..3 {
            let mut others = lengths(&sealed);
            others[part] += 12;
            assert!(!summary.apply_to(&mut Segment::new(70, Timestamp(9)), others));
        }
        assert!(!summary.apply_to(&mut Segment::new(71, Timestamp(9)), lengths(&sealed)));
        let file = format(&[summary, summary]);
        for at in 0..file.len() * 8 {
            let mut file = file.clone();
            file[at / 8] ^= 1 << (at % 8);
            assert_eq!(parse(&file).len(), at / 8 / SEGMENT_SUMMARY_BYTES, "{at}");
        }
        assert_eq!(parse(&file[..SEGMENT_SUMMARY_BYTES + 7]), [summary]);
    }

    /// Golden bytes: files written by earlier versions must stay readable to be of any use.
    #[test]
    fn entry_matches_golden_bytes() {
        let bytes = Summary::of(&segment(70, true)).encode();
        assert_eq!(bytes[..8], [0, 0, 0, 0, 0, 0, 0, 70]);
        assert_eq!(bytes[8..20], [0, 0, 2, 168, 0, 0, 0, 24, 0, 0, 0, 36]);
        // The last batch, at position 510, then the largest timestamp.
        assert_eq!(bytes[20..28], [0, 0, 0, 7, 0, 0, 1, 254]);
        assert_eq!(bytes[28..40], [0, 0, 0, 0, 0, 0, 3, 235, 0, 0, 0, 7]);
    }
}
