//! Invariant: a fetch response starts with the batch that contains the fetch offset, or with the
//! next existing one. Consumers skip earlier records, so other checkers miss a response that starts
//! too early, although a consumer with a small fetch size would never advance. A response also
//! respects the size limit (KIP-74) and omits partitions that were removed from the session
//! (KIP-227).

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str = "A fetch response has no more data than requested, and no batch that ends before the fetch offset.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let work = history.work.iter().enumerate();
    let unrequested = work.filter_map(|(index, work)| match work {
        WorkloadEvent::Unwanted {
            partition,
            wanted,
            got,
        } => {
            let detail = match wanted {
                -1 => format!("the response has {partition}, which was removed from the fetch session"),
                _ => format!(
                    "a fetch of {partition} at offset {wanted} returned a batch that ends before {got}"
                ),
            };
            Some(Finding::new(detail).seen(index))
        }
        WorkloadEvent::Overfull {
            consumer,
            wanted,
            got,
        } => {
            let detail = format!("consumer {consumer} requested {wanted} bytes and received {got}");
            Some(Finding::new(detail).seen(index))
        }
        _ => None,
    });
    unrequested.collect()
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    #[test]
    fn response_that_starts_too_early_or_is_too_large_is_reported() {
        let unrequested = WorkloadEvent::Unwanted {
            partition: topic_partition(0),
            wanted: 7,
            got: 5,
        };
        assert_eq!(count_findings(check, vec![unrequested], vec![]), 1);
        let oversized = WorkloadEvent::Overfull {
            consumer: 1,
            wanted: 5,
            got: 7,
        };
        assert_eq!(count_findings(check, vec![oversized], vec![]), 1);
        assert_eq!(count_findings(check, vec![read(7, 7)], vec![]), 0);
    }
}
