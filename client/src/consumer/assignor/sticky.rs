//! The cooperative sticky assignor (KIP-54, KIP-429): balanced, with as few moves as possible.
//!
//! With identical subscriptions, each member keeps its partitions up to its quota, and the rest are
//! assigned in order, as in Java. With differing subscriptions, each unowned partition goes to its
//! least loaded subscriber. Partitions then move to less loaded members until no move helps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use ottla_wire::Str;

use super::{Assignment, Subscription};
use crate::types::TopicPartition;

/// Assigns, then withholds each partition that another member still owns. The owner revokes it and
/// rejoins, and that second rebalance assigns it.
pub(super) fn assign_cooperatively(
    counts: &BTreeMap<Str, i32>,
    members: &BTreeMap<Str, Subscription>,
) -> Assignment {
    let owned = valid_owners(counts, members);
    let mut assignment = assign(counts, members);
    let mut holder: BTreeMap<&TopicPartition, &Str> = BTreeMap::new();
    for (member, partitions) in &owned {
        holder.extend(partitions.iter().map(|p| (p, member)));
    }
    for (member, partitions) in &mut assignment {
        partitions.retain(|p| holder.get(p).is_none_or(|h| *h == member));
    }
    assignment
}

/// Computes a balanced assignment that keeps owned partitions where possible.
pub(super) fn assign(
    counts: &BTreeMap<Str, i32>,
    members: &BTreeMap<Str, Subscription>,
) -> Assignment {
    let owned = valid_owners(counts, members);
    let mut subscriptions = members
        .values()
        .map(|m| m.topics.iter().collect::<BTreeSet<_>>());
    let first = subscriptions.next().unwrap_or_default();
    if subscriptions.all(|other| other == first) {
        let mut partitions = Vec::new();
        for topic in first {
            let count = counts.get(topic).copied().unwrap_or(0);
            partitions.extend((0..count).map(|p| TopicPartition::new(topic.clone(), p)));
        }
        assign_uniform(partitions, owned)
    } else {
        assign_general(counts, members, owned)
    }
}

/// Each member's owned partitions that still exist, are still subscribed to, and are not claimed by
/// another member of the same or a later generation.
fn valid_owners(counts: &BTreeMap<Str, i32>, members: &BTreeMap<Str, Subscription>) -> Assignment {
    let mut claims: BTreeMap<&TopicPartition, Vec<(i32, &Str)>> = BTreeMap::new();
    for (member, subscription) in members {
        let generation = generation(subscription);
        for partition in &subscription.owned {
            let exists = counts
                .get(&partition.topic)
                .is_some_and(|n| (0..*n).contains(&partition.partition));
            if exists && subscription.topics.contains(&partition.topic) {
                claims
                    .entry(partition)
                    .or_default()
                    .push((generation, member));
            }
        }
    }
    let mut owned: Assignment = members.keys().map(|m| (m.clone(), Vec::new())).collect();
    for (partition, mut claimants) in claims {
        claimants.sort_by_key(|(generation, _)| -i64::from(*generation));
        claimants.dedup();
        let owner = match claimants[..] {
            [(_, owner)] => owner,
            [(newest, owner), (next, _), ..] if newest > next => owner,
            // Two members claim it in the same generation, so neither claim is trusted.
            _ => continue,
        };
        if let Some(partitions) = owned.get_mut(owner) {
            partitions.push(partition.clone());
        }
    }
    owned
}

/// Consumers before KIP-792 send their generation in the assignor's user data.
fn generation(subscription: &Subscription) -> i32 {
    if subscription.generation >= 0 {
        return subscription.generation;
    }
    let bytes = subscription
        .user_data
        .as_deref()
        .and_then(|b| b.first_chunk::<4>());
    bytes.map_or(-1, |b| i32::from_be_bytes(*b))
}

/// Encodes the generation as user data for consumers before KIP-792.
pub(crate) fn user_data(generation: i32) -> Bytes {
    Bytes::copy_from_slice(&generation.to_be_bytes())
}

/// Identical subscriptions: each member gets the rounded-down quota, and some get one more.
fn assign_uniform(partitions: Vec<TopicPartition>, owned: Assignment) -> Assignment {
    let members = owned.len().max(1);
    let (min, remainder) = (partitions.len() / members, partitions.len() % members);
    let mut above_min = 0;
    let mut below: VecDeque<Str> = VecDeque::new();
    let mut at_min: VecDeque<Str> = VecDeque::new();
    let mut assignment = Assignment::new();
    for (member, mut held) in owned {
        if held.len() < min {
            below.push_back(member.clone());
        } else if held.len() > min && above_min < remainder {
            held.truncate(min + 1);
            above_min += 1;
        } else {
            held.truncate(min);
            at_min.push_back(member.clone());
        }
        assignment.insert(member, held);
    }
    let kept: BTreeSet<TopicPartition> = assignment.values().flatten().cloned().collect();
    for partition in partitions.into_iter().filter(|p| !kept.contains(p)) {
        // Round-robin among members below the quota, then one more each for the remainder.
        let Some(member) = below.pop_front().or_else(|| at_min.pop_front()) else {
            break;
        };
        let Some(held) = assignment.get_mut(&member) else {
            continue;
        };
        held.push(partition);
        if held.len() < min {
            below.push_back(member);
        } else if held.len() == min {
            at_min.push_back(member);
        }
    }
    assignment
}

/// Handles differing subscriptions.
fn assign_general(
    counts: &BTreeMap<Str, i32>,
    members: &BTreeMap<Str, Subscription>,
    owned: Assignment,
) -> Assignment {
    let mut subscribers: BTreeMap<&Str, Vec<&Str>> = BTreeMap::new();
    for (member, subscription) in members {
        for topic in subscription.topics.iter().collect::<BTreeSet<_>>() {
            subscribers.entry(topic).or_default().push(member);
        }
    }
    let mut owner: BTreeMap<TopicPartition, Str> = BTreeMap::new();
    let mut load: BTreeMap<Str, usize> = members.keys().map(|m| (m.clone(), 0)).collect();
    for (member, partitions) in owned {
        load.insert(member.clone(), partitions.len());
        owner.extend(partitions.into_iter().map(|p| (p, member.clone())));
    }
    let before = owner.clone();
    let mut unassigned: Vec<TopicPartition> = Vec::new();
    for (topic, count) in counts
        .iter()
        .filter(|(topic, _)| subscribers.contains_key(topic))
    {
        unassigned.extend((0..*count).map(|p| TopicPartition::new(topic.clone(), p)));
    }
    let mut all = unassigned.clone();
    unassigned.retain(|p| !owner.contains_key(p));
    // Assign partitions with the fewest subscribers first. The rest are easier to balance.
    unassigned.sort_by_key(|p| subscribers.get(&p.topic).map_or(0, Vec::len));
    for partition in unassigned {
        if let Some(subscriber) = least_loaded(&subscribers, &load, &partition) {
            *load.entry(subscriber.clone()).or_default() += 1;
            owner.insert(partition, subscriber);
        }
    }
    all.sort_by_key(|p| subscribers.get(&p.topic).map_or(0, Vec::len));
    balance(&all, &subscribers, &before, &mut owner, &mut load);
    let mut assignment: Assignment = members.keys().map(|m| (m.clone(), Vec::new())).collect();
    for (partition, member) in owner {
        assignment.entry(member).or_default().push(partition);
    }
    assignment
}

fn least_loaded(
    subscribers: &BTreeMap<&Str, Vec<&Str>>,
    load: &BTreeMap<Str, usize>,
    partition: &TopicPartition,
) -> Option<Str> {
    let subscribers = subscribers.get(&partition.topic)?;
    subscribers
        .iter()
        .min_by_key(|r| (load.get(**r), **r))
        .map(|r| (*r).clone())
}

/// Moves partitions while one has a subscriber with at least two fewer than its owner. Each move
/// reduces the sum of squared loads, so the loop terminates.
fn balance(
    all: &[TopicPartition],
    subscribers: &BTreeMap<&Str, Vec<&Str>>,
    before: &BTreeMap<TopicPartition, Str>,
    owner: &mut BTreeMap<TopicPartition, Str>,
    load: &mut BTreeMap<Str, usize>,
) {
    let load_of =
        |load: &BTreeMap<Str, usize>, member: &Str| load.get(member).copied().unwrap_or(0);
    loop {
        let mut moved = false;
        // Move newly assigned partitions before previously owned ones.
        for new_only in [true, false] {
            for partition in all {
                let Some(from) = owner.get(partition).cloned() else {
                    continue;
                };
                if new_only && before.get(partition) == Some(&from) {
                    continue;
                }
                let Some(to) = least_loaded(subscribers, load, partition) else {
                    continue;
                };
                if load_of(load, &from) < load_of(load, &to) + 2 {
                    continue;
                }
                // Prefer the previous owner if that also improves the balance.
                let back = before
                    .get(partition)
                    .filter(|b| load_of(load, b) + 2 <= load_of(load, &from));
                let to = back.cloned().unwrap_or(to);
                *load.entry(from).or_default() -= 1;
                *load.entry(to.clone()).or_default() += 1;
                owner.insert(partition.clone(), to);
                moved = true;
            }
        }
        if !moved {
            return;
        }
    }
}
