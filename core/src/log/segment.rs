//! The in-memory state of a segment: one `.log` file and its indexes.
//!
//! A sealed segment needs a small constant amount of memory. The active segment also caches its
//! unwritten and most recent index entries.

use alloc::vec::Vec;

use super::{
    FileName,
    index::{
        Entry as _, Lookup, Tail,
        offset::OffsetEntry,
        time::TimeEntry,
        txn::{self, AbortedTxn},
    },
    read::Start,
};
use crate::{limits::TXN_INDEX_ENTRY_BYTES, time::Timestamp};

/// A segment of a log.
#[derive(Clone, Debug)]
pub struct Segment {
    pub(super) base: i64,
    /// Bytes of the log file, planned writes included.
    pub(super) size: u64,
    /// The largest timestamp and the last offset of the batch that has it; timestamp -1 if there is
    /// none.
    pub(super) largest: TimeEntry,
    /// The largest timestamp of the first batch.
    pub(super) first_timestamp: Option<i64>,
    /// When it was created, or when the log was opened.
    pub(super) created: Timestamp,
    /// Bytes of log since the last index entry.
    pub(super) since_index: u64,
    /// Its size at the last producer snapshot.
    pub(super) snapshot_size: u64,
    pub(super) offsets: Tail<OffsetEntry>,
    pub(super) times: Tail<TimeEntry>,
    /// The number of transaction index entries. `aborted` caches those of the active segment.
    pub(super) aborted_count: u64,
    pub(super) aborted: Vec<AbortedTxn>,
    /// The checksum of all transaction index entries.
    pub(super) aborted_sum: u32,
}

/// A segment's state before an append, for rollback.
#[derive(Clone, Debug)]
pub(super) struct SegmentSavepoint {
    pub(super) base: i64,
    pub(super) size: u64,
    largest: TimeEntry,
    first_timestamp: Option<i64>,
    since_index: u64,
    snapshot_size: u64,
    offsets: u64,
    pub(super) times: u64,
    aborted: u64,
    pub(super) created: Timestamp,
}

impl Segment {
    pub(super) fn new(base: i64, created: Timestamp) -> Self {
        Self {
            base,
            size: 0,
            largest: TimeEntry {
                timestamp: -1,
                offset: base,
            },
            first_timestamp: None,
            created,
            since_index: 0,
            snapshot_size: 0,
            offsets: Tail::new(),
            times: Tail::new(),
            aborted_count: 0,
            aborted: Vec::new(),
            aborted_sum: 0,
        }
    }

    /// The base offset, which names the segment's files.
    #[must_use]
    pub fn base_offset(&self) -> i64 {
        self.base
    }

    /// The size of the log file in bytes, including pending writes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The largest timestamp of its records, or -1.
    #[must_use]
    pub fn largest_timestamp(&self) -> i64 {
        self.largest.timestamp
    }

    /// Whether it has a transaction index.
    #[must_use]
    pub fn has_txn_index(&self) -> bool {
        self.aborted_count > 0
    }

    /// The log file and the offset, time and transaction indexes. The last may not exist.
    #[must_use]
    pub fn files(&self) -> [FileName; 4] {
        [
            FileName::Log(self.base),
            FileName::OffsetIndex(self.base),
            FileName::TimeIndex(self.base),
            FileName::TxnIndex(self.base),
        ]
    }

    /// The files that the segment has, the log first.
    pub(super) fn existing_files(&self) -> impl DoubleEndedIterator<Item = FileName> + use<> {
        let count = if self.has_txn_index() { 4 } else { 3 };
        self.files().into_iter().take(count)
    }

    /// Where a scan for `offset` begins.
    pub(super) fn start_for(&self, offset: i64) -> Start {
        match self.offsets.lookup(offset) {
            Lookup::Entry(entry) => Start::At(u64::from(entry.position)),
            Lookup::None => Start::At(0),
            Lookup::InFile { len } => Start::Lookup {
                index: FileName::OffsetIndex(self.base),
                len,
                base: self.base,
                offset,
            },
        }
    }

    pub(super) fn savepoint(&self) -> SegmentSavepoint {
        SegmentSavepoint {
            base: self.base,
            size: self.size,
            largest: self.largest,
            first_timestamp: self.first_timestamp,
            since_index: self.since_index,
            snapshot_size: self.snapshot_size,
            offsets: self.offsets.count(),
            times: self.times.count(),
            aborted: self.aborted_count,
            created: self.created,
        }
    }

    /// Restores the saved state and returns the resulting file lengths.
    pub(super) fn reset(&mut self, saved: &SegmentSavepoint) -> [(FileName, u64); 4] {
        self.size = saved.size;
        self.largest = saved.largest;
        self.first_timestamp = saved.first_timestamp;
        self.since_index = saved.since_index;
        self.snapshot_size = saved.snapshot_size;
        self.offsets.undo_to(saved.offsets);
        self.times.undo_to(saved.times);
        let undone = self.aborted_count - saved.aborted;
        let kept = self.aborted.len().saturating_sub(undone as usize);
        self.aborted_sum ^= txn::checksum(&self.aborted[kept..]);
        self.aborted.truncate(kept);
        self.aborted_count = saved.aborted;
        self.lengths()
    }

    /// The length of each of its files.
    pub(super) fn lengths(&self) -> [(FileName, u64); 4] {
        [
            (FileName::Log(self.base), self.size),
            (FileName::OffsetIndex(self.base), self.offsets.len()),
            (FileName::TimeIndex(self.base), self.times.len()),
            (
                FileName::TxnIndex(self.base),
                self.aborted_count * TXN_INDEX_ENTRY_BYTES as u64,
            ),
        ]
    }

    /// Appends a batch and any index entries. As in Kafka, a batch gets an offset entry if it
    /// starts more than `interval` bytes after the last entry, and a time entry too if the largest
    /// timestamp has increased.
    pub(super) fn push_batch(
        &mut self,
        last_offset: i64,
        max_timestamp: i64,
        size: u64,
        interval: u64,
    ) {
        if max_timestamp > self.largest.timestamp {
            self.largest = TimeEntry {
                timestamp: max_timestamp,
                offset: last_offset,
            };
        }
        if self.size == 0 {
            self.first_timestamp = Some(max_timestamp);
        }
        if self.since_index > interval {
            self.offsets.push(OffsetEntry {
                offset: last_offset,
                position: self.size as u32,
            });
            self.push_time_entry();
            self.since_index = 0;
        }
        self.size += size;
        self.since_index += size;
    }

    /// Accounts for a batch whose index entries, if any, already exist.
    pub(super) fn push_indexed_batch(&mut self, last_offset: i64, max_timestamp: i64, size: u64) {
        self.update_largest_timestamp(max_timestamp, last_offset);
        self.size += size;
        self.since_index += size;
    }

    /// Updates the largest timestamp.
    pub(super) fn update_largest_timestamp(&mut self, timestamp: i64, offset: i64) {
        if timestamp > self.largest.timestamp {
            self.largest = TimeEntry { timestamp, offset };
        }
    }

    /// Adds the largest timestamp to the time index, unless it is there.
    pub(super) fn push_time_entry(&mut self) -> bool {
        let newer = self.largest.timestamp > self.times.last().map_or(-1, |last| last.timestamp)
            && self
                .times
                .last()
                .is_none_or(|last| last.offset() < self.largest.offset);
        if newer {
            self.times.push(self.largest);
        }
        newer
    }

    pub(super) fn push_aborted(&mut self, entry: AbortedTxn) {
        self.aborted.push(entry);
        self.aborted_count += 1;
        self.aborted_sum ^= txn::checksum(&[entry]);
    }

    /// Replaces all transaction index entries.
    pub(super) fn set_aborted(&mut self, entries: Vec<AbortedTxn>) {
        (self.aborted_count, self.aborted_sum) = (entries.len() as u64, txn::checksum(&entries));
        self.aborted = entries;
    }

    /// Whether a scan from the last offset index entry passes the largest timestamp.
    pub(super) fn has_largest_in_tail(&self) -> bool {
        self.offsets
            .last()
            .is_none_or(|last| last.offset <= self.largest.offset)
    }

    /// Evicts cached index entries below `written`. Only the first `times` time index entries may
    /// be evicted.
    pub(super) fn evict_cached_entries(&mut self, written: i64, active: bool, times: u64) {
        self.offsets.written(written, active, u64::MAX);
        self.times.written(written, active, times);
        if !active
            && self
                .aborted
                .last()
                .is_none_or(|last| last.last_offset < written)
        {
            self.aborted = Vec::new();
        }
    }

    pub(super) fn encode_offsets_from(&self, count: u64) -> Vec<u8> {
        self.offsets
            .from(count)
            .flat_map(|entry| entry.encode(self.base))
            .collect()
    }

    pub(super) fn encode_times_from(&self, count: u64) -> Vec<u8> {
        self.times
            .from(count)
            .flat_map(|entry| entry.encode(self.base))
            .collect()
    }

    pub(super) fn encode_aborted_from(&self, count: u64) -> Vec<u8> {
        let new = self.aborted_count.saturating_sub(count) as usize;
        let first = self.aborted.len().saturating_sub(new);
        self.aborted[first..]
            .iter()
            .flat_map(|entry| entry.encode())
            .collect()
    }
}
