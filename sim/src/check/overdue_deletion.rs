//! Invariant: with size-based retention, an idle log shrinks to `retention.bytes` plus the segments
//! that cannot be deleted. With time-based retention, a segment is deleted soon after it expires.
//! The age check is skipped if a wall clock was wrong.

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::{IndexedSegment, WorkloadEvent};

/// The segments allowed beyond `retention.bytes`: the one that straddles the limit, and the active
/// one. A segment rolls before a batch would overflow it, so it never exceeds the segment size.
const EXTRA_SEGMENTS: i64 = 2;
/// The largest segment size in scenarios with size-based retention.
const SEGMENT_BYTES_MAX: i64 = 256 << 10;

/// How long an expired segment may remain: until the next retention check, on a broker that may
/// have been down.
const DELAY_MS_MAX: i64 = 10_000;

pub(super) const PROMISE: &str = "Size-based retention shrinks an idle log to retention.bytes; time-based retention deletes a segment soon after it expires.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut limits = BTreeMap::new();
    let mut ages = BTreeMap::new();
    let mut now_at = BTreeMap::new();
    let clocks_wrong = history.work.contains(&&WorkloadEvent::ClocksWrong);
    let mut overdue = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Retained { topic, bytes, ms } => {
                limits.insert(&**topic, *bytes);
                ages.insert(&**topic, *ms);
            }
            WorkloadEvent::FinalStart { partition, now, .. } => {
                now_at.insert(partition, *now);
            }
            WorkloadEvent::FilesRead { partition, stored } if !clocks_wrong => {
                let ms = ages.get(&*partition.topic).copied().flatten();
                let (Some(ms), Some(now)) = (ms, now_at.remove(partition)) else {
                    continue;
                };
                let newest = |segment: &IndexedSegment| {
                    let batches = segment.batches.iter();
                    batches.map(|batch| batch.max_timestamp).max()
                };
                let first = stored.segments.first();
                if let Some(newest) = first.and_then(newest)
                    && now - newest > ms + DELAY_MS_MAX
                {
                    let age = now - newest;
                    overdue.push(Finding::new(format!(
                        "the first segment of {partition} still exists {age} ms after its last record; retention.ms is {ms}"
                    )).seen(index));
                }
            }
            WorkloadEvent::FinalSize { partition, bytes } => {
                let limit = limits.get(&*partition.topic).copied().flatten();
                let max_bytes = limit.map(|limit| limit + EXTRA_SEGMENTS * SEGMENT_BYTES_MAX);
                if let (Some(limit), true) =
                    (limit, max_bytes.is_some_and(|max_bytes| *bytes > max_bytes))
                {
                    overdue.push(Finding::new(format!(
                        "{partition} has {bytes} bytes long after the last write; retention.bytes is {limit}"
                    )).seen(index));
                }
            }
            _ => {}
        }
    }
    overdue
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};
    use crate::event::{BatchPosition, PartitionFiles};

    #[test]
    fn segment_that_remains_long_after_expiry_is_reported() {
        let remaining_at = |now| {
            let mut segment = IndexedSegment::default();
            segment.batches.push(BatchPosition {
                position: 0,
                last_offset: 0,
                max_timestamp: 1000,
            });
            let stored = Box::new(PartitionFiles {
                segments: vec![segment],
                ..PartitionFiles::default()
            });
            let files = WorkloadEvent::FilesRead {
                partition: topic_partition(0),
                stored,
            };
            vec![retained(Some(50), None), started(0, now), files]
        };
        let latest = 1050 + DELAY_MS_MAX;
        assert_eq!(count_findings(check, remaining_at(latest), log(&[0])), 0);
        assert_eq!(
            count_findings(check, remaining_at(latest + 1), log(&[0])),
            1
        );
        let wrong = [vec![WorkloadEvent::ClocksWrong], remaining_at(latest + 1)].concat();
        assert_eq!(count_findings(check, wrong, log(&[0])), 0);
    }

    #[test]
    fn log_far_above_retention_bytes_is_reported() {
        let size = |bytes| WorkloadEvent::FinalSize {
            partition: topic_partition(0),
            bytes,
        };
        let limit = || retained(None, Some(1000));
        let max_bytes = 1000 + EXTRA_SEGMENTS * SEGMENT_BYTES_MAX;
        assert_eq!(
            count_findings(check, vec![limit(), size(max_bytes)], vec![]),
            0
        );
        assert_eq!(
            count_findings(check, vec![limit(), size(max_bytes + 1)], vec![]),
            1
        );
        assert_eq!(count_findings(check, vec![size(max_bytes + 1)], vec![]), 0);
    }
}
