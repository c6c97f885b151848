//! Invariant: after faults stop, every pending operation completes within its timeout.

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str =
    "After faults stop, every pending operation completes within its timeout.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    history
        .work
        .iter()
        .enumerate()
        .filter_map(|(index, work)| match work {
            WorkloadEvent::Stuck(operation) => Some(Finding::new(operation.clone()).seen(index)),
            _ => None,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::WorkloadEvent;

    #[test]
    fn stuck_operation_is_reported() {
        assert_eq!(count_findings(check, vec![], log(&[])), 0);
        assert_eq!(
            count_findings(
                check,
                vec![WorkloadEvent::Stuck("a producer".to_owned())],
                vec![]
            ),
            1
        );
    }
}
