use alloc::{collections::BTreeSet, vec, vec::Vec};

use ottla_wire::Str;
use proptest::prelude::*;

use super::*;

/// Each source is a pool with the members whose bit is set, or else with member 0.
fn problem(members: usize, sources: &[(usize, u8)]) -> Problem {
    let pools = sources.iter().enumerate().map(|(source, (_, mask))| {
        let mut members: Vec<usize> = (0..members).filter(|it| mask >> it & 1 == 1).collect();
        members.extend(members.is_empty().then_some(0));
        Pool {
            sources: vec![source],
            members,
        }
    });
    Problem {
        members,
        sizes: sources.iter().map(|it| it.0).collect(),
        pools: pools.collect(),
        previous: Vec::new(),
    }
}

fn homogeneous(members: usize, sizes: &[usize], previous: &[Vec<Unit>]) -> Problem {
    let pool = Pool {
        sources: (0..sizes.len()).collect(),
        members: (0..members).collect(),
    };
    Problem {
        members,
        sizes: sizes.to_vec(),
        pools: vec![pool],
        previous: claims(&previous[..members.min(previous.len())]),
    }
}

fn claims(assigned: &[Vec<Unit>]) -> Vec<(Unit, usize)> {
    let members = assigned.iter().enumerate();
    members
        .flat_map(|(member, units)| units.iter().map(move |unit| (*unit, member)))
        .collect()
}

fn sorted_units(assigned: &[Vec<Unit>]) -> Vec<Unit> {
    let mut units = assigned.concat();
    units.sort_unstable();
    units
}

fn all_units(problem: &Problem) -> Vec<Unit> {
    problem
        .pools
        .iter()
        .flat_map(|pool| problem.units(pool))
        .collect()
}

fn spread(counts: impl Iterator<Item = usize> + Clone) -> usize {
    counts.clone().max().unwrap_or(0) - counts.min().unwrap_or(0)
}

proptest! {
    #[test]
    fn every_unit_goes_to_one_subscriber_and_no_move_improves_the_balance(
        members in 1..8_usize,
        sources in prop::collection::vec((0..12_usize, any::<u8>()), 1..6),
        previous in prop::collection::vec((0..6_usize, 0..12_usize, 0..8_usize), 0..30),
    ) {
        let mut problem = problem(members, &sources);
        let valid = previous.into_iter().filter(|&(source, index, member)| member < members && sources.get(source).is_some_and(|it| index < it.0));
        problem.previous = valid.map(|(source, index, member)| ((source, index), member)).collect();
        let balanced = balance::assign(&problem);
        for assigned in [&balanced, &range::assign(&problem)] {
            prop_assert_eq!(sorted_units(assigned), all_units(&problem));
            prop_assert!(claims(assigned).iter().all(|((source, _), member)| problem.pools[*source].members.contains(member)));
        }
        for ((source, _), owner) in claims(&balanced) {
            prop_assert!(problem.pools[source].members.iter().all(|other| balanced[*other].len() + 1 >= balanced[owner].len()));
        }
        problem.previous = claims(&balanced);
        prop_assert_eq!(balance::assign(&problem), balanced);
    }

    #[test]
    fn a_change_of_members_moves_the_fewest_units(before in 1..12_usize, after in 1..12_usize, sizes in prop::collection::vec(0..30_usize, 1..4)) {
        let first = balance::assign(&homogeneous(before, &sizes, &[]));
        let second = balance::assign(&homogeneous(after, &sizes, &first));
        prop_assert!(spread(second.iter().map(Vec::len)) <= 1);
        for (old, new) in first.iter().zip(&second) {
            prop_assert_eq!(old.iter().filter(|unit| new.contains(unit)).count(), old.len().min(new.len()));
        }
    }

    #[test]
    fn share_members_cover_the_partitions_evenly_and_keep_them(members in 1..20_usize, size in 1..12_usize) {
        let assigned = sharing::assign(&homogeneous(members, &[size], &[]));
        let sharers = (0..size).map(|index| assigned.iter().filter(|units| units.contains(&(0, index))).count());
        prop_assert!(assigned.iter().all(|units| !units.is_empty()) && sharers.clone().all(|count| count > 0) && spread(sharers) <= 1);
        prop_assert_eq!(sharing::assign(&homogeneous(members, &[size], &assigned)), assigned);
    }

    #[test]
    fn standbys_go_to_other_processes(processes in prop::collection::vec(0..4_u8, 1..8), size in 0..12_usize, replicas in 0..3_usize) {
        let names: Vec<Str> = processes.iter().map(|it| alloc::format!("{it}").into()).collect();
        let problem = homogeneous(names.len(), &[size, size], &[]);
        let active = balance::assign(&problem);
        let standby = standbys::assign(&problem, &active, &names.iter().collect::<Vec<_>>(), &[0, replicas]);
        let distinct = processes.iter().collect::<BTreeSet<_>>().len();
        for unit in all_units(&problem) {
            let holders = claims(&active).into_iter().chain(claims(&standby)).filter(|(it, _)| *it == unit);
            let hosts: Vec<u8> = holders.map(|(_, member)| processes[member]).collect();
            prop_assert_eq!(hosts.len(), distinct.min(1 + unit.0 * replicas));
            prop_assert_eq!(hosts.iter().collect::<BTreeSet<_>>().len(), hosts.len());
        }
    }
}

#[test]
fn range_aligns_topics_of_equal_size() {
    let assigned = range::assign(&homogeneous(2, &[3, 3], &[]));
    assert_eq!(
        assigned,
        [vec![(0, 0), (0, 1), (1, 0), (1, 1)], vec![(0, 2), (1, 2)]]
    );
}
