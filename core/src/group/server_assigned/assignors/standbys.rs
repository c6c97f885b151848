//! Places the standby replicas of stateful tasks, each in a process without that task.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec,
    vec::Vec,
};

use ottla_wire::Str;

use super::{Problem, Unit};

/// The standby units of each member. `replicas` has the number of standbys for each source.
pub(super) fn assign(
    problem: &Problem,
    active: &[Vec<Unit>],
    processes: &[&Str],
    replicas: &[usize],
) -> Vec<Vec<Unit>> {
    let mut standby = vec![Vec::new(); problem.members];
    // The processes that have each stateful task.
    let mut hosts: BTreeMap<Unit, Vec<&Str>> = BTreeMap::new();
    for (member, units) in active.iter().enumerate() {
        let stateful = units.iter().filter(|(source, _)| replicas[*source] > 0);
        hosts.extend(stateful.map(|unit| (*unit, vec![processes[member]])));
    }
    let others = processes
        .iter()
        .collect::<BTreeSet<_>>()
        .len()
        .saturating_sub(1);
    let copies = |source: usize| 1 + replicas[source].min(others);
    let total: usize = problem
        .sizes
        .iter()
        .enumerate()
        .map(|(source, size)| size * copies(source))
        .sum();
    let quota = total.div_ceil(problem.members.max(1));
    // A member that had a task in any role has its state.
    for &(unit, member) in &problem.previous {
        if let Some(hosts) = hosts.get_mut(&unit)
            && hosts.len() < copies(unit.0)
            && !hosts.contains(&processes[member])
            && active[member].len() + standby[member].len() < quota
        {
            hosts.push(processes[member]);
            standby[member].push(unit);
        }
    }
    let loads =
        (0..problem.members).map(|member| (active[member].len() + standby[member].len(), member));
    let mut by_load: BTreeSet<(usize, usize)> = loads.collect();
    for (unit, mut hosts) in hosts {
        while hosts.len() < copies(unit.0)
            && let Some(&(load, member)) = by_load
                .iter()
                .find(|(_, member)| !hosts.contains(&processes[*member]))
        {
            hosts.push(processes[member]);
            standby[member].push(unit);
            by_load.remove(&(load, member));
            by_load.insert((load + 1, member));
        }
    }
    standby
}
