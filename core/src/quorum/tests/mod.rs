//! Elections among nodes that crash, on a network that drops, duplicates and reorders messages.
//!
//! `world.rs` checks these invariants wherever they could break:
//! * Election safety: an epoch has at most one leader.
//! * Leader completeness: a leader has every committed record.
//! * Log matching: a committed record is never truncated or replaced.
//! * Convergence: once faults stop, all nodes follow one leader and its whole log is committed.

mod empty_voters;
mod foreign_logs;
mod stale_epochs;
mod voters;
mod world;

use ottla_wire::Uuid;
use proptest::prelude::*;

use self::world::{PartitionRole, TIMING, World};
use super::*;
use crate::partition::Ticket;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn one_leader_per_epoch_with_all_committed_records_under_random_faults(
        seed in any::<u64>(),
        count in 1..=5_usize,
        crashes in 0..=30_usize,
        steps in 0..4000_usize,
    ) {
        let mut world = World::new(count, seed);
        (0..steps).for_each(|_| random_step(&mut world, crashes));
        (0..count).for_each(|at| world.restart(at));
        let end = world.now.after(Duration::from_secs(20));
        while !world.has_converged() {
            world.run_without_faults(Duration::from_millis(10));
            prop_assert!(world.now < end, "the quorum did not converge on a leader");
        }
    }
}

/// Performs one random step, which may be a fault.
fn random_step(world: &mut World, crashes: usize) {
    let at = world.below(world.nodes.len());
    match world.below(100) {
        0..35 => world.deliver(),
        35..55 => world.fetch(at),
        55..67 => world.sync(at),
        67..72 => world.sync_log(at),
        72..75 => world.write_state(at),
        75..85 => world.append(at),
        85..96 => {
            let millis = world.below(100) as u64;
            world.advance(Duration::from_millis(millis));
        }
        96 => world.fail_sync(at),
        97 => world.restart(at),
        _ if world.below(100) < crashes => world.crash(at),
        _ => {}
    }
}

/// A three-node quorum and the index of its leader.
fn three_voters(seed: u64) -> (World, usize) {
    let mut world = World::new(3, seed);
    world.run_without_faults(Duration::from_secs(10));
    let leader = world.leader().unwrap();
    (world, leader)
}

/// Runs without faults until all nodes have the same, fully committed log.
fn converge(world: &mut World) {
    let end = world.now.after(Duration::from_secs(20));
    while !world.has_converged() {
        world.run_without_faults(Duration::from_millis(10));
        assert!(world.now < end, "the quorum did not converge on a leader");
    }
}

#[test]
fn candidate_does_not_win_with_unsynced_records_lost_during_the_election() {
    for (seed, lost_after) in (0..20).flat_map(|seed| (0..12).map(move |after| (seed, after))) {
        let (mut world, leader) = three_voters(seed);
        let [other, last] = [(leader + 1) % 3, (leader + 2) % 3];
        world.append(leader);
        world.sync(leader);
        // Both followers have the record, but only one has synced it. That commits it.
        for at in [other, last, other] {
            world.fetch(at);
            while !world.is_network_idle() {
                world.deliver();
            }
            world.sync(other);
        }
        assert_eq!(world.committed.len(), world.nodes[other].log.len());
        world.crash(leader);
        let mut delivered = 0;
        while world.leader().is_none() {
            world.advance(Duration::from_millis(1));
            world.write_state(last);
            world.sync(other);
            while !world.is_network_idle() {
                if delivered == lost_after {
                    world.fail_sync(last);
                }
                delivered += 1;
                world.deliver();
                world.write_state(last);
                world.sync(other);
            }
        }
    }
}

#[test]
fn voter_that_replicates_while_persisting_its_vote_rejects_a_shorter_log() {
    let mut committed = 0;
    for seed in 0..20 {
        let (mut world, leader) = three_voters(seed);
        let [other, last] = [(leader + 1) % 3, (leader + 2) % 3];
        let epoch = world.nodes[last].election.state().epoch;
        for at in [other, last] {
            world.input(at, Input::LeaderLost { epoch });
        }
        while world.nodes[last].election.state().epoch == epoch {
            world.advance(Duration::from_millis(1));
            world.write_state(other);
            // The leader does not receive the Vote request.
            world.lose(other, leader);
            world.deliver();
        }
        world.append(leader);
        world.sync_log(leader);
        let before = world.committed.len();
        for _ in 0..3 {
            world.fetch(last);
            while !world.is_network_idle() {
                world.deliver();
            }
            world.sync_log(last);
        }
        // Nothing is committed in the runs where this voter became a candidate itself.
        committed += usize::from(world.committed.len() > before);
        converge(&mut world);
    }
    assert!(committed > 5, "{committed}");
}

/// Delivers every message in flight.
fn deliver_all(world: &mut World) {
    while !world.is_network_idle() {
        world.deliver();
    }
}

/// Runs without replication until a leader is elected, and returns it.
fn elected(world: &mut World) -> usize {
    let end = world.now.after(Duration::from_secs(20));
    loop {
        (0..world.nodes.len()).for_each(|at| world.write_state(at));
        if !world.is_network_idle() {
            world.deliver();
        } else if let Some(leader) = world.leader() {
            return leader;
        } else {
            world.advance(Duration::from_millis(1));
            assert!(world.now < end, "no leader was elected");
        }
    }
}

/// The follower fetches once and syncs the records.
fn copy(world: &mut World, at: usize) {
    world.fetch(at);
    deliver_all(world);
    world.sync(at);
}

/// The follower reports its log end in a fetch, and the response is lost.
fn report(world: &mut World, at: usize, leader: usize) {
    world.fetch(at);
    world.deliver();
    world.lose(leader, at);
}

/// Sets up figure 8 of the Raft paper up to (c), with five nodes. `first` leads and replicates a
/// change only to `second`. Then `last` leads and appends a record that is not replicated. Then
/// `first` leads again and replicates the change to `third`. Returns those four nodes and the
/// change.
fn figure_8(seed: u64) -> (World, [usize; 4], Vec<(i32, u64)>) {
    let mut world = World::new(5, seed);
    world.run_without_faults(Duration::from_secs(10));
    deliver_all(&mut world);
    let first = world.leader().unwrap();
    let second = (first + 1) % 5;
    let before = world.nodes[first].log.len();
    // Exactly one fetch's worth, so that the next epoch's first record needs another fetch.
    (0..3).for_each(|_| world.append(first));
    world.sync(first);
    copy(&mut world, second);
    let change = world.nodes[second].log[before..].to_vec();
    assert_eq!(change.len(), 3);

    world.crash(first);
    world.nodes[second].up = false;
    let last = elected(&mut world);
    world.sync(last);
    world.crash(last);

    world.restart(first);
    assert_eq!(elected(&mut world), first, "no other has the change");
    world.nodes[second].up = true;
    // It learns the new epoch.
    copy(&mut world, second);
    report(&mut world, second, first);
    let third = (0..5).find(|at| ![first, second, last].contains(at));
    let third = third.unwrap();
    copy(&mut world, third);
    report(&mut world, third, first);
    assert_eq!(world.nodes[third].log[before..], change);
    (world, [first, second, third, last], change)
}

#[test]
fn old_epoch_record_on_a_majority_is_uncommitted_and_may_be_lost() {
    for seed in 0..20 {
        let (mut world, [first, second, _, last], change) = figure_8(seed);
        assert!(!world.committed.contains(&change[0]), "seed {seed}");
        world.crash(first);
        world.nodes[second].up = false;
        world.restart(last);
        assert_eq!(elected(&mut world), last, "seed {seed}");
        world.nodes[second].up = true;
        world.restart(first);
        converge(&mut world);
        assert!(!world.committed.contains(&change[0]), "seed {seed}");
    }
}

#[test]
fn old_epoch_record_commits_with_the_first_record_of_the_current_epoch() {
    for seed in 0..20 {
        let (mut world, [first, second, third, last], change) = figure_8(seed);
        world.sync(first);
        for at in [second, third] {
            copy(&mut world, at);
            report(&mut world, at, first);
        }
        assert!(world.committed.contains(&change[0]), "seed {seed}");
        world.crash(first);
        world.restart(last);
        assert_ne!(elected(&mut world), last, "seed {seed}");
        world.restart(first);
        converge(&mut world);
        assert!(world.committed.contains(&change[0]), "seed {seed}");
    }
}

/// The time until a leader is elected.
fn time_to_elect(world: &mut World) -> Duration {
    let before = world.now;
    while world.leader().is_none() {
        world.run_without_faults(Duration::from_millis(1));
        assert!(world.now.since(before) < Duration::from_secs(60));
    }
    world.now.since(before)
}

#[test]
fn crashed_leader_is_replaced_within_100_ms() {
    for seed in 0..100 {
        let (mut world, leader) = three_voters(seed);
        world.crash(leader);
        let took = time_to_elect(&mut world);
        assert!(took < Duration::from_millis(100), "seed {seed}: {took:?}");
    }
}

#[test]
fn resigning_leader_is_replaced_by_its_preferred_successor() {
    for seed in 0..20 {
        let (mut world, leader) = three_voters(seed);
        let successors: Vec<_> = world.nodes[leader].election.other_voters().collect();
        let next = successors[1].id as usize;
        let successors = successors.into_iter().rev().collect();
        world.input(leader, Input::Resign { successors });
        world.run_without_faults(Duration::from_millis(20));
        assert_eq!(world.nodes[next].role, PartitionRole::Lead, "seed {seed}");
    }
}

#[test]
fn yielding_leader_is_replaced_and_can_be_elected_again() {
    for seed in 0..20 {
        let (mut world, first) = three_voters(seed);
        let all: Vec<_> = world.nodes.iter().map(|node| node.election.me).collect();
        let successors = all.iter().filter(|key| **key != all[first]).copied();
        let successors = successors.collect();
        world.input(first, Input::Yield { successors });
        world.run_without_faults(Duration::from_millis(20));
        let next = world.leader().unwrap_or(first);
        assert_ne!(next, first, "seed {seed}");
        let successors = Vec::from([all[first]]);
        world.input(next, Input::Yield { successors });
        world.run_without_faults(Duration::from_millis(20));
        assert_eq!(world.leader(), Some(first), "seed {seed}");
    }
}

#[test]
fn yielding_leader_stays_if_no_successor_can_win() {
    for seed in 0..20 {
        let mut world = World::new(2, seed);
        world.run_without_faults(Duration::from_secs(5));
        let first = world.leader().unwrap();
        let epoch = world.nodes[first].election.state().epoch;
        let successors = Vec::from([world.nodes[1 - first].election.me]);
        world.input(first, Input::Yield { successors });
        world.run_without_faults(Duration::from_secs(5));
        assert_eq!(world.leader(), Some(first), "seed {seed}");
        assert_eq!(world.nodes[first].election.state().epoch, epoch);
    }
}

#[test]
fn yielding_leader_grants_pre_votes_during_the_handover_period() {
    let (mut world, first) = three_voters(3);
    let other_voters: Vec<_> = (0..3).filter(|at| *at != first).collect();
    let successors = other_voters.iter().map(|at| world.nodes[*at].election.me);
    let successors = successors.collect::<Vec<_>>();
    let mut would_vote = |yields: bool, later: Duration| {
        let (now, log) = (
            world.now.after(later),
            LogEnd {
                epoch: 9,
                offset: 9,
            },
        );
        let (mut out, candidate) = (Vec::new(), successors[0]);
        let election = &mut world.nodes[first].election;
        if yields {
            let successors = successors.clone();
            election.step(now, log, Input::Yield { successors }, &mut out);
        }
        let request = Request::Vote {
            epoch: election.state().epoch,
            candidate,
            log,
            pre_vote: true,
        };
        let from = Ticket(0);
        election.step(now, log, Input::Asked { from, request }, &mut out);
        let mut replies = out.into_iter();
        let reply = replies.find_map(|output| match output {
            Output::Reply { answer, .. } => Some(answer.accepted),
            _ => None,
        });
        reply.unwrap()
    };
    assert!(!would_vote(false, Duration::ZERO));
    assert!(would_vote(true, Duration::ZERO));
    assert!(!would_vote(false, TIMING.fetch));
}

#[test]
fn isolated_voter_does_not_disrupt_the_leader_when_it_returns() {
    let (mut world, leader) = three_voters(1);
    let epoch = world.nodes[leader].election.state().epoch;
    let lost = (leader + 1) % 3;
    // The node is isolated for a minute.
    world.nodes[lost].up = false;
    world.run_without_faults(Duration::from_secs(60));
    world.nodes[lost].up = true;
    world.run_without_faults(Duration::from_secs(5));
    assert_eq!(world.leader(), Some(leader));
    assert_eq!(world.nodes[leader].election.state().epoch, epoch);
}

#[test]
fn leader_resigns_without_fetches_from_a_majority() {
    let (mut world, leader) = three_voters(2);
    for other in 0..3 {
        if other != leader {
            world.crash(other);
        }
    }
    world.run_without_faults(Duration::from_secs(5));
    assert_eq!(world.nodes[leader].role, PartitionRole::Unattached);
}

#[test]
fn sole_voter_leads_immediately_and_sets_no_timer() {
    let mut world = World::new(1, 0);
    world.advance(Duration::ZERO);
    assert_eq!(
        world.nodes[0].role,
        PartitionRole::Unattached,
        "its vote is not durable"
    );
    world.sync(0);
    assert_eq!(world.nodes[0].role, PartitionRole::Lead);
    assert_eq!(world.nodes[0].election.next_timer(), None);
}

/// Exchanges requests and responses between two nodes until neither sends more.
fn exchange(now: Instant, nodes: &mut [(Election, LogEnd); 2], from: usize, outputs: Vec<Output>) {
    let mut outputs: VecDeque<_> = outputs.into_iter().map(|output| (from, output)).collect();
    while let Some((at, output)) = outputs.pop_front() {
        let mut out = Vec::new();
        let (input, to) = match output {
            Output::Persist { id, .. } => (Input::Persisted { id }, at),
            Output::Send { request, .. } => {
                let (other, log) = &mut nodes[1 - at];
                let request_input = Input::Asked {
                    from: Ticket(0),
                    request: request.clone(),
                };
                let mut replies = Vec::new();
                other.step(now, *log, request_input, &mut replies);
                // The vote is persisted before the response is sent.
                while let Some(index) = replies
                    .iter()
                    .position(|output| matches!(output, Output::Persist { .. }))
                {
                    let Output::Persist { id, .. } = replies.remove(index) else {
                        unreachable!()
                    };
                    other.step(now, *log, Input::Persisted { id }, &mut replies);
                }
                let answer = replies.into_iter().find_map(|output| match output {
                    Output::Reply { answer, .. } => Some(answer),
                    _ => None,
                });
                let (voter, answer) = (other.me, answer.unwrap());
                (
                    Input::Answered {
                        voter,
                        request,
                        answer,
                    },
                    at,
                )
            }
            _ => continue,
        };
        let (node, log) = &mut nodes[to];
        node.step(now, *log, input, &mut out);
        outputs.extend(out.into_iter().map(|output| (to, output)));
    }
}

fn key(id: i32) -> ReplicaKey {
    ReplicaKey {
        id,
        directory_id: Uuid::from_parts(1, id as u64),
    }
}

#[test]
fn removed_leader_does_not_count_itself_in_check_quorum() {
    let (log, alone) = (LogEnd::default(), Vec::from([key(1)]));
    let state = ElectionState::default();
    let mut leader = Election::new(Instant(0), key(1), alone, state, TIMING, Seed([7, 7]));
    let mut now = Instant(0);
    let mut drive = |now, input| {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let mut out = Vec::new();
            leader.step(now, log, input, &mut out);
            inputs.extend(out.into_iter().filter_map(|output| match output {
                Output::Persist { id, .. } => Some(Input::Persisted { id }),
                _ => None,
            }));
        }
        leader.is_leader()
    };
    assert!(drive(now, Input::Timer));
    let voters = Vec::from([key(2), key(3)]);
    let is_leaving = true;
    let input = Input::Voters {
        me: key(1),
        voters,
        is_leaving,
    };
    assert!(drive(now, input));
    // One of two voters is not a majority.
    for _ in 0..20 {
        now = now.after(TIMING.fetch / 4);
        drive(now, Input::Fetched { by: key(2) });
        drive(now, Input::Timer);
    }
    assert!(!drive(now, Input::Timer));
}

#[test]
fn voter_with_its_own_uncommitted_removal_can_be_elected() {
    let (removed, stays) = (key(1), key(2));
    let node = |me, voters| {
        let seed = Seed([7, 7]);
        Election::new(
            Instant(0),
            me,
            voters,
            ElectionState::default(),
            TIMING,
            seed,
        )
    };
    let log = |offset| LogEnd { epoch: 1, offset };
    // Only the removed voter has the record of its removal.
    let mut nodes = [
        (node(removed, Vec::from([stays])), log(2)),
        (node(stays, Vec::from([removed, stays])), log(1)),
    ];
    let voters = Vec::from([stays]);
    let input = Input::Voters {
        me: removed,
        voters: voters.clone(),
        is_leaving: true,
    };
    nodes[0].0.step(Instant(0), log(2), input, &mut Vec::new());
    let end = Instant(0).after(Duration::from_secs(20));
    let mut now = Instant(0);
    while !nodes[0].0.is_leader() && now < end {
        let deadline = nodes.iter().filter_map(|(node, _)| node.next_timer()).min();
        now = deadline.unwrap_or(end);
        for at in [0, 1] {
            let (node, log) = &mut nodes[at];
            let mut out = Vec::new();
            node.step(now, *log, Input::Timer, &mut out);
            exchange(now, &mut nodes, at, out);
        }
    }
    assert!(nodes[0].0.is_leader());
    assert!(!nodes[1].0.is_leader());
    // Once the removal is committed, the node starts no election, even if no other voter responds.
    nodes[0].0.step(
        now,
        log(3),
        Input::Resign {
            successors: voters.clone(),
        },
        &mut Vec::new(),
    );
    let input = Input::Voters {
        me: removed,
        voters,
        is_leaving: false,
    };
    nodes[0].0.step(now, log(3), input, &mut Vec::new());
    assert_eq!(nodes[0].0.next_timer(), None);
}
