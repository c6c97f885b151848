//! Plans for a cluster in which reassignments are in progress.

use alloc::vec::Vec;

use super::{Availability, Broker, Partition, PlanError, Scope, plan};

/// Like [`plan`], where `targets` has the replicas that each partition is moving to, and
/// `originals` those that it is moving from.
///
/// | a replica of the target | is planned as |
/// | --- | --- |
/// | is an original one, or its broker is available | if it had been copied |
/// | otherwise, if the move removes an available broker's replica | that replica |
/// | otherwise | a replica that needs a new broker |
///
/// # Errors
/// If a partition is invalid, or cannot be placed.
pub fn replan(
    brokers: &[Broker],
    targets: &[Partition],
    originals: &[Vec<i32>],
    scope: Scope,
) -> Result<Vec<Vec<i32>>, PlanError> {
    let is_available = |id: i32| {
        let mut all = brokers.iter();
        all.any(|it| it.id == id && it.availability == Availability::Available)
    };
    let (mut partitions, mut lowest) = (targets.to_vec(), 0);
    for ((partition, target), original) in partitions.iter_mut().zip(targets).zip(originals) {
        let removed = original.iter().copied();
        let removed = removed.filter(|id| !target.replicas.contains(id) && is_available(*id));
        // A negative id is a placeholder: a leaving broker, whose replicas the planner must place.
        let substitutes = removed.chain((1..).map(|number: i32| -number));
        let stuck = partition.replicas.iter_mut();
        let stuck = stuck.filter(|id| !original.contains(id) && !is_available(**id));
        for (id, substitute) in stuck.zip(substitutes) {
            (*id, lowest) = (substitute, substitute.min(lowest));
        }
    }
    let placeholders = (lowest..0).map(|id| Broker::new(id, None, Availability::Leaving));
    let brokers: Vec<Broker> = brokers.iter().cloned().chain(placeholders).collect();
    plan(&brokers, &partitions, scope)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::{collection, prelude::*, sample};

    use super::{Availability::*, *};

    proptest! {
        #[test]
        fn only_available_brokers_copy_and_the_replication_factor_is_the_targets(
            states in collection::vec(sample::select(&[Available, Frozen, Leaving][..]), 6),
            original in sample::subsequence(vec![0, 1, 2, 3, 4, 5], 1..4),
            target in sample::subsequence(vec![0, 1, 2, 3, 4, 5], 1..4),
            scope in sample::select(&[Scope::Drain, Scope::Rebalance][..]),
        ) {
            let brokers = (0..).zip(&states).map(|(id, state)| Broker::new(id, None, *state));
            let (targets, originals) = ([Partition::new(0, target.clone())], [original]);
            let Ok(planned) = replan(&Vec::from_iter(brokers), &targets, &originals, scope) else {
                prop_assert!(states.iter().filter(|it| **it == Available).count() < target.len());
                return Ok(());
            };
            prop_assert_eq!(planned[0].len(), target.len());
            for id in &planned[0] {
                let state = states[*id as usize];
                prop_assert!(state == Available || state == Frozen && originals[0].contains(id));
            }
        }
    }
}
