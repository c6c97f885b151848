//! Invariant: the offsets of an uncompacted log are consecutive from its start to its end. A gap
//! means that records were lost, or that recovery or a segment roll continued at the wrong offset.

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::{TopicPartition, WorkloadEvent};

pub(super) const PROMISE: &str = "The offsets of a log are consecutive from its start to its end.";

/// The next expected offset of each partition in one read pass, once its log start offset is known.
type NextOffsets<'a> = BTreeMap<&'a TopicPartition, i64>;

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let (mut last, mut reread): (NextOffsets<'_>, NextOffsets<'_>) = Default::default();
    let mut gaps = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        let (pass, partition, offset, len) = match work {
            // The read restarts if retention overtakes it.
            WorkloadEvent::FinalStart {
                partition, offset, ..
            } => {
                last.insert(partition, *offset);
                continue;
            }
            WorkloadEvent::AgainStart { partition, offset } => {
                reread.insert(partition, *offset);
                continue;
            }
            WorkloadEvent::Final {
                partition, offset, ..
            } => (&mut last, partition, offset, 1),
            WorkloadEvent::FinalEnd { partition, offset } => (&mut last, partition, offset, 0),
            WorkloadEvent::Again {
                partition, offset, ..
            } => (&mut reread, partition, offset, 1),
            WorkloadEvent::AgainEnd { partition, offset } => (&mut reread, partition, offset, 0),
            _ => continue,
        };
        let Some(expected) = pass.get_mut(partition) else {
            continue;
        };
        if offset != expected {
            let detail = format!("{partition} continues at offset {offset}; expected {expected}");
            gaps.push(Finding::new(detail).seen(index));
        }
        *expected = offset + len;
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    #[test]
    fn skipped_or_repeated_offset_is_reported() {
        let end = |offset| WorkloadEvent::FinalEnd {
            partition: topic_partition(0),
            offset,
        };
        assert_eq!(
            count_findings(check, vec![started(0, 0)], log(&[7, 8, 9])),
            0
        );
        assert_eq!(
            count_findings(check, vec![started(1, 0)], log(&[7, 8, 9])),
            1
        );
        assert_eq!(count_findings(check, vec![started(0, 0)], vec![end(2)]), 1);
        let mut short = log(&[7, 8, 9]);
        short.remove(1);
        assert_eq!(count_findings(check, vec![started(0, 0)], short), 1);
        let mut twice = log(&[7, 8, 9]);
        twice.insert(1, twice[0].clone());
        assert_eq!(count_findings(check, vec![started(0, 0)], twice), 1);
    }

    #[test]
    fn gap_after_the_final_power_loss_is_reported_and_a_restarted_read_is_not() {
        let start = |offset| WorkloadEvent::AgainStart {
            partition: topic_partition(0),
            offset,
        };
        let end = |offset| WorkloadEvent::AgainEnd {
            partition: topic_partition(0),
            offset,
        };
        assert_eq!(count_findings(check, vec![start(3), end(4)], vec![]), 1);
        assert_eq!(
            count_findings(check, vec![start(3), start(4), end(4)], vec![]),
            0
        );
    }
}
