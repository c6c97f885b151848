//! Invariant: a group's committed offset is its last acknowledged commit, or a commit that got no
//! response. (KAFKA-20634: commits were acknowledged and then truncated.)
//!
//! The checker models a committed offset as a register. If commit A was acknowledged before commit
//! B was sent, the acknowledgement of B overwrites A. A commit without a response may take effect
//! at any time, until a member of a later generation fetches the committed offset, which fences
//! that commit. OffsetFetch may return the value of any moment since the request. The member may
//! have lost the partition in the meantime without knowing it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, History};
use crate::event::WorkloadEvent;

/// One offset commit. The `usize` fields are indices into the history.
struct Write {
    commit: u64,
    offset: i64,
    sent: usize,
    acknowledged: Option<usize>,
    /// From this index on, the commit is invisible: it was overwritten, or its sender was fenced
    /// before it took effect.
    obsolete_at: Option<usize>,
}

pub(super) const PROMISE: &str =
    "A group's committed offset is its last acknowledged commit, or a commit that got no response.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut owners = BTreeMap::new();
    let mut requests = BTreeMap::new();
    let mut registers: BTreeMap<_, Vec<Write>> = BTreeMap::new();
    let mut register_keys = BTreeMap::new();
    let mut regressions = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Assigned {
                group,
                consumer,
                partitions,
                ..
            } => {
                for partition in partitions {
                    owners.insert((group, partition), (index, consumer));
                }
            }
            WorkloadEvent::CommitAsked {
                group,
                consumer,
                partition,
            } => {
                requests.insert((group, partition, consumer), index);
            }
            WorkloadEvent::CommitSent {
                group,
                commit,
                partition,
                offset,
                ..
            } => {
                let writes = registers.entry((group, partition)).or_default();
                writes.push(Write {
                    commit: *commit,
                    offset: *offset,
                    sent: index,
                    acknowledged: None,
                    obsolete_at: None,
                });
                register_keys.insert(commit, (group, partition));
            }
            WorkloadEvent::CommitAcknowledged { commit } => {
                let writes = register_keys
                    .get(commit)
                    .and_then(|key| registers.get_mut(key));
                let mut writes = writes.into_iter().flatten();
                if let Some(write) = writes.find(|write| write.commit == *commit) {
                    write.acknowledged = Some(index);
                }
            }
            // Without a commit, a member may have started at any past log start offset.
            WorkloadEvent::Resumed { partition, .. } if history.may_start_late(partition) => {}
            WorkloadEvent::CommitFound {
                group,
                consumer,
                partition,
                offset,
            }
            | WorkloadEvent::CommitObserved {
                group,
                consumer,
                partition,
                offset,
            }
            | WorkloadEvent::Resumed {
                group,
                consumer,
                partition,
                offset,
            } => {
                // The group's first member has no commit and starts at the first record.
                let first = matches!(work, WorkloadEvent::Resumed { offset: 0, .. });
                let offset = if first { &-1 } else { offset };
                let since = requests.get(&(group, partition, consumer)).copied();
                let writes = registers.entry((group, partition)).or_default();
                let possible = possible(writes, since.unwrap_or(index));
                if !possible.contains(offset) {
                    let detail = format!(
                        "the committed offset of {group} for {partition} is {offset}; expected one of {possible:?}"
                    );
                    let promised = writes.iter().filter_map(|write| write.acknowledged).max();
                    regressions.push(Finding::new(detail).promised(promised).seen(index));
                }
                if matches!(work, WorkloadEvent::CommitObserved { .. }) {
                    // An outsider's request fences no commit.
                    continue;
                }
                if *consumer == 0 {
                    // Consumer 0 is the final read, which runs with no commit in flight.
                    writes.retain(|write| write.offset == *offset);
                    writes
                        .iter_mut()
                        .for_each(|write| write.acknowledged = Some(index));
                    continue;
                }
                if since.is_none() {
                    mark_applied(writes, *offset, index);
                }
                let owner = owners.get(&(group, partition));
                let overtaken = |since| {
                    owner.is_some_and(|(index, owner)| *index > since && *owner != consumer)
                };
                if let Some(since) = since.filter(|since| !overtaken(*since)) {
                    // Earlier commits of other members have been accepted by now, or never will be.
                    // A member that sent its OffsetFetch earlier may still report one of them.
                    for write in writes.iter_mut().filter(|write| write.sent < since) {
                        let known = match write.offset == *offset {
                            true => &mut write.acknowledged,
                            false => &mut write.obsolete_at,
                        };
                        known.get_or_insert(since);
                    }
                }
            }
            _ => {}
        }
    }
    regressions
}

/// Marks a commit without a response as applied, because an OffsetFetch returned it. The values
/// that it overwrote are gone. Other commits without a response may still apply, since their
/// senders are not members and cannot be fenced.
fn mark_applied(writes: &mut [Write], offset: i64, index: usize) {
    let is_same = |write: &&Write| write.offset == offset && write.obsolete_at.is_none();
    let same = || writes.iter().filter(is_same);
    if same().all(|write| write.acknowledged.is_none()) {
        let same = writes.iter_mut();
        let same = same.filter(|write| write.offset == offset && write.obsolete_at.is_none());
        if let Some(first) = same.min_by_key(|write| write.sent) {
            first.acknowledged = Some(index);
        }
    }
}

/// The offsets that an OffsetFetch sent at `since` may return: every commit not overwritten by
/// then, and -1 if no commit was acknowledged by then.
fn possible(writes: &[Write], since: usize) -> BTreeSet<i64> {
    let is_open = |write: &&Write| {
        write
            .obsolete_at
            .is_none_or(|obsolete_at| obsolete_at > since)
    };
    let writes = || writes.iter().filter(is_open);
    let overwritten_before = writes()
        .filter(|write| write.acknowledged.is_some_and(|index| index <= since))
        .map(|write| write.sent)
        .max();
    let is_visible = |write: &&Write| match (write.acknowledged, overwritten_before) {
        (Some(acknowledged), Some(before)) => acknowledged >= before,
        _ => true,
    };
    let visible = writes().filter(is_visible).map(|write| write.offset);
    visible
        .chain(overwritten_before.is_none().then_some(-1))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::WorkloadEvent;

    fn sent(commit: u64, offset: i64) -> WorkloadEvent {
        WorkloadEvent::CommitSent {
            group: "g".into(),
            consumer: 1,
            commit,
            partition: topic_partition(0),
            offset,
        }
    }

    fn acknowledged(commit: u64) -> WorkloadEvent {
        WorkloadEvent::CommitAcknowledged { commit }
    }

    fn found(offset: i64) -> WorkloadEvent {
        WorkloadEvent::CommitFound {
            group: "g".into(),
            consumer: 1,
            partition: topic_partition(0),
            offset,
        }
    }

    fn offset_fetch() -> WorkloadEvent {
        WorkloadEvent::CommitAsked {
            group: "g".into(),
            consumer: 1,
            partition: topic_partition(0),
        }
    }

    #[test]
    fn regressed_or_lost_commit_is_reported_and_in_flight_commit_may_apply() {
        let two = || vec![sent(1, 5), acknowledged(1), sent(2, 9)];
        assert_eq!(count_findings(check, two(), vec![found(5)]), 0);
        assert_eq!(count_findings(check, two(), vec![found(9)]), 0);
        assert_eq!(count_findings(check, two(), vec![found(-1)]), 1);
        assert_eq!(
            count_findings(check, two(), vec![acknowledged(2), found(5)]),
            1
        );
        assert_eq!(
            count_findings(check, two(), vec![acknowledged(2), found(9)]),
            0
        );
    }

    #[test]
    fn unacknowledged_commit_must_persist_once_fetched() {
        let two = || vec![sent(1, 5), acknowledged(1), sent(2, 9)];
        assert_eq!(count_findings(check, two(), vec![found(9), found(5)]), 1);
        assert_eq!(count_findings(check, two(), vec![found(5), found(9)]), 0);
        let three = [two(), vec![sent(3, 12)]].concat();
        assert_eq!(
            count_findings(check, three.clone(), vec![found(12), found(9)]),
            0
        );
        assert_eq!(count_findings(check, three, vec![found(12), found(5)]), 1);
    }

    #[test]
    fn offset_fetched_with_no_commit_in_flight_must_persist() {
        let at_the_end = |offset| WorkloadEvent::CommitFound {
            group: "g".into(),
            consumer: 0,
            partition: topic_partition(0),
            offset,
        };
        let before = || vec![sent(1, 5), acknowledged(1), sent(2, 9), at_the_end(9)];
        assert_eq!(count_findings(check, before(), vec![at_the_end(9)]), 0);
        assert_eq!(count_findings(check, before(), vec![at_the_end(5)]), 1);
    }

    #[test]
    fn either_of_two_concurrent_commits_may_win() {
        let both = || vec![sent(1, 5), sent(2, 9), acknowledged(2), acknowledged(1)];
        assert_eq!(count_findings(check, both(), vec![found(5)]), 0);
        assert_eq!(count_findings(check, both(), vec![found(9)]), 0);
        let later = || [both(), vec![sent(3, 11), acknowledged(3)]].concat();
        assert_eq!(count_findings(check, later(), vec![found(9)]), 1);
    }

    #[test]
    fn in_flight_commit_is_fenced_by_offset_fetch_of_later_member() {
        let before = || vec![sent(1, 5), sent(2, 9), acknowledged(2)];
        let after_fetch =
            |more: Vec<WorkloadEvent>| [before(), vec![offset_fetch(), found(9)], more].concat();
        assert_eq!(count_findings(check, before(), vec![found(5)]), 0);
        assert_eq!(
            count_findings(check, after_fetch(vec![]), vec![found(5)]),
            1
        );
        assert_eq!(
            count_findings(check, after_fetch(vec![]), vec![found(9)]),
            0
        );
        let further = after_fetch(vec![sent(3, 12), acknowledged(3)]);
        assert_eq!(count_findings(check, further, vec![found(12)]), 0);
    }

    #[test]
    fn delayed_offset_fetch_may_return_the_value_at_request_time() {
        let by = |consumer, work: WorkloadEvent| match work {
            WorkloadEvent::CommitAsked {
                group, partition, ..
            } => WorkloadEvent::CommitAsked {
                group,
                consumer,
                partition,
            },
            WorkloadEvent::CommitFound {
                group,
                partition,
                offset,
                ..
            } => WorkloadEvent::CommitFound {
                group,
                consumer,
                partition,
                offset,
            },
            other => other,
        };
        let history = |fetched: i64| {
            vec![
                sent(1, 3),
                acknowledged(1),
                sent(2, 5),
                acknowledged(2),
                by(3, offset_fetch()),
                by(2, offset_fetch()),
                by(2, found(5)),
                sent(3, 9),
                acknowledged(3),
                by(2, offset_fetch()),
                by(2, found(9)),
                by(3, found(fetched)),
            ]
        };
        assert_eq!(count_findings(check, history(5), vec![]), 0);
        assert_eq!(count_findings(check, history(9), vec![]), 0);
        assert_eq!(count_findings(check, history(3), vec![]), 1);
    }

    #[test]
    fn stale_owner_may_fetch_old_offset_and_does_not_fence_new_owner() {
        let overtaken = || {
            let before = vec![sent(1, 5), acknowledged(1), offset_fetch()];
            let after = vec![assigned(2, 2, &[0]), sent(2, 9), acknowledged(2), found(5)];
            [before, after].concat()
        };
        assert_eq!(count_findings(check, overtaken(), vec![]), 0);
        assert_eq!(
            count_findings(
                check,
                [overtaken(), vec![offset_fetch()]].concat(),
                vec![found(9)]
            ),
            0
        );
        assert_eq!(
            count_findings(
                check,
                [overtaken(), vec![offset_fetch()]].concat(),
                vec![found(5)]
            ),
            1
        );
    }
}
