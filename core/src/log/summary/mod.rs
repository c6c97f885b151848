//! `ottla-segments`: a summary of each sealed segment, in one file.
//!
//! Checking a segment's indexes against its records costs several reads, so start-up time would
//! grow with the data. Instead, each roll appends a 44-byte entry to this file. An entry also shows
//! that its segment existed, so it is removed before the segment is deleted or rewritten.
//!
//! The last entry may describe the active segment. It is written with a producer snapshot, if the
//! last batches alone cannot show that the time and transaction indexes are complete.
//!
//! The file is only a cache: without a matching entry, recovery inspects the segment. The checksums
//! depend on the [`Owner`], so the file of an earlier topic with the same name is invalid. Kafka
//! ignores the file.

mod unversioned;

use alloc::vec::Vec;

use bytes::{Buf as _, BufMut as _, Bytes};

pub use self::unversioned::{Summary, format, parse};
use super::{
    Effect, FileName, Log, Segment,
    index::{self, Tail, offset::OffsetEntry, time::TimeEntry},
};
use crate::limits::{OFFSET_INDEX_ENTRY_BYTES, SEGMENT_SUMMARY_BYTES, TIME_INDEX_ENTRY_BYTES};

const VERSION: u8 = 1;
/// Set in the version byte of the active segment's entry.
const ACTIVE: u8 = 0x80;
/// The position of the checksum, at the end of the entry.
const CRC_AT: usize = SEGMENT_SUMMARY_BYTES - size_of::<u32>();

/// The partition that a file was written for.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner(u32);

impl Owner {
    /// `topic_id` is the text in `partition.metadata`.
    #[must_use]
    pub fn new(topic_id: &str, partition: i32) -> Self {
        Self(Self(partition.cast_unsigned()).checksum(topic_id.as_bytes()))
    }

    pub(super) fn checksum(self, bytes: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(bytes);
        hasher.finalize()
    }
}

/// The size of a segment, and what its indexes held at that size.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentSummary {
    /// The segment's base offset.
    pub base: i64,
    /// The length of its log file.
    pub size: u64,
    /// Whether the segment was complete.
    pub is_sealed: bool,
    /// The last offset index entry. For the active segment, its last offset at position 0.
    pub(super) last: OffsetEntry,
    /// The last time index entry, or timestamp -1.
    pub(super) largest: TimeEntry,
    pub(super) aborted_sum: u32,
    index_lengths: [u8; 3],
}

fn digest(index_lengths: [u64; 2]) -> [u8; 3] {
    let bytes = index_lengths.map(u64::to_be_bytes);
    let [_, digest @ ..] = crc32fast::hash(bytes.as_flattened()).to_be_bytes();
    digest
}

impl SegmentSummary {
    pub(super) fn of(segment: &Segment) -> Self {
        let (offset, position, timestamp) = (segment.base, 0, -1);
        let (last, largest) = (segment.offsets.last(), segment.times.last());
        Self {
            base: segment.base,
            size: segment.size,
            is_sealed: true,
            last: last.unwrap_or(OffsetEntry { offset, position }),
            largest: largest.unwrap_or(TimeEntry { timestamp, offset }),
            aborted_sum: segment.aborted_sum,
            index_lengths: digest([segment.offsets.len(), segment.times.len()]),
        }
    }

    /// Whether the offset index and the time index had these lengths.
    #[must_use]
    pub fn has_index_lengths(&self, lengths: [u64; 2]) -> bool {
        self.index_lengths == digest(lengths)
    }

    /// Sets the index tails of a sealed segment whose indexes have the summarised lengths.
    pub(super) fn apply_to(&self, segment: &mut Segment, [offsets, times]: [u64; 2]) {
        let count = offsets / OFFSET_INDEX_ENTRY_BYTES as u64;
        segment.offsets = Tail::in_file(count, (count > 0).then_some(self.last));
        let count = times / TIME_INDEX_ENTRY_BYTES as u64;
        segment.times = Tail::in_file(count, (count > 0).then_some(self.largest));
        segment.largest = self.largest;
    }

    fn encode(&self, owner: Owner) -> [u8; SEGMENT_SUMMARY_BYTES] {
        let mut entry = [0; SEGMENT_SUMMARY_BYTES];
        let mut out = &mut entry[..];
        out.put_u8(VERSION | if self.is_sealed { 0 } else { ACTIVE });
        out.put_slice(&self.index_lengths);
        out.put_i64(self.base);
        out.put_u32(u32::try_from(self.size).unwrap_or(u32::MAX));
        out.put_u32(self.aborted_sum);
        out.put_slice(&self.last.encode(self.base));
        out.put_slice(&self.largest.encode(self.base));
        let crc = owner.checksum(&entry[..CRC_AT]);
        entry[CRC_AT..].copy_from_slice(&crc.to_be_bytes());
        entry
    }

    fn decode(entry: &[u8; SEGMENT_SUMMARY_BYTES], owner: Owner) -> Option<Self> {
        let (mut rest, mut crc) = entry.split_at(CRC_AT);
        if owner.checksum(rest) != crc.get_u32() || rest.get_u8() & !ACTIVE != VERSION {
            return None;
        }
        let index_lengths = [(); 3].map(|()| rest.get_u8());
        // Index entries are relative to the base offset, so bound it to avoid overflow.
        let base = Some(rest.get_i64()).filter(|base| (0..i64::MAX >> 1).contains(base))?;
        let (size, aborted_sum) = (rest.get_u32().into(), rest.get_u32());
        let (last, largest) = rest.split_at(OFFSET_INDEX_ENTRY_BYTES);
        Some(Self {
            base,
            size,
            is_sealed: entry[0] == VERSION,
            last: index::offset::entries(last, base).next()?,
            largest: index::time::entries(largest, base).next()?,
            aborted_sum,
            index_lengths,
        })
    }

    /// Parses entries up to the first invalid one.
    #[must_use]
    pub fn parse_all(file: &[u8], owner: Owner) -> Vec<Self> {
        let entries = file.as_chunks().0.iter();
        entries.map_while(|it| Self::decode(it, owner)).collect()
    }
}

impl Log {
    /// Sets the owner of a log that was just created.
    #[doc(hidden)]
    #[must_use]
    pub fn owned_by(self, owner: Owner) -> Self {
        Self { owner, ..self }
    }

    /// Whether a transaction has ended in this log, as far as it remembers.
    fn has_transactions(&self) -> bool {
        self.segments.iter().any(Segment::has_txn_index) || self.producers.has_seen_markers()
    }

    fn write_summary(&self, summary: &SegmentSummary) -> Effect {
        Effect::Write {
            file: FileName::Summaries,
            at: self.summaries * SEGMENT_SUMMARY_BYTES as u64,
            pieces: alloc::vec![Bytes::copy_from_slice(&summary.encode(self.owner))],
        }
    }

    /// Appends the summary of the segment being sealed. It is synced, because it may become the
    /// only evidence that the segment existed.
    pub(super) fn push_summary(&mut self, out: &mut Vec<Effect>) {
        out.push(self.write_summary(&SegmentSummary::of(self.active())));
        out.push(Effect::Sync(FileName::Summaries));
        self.summaries += 1;
    }

    /// The active segment's summary, if recovery needs one.
    fn active_summary(&self) -> Option<SegmentSummary> {
        let segment = self.active();
        let is_needed = !segment.has_largest_in_tail() || self.has_transactions();
        let (offset, position) = (self.log_end - 1, 0);
        (is_needed && segment.size > 0).then(|| SegmentSummary {
            is_sealed: false,
            last: OffsetEntry { offset, position },
            ..SegmentSummary::of(segment)
        })
    }

    /// Writes the active segment's summary where the roll will overwrite it.
    pub(super) fn push_active_summary(&self, out: &mut Vec<Effect>) {
        if let Some(summary) = self.active_summary() {
            let sync = Effect::Sync(FileName::Summaries);
            out.extend([self.write_summary(&summary), sync]);
        }
    }

    /// Durably truncates the summary file to `count` entries, because the segments of later entries
    /// may be rewritten.
    pub(super) fn truncate_summaries(&mut self, count: u64, out: &mut Vec<Effect>) {
        if count < self.summaries {
            let (file, len) = (FileName::Summaries, count * SEGMENT_SUMMARY_BYTES as u64);
            out.extend([Effect::Truncate { file, len }, Effect::Sync(file)]);
            self.summaries = count;
        }
    }

    /// Empties the summary file, which needs no disk space. The next retention check rewrites it.
    pub(crate) fn discard_summaries(&mut self, out: &mut Vec<Effect>) {
        self.undo.iter_mut().for_each(|it| it.summaries = 0);
        // After a failed rewrite, the file has more entries than the log counts.
        (self.summaries, self.summaries_missing) = (u64::MAX, true);
        self.truncate_summaries(0, out);
    }

    /// The summaries of the sealed segments.
    pub(super) fn sealed_summaries(&self) -> Vec<SegmentSummary> {
        let sealed = self.segments.iter().rev().skip(1).rev();
        sealed.map(SegmentSummary::of).collect()
    }

    /// Rewrites the summary file.
    pub(super) fn replace_summaries(&mut self, sealed: &[SegmentSummary]) -> Effect {
        (self.summaries, self.summaries_missing) = (sealed.len() as u64, false);
        for undo in &mut self.undo {
            undo.summaries = sealed.partition_point(|it| it.base < undo.active.base) as u64;
        }
        let all = sealed.iter().copied().chain(self.active_summary());
        Effect::Replace {
            file: FileName::Summaries,
            contents: all.flat_map(|it| it.encode(self.owner)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Timestamp;

    const OWNER: Owner = Owner(7);

    fn segment(indexed: bool) -> Segment {
        let mut segment = Segment::new(70, Timestamp(5));
        for at in 0..4 {
            let interval = if indexed { 100 } else { u64::MAX };
            segment.push_batch(71 + 2 * at, 1000 + at, 170, interval);
        }
        segment
    }

    #[test]
    fn summary_restores_the_index_tails_of_a_segment() {
        for (indexed, largest) in [(true, 1003), (false, -1)] {
            let sealed = segment(indexed);
            let file = SegmentSummary::of(&sealed).encode(OWNER);
            let parsed = SegmentSummary::parse_all(&file, OWNER)[0];
            let [offsets, times] = [sealed.offsets.len(), sealed.times.len()];
            assert!(parsed.has_index_lengths([offsets, times]));
            assert!(!parsed.has_index_lengths([offsets + 8, times]));
            assert!(!parsed.has_index_lengths([offsets, times + 12]));
            let mut found = Segment::new(70, Timestamp(9));
            found.size = parsed.size;
            parsed.apply_to(&mut found, [offsets, times]);
            assert_eq!(found.offsets.last(), sealed.offsets.last());
            assert_eq!(found.times.last(), sealed.times.last());
            assert_eq!(found.lengths(), sealed.lengths());
            assert_eq!(found.largest_timestamp(), largest);
        }
    }

    #[test]
    fn entry_of_another_owner_or_with_a_flipped_bit_is_ignored() {
        let owner = Owner::new("a", 0);
        let file = SegmentSummary::of(&segment(true)).encode(owner).repeat(2);
        for other in [Owner::new("b", 0), Owner::new("a", 1)] {
            assert_eq!(SegmentSummary::parse_all(&file, other), []);
        }
        for at in 0..file.len() * 8 {
            let mut file = file.clone();
            file[at / 8] ^= 1 << (at % 8);
            let parsed = SegmentSummary::parse_all(&file, owner);
            assert_eq!(parsed.len(), at / 8 / SEGMENT_SUMMARY_BYTES, "{at}");
        }
        assert_eq!(SegmentSummary::parse_all(&file[..51], owner).len(), 1);
        assert_eq!(parse(&file), [], "earlier releases ignore the entries");
    }

    #[test]
    fn entry_matches_golden_bytes() {
        let bytes = SegmentSummary::of(&segment(true)).encode(OWNER);
        assert_eq!(bytes[..12], [1, 160, 79, 237, 0, 0, 0, 0, 0, 0, 0, 70]);
        assert_eq!(bytes[12..20], [0, 0, 2, 168, 0, 0, 0, 0]);
        // The last batch, at position 510, then the largest timestamp.
        assert_eq!(bytes[20..28], [0, 0, 0, 7, 0, 0, 1, 254]);
        assert_eq!(bytes[28..40], [0, 0, 0, 0, 0, 0, 3, 235, 0, 0, 0, 7]);
    }
}
