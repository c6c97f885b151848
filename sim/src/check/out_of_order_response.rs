//! Invariant: responses on a connection arrive in request order, however long each request takes
//! (Kafka protocol guide). Clients close a connection that violates this, which hides the bug from
//! every other checker.

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str = "Responses on a connection arrive in request order.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let work = history.work.iter().enumerate();
    let misordered = work.filter_map(|(index, work)| match work {
        WorkloadEvent::Answered { expected, got } if expected != got => {
            let detail =
                format!("received the response to request {got}; expected request {expected}");
            Some(Finding::new(detail).seen(index))
        }
        _ => None,
    });
    misordered.collect()
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    #[test]
    fn response_that_overtakes_another_is_reported() {
        let response = |expected, got| WorkloadEvent::Answered { expected, got };
        assert_eq!(count_findings(check, vec![response(3, 3)], vec![]), 0);
        assert_eq!(count_findings(check, vec![response(3, 4)], vec![]), 1);
    }
}
