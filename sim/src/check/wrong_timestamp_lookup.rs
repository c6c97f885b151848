//! Invariant: ListOffsets by timestamp returns the first record at or after that timestamp
//! (KIP-79).

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::{TopicPartition, WorkloadEvent};

pub(super) const PROMISE: &str =
    "ListOffsets by timestamp returns the first record at or after that timestamp.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut times: BTreeMap<&TopicPartition, BTreeMap<i64, i64>> = BTreeMap::new();
    for work in &history.work {
        if let WorkloadEvent::Final {
            partition,
            offset,
            timestamp,
            ..
        } = work
        {
            times
                .entry(partition)
                .or_default()
                .insert(*offset, *timestamp);
        }
    }
    let mut findings = Vec::new();
    let (mut known, mut requested) = (BTreeMap::new(), BTreeMap::new());
    for (index, work) in history.work.iter().enumerate() {
        match work {
            // A record that a consumer has read must be visible to every later lookup.
            WorkloadEvent::Read {
                partition, offset, ..
            } => {
                let end = known.entry(partition).or_insert(0);
                *end = (offset + 1).max(*end);
            }
            WorkloadEvent::TimeAsked { partition, time } => {
                let known = known.get(partition).copied().unwrap_or(0);
                requested.insert((partition, *time), known);
            }
            WorkloadEvent::TimeFound {
                partition,
                time,
                offset,
                timestamp,
                deleted,
                start,
            } => {
                if (0..*deleted).contains(offset) {
                    findings.push(Finding::new(format!(
                        "lookup of timestamp {time} in {partition} returned offset {offset}; the log start offset was already {deleted}"
                    )).seen(index));
                }
                let Some(log) = times.get(partition) else {
                    continue;
                };
                let end = match *offset {
                    -1 => requested.get(&(partition, *time)).copied().unwrap_or(0),
                    offset => offset,
                };
                let offsets = *start..end.max(*start);
                let earlier = log.range(offsets).find(|(_, actual)| *actual >= time);
                if let Some((first, actual)) = earlier {
                    findings.push(
                        Finding::new(format!(
                            "lookup of timestamp {time} in {partition} returned offset {offset}; offset {first} has timestamp {actual}"
                        ))
                        .seen(index),
                    );
                }
                if *offset >= 0 {
                    let actual = log.get(offset);
                    if timestamp < time || actual.is_some_and(|actual| actual != timestamp) {
                        let actual = actual.map_or("no record".to_owned(), ToString::to_string);
                        let detail = format!(
                            "lookup of timestamp {time} in {partition} returned offset {offset} with timestamp {timestamp}; the log has {actual}"
                        );
                        findings.push(Finding::new(detail).seen(index));
                    }
                }
            }
            _ => {}
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    fn found(time: i64, offset: i64, timestamp: i64) -> WorkloadEvent {
        WorkloadEvent::TimeFound {
            partition: topic_partition(0),
            time,
            offset,
            timestamp,
            deleted: 0,
            start: 0,
        }
    }

    #[test]
    fn late_offset_wrong_timestamp_and_missed_record_are_reported() {
        // The records' timestamps are 0, 10 and 20.
        let count_findings = |work| count_findings(check, work, log(&[0, 1, 2]));
        assert_eq!(count_findings(vec![found(5, 1, 10), found(20, 2, 20)]), 0);
        assert_eq!(count_findings(vec![found(5, 2, 20)]), 1);
        assert_eq!(count_findings(vec![found(15, 1, 10)]), 1);
        assert_eq!(count_findings(vec![found(5, 1, 11)]), 1);
        assert_eq!(
            count_findings(vec![found(5, -1, -1)]),
            0,
            "appended after the lookup"
        );
        let requested = |time| WorkloadEvent::TimeAsked {
            partition: topic_partition(0),
            time,
        };
        let not_found = |time| vec![read(1, 1), requested(time), found(time, -1, -1)];
        assert_eq!(count_findings(not_found(5)), 1);
        assert_eq!(count_findings(not_found(15)), 0);
        assert_eq!(
            count_findings(vec![requested(5), read(1, 1), found(5, -1, -1)]),
            0
        );
        let mut deleted = found(5, 2, 20);
        if let WorkloadEvent::TimeFound { start, .. } = &mut deleted {
            *start = 2;
        }
        assert_eq!(
            count_findings(vec![deleted]),
            0,
            "earlier records were deleted"
        );
        let mut found_again = found(5, 1, 10);
        if let WorkloadEvent::TimeFound { deleted, .. } = &mut found_again {
            *deleted = 2;
        }
        assert_eq!(
            count_findings(vec![found_again]),
            1,
            "the record was already deleted"
        );
    }
}
