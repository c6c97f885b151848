//! Property tests for the assignors, with random members and subscriptions.

use std::collections::{BTreeMap, BTreeSet};

use ottla_wire::Str;
use proptest::prelude::*;

use super::{Assignment, Assignor, Subscription, sticky};
use crate::types::TopicPartition;

type Counts = BTreeMap<Str, i32>;
type Members = BTreeMap<Str, Subscription>;

fn topic(n: usize) -> Str {
    format!("t{n}").into()
}

/// Generates partition counts and members. With `same`, every member subscribes to every topic.
fn groups(same: bool) -> impl Strategy<Value = (Counts, Members)> {
    let counts = prop::collection::vec(0..7i32, 1..5);
    let subscriptions = prop::collection::vec(any::<u8>(), 1..7);
    (counts, subscriptions).prop_map(move |(counts, subscriptions)| {
        let counts: Counts = (0..).map(topic).zip(counts).collect();
        let member = |(i, subscriptions): (usize, u8)| {
            let subscribed = counts
                .keys()
                .enumerate()
                .filter(|(at, _)| same || subscriptions & (1 << at) != 0);
            let subscription = Subscription {
                topics: subscribed.map(|(_, t)| t.clone()).collect(),
                generation: -1,
                ..Subscription::default()
            };
            (format!("m{i}").into(), subscription)
        };
        let members = subscriptions.into_iter().enumerate().map(member).collect();
        (counts, members)
    })
}

/// The members as they rejoin, owning their `assignment`.
fn with_owned(members: &Members, assignment: &Assignment, generation: i32) -> Members {
    let mut members = members.clone();
    for (id, member) in &mut members {
        member.owned = assignment.get(id).cloned().unwrap_or_default();
        member.generation = generation;
    }
    members
}

fn subscribed_partitions(counts: &Counts, members: &Members) -> BTreeSet<TopicPartition> {
    let subscribed: BTreeSet<&Str> = members.values().flat_map(|m| &m.topics).collect();
    let partitions = |(t, n): (&Str, &i32)| {
        let t = t.clone();
        (0..*n).map(move |p| TopicPartition::new(t.clone(), p))
    };
    counts
        .iter()
        .filter(|(t, _)| subscribed.contains(t))
        .flat_map(partitions)
        .collect()
}

/// Checks that each subscribed partition is assigned to exactly one of its subscribers.
fn check_complete(counts: &Counts, members: &Members, assignment: &Assignment) {
    let assigned: Vec<&TopicPartition> = assignment.values().flatten().collect();
    let distinct: BTreeSet<TopicPartition> = assigned.iter().map(|p| (*p).clone()).collect();
    assert_eq!(
        assigned.len(),
        distinct.len(),
        "assigned twice: {assignment:?}"
    );
    assert_eq!(
        distinct,
        subscribed_partitions(counts, members),
        "{assignment:?}"
    );
    assert!(assignment.keys().eq(members.keys()));
    for (id, partitions) in assignment {
        let subscriptions = &members[id].topics;
        assert!(partitions.iter().all(|p| subscriptions.contains(&p.topic)));
    }
}

/// Checks that no partition could move to a member with at least two fewer.
fn check_balanced(members: &Members, assignment: &Assignment) {
    for (from, partitions) in assignment {
        for partition in partitions {
            for (to, others) in assignment {
                let may = members[to].topics.contains(&partition.topic);
                assert!(
                    !may || others.len() + 2 > partitions.len(),
                    "{partition} from {from} to {to}: {assignment:?}"
                );
            }
        }
    }
}

/// The limit for differing subscriptions. Identical subscriptions need at most two rounds.
const ROUNDS: usize = 4;

/// Runs cooperative rebalances until none revokes a partition. Also returns the round count.
fn converge(counts: &Counts, members: &Members, generation: i32) -> (Assignment, usize) {
    let mut members = members.clone();
    for round in 1..=ROUNDS {
        let now = Assignor::CooperativeSticky.assign(counts, &members);
        for (id, assigned) in &now {
            for (other, member) in members.iter().filter(|(other, _)| *other != id) {
                assert!(
                    !assigned.iter().any(|p| member.owned.contains(p)),
                    "{id} was assigned a partition that {other} still owns"
                );
            }
        }
        let must_revoke =
            |(id, member): (&Str, &Subscription)| member.owned.iter().any(|p| !now[id].contains(p));
        let again = members.iter().any(must_revoke);
        if !again {
            return (now, round);
        }
        members = with_owned(&members, &now, generation + round as i32);
    }
    panic!("the assignment does not converge: {members:?}");
}

proptest! {
    #[test]
    fn range_assigns_every_partition_to_a_subscriber_in_even_ranges(
        (counts, members) in prop_oneof![groups(true), groups(false)],
    ) {
        let assignment = Assignor::Range.assign(&counts, &members);
        check_complete(&counts, &members, &assignment);
        for topic in counts.keys() {
            let runs: Vec<Vec<i32>> = members
                .iter()
                .filter(|(_, m)| m.topics.contains(topic))
                .map(|(id, _)| {
                    let of_topic = assignment[id].iter().filter(|p| p.topic == *topic);
                    of_topic.map(|p| p.partition).collect()
                })
                .collect();
            // The members' ranges cover the topic in order, with longer ranges first.
            prop_assert!(runs.concat().is_sorted());
            prop_assert!(runs.windows(2).all(|two| two[0].len() >= two[1].len()));
            let (longest, shortest) = (runs.first(), runs.last());
            prop_assert!(longest.map_or(0, Vec::len) <= shortest.map_or(0, Vec::len) + 1);
        }
    }

    #[test]
    fn sticky_is_complete_and_balanced_and_moves_nothing_when_nothing_changed(
        (counts, members) in prop_oneof![groups(true), groups(false)],
    ) {
        let first = sticky::assign(&counts, &members);
        check_complete(&counts, &members, &first);
        check_balanced(&members, &first);
        let sets = |a: &Assignment| -> Vec<BTreeSet<TopicPartition>> {
            a.values().map(|p| p.iter().cloned().collect()).collect()
        };
        let again = sticky::assign(&counts, &with_owned(&members, &first, 1));
        prop_assert_eq!(sets(&first), sets(&again));
    }

    #[test]
    fn remaining_members_keep_their_partitions_when_one_leaves(
        (counts, members) in groups(true),
        pick in any::<prop::sample::Index>(),
    ) {
        let (first, _) = converge(&counts, &members, 1);
        let mut left = with_owned(&members, &first, 10);
        let gone = left.keys().nth(pick.index(left.len())).cloned().unwrap();
        left.remove(&gone);
        if left.is_empty() {
            return Ok(());
        }
        let (second, _) = converge(&counts, &left, 10);
        check_complete(&counts, &left, &second);
        check_balanced(&left, &second);
        for (id, member) in &left {
            prop_assert!(member.owned.iter().all(|p| second[id].contains(p)), "{id}");
        }
    }

    #[test]
    fn sticky_converges_balanced_after_a_join_and_new_partitions(
        (counts, members) in prop_oneof![groups(true), groups(false)],
        grown in 0..4i32,
        new_member_topics in any::<u8>(),
    ) {
        let (first, rounds) = converge(&counts, &members, 1);
        prop_assert_eq!(rounds, 1);
        let mut more = with_owned(&members, &first, 10);
        let counts: Counts = counts.into_iter().map(|(t, n)| (t, n + grown)).collect();
        let subscribed = counts.keys().enumerate();
        let subscribed = subscribed.filter(|(at, _)| new_member_topics & (1 << at) != 0);
        more.insert("new".into(), Subscription {
            topics: subscribed.map(|(_, t)| t.clone()).collect(),
            generation: -1,
            ..Subscription::default()
        });
        let (second, rounds) = converge(&counts, &more, 10);
        let mut subscribed = more.values().map(|m| &m.topics);
        let first = subscribed.next();
        let same = subscribed.all(|topics| Some(topics) == first);
        prop_assert!(rounds <= if same { 2 } else { ROUNDS }, "{rounds} rounds");
        check_complete(&counts, &more, &second);
        check_balanced(&more, &second);
    }

    #[test]
    fn sticky_is_complete_and_balanced_despite_invalid_ownership_claims(
        (counts, mut members) in prop_oneof![groups(true), groups(false)],
        claims in prop::collection::vec((any::<prop::sample::Index>(), 0..6usize, 0..9i32, -1..3i32), 0..30),
    ) {
        let ids: Vec<Str> = members.keys().cloned().collect();
        for (pick, of, partition, generation) in claims {
            let member = members.get_mut(&ids[pick.index(ids.len())]).unwrap();
            member.owned.push(TopicPartition::new(topic(of), partition));
            member.generation = generation;
        }
        let assignment = sticky::assign(&counts, &members);
        check_complete(&counts, &members, &assignment);
        check_balanced(&members, &assignment);
    }
}
