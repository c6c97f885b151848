//! A segment's batches and index entries, read directly from the disk.

use ottla_core::log::index::{
    offset::{self, OffsetEntry},
    time::{self, TimeEntry},
};
use ottla_wire::records::BatchHeader;

/// The position and bounds of a batch in its segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BatchPosition {
    /// The byte position in the segment file.
    pub position: u64,
    /// The offset of the batch's last record.
    pub last_offset: i64,
    /// The largest of its timestamps.
    pub max_timestamp: i64,
}

/// The contents of a segment's log file, offset index and time index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct IndexedSegment {
    /// The segment's base offset.
    pub base: i64,
    /// Whether a later segment exists.
    pub sealed: bool,
    /// The batches, in file order.
    pub batches: Vec<BatchPosition>,
    /// The entries of its offset index.
    pub offsets: Vec<OffsetEntry>,
    /// The entries of its time index.
    pub times: Vec<TimeEntry>,
}

impl IndexedSegment {
    pub(super) fn new(base: i64, sealed: bool, offsets: &[u8], times: &[u8]) -> Self {
        Self {
            base,
            sealed,
            batches: Vec::new(),
            offsets: offset::entries(offsets, base).collect(),
            times: time::entries(times, base).collect(),
        }
    }

    pub(super) fn push(&mut self, position: u64, header: &BatchHeader) {
        self.batches.push(BatchPosition {
            position,
            last_offset: header.last_offset(),
            max_timestamp: header.max_timestamp,
        });
    }
}
