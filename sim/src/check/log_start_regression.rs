//! Invariant: deleted records never reappear, even if the broker loses state.

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str =
    "Deleted records never reappear: the log start offset does not decrease.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut highest = BTreeMap::new();
    let mut regressions = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Deleted {
                partition,
                log_start,
            } => {
                let before = highest.entry(partition).or_insert(0);
                *before = (*log_start).max(*before);
            }
            WorkloadEvent::FinalStart {
                partition, offset, ..
            }
            | WorkloadEvent::AgainStart { partition, offset } => {
                let before = highest.entry(partition).or_insert(0);
                if offset < before {
                    regressions.push(
                        Finding::new(format!(
                            "the log start offset of {partition} went back from {before} to {offset}"
                        ))
                        .seen(index),
                    );
                }
                *before = (*offset).max(*before);
            }
            _ => {}
        }
    }
    regressions
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    #[test]
    fn log_start_below_an_acknowledged_deletion_or_earlier_start_is_reported() {
        let deleted = || WorkloadEvent::Deleted {
            partition: topic_partition(0),
            log_start: 5,
        };
        let again = |offset| WorkloadEvent::AgainStart {
            partition: topic_partition(0),
            offset,
        };
        assert_eq!(
            count_findings(check, vec![deleted(), started(5, 0)], vec![]),
            0
        );
        assert_eq!(
            count_findings(check, vec![deleted(), started(4, 0)], vec![]),
            1
        );
        assert_eq!(
            count_findings(check, vec![started(4, 0), again(4)], vec![]),
            0
        );
        assert_eq!(
            count_findings(check, vec![started(4, 0), again(3)], vec![]),
            1
        );
    }
}
