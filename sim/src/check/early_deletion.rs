//! Invariant: with only time-based retention, no record younger than `retention.ms` is deleted.
//! With only size-based retention, at least `retention.bytes` remain. The age check is skipped if a
//! wall clock was wrong, and the size check if a power loss truncated a log.
//!
//! At the end of a run, most records have expired anyway. So the checker also uses the log start
//! offsets that consumers with fetch sessions receive during the run.

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::{RecordId, TopicPartition, WorkloadEvent};

pub(super) const PROMISE: &str = "Time-based retention deletes no record younger than retention.ms; size-based retention keeps at least retention.bytes.";

/// The lowest retention limits that a topic had at any time.
#[derive(Clone, Copy, Default)]
struct Policy {
    ms: Option<i64>,
    bytes: Option<i64>,
}

/// The state of a partition up to the current event.
#[derive(Default)]
struct PartitionState {
    /// The timestamp of each sent record.
    sent: BTreeMap<RecordId, i64>,
    /// The acknowledged records with their timestamps, by offset.
    records: BTreeMap<i64, (RecordId, i64)>,
    /// Offsets below this one have been checked.
    checked_end: i64,
    start: i64,
}

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let policies = policies(history);
    let clocks_wrong = history.work.contains(&&WorkloadEvent::ClocksWrong);
    let mut truncated = false;
    let mut partitions: BTreeMap<&TopicPartition, PartitionState> = BTreeMap::new();
    let mut early = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Sent {
                record,
                partition,
                timestamp,
            } => {
                let seen = partitions.entry(partition).or_default();
                seen.sent.insert(*record, *timestamp);
            }
            WorkloadEvent::Acknowledged {
                record,
                partition,
                offset: Some(offset),
            } => {
                let seen = partitions.entry(partition).or_default();
                if let Some(time) = seen.sent.get(record) {
                    seen.records.insert(*offset, (*record, *time));
                }
            }
            WorkloadEvent::NewsKnown {
                partition,
                log_start: start,
                now,
                ..
            }
            | WorkloadEvent::FinalStart {
                partition,
                offset: start,
                now,
            } => {
                let seen = partitions.entry(partition).or_default();
                seen.start = seen.start.max(*start);
                let requested = history.deletions.get(partition).copied().unwrap_or(0);
                let from = seen.checked_end.max(requested);
                seen.checked_end = seen.checked_end.max(*start);
                let by_time = policies
                    .get(&*partition.topic)
                    .filter(|p| p.bytes.is_none());
                let Some(ms) = by_time.and_then(|policy| policy.ms) else {
                    continue;
                };
                if clocks_wrong || from >= *start {
                    continue;
                }
                for (offset, (record, time)) in seen.records.range(from..*start) {
                    if *now < time + ms {
                        let age = now - time;
                        early.push(Finding::new(format!(
                            "{record} at {offset} of {partition} was deleted {age} ms after its timestamp; retention.ms is {ms}"
                        )).seen(index));
                    }
                }
            }
            WorkloadEvent::UnsyncedLost => truncated = true,
            WorkloadEvent::FinalSize { partition, bytes } => {
                let by_size = policies.get(&*partition.topic).filter(|p| p.ms.is_none());
                let min_bytes = by_size.and_then(|policy| policy.bytes);
                let requested = history.deletions.contains_key(partition);
                let start = partitions.get(partition).map_or(0, |seen| seen.start);
                if let Some(min_bytes) = min_bytes
                    && start > 0
                    && !requested
                    && !truncated
                    && *bytes < min_bytes
                {
                    early.push(Finding::new(format!(
                        "{partition} starts at {start} and has {bytes} bytes; retention.bytes is {min_bytes}"
                    )).seen(index));
                }
            }
            _ => {}
        }
    }
    early
}

fn policies<'a>(history: &History<'a>) -> BTreeMap<&'a str, Policy> {
    let mut policies: BTreeMap<&str, Policy> = BTreeMap::new();
    for work in &history.work {
        if let WorkloadEvent::Retained { topic, ms, bytes } = work {
            let policy = policies.entry(topic).or_default();
            policy.ms = policy.ms.into_iter().chain(*ms).min();
            policy.bytes = policy.bytes.into_iter().chain(*bytes).min();
        }
    }
    policies
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    #[test]
    fn record_deleted_before_retention_ms_is_reported() {
        let deleted_at = |now, policy| {
            let sent = WorkloadEvent::Sent {
                record: record(0),
                partition: topic_partition(0),
                timestamp: 1000,
            };
            vec![policy, sent, acknowledged(0, 0), started(1, now)]
        };
        let by_time = || retained(Some(50), None);
        assert_eq!(
            count_findings(check, deleted_at(1050, by_time()), log(&[])),
            0
        );
        assert_eq!(
            count_findings(check, deleted_at(1049, by_time()), log(&[])),
            1
        );
        let by_both = retained(Some(50), Some(1));
        assert_eq!(
            count_findings(check, deleted_at(1049, by_both), log(&[])),
            0
        );
    }

    #[test]
    fn early_deletion_is_reported_even_if_the_record_expires_before_the_run_ends() {
        let sent = || WorkloadEvent::Sent {
            record: record(0),
            partition: topic_partition(0),
            timestamp: 1000,
        };
        let known = |now| WorkloadEvent::NewsKnown {
            consumer: 9,
            partition: topic_partition(0),
            high_watermark: 1,
            log_start: 1,
            now,
        };
        let deleted_at = |now| {
            let begins = vec![retained(Some(50), None), sent(), acknowledged(0, 0)];
            [begins, vec![known(now), started(1, 9999)]].concat()
        };
        assert_eq!(count_findings(check, deleted_at(1050), log(&[])), 0);
        assert_eq!(count_findings(check, deleted_at(1049), log(&[])), 1);
    }

    #[test]
    fn log_smaller_than_retention_bytes_is_reported() {
        let size = |bytes| WorkloadEvent::FinalSize {
            partition: topic_partition(0),
            bytes,
        };
        let remaining =
            |bytes, start| vec![retained(None, Some(100)), started(start, 9), size(bytes)];
        assert_eq!(count_findings(check, remaining(99, 5), vec![]), 1);
        assert_eq!(count_findings(check, remaining(100, 5), vec![]), 0);
        assert_eq!(count_findings(check, remaining(99, 0), vec![]), 0);
        let truncated = [vec![WorkloadEvent::UnsyncedLost], remaining(99, 5)].concat();
        assert_eq!(count_findings(check, truncated, vec![]), 0);
    }
}
