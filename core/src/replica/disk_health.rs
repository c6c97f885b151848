//! The transient faults of a replica whose log stays open: a full disk and failing reads.

use alloc::vec::Vec;

use super::Fault;
use crate::{
    limits::{DISK_FAULT_EXPIRY, FAILED_READ_OFFSETS_MAX, READ_FAILURES_MAX},
    time::Instant,
};

/// The recent failures of the disk that holds a replica.
#[derive(Debug, Default)]
pub(super) struct DiskHealth {
    /// The written end offset and the time at which the disk was full. Cleared when the log grows.
    full: Option<(i64, Instant)>,
    read_errors: Vec<ReadErrors>,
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
        self.is_unreadable(now).then_some(Fault::Unreadable)
    }

    fn is_unreadable(&self, now: Instant) -> bool {
        self.read_errors
            .iter()
            .any(|it| it.is_recent(now) && it.count >= READ_FAILURES_MAX)
    }

    pub(super) fn has_recent_read_error(&self, now: Instant) -> bool {
        self.read_errors.iter().any(|errors| errors.is_recent(now))
    }

    /// Returns true if this failure makes the replica unreadable. Each offset has its own count,
    /// because the first reader may never retry.
    pub(super) fn on_read_error(&mut self, offset: i64, now: Instant) -> bool {
        self.read_errors.retain(|errors| errors.is_recent(now));
        if self.is_unreadable(now) {
            return false;
        }
        match self.read_errors.iter_mut().find(|it| it.offset == offset) {
            Some(errors) => errors.count += 1,
            None => {
                self.read_errors.truncate(FAILED_READ_OFFSETS_MAX - 1);
                self.read_errors.push(ReadErrors {
                    offset,
                    count: 1,
                    first_at: now,
                });
            }
        }
        self.is_unreadable(now)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failure_counts_after_any_number_of_single_ones() {
        for others in 0..2 * FAILED_READ_OFFSETS_MAX as i64 {
            let (mut disk, now) = (DiskHealth::default(), Instant::default());
            assert!((0..others).all(|offset| !disk.on_read_error(offset, now)));
            assert_eq!(
                [(); 4].map(|()| disk.on_read_error(others, now)),
                [false, false, true, false]
            );
            assert_eq!(disk.fault(now, false), Some(Fault::Unreadable));
            assert!(disk.read_errors.len() <= FAILED_READ_OFFSETS_MAX);
            assert_eq!(disk.fault(now.after(DISK_FAULT_EXPIRY), false), None);
        }
    }
}
