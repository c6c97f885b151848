//! Invariant: a metadata batch that one node has applied is the same on every node, permanently. A
//! node acts on applied metadata: it becomes leader, deletes logs and responds to clients, and none
//! of that can be rolled back (Raft's state machine safety; KIP-595).

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str =
    "All nodes apply the same metadata at each offset, across restarts and leader changes.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut applied = BTreeMap::new();
    let mut findings = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        if let WorkloadEvent::MetadataApplied { offset, digest } = work {
            let (first, known) = *applied.entry(*offset).or_insert((index, *digest));
            if known != *digest {
                let detail = format!("nodes have applied different metadata at {offset}");
                findings.push(Finding::new(detail).promised(first).seen(index));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::WorkloadEvent;

    #[test]
    fn different_metadata_at_one_offset_is_reported() {
        let applied = |offset, digest| WorkloadEvent::MetadataApplied { offset, digest };
        let found = |work: &[WorkloadEvent]| count_findings(check, work.to_vec(), vec![]);
        assert_eq!(found(&[applied(0, 5), applied(3, 6), applied(0, 5)]), 0);
        assert_eq!(found(&[applied(0, 5), applied(3, 6), applied(3, 5)]), 1);
    }
}
