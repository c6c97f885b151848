//! Invariant: a consumer receives every record from its position on, in order and once.

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str =
    "A consumer receives every record from its position on, in order and once.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut positions = BTreeMap::new();
    let mut skipped = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Positioned {
                consumer,
                partition,
                offset,
            } => {
                positions.insert((consumer, partition), (*offset, index));
            }
            WorkloadEvent::Read {
                consumer,
                partition,
                offset,
                ..
            } => {
                let before = positions.insert((consumer, partition), (offset + 1, index));
                let (Some((before, positioned)), Some(log)) = (before, history.logs.get(partition))
                else {
                    continue;
                };
                let next = log.range(before..).next().map(|(next, _)| *next);
                // `vanished_read` reports records that are missing from the log.
                if next != Some(*offset) && (log.contains_key(offset) || *offset < before) {
                    let next = next.map_or("nothing".to_owned(), |next| next.to_string());
                    let detail = format!(
                        "consumer {consumer} was at {before} in {partition} and read {offset}; the next in the log is {next}"
                    );
                    skipped.push(Finding::new(detail).promised(positioned).seen(index));
                }
            }
            _ => {}
        }
    }
    skipped
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::WorkloadEvent;

    #[test]
    fn consumer_that_skips_or_repeats_records_is_reported() {
        let log = || log(&[0, 1, 2, 3]);
        let positioned = |offset| WorkloadEvent::Positioned {
            consumer: 1,
            partition: topic_partition(0),
            offset,
        };
        let reads = |from: i64, offsets: &[i64]| {
            let reads = offsets.iter().map(|index| read(*index, *index as u64));
            [positioned(from)].into_iter().chain(reads).collect()
        };
        assert_eq!(count_findings(check, reads(0, &[0, 1, 2]), log()), 0);
        assert_eq!(count_findings(check, reads(0, &[0, 2]), log()), 1);
        assert_eq!(count_findings(check, reads(0, &[1]), log()), 1);
        assert_eq!(count_findings(check, reads(1, &[1, 2, 1]), log()), 1);
    }
}
