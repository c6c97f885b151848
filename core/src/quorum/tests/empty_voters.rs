//! Voters that start with an empty log, in a new cluster or after a disk replacement.

use super::*;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn replacing_or_restoring_one_disk_loses_no_committed_record_under_random_faults(
        seed in any::<u64>(),
        count in 2..=5_usize,
        crashes in 0..=30_usize,
        before in 0..500_usize,
        after in 0..2000_usize,
        is_restored: bool,
    ) {
        let mut world = World::new(count, seed);
        world.run_without_faults(Duration::from_secs(10));
        world.is_reliable = false;
        let at = world.below(count);
        let (log, state) = (world.nodes[at].log.clone(), world.nodes[at].election.state());
        (0..before).for_each(|_| random_step(&mut world, crashes));
        world.crash(at);
        match is_restored {
            true => world.restore_disk(at, log, state),
            false => world.replace_disk(at),
        }
        world.restart(at);
        (0..after).for_each(|_| random_step(&mut world, crashes));
        (0..count).for_each(|at| world.restart(at));
        converge(&mut world);
    }
}

#[test]
fn empty_voter_does_not_elect_a_candidate_that_lacks_committed_records() {
    for seed in 0..20 {
        let (mut world, leader) = three_voters(seed);
        deliver_all(&mut world);
        let [other, last] = [(leader + 1) % 3, (leader + 2) % 3];
        world.append(leader);
        world.sync(leader);
        copy(&mut world, other);
        report(&mut world, other, leader);
        let committed = world.committed.clone();
        assert_eq!(committed, world.nodes[other].log);
        (0..3).for_each(|at| world.crash(at));
        world.replace_disk(other);
        for at in [other, last] {
            world.restart(at);
        }
        world.run_without_faults(Duration::from_secs(30));
        assert_eq!(world.leader(), None, "seed {seed}");
        world.restart(leader);
        converge(&mut world);
        assert!(world.committed.starts_with(&committed), "seed {seed}");
    }
}

#[test]
fn new_cluster_starts_with_a_majority_if_its_first_leader_restarts_unreplicated() {
    for seed in 0..20 {
        let mut world = World::new(3, seed);
        world.is_reliable = true;
        world.nodes[2].up = false;
        let first = elected(&mut world);
        world.sync(first);
        world.crash(first);
        world.restart(first);
        assert_eq!(elected(&mut world), first, "seed {seed}");
    }
}

#[test]
fn longest_log_wins_when_all_other_voters_are_empty_and_reachable() {
    for seed in 0..20 {
        let (mut world, intact) = three_voters(seed);
        let log = world.nodes[intact].log.clone();
        let other_voters = [(intact + 1) % 3, (intact + 2) % 3];
        (0..3).for_each(|at| world.crash(at));
        other_voters.iter().for_each(|at| world.replace_disk(*at));
        world.restart(intact);
        world.run_without_faults(Duration::from_secs(3));
        other_voters.iter().for_each(|at| world.restart(*at));
        converge(&mut world);
        assert!(world.committed.starts_with(&log), "seed {seed}");
    }
}

#[test]
fn restored_voter_counts_an_empty_log_only_in_the_voters_own_directory() {
    let on = |id, disk| ReplicaKey {
        id,
        directory_id: Uuid::from_parts(1, disk),
    };
    let log = LogEnd {
        epoch: 2,
        offset: 9,
    };
    for (lost, expected) in [(on(3, 3), true), (on(3, 4), false)] {
        let (now, voters) = (Instant(0), [on(1, 1), on(2, 2), on(3, 3)]);
        let state = ElectionState {
            is_newcomer: true,
            ..ElectionState::default()
        };
        let mut election =
            Election::new(now, voters[0], voters.into(), state, TIMING, Seed([7, 7]));
        election.record_candidate_log(voters[1], log);
        election.record_candidate_log(lost, LogEnd::default());
        assert_eq!(election.covers_lost_records(log), expected);
    }
}
