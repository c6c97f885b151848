//! Invariant: a member gets a partition only after its previous owner in the same generation has
//! revoked it. This is the rule of KIP-429 and the purpose of the eager protocol. Two concurrent
//! owners process records twice and out of order, regardless of their commits.
//!
//! A member that was evicted without knowing it is not part of the generation and does not count as
//! an owner. Preventing that overlap would take a coordinator request before each record.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{Finding, History};
use crate::event::{TopicPartition, WorkloadEvent};

pub(super) const PROMISE: &str = "A member gets a partition only after its previous owner in the same generation has revoked it.";

/// An interval of history indices in which a member owned a partition.
struct Ownership {
    since: usize,
    until: Option<usize>,
    lost: bool,
    /// The generation of the assignment, once the member has reported it.
    generation: Option<i32>,
}

#[derive(Default)]
struct Group<'a> {
    ownerships: BTreeMap<(u32, &'a TopicPartition), Vec<Ownership>>,
    /// The members of each generation.
    members: BTreeMap<i32, BTreeSet<u32>>,
    /// The history index at which each ownership began, by generation, consumer and partition.
    owners: BTreeMap<(i32, u32, &'a TopicPartition), usize>,
}

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut groups: BTreeMap<&Arc<str>, Group<'_>> = BTreeMap::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Took {
                group,
                consumer,
                partitions,
            } => {
                let group = groups.entry(group).or_default();
                for partition in partitions {
                    let ownerships = group.ownerships.entry((*consumer, partition)).or_default();
                    ownerships.push(Ownership {
                        since: index,
                        until: None,
                        lost: false,
                        generation: None,
                    });
                }
            }
            WorkloadEvent::Gave {
                group,
                consumer,
                partitions,
                lost,
            } => {
                let group = groups.entry(group).or_default();
                for partition in partitions {
                    let ownerships = group.ownerships.entry((*consumer, partition)).or_default();
                    if let Some(ownership) = ownerships
                        .last_mut()
                        .filter(|ownership| ownership.until.is_none())
                    {
                        ownership.until = Some(index);
                        ownership.lost = *lost;
                    }
                }
            }
            WorkloadEvent::Assigned {
                group,
                consumer,
                generation,
                partitions,
            } if *generation >= 0 => {
                let group = groups.entry(group).or_default();
                let members = group.members.entry(*generation).or_default();
                members.insert(*consumer);
                for partition in partitions {
                    let ownerships = group.ownerships.get_mut(&(*consumer, partition));
                    let ownership = ownerships.and_then(|ownerships| ownerships.last_mut());
                    if let Some(ownership) =
                        ownership.filter(|ownership| ownership.generation.is_none())
                    {
                        ownership.generation = Some(*generation);
                        let owner = (*generation, *consumer, partition);
                        group.owners.insert(owner, ownership.since);
                    }
                }
            }
            _ => {}
        }
    }
    let groups = groups.into_iter();
    groups
        .flat_map(|(name, group)| group.overlaps(name, history))
        .collect()
}

impl Group<'_> {
    fn overlaps(&self, name: &str, history: &History<'_>) -> Vec<Finding> {
        let mut found = Vec::new();
        for ((generation, owner, partition), since) in &self.owners {
            for other in self.members.get(generation).into_iter().flatten() {
                let ownerships = self.ownerships.get(&(*other, *partition));
                let overlap = ownerships.into_iter().flatten().find(|ownership| {
                    let still = ownership.until.is_none_or(|until| until > *since);
                    // An assignment from a later generation does not overlap: the owner in this
                    // generation merely learned of its assignment late.
                    let before = ownership.generation.is_some_and(|own| own <= *generation);
                    let is_another = !history.is_same_member(*other, *owner);
                    is_another && ownership.since < *since && before && still && !ownership.lost
                });
                if let Some(Ownership { since: from, .. }) = overlap {
                    let detail = format!(
                        "consumer {owner} got {partition} in generation {generation} of {name} while consumer {other} of the same generation still owned it"
                    );
                    found.push(Finding::new(detail).promised(*from).seen(*since));
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    fn acquired(consumer: u32) -> WorkloadEvent {
        WorkloadEvent::Took {
            group: "g".into(),
            consumer,
            partitions: vec![topic_partition(0)],
        }
    }

    fn revoked(consumer: u32, lost: bool) -> WorkloadEvent {
        WorkloadEvent::Gave {
            group: "g".into(),
            consumer,
            partitions: vec![topic_partition(0)],
            lost,
        }
    }

    #[test]
    fn partition_assigned_before_its_revocation_is_reported() {
        let before = || vec![acquired(1), assigned(1, 4, &[0])];
        let late = [
            before(),
            vec![acquired(2), assigned(2, 5, &[0])],
            vec![revoked(1, false), assigned(1, 5, &[])],
        ];
        assert_eq!(count_findings(check, late.concat(), vec![]), 1);
        let in_time = [
            before(),
            vec![revoked(1, false), acquired(2)],
            vec![assigned(2, 5, &[0]), assigned(1, 5, &[])],
        ];
        assert_eq!(count_findings(check, in_time.concat(), vec![]), 0);
    }

    #[test]
    fn evicted_member_is_not_an_owner() {
        let zombie = |back| {
            vec![
                acquired(1),
                assigned(1, 4, &[0]),
                acquired(2),
                assigned(2, 5, &[0]),
                revoked(1, true),
                assigned(1, back, &[]),
                assigned(2, back, &[0]),
            ]
        };
        assert_eq!(count_findings(check, zombie(5), vec![]), 0);
        assert_eq!(count_findings(check, zombie(6), vec![]), 0);
    }

    #[test]
    fn delayed_assignment_does_not_overlap_with_a_later_generation() {
        // Both consumers were in generation 4. The first got the partition in generation 5, before
        // the second, which was paused, received its assignment from generation 4.
        let assigned_in = |generation| {
            vec![
                assigned(1, 4, &[]),
                acquired(1),
                assigned(1, generation, &[0]),
                acquired(2),
                assigned(2, 4, &[0]),
                revoked(2, true),
            ]
        };
        assert_eq!(count_findings(check, assigned_in(5), vec![]), 0);
        assert_eq!(count_findings(check, assigned_in(4), vec![]), 1);
    }
}
