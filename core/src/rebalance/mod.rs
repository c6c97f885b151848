//! Plans the reassignments that balance a cluster or empty some of its brokers.
//!
//! A plan is optimal for these goals, in this order:
//!
//! 1. Each partition's replicas are spread over the racks as evenly as possible. Brokers without a
//!    rack count as one rack, as in Kafka.
//! 2. The brokers' replica counts are as even as possible (the least sum of squares).
//! 3. The fewest replicas are copied.
//! 4. For that placement, the preferred leader counts are as even as possible.
//! 5. The fewest preferred leaders change.
//!
//! Among equal moves the planner prefers the one that spreads a topic, which is only a heuristic.
//! It counts replicas, and does not know their sizes or traffic.

mod ongoing;
mod solver;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod throttle;

use alloc::{collections::BTreeMap, string::String, vec, vec::Vec};

#[doc(hidden)]
pub use self::ongoing::replan;
use self::solver::{Item, Solver};

/// What a plan may do with a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Availability {
    /// The broker may gain and lose replicas.
    Available,
    /// The broker keeps its replicas and gains none, for example because it is down.
    Frozen,
    /// The broker loses all its replicas.
    Leaving,
}

/// A broker of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Broker {
    /// The broker's `node.id`.
    pub id: i32,
    /// The broker's `broker.rack`.
    pub rack: Option<String>,
    /// What the plan may do with the broker.
    pub availability: Availability,
}

impl Broker {
    /// Describes a broker.
    #[must_use]
    pub fn new(id: i32, rack: Option<String>, availability: Availability) -> Self {
        Self {
            id,
            rack,
            availability,
        }
    }
}

/// A partition's current assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Partition {
    /// Any number that the partitions of one topic share.
    pub topic: usize,
    /// Distinct broker ids, preferred leader first.
    pub replicas: Vec<i32>,
}

impl Partition {
    /// Describes a partition.
    #[must_use]
    pub fn new(topic: usize, replicas: Vec<i32>) -> Self {
        Self { topic, replicas }
    }
}

/// Which replicas a plan may move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// All replicas, except those on frozen brokers.
    Rebalance,
    /// Only the replicas and preferred leaderships of leaving brokers.
    Drain,
}

/// Why there is no plan. `partition` is an index into the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// Too few brokers remain for a partition's replication factor.
    #[error("it has {replicas} replicas, but only {brokers} brokers could hold them")]
    TooFewBrokers {
        /// The partition.
        partition: usize,
        /// Its replication factor.
        replicas: usize,
        /// The brokers that may hold one of its replicas.
        brokers: usize,
    },
    /// A replica list is empty, repeats a broker, or names a broker that is not in the input.
    #[error("its replica list is invalid")]
    InvalidReplicas {
        /// The partition.
        partition: usize,
    },
}

impl PlanError {
    /// The index of the partition that the error is about.
    #[must_use]
    pub fn partition(self) -> usize {
        match self {
            Self::TooFewBrokers { partition, .. } | Self::InvalidReplicas { partition } => {
                partition
            }
        }
    }
}

/// Returns the target replicas of each partition, preferred leader first, in the order of the
/// input. Replication factors do not change.
///
/// # Errors
/// If a partition is invalid, or cannot be placed.
pub fn plan(
    brokers: &[Broker],
    partitions: &[Partition],
    scope: Scope,
) -> Result<Vec<Vec<i32>>, PlanError> {
    let indexes: BTreeMap<i32, usize> = brokers.iter().map(|it| it.id).zip(0..).collect();
    let is_open = |broker: &Broker| broker.availability == Availability::Available;
    let open: Vec<usize> = (0..brokers.len())
        .filter(|at| is_open(&brokers[*at]))
        .collect();
    let is_pinned = |broker: &usize| match brokers[*broker].availability {
        Availability::Available => scope == Scope::Drain,
        Availability::Frozen => true,
        Availability::Leaving => false,
    };
    let topics = dense(partitions.iter().map(|partition| partition.topic));
    let mut items = Vec::with_capacity(partitions.len());
    for (index, partition) in partitions.iter().enumerate() {
        let original = resolve(&partition.replicas, &indexes);
        let original = original.ok_or(PlanError::InvalidReplicas { partition: index })?;
        let is_frozen = |at: &&usize| brokers[**at].availability == Availability::Frozen;
        let usable = open.len() + original.iter().filter(is_frozen).count();
        if usable < original.len() {
            return Err(PlanError::TooFewBrokers {
                partition: index,
                replicas: original.len(),
                brokers: usable,
            });
        }
        let pinned = original.iter().copied().filter(is_pinned).collect();
        items.push(Item::new(topics[index], original, pinned, &open));
    }
    let racks = dense(brokers.iter().map(|broker| &broker.rack));
    let placed = Solver::new(&racks, items).solve();

    // Choosing the preferred leaders is the same problem, with one replica and without racks.
    let candidates = placed.iter().map(|item| leader_candidates(item, brokers));
    let candidates: Vec<Vec<usize>> = candidates.collect();
    let items = placed.iter().zip(&candidates).map(|(item, candidates)| {
        let leader = vec![item.original[0]];
        let pinned = leader.iter().copied().filter(is_pinned).collect();
        Item::new(item.topic, leader, pinned, candidates)
    });
    let leaders = Solver::new(&vec![0; brokers.len()], items.collect()).solve();
    let targets = placed.iter().zip(&leaders).map(|(item, leader)| {
        let order = ordered(item, leader.chosen[0]);
        order.into_iter().map(|at| brokers[at].id).collect()
    });
    Ok(targets.collect())
}

/// Numbers the distinct values from 0.
fn dense<T: Ord>(values: impl Iterator<Item = T>) -> Vec<usize> {
    let mut numbers = BTreeMap::new();
    let number = |value| {
        let next = numbers.len();
        *numbers.entry(value).or_insert(next)
    };
    values.map(number).collect()
}

/// Converts broker ids to indexes. `None` if the list is invalid.
fn resolve(replicas: &[i32], indexes: &BTreeMap<i32, usize>) -> Option<Vec<usize>> {
    let is_distinct = (0..replicas.len()).all(|at| !replicas[..at].contains(&replicas[at]));
    let resolved = replicas.iter().map(|id| indexes.get(id).copied());
    (is_distinct && !replicas.is_empty()).then(|| resolved.collect())?
}

/// The replicas that may become the preferred leader.
fn leader_candidates(item: &Item<'_>, brokers: &[Broker]) -> Vec<usize> {
    // If the preferred leader is not pinned, an available broker has kept or replaced its replica.
    let is_open = |at: &usize| brokers[*at].availability == Availability::Available;
    item.chosen.iter().copied().filter(is_open).collect()
}

/// The chosen brokers with `leader` first. The other replicas keep their order, and a new replica
/// takes the position of a removed one.
fn ordered(item: &Item<'_>, leader: usize) -> Vec<usize> {
    let mut added = item.chosen.iter().filter(|it| !item.original.contains(it));
    let kept = |at| item.chosen.contains(at).then_some(at);
    let order = item.original.iter();
    let order = order.filter_map(|at| kept(at).or_else(|| added.next()));
    let followers = order.copied().filter(|at| *at != leader);
    core::iter::once(leader).chain(followers).collect()
}
