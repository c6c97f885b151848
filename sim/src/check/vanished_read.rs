//! Invariant: a record that a consumer has read stays in the log until it is deleted. (KAFKA-10101:
//! recovered data was served without being synced, and was gone after the next power loss.)

use std::collections::BTreeSet;

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str = "A record that a consumer has read stays in the log.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut reported = BTreeSet::new();
    let mut vanished = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        let WorkloadEvent::Read {
            partition,
            offset,
            contents,
            ..
        } = work
        else {
            continue;
        };
        let Some(log) = history.logs.get(partition) else {
            continue;
        };
        if log.contains_key(offset) || history.may_be_deleted(partition, *offset) {
            continue;
        }
        if reported.insert((partition, offset)) {
            let detail = format!("{contents} was read in {partition} at {offset}; it is gone");
            vanished.push(
                Finding::new(detail)
                    .promised(index)
                    .seen(history.end(partition)),
            );
        }
    }
    vanished
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};

    #[test]
    fn consumed_record_missing_from_the_log_is_reported() {
        assert_eq!(
            count_findings(check, vec![read(0, 0), read(1, 1)], log(&[0, 1])),
            0
        );
        assert_eq!(
            count_findings(check, vec![read(0, 0), read(1, 1)], log(&[0])),
            1
        );
        let deleted = vec![read(0, 0), delete_records_request(1), started(1, 0)];
        assert_eq!(count_findings(check, deleted, log(&[])), 0);
    }
}
