//! Invariant: a segment's indexes match its batches. Reads by offset and lookups by timestamp start
//! where the indexes point, and the broker trusts them after a clean shutdown.

use super::{Finding, History};
use crate::event::{BatchPosition, IndexedSegment, PartitionFiles, WorkloadEvent};

pub(super) const PROMISE: &str = "Each index entry points to a batch of its segment, and a sealed segment's time index ends with its largest timestamp.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        if let WorkloadEvent::FilesRead { partition, stored } = work {
            let dir = partition.to_string();
            let errors = index_errors(&dir, stored);
            found.extend(errors.map(|detail| Finding::new(detail).seen(index)));
        }
    }
    found
}

/// Describes the first error in each index of the partition in `dir`.
pub(crate) fn index_errors(dir: &str, stored: &PartitionFiles) -> impl Iterator<Item = String> {
    stored.segments.iter().flat_map(move |segment| {
        let errors = [
            ("offset", offset_index_error(segment)),
            ("time", time_index_error(segment)),
        ];
        errors.into_iter().filter_map(move |(kind, error)| {
            Some(format!(
                "the {kind} index of the segment of {dir} at {} {}",
                segment.base, error?
            ))
        })
    })
}

/// Describes the first error in a segment's offset index.
fn offset_index_error(segment: &IndexedSegment) -> Option<String> {
    let mut remaining = segment.batches.iter();
    segment.offsets.iter().find_map(|entry| {
        let target = |batch: &BatchPosition| {
            batch.last_offset == entry.offset && batch.position == u64::from(entry.position)
        };
        // The iterator only advances, so entries that are out of order are detected too.
        let (offset, position) = (entry.offset, entry.position);
        (!remaining.any(target)).then(|| {
            format!("has a batch that ends with offset {offset} at position {position}; the log has none there")
        })
    })
}

/// Describes the first error in a segment's time index.
fn time_index_error(segment: &IndexedSegment) -> Option<String> {
    let mut remaining = segment.batches.iter();
    let mut largest = -1;
    for entry in &segment.times {
        let (timestamp, offset) = (entry.timestamp, entry.offset);
        let Some(target) = remaining.find(|batch| {
            let here = batch.last_offset == offset;
            if !here {
                largest = largest.max(batch.max_timestamp);
            }
            here
        }) else {
            return Some(format!(
                "has a batch that ends with offset {offset}; the log has none after the previous entry"
            ));
        };
        if target.max_timestamp != timestamp || timestamp <= largest {
            return Some(format!(
                "maps timestamp {timestamp} to offset {offset}; that batch has {}, and earlier batches reach {largest}",
                target.max_timestamp
            ));
        }
        largest = timestamp;
    }
    let largest = segment.batches.iter().map(|batch| batch.max_timestamp);
    let largest = largest.max().filter(|largest| *largest >= 0);
    let last = segment.times.last().map(|last| last.timestamp);
    (segment.sealed && last != largest).then(|| {
        let (last, largest) = (last.unwrap_or(-1), largest.unwrap_or(-1));
        format!("ends with timestamp {last}; the largest in the sealed segment is {largest}")
    })
}

#[cfg(test)]
mod tests {
    use ottla_core::log::index::{offset::OffsetEntry, time::TimeEntry};

    use super::{super::fixture::*, *};
    use crate::event::PartitionFiles;

    fn found(segment: IndexedSegment) -> usize {
        let segments = vec![segment];
        let stored = Box::new(PartitionFiles {
            segments,
            ..PartitionFiles::default()
        });
        let partition = topic_partition(0);
        count_findings(
            check,
            vec![WorkloadEvent::FilesRead { partition, stored }],
            vec![],
        )
    }

    /// A segment with one batch per timestamp. Each batch has one record and 100 bytes.
    fn segment(
        times: &[i64],
        offsets: &[(i64, u32)],
        time_entries: &[(i64, i64)],
    ) -> IndexedSegment {
        let batches = times
            .iter()
            .zip(0..)
            .map(|(&max_timestamp, index)| BatchPosition {
                position: index * 100,
                last_offset: index.cast_signed(),
                max_timestamp,
            });
        let offsets = offsets.iter().copied();
        let times = time_entries.iter().copied();
        IndexedSegment {
            base: 0,
            sealed: true,
            batches: batches.collect(),
            offsets: offsets
                .map(|(offset, position)| OffsetEntry { offset, position })
                .collect(),
            times: times
                .map(|(timestamp, offset)| TimeEntry { timestamp, offset })
                .collect(),
        }
    }

    #[test]
    fn indexes_that_match_the_log_pass() {
        let valid = segment(&[5, 9, 7, 12], &[(1, 100), (3, 300)], &[(9, 1), (12, 3)]);
        assert_eq!(found(valid), 0);
        // The active segment gets its last time index entry when it is sealed.
        let mut active = segment(&[5, 9, 12], &[(1, 100)], &[(9, 1)]);
        active.sealed = false;
        assert_eq!(found(active), 0);
        assert_eq!(found(segment(&[], &[], &[])), 0);
        assert_eq!(found(segment(&[-1, -1], &[(1, 100)], &[])), 0);
    }

    #[test]
    fn entry_without_a_matching_batch_is_reported() {
        let last = [(9, 1)];
        for offsets in [[(1, 200), (2, 200)], [(0, 0), (0, 0)], [(2, 200), (1, 100)]] {
            assert_eq!(
                found(segment(&[5, 9, 7], &offsets, &last)),
                1,
                "{offsets:?}"
            );
        }
        for times in [[(0, 0), (9, 1)], [(5, 0), (9, 3)], [(9, 1), (5, 0)]] {
            assert_eq!(found(segment(&[5, 9, 7], &[], &times)), 1, "{times:?}");
        }
    }

    #[test]
    fn non_increasing_timestamp_and_missing_last_entry_are_reported() {
        assert_eq!(found(segment(&[5, 9, 7, 12], &[], &[(7, 2), (12, 3)])), 1);
        assert_eq!(found(segment(&[5, 9, 7], &[], &[(5, 0)])), 1);
        assert_eq!(found(segment(&[5, 9, 7], &[], &[])), 1);
    }
}
