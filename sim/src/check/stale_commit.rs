//! Invariant: once a partition has a new owner, the coordinator rejects commits from the old one.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str =
    "Once a partition has a new owner, the coordinator rejects commits from the old one.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut owners = BTreeMap::new();
    let mut late = BTreeMap::new();
    let mut acknowledged_commits = BTreeSet::new();
    let mut stale = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Assigned {
                group,
                consumer,
                generation,
                partitions,
            } => {
                for partition in partitions {
                    // A stalled member may report an earlier generation late.
                    let owner =
                        owners
                            .entry((group, partition))
                            .or_insert((*generation, consumer, index));
                    *owner = (*owner).max((*generation, consumer, index));
                }
            }
            WorkloadEvent::CommitSent {
                group,
                consumer,
                commit,
                partition,
                offset,
            } => {
                if let Some((_, owner, since)) = owners.get(&(group, partition))
                    && *owner != consumer
                {
                    late.insert(commit, (consumer, partition, offset, *owner, *since));
                }
            }
            WorkloadEvent::CommitAcknowledged { commit } if acknowledged_commits.insert(commit) => {
                if let Some((consumer, partition, offset, owner, since)) = late.get(commit) {
                    let detail = format!(
                        "consumer {consumer} committed offset {offset} for {partition}, which consumer {owner} already owned when the commit was sent"
                    );
                    stale.push(Finding::new(detail).promised(*since).seen(index));
                }
            }
            _ => {}
        }
    }
    stale
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::WorkloadEvent;

    #[test]
    fn accepted_commit_from_a_previous_owner_is_reported() {
        let sent = || WorkloadEvent::CommitSent {
            group: "g".into(),
            consumer: 1,
            commit: 7,
            partition: topic_partition(0),
            offset: 5,
        };
        let response = || vec![WorkloadEvent::CommitAcknowledged { commit: 7 }];
        let mine = || vec![assigned(1, 1, &[0]), sent()];
        assert_eq!(count_findings(check, mine(), response()), 0);
        let overtaken = [mine(), vec![assigned(2, 2, &[0])]].concat();
        assert_eq!(count_findings(check, overtaken, response()), 0);
        let late = || vec![assigned(1, 1, &[0]), assigned(2, 2, &[0]), sent()];
        assert_eq!(count_findings(check, late(), vec![]), 0);
        assert_eq!(count_findings(check, late(), response()), 1);
        let reported_late = vec![assigned(1, 3, &[0]), assigned(2, 2, &[0]), sent()];
        assert_eq!(count_findings(check, reported_late, response()), 0);
    }
}
