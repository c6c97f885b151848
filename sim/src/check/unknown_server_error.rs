//! Invariant: a broker with a fault returns a retriable error. `UNKNOWN_SERVER_ERROR` makes a
//! producer fail records that a retry might write a moment later, for example once disk space is
//! free.

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str = "No record fails with UNKNOWN_SERVER_ERROR.";

/// The error code as it appears in error messages.
const UNKNOWN: &str = "UNKNOWN_SERVER_ERROR";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        if let WorkloadEvent::GaveUp {
            record,
            partition,
            error,
        } = work
            && error.contains(UNKNOWN)
        {
            let detail = format!("{record} was not written to {partition}: {error}");
            findings.push(Finding::new(detail).seen(index));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::WorkloadEvent;

    #[test]
    fn unknown_server_error_is_reported_and_message_too_large_is_not() {
        let failed = |error: &str| WorkloadEvent::GaveUp {
            record: record(0),
            partition: topic_partition(0),
            error: error.to_owned(),
        };
        let large = "a batch of 9 bytes, 8 are allowed (MESSAGE_TOO_LARGE)";
        assert_eq!(count_findings(check, vec![failed(large)], vec![]), 0);
        let unknown = failed("the broker failed (UNKNOWN_SERVER_ERROR)");
        assert_eq!(count_findings(check, vec![unknown], vec![]), 1);
    }
}
