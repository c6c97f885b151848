//! The assignor of share groups: every partition has a member, and every member has a partition.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use super::{Problem, Unit, balance};

/// The units of each member.
pub(super) fn assign(problem: &Problem) -> Vec<Vec<Unit>> {
    let mut assigned = balance::assign(problem);
    for pool in &problem.pools {
        let mut sharers: BTreeMap<Unit, usize> =
            problem.units(pool).map(|unit| (unit, 1)).collect();
        let is_idle = |member: &usize| {
            !assigned[*member]
                .iter()
                .any(|unit| sharers.contains_key(unit))
        };
        let mut idle: BTreeSet<usize> = pool.members.iter().copied().filter(is_idle).collect();
        if sharers.is_empty() || idle.is_empty() {
            continue;
        }
        // Each round gives every partition one more member, preferably one that had it.
        while !idle.is_empty() {
            let level = sharers.values().min().copied().unwrap_or(0);
            let units: Vec<Unit> = sharers.keys().copied().collect();
            let kept = problem
                .previous
                .iter()
                .map(|&(unit, member)| (unit, Some(member)));
            for (unit, member) in kept.chain(units.into_iter().map(|unit| (unit, None))) {
                if let Some(count) = sharers.get_mut(&unit).filter(|count| **count == level)
                    && let Some(member) = member.or(idle.first().copied())
                    && idle.remove(&member)
                {
                    *count += 1;
                    assigned[member].push(unit);
                }
            }
        }
    }
    assigned
}
