//! The transient faults of a replica whose log stays open: a full disk and failing reads.

use super::Fault;
use crate::{
    limits::{DISK_FAULT_EXPIRY, READ_FAILURES_MAX},
    time::Instant,
};

/// The recent failures of the disk that holds a replica.
#[derive(Debug, Default)]
pub(super) struct DiskHealth {
    /// The written end offset and the time at which the disk was full. Cleared when the log grows.
    full: Option<(i64, Instant)>,
    read_errors: Option<ReadErrors>,
}

/// The failed reads at one offset.
#[derive(Clone, Copy, Debug)]
struct ReadErrors {
    offset: i64,
    count: u32,
    first_at: Instant,
}

impl ReadErrors {
    fn is_recent(&self, now: Instant) -> bool {
        now.since(self.first_at) < DISK_FAULT_EXPIRY
    }
}

impl DiskHealth {
    /// A full disk is retried after a while, unless it is known to reject records
    /// (`is_low_on_space`): each retry uses some of the little space that is left for metadata.
    pub(super) fn fault(&self, now: Instant, is_low_on_space: bool) -> Option<Fault> {
        let is_full = |(_, since)| is_low_on_space || now.since(since) < DISK_FAULT_EXPIRY;
        if self.full.is_some_and(is_full) {
            return Some(Fault::DiskFull);
        }
        let recent = self.read_errors.filter(|errors| errors.is_recent(now))?;
        (recent.count >= READ_FAILURES_MAX).then_some(Fault::Unreadable)
    }

    pub(super) fn has_recent_read_error(&self, now: Instant) -> bool {
        self.read_errors.is_some_and(|errors| errors.is_recent(now))
    }

    /// Returns true if this failure makes the replica unreadable.
    pub(super) fn on_read_error(&mut self, offset: i64, now: Instant) -> bool {
        self.read_errors.take_if(|errors| !errors.is_recent(now));
        let errors = self.read_errors.get_or_insert(ReadErrors {
            offset,
            count: 0,
            first_at: now,
        });
        if errors.offset != offset {
            return false;
        }
        errors.count += 1;
        errors.count == READ_FAILURES_MAX
    }

    pub(super) fn on_disk_full(&mut self, written_end: Option<i64>, now: Instant) {
        self.full = written_end.map(|end| (end, now));
    }

    /// Returns true if the disk was full and the completed write made the log longer.
    pub(super) fn on_write_completed(&mut self, written_end: Option<i64>) -> bool {
        let cleared = self.full.take_if(|(end, _)| written_end > Some(*end));
        cleared.is_some()
    }
}
