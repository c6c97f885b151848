//! Invariant: every group that had enough time has consumed every record in the final log.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str =
    "Every group that had enough time has consumed every record in the final log.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut members: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    let mut subscribed: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    let mut seen: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for work in &history.work {
        match work {
            WorkloadEvent::Assigned {
                group,
                consumer,
                partitions,
                ..
            } => {
                members.entry(group).or_default().insert(consumer);
                let topics = partitions.iter().map(|one| &one.topic);
                subscribed.entry(group).or_default().extend(topics);
            }
            WorkloadEvent::Read {
                consumer,
                partition,
                offset,
                ..
            } => {
                let seen = seen.entry(partition).or_default();
                seen.insert((*offset, *consumer));
            }
            _ => {}
        }
    }
    let mut unseen = Vec::new();
    for (group, members) in members {
        let topics = subscribed.get(group);
        let subscribed_logs = history.logs.iter();
        let subscribed_logs =
            subscribed_logs.filter(|(one, _)| topics.is_some_and(|t| t.contains(&one.topic)));
        for (partition, log) in subscribed_logs {
            let seen = seen.get(partition);
            let was_seen = |offset: i64| {
                let by = seen.map(|seen| seen.range((offset, 0)..=(offset, u32::MAX)));
                by.is_some_and(|mut by| by.any(|(_, consumer)| members.contains(consumer)))
            };
            for (offset, contents) in log.iter().filter(|(offset, _)| !was_seen(**offset)) {
                let detail = format!(
                    "no member of {group} consumed {contents}, which is in {partition} at {offset}"
                );
                unseen
                    .push(Finding::new(detail).seen(history.final_read_index(partition, *offset)));
            }
        }
    }
    unseen
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};

    #[test]
    fn record_that_no_member_consumed_is_reported() {
        let member = || assigned(1, 1, &[0]);
        let log = || log(&[0, 1]);
        assert_eq!(
            count_findings(check, vec![read(0, 0)], log()),
            0,
            "no group"
        );
        assert_eq!(
            count_findings(check, vec![member(), read(1, 1), read(0, 0)], log()),
            0
        );
        assert_eq!(count_findings(check, vec![member(), read(0, 0)], log()), 1);
        let non_member = vec![assigned(2, 1, &[0]), read(0, 0), read(1, 1)];
        assert_eq!(count_findings(check, non_member, log()), 2);
    }
}
