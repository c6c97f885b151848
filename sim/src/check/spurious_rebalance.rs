//! Invariant: while there are no faults and no member joins, leaves or is slow, a group keeps its
//! generation and assignments. A spurious rebalance pauses consumption, but the group recovers
//! before any other checker notices.

use std::collections::BTreeSet;

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str =
    "While there are no faults and no member joins or leaves, a group keeps its generation.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let grown = generations_with_new_partitions(history);
    let (mut quiet, mut joined) = (None, BTreeSet::new());
    let mut findings = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Quiet(is_quiet) => quiet = is_quiet.then_some(index),
            WorkloadEvent::Assigned {
                group,
                consumer,
                generation,
                partitions,
                ..
            } => {
                // An eager member revokes its partitions before it joins the next generation.
                let is_revocation =
                    !joined.insert((group, consumer, *generation)) && partitions.is_empty();
                let generation = *generation + i32::from(is_revocation);
                if let Some(since) = quiet
                    && !grown.contains(&(&**group, generation))
                {
                    let detail = format!(
                        "consumer {consumer} joined generation {generation} of {group}, but nothing required a rebalance"
                    );
                    findings.push(Finding::new(detail).promised(since).seen(index));
                }
            }
            _ => {}
        }
    }
    findings
}

/// The generations that assign a partition for the first time. The topic has gained that partition,
/// and the group may notice it late.
fn generations_with_new_partitions<'a>(history: &History<'a>) -> BTreeSet<(&'a str, i32)> {
    let (mut known, mut grown) = (BTreeSet::new(), BTreeSet::new());
    for work in &history.work {
        if let WorkloadEvent::Assigned {
            group,
            generation,
            partitions,
            ..
        } = work
        {
            for partition in partitions {
                if known.insert((&**group, partition)) {
                    grown.insert((&**group, *generation));
                }
            }
        }
    }
    grown
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    #[test]
    fn assignment_in_a_quiet_period_is_reported() {
        let work = |begins, ends| {
            vec![
                assigned(1, 4, &[0]),
                WorkloadEvent::Quiet(begins),
                assigned(1, 5, &[0]),
                WorkloadEvent::Quiet(ends),
                assigned(1, 6, &[0]),
            ]
        };
        assert_eq!(count_findings(check, work(true, false), vec![]), 1);
        assert_eq!(count_findings(check, work(false, false), vec![]), 0);
    }

    #[test]
    fn revocation_belongs_to_the_next_generation() {
        let rejoined = |partitions: &[i32]| {
            vec![
                assigned(1, 4, &[0]),
                WorkloadEvent::Quiet(true),
                assigned(1, 4, &[]),
                assigned(1, 5, partitions),
            ]
        };
        assert_eq!(count_findings(check, rejoined(&[0, 1]), vec![]), 0);
        assert_eq!(count_findings(check, rejoined(&[0]), vec![]), 2);
    }

    #[test]
    fn late_rebalance_for_a_new_partition_is_allowed() {
        let noticed = |partitions: &[i32]| {
            vec![
                assigned(1, 4, &[0]),
                WorkloadEvent::Quiet(true),
                assigned(2, 5, &[]),
                assigned(1, 5, partitions),
            ]
        };
        assert_eq!(count_findings(check, noticed(&[0, 1]), vec![]), 0);
        assert_eq!(count_findings(check, noticed(&[0]), vec![]), 2);
    }
}
