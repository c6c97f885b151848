//! The balanced and sticky assignment.
//!
//! Members keep what they had. Each free unit goes to its least loaded subscriber. Units then move
//! from the most loaded members, until none could move to a subscriber with at least two fewer.
//! With equal subscriptions, loads differ by at most one and the fewest possible units move.

use alloc::{
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    vec,
    vec::Vec,
};
use core::cmp::Reverse;

use super::{Problem, Unit};

/// What one member has.
#[derive(Clone, Default)]
struct Holding {
    load: usize,
    /// By pool. The last unit is the first to move.
    units: BTreeMap<usize, Vec<Unit>>,
}

impl Holding {
    fn push(&mut self, pool: usize, unit: Unit) {
        self.load += 1;
        self.units.entry(pool).or_default().push(unit);
    }

    fn pop(&mut self, pool: usize) -> Option<Unit> {
        let units = self.units.get_mut(&pool)?;
        let unit = units.pop();
        if units.is_empty() {
            self.units.remove(&pool);
        }
        self.load -= 1;
        unit
    }
}

/// The units of each member.
pub(super) fn assign(problem: &Problem) -> Vec<Vec<Unit>> {
    let mut holdings = vec![Holding::default(); problem.members];
    let mut pool_of = vec![0; problem.sizes.len()];
    for (index, pool) in problem.pools.iter().enumerate() {
        pool.sources
            .iter()
            .for_each(|&source| pool_of[source] = index);
    }
    let mut is_taken: Vec<Vec<bool>> = problem
        .sizes
        .iter()
        .map(|&size| vec![false; size])
        .collect();
    for &(unit @ (source, index), member) in &problem.previous {
        let is_subscribed = problem.pools[pool_of[source]]
            .members
            .binary_search(&member)
            .is_ok();
        if is_subscribed && !core::mem::replace(&mut is_taken[source][index], true) {
            holdings[member].push(pool_of[source], unit);
        }
    }
    // Pools with few subscribers have the least choice.
    let mut pools: Vec<_> = problem.pools.iter().enumerate().collect();
    pools.sort_by_key(|(_, pool)| pool.members.len());
    for (index, pool) in pools {
        let loads = pool
            .members
            .iter()
            .map(|&member| Reverse((holdings[member].load, member)));
        let mut lightest: BinaryHeap<_> = loads.collect();
        for unit in problem
            .units(pool)
            .filter(|&(source, index)| !is_taken[source][index])
        {
            if let Some(mut top) = lightest.peek_mut() {
                let Reverse((load, member)) = &mut *top;
                holdings[*member].push(index, unit);
                *load += 1;
            }
        }
    }
    // Each move lowers the sum of the squared loads, so this ends.
    while level(problem, &mut holdings) {}
    let units = |holding: Holding| holding.units.into_values().flatten().collect();
    holdings.into_iter().map(units).collect()
}

/// Lets each member give away units, always the most loaded first. Returns whether a unit moved.
fn level(problem: &Problem, holdings: &mut [Holding]) -> bool {
    let loads = holdings
        .iter()
        .enumerate()
        .map(|(member, it)| (it.load, member));
    let mut by_load: BTreeSet<(usize, usize)> = loads.collect();
    let (mut donors, mut has_moved) = (by_load.clone(), false);
    while let Some((load, donor)) = donors.pop_last() {
        let mut lighter = by_load.iter().take_while(|(other, _)| other + 1 < load);
        let found = lighter.find_map(|&(other, receiver)| {
            let mut pools = holdings[donor].units.keys();
            let pool = pools
                .find(|&&pool| problem.pools[pool].members.binary_search(&receiver).is_ok())?;
            Some((other, receiver, *pool))
        });
        let Some((other, receiver, pool)) = found else {
            continue;
        };
        if let Some(unit) = holdings[donor].pop(pool) {
            holdings[receiver].push(pool, unit);
        }
        for loads in [&mut by_load, &mut donors] {
            loads.remove(&(load, donor));
            loads.remove(&(other, receiver));
            loads.extend([(load - 1, donor), (other + 1, receiver)]);
        }
        has_moved = true;
    }
    has_moved
}
