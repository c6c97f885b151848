//! Invariant: a leader commits no record without every replica in the controller's ISR, since the
//! controller may elect any of them (KIP-497, KIP-903).
//!
//! The leader proposes ISR changes, and the controller decides. Until the response arrives, the
//! leader waits for both the old and the new members. Its maximal ISR therefore contains the
//! controller's ISR at all times.

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str =
    "A leader's maximal ISR contains every replica in the controller's ISR.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let found = history.work.iter().enumerate().filter_map(|(index, work)| {
        let WorkloadEvent::InSyncKnown {
            partition,
            version,
            in_sync,
            counted,
        } = work
        else {
            return None;
        };
        let missed = in_sync.iter().find(|id| !counted.contains(id))?;
        let detail = format!(
            "broker {missed} is in the ISR of {partition} at partition epoch {version}, but the leader's maximal ISR is {counted:?}"
        );
        Some(Finding::new(detail).seen(index))
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::WorkloadEvent;

    #[test]
    fn maximal_isr_must_be_a_superset_of_the_controller_isr() {
        let known = |in_sync: &[i32], counted: &[i32]| {
            let work = WorkloadEvent::InSyncKnown {
                partition: topic_partition(0),
                version: 3,
                in_sync: in_sync.into(),
                counted: counted.into(),
            };
            count_findings(check, vec![work], vec![])
        };
        assert_eq!(known(&[1, 2], &[1, 2]), 0);
        assert_eq!(known(&[1, 2], &[1, 2, 3]), 0);
        assert_eq!(known(&[1, 2, 3], &[1, 2]), 1);
    }
}
