//! Invariant: if an unclean election replaces records that a member has read, the member seeks back
//! to the point of divergence instead of reading on (KIP-320).

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::{TopicPartition, WorkloadEvent};

pub(super) const PROMISE: &str = "A member that read records which were later replaced reads their replacements before any later record.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    // The offsets at which each member read a record that the final log lacks. Consumers without a
    // group track only offsets and are not checked.
    let mut replaced: BTreeMap<_, BTreeMap<i64, usize>> = BTreeMap::new();
    let mut skips = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            // After an assignment, the member starts at the committed offset, regardless of earlier
            // reads.
            WorkloadEvent::Took {
                consumer,
                partitions,
                ..
            } => {
                for partition in partitions {
                    replaced.insert((consumer, partition), BTreeMap::new());
                }
            }
            WorkloadEvent::Read {
                consumer,
                partition,
                offset,
                contents,
            } => {
                let Some(replaced) = replaced.get_mut(&(consumer, partition)) else {
                    continue;
                };
                let log = history.logs.get(partition);
                let Some(actual) = log.and_then(|log| log.get(offset)) else {
                    continue;
                };
                replaced.retain(|before, _| before < offset);
                if actual != contents {
                    replaced.insert(*offset, index);
                } else if let Some((&missed, &promised)) = replaced.first_key_value()
                    // Before the election, a retry can have the same offset in both histories.
                    && replaced_at(history, partition, missed).is_none_or(|at| at < index)
                {
                    let detail = format!(
                        "consumer {consumer} continued in {partition} at offset {offset}, but the record that it read at {missed} was replaced"
                    );
                    skips.push(Finding::new(detail).promised(promised).seen(index));
                    replaced.clear();
                }
            }
            _ => {}
        }
    }
    skips
}

/// The first unclean election that gives up this offset.
fn replaced_at(history: &History<'_>, of: &TopicPartition, replaced: i64) -> Option<usize> {
    history.work.iter().position(|it| {
        matches!(it, WorkloadEvent::UncleanElection { partition, offset, end }
            if partition == of && (*offset..*end).contains(&replaced))
    })
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::WorkloadEvent;

    #[test]
    fn reading_past_replaced_records_is_reported_and_seeking_back_is_not() {
        let acquired = || WorkloadEvent::Took {
            group: "g".into(),
            consumer: 1,
            partitions: vec![topic_partition(0)],
        };
        let found =
            |before: Vec<WorkloadEvent>| count_findings(check, before, log(&[0, 11, 12, 13]));
        let old = || vec![acquired(), read(0, 0), read(1, 1), read(2, 2)];
        assert_eq!(found([old(), vec![read(3, 13)]].concat()), 1);
        assert_eq!(found([old(), vec![read(2, 12), read(3, 13)]].concat()), 1);
        let elected = WorkloadEvent::UncleanElection {
            partition: topic_partition(0),
            offset: 1,
            end: 4,
        };
        assert_eq!(
            found([old(), vec![elected.clone(), read(3, 13)]].concat()),
            1
        );
        assert_eq!(found([old(), vec![read(3, 13), elected]].concat()), 0);
        let back = vec![read(1, 11), read(2, 12), read(3, 13)];
        assert_eq!(found([old(), back].concat()), 0);
        assert_eq!(found([old(), vec![acquired(), read(3, 13)]].concat()), 0);
        assert_eq!(found([old()[1..].to_vec(), vec![read(3, 13)]].concat()), 0);
    }
}
