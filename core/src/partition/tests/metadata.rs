//! The metadata log: majority commit, and snapshots below the log start offset (KIP-630).

use super::{
    super::*,
    world::{AssignedRole, World},
};
use crate::replication::Policy;

fn node(me: i32, role: AssignedRole, epoch: i32) -> World {
    let mut node = World::empty(me, FlushPolicy::Synced);
    node.config.policy = Policy::Majority;
    (node.role, node.epoch) = (role, epoch - 1);
    // Reopen the partition so that the policy applies.
    node.crash(0);
    node
}

fn write(node: &mut World, records: usize) {
    (0..records).for_each(|_| node.append(Acks::None));
    node.run_until_idle();
}

#[test]
fn follower_that_diverged_below_the_log_start_needs_a_snapshot() {
    let mut leader = node(1, AssignedRole::Alone, 3);
    write(&mut leader, 5);
    let fetch = |leader: &World, offset, epoch| {
        leader.partition.fetch(&FetchQuery {
            offset,
            max_bytes: 1000,
            at_least_one: true,
            isolation: Isolation::LogEnd,
            current_leader_epoch: Some(3),
            last_fetched_epoch: Some(epoch),
            anywhere: false,
        })
    };
    let diverging = fetch(&leader, 4, 2).unwrap().diverging.unwrap();
    assert_eq!(diverging.end_offset, 0, "the log still starts at 0");

    let from = leader.ticket();
    leader.step(Input::DeleteRecords { from, before: 2 });
    leader.run_until_idle();
    for (offset, epoch) in [(2, 2), (4, 2), (1, 3)] {
        let needs_snapshot = fetch(&leader, offset, epoch);
        let is_out_of_range = matches!(needs_snapshot, Err(QueryError::OffsetOutOfRange { .. }));
        assert!(is_out_of_range, "{offset} of {epoch}: {needs_snapshot:?}");
        assert!(leader.partition.needs_snapshot(offset, Some(epoch)));
    }
    assert!(fetch(&leader, 2, 3).unwrap().plan.is_some());
    assert!(!leader.partition.needs_snapshot(2, None));
}

#[test]
fn log_longer_than_the_snapshot_restarts_at_the_snapshot_end() {
    let mut follower = node(2, AssignedRole::Alone, 1);
    write(&mut follower, 5);
    let (epoch, leader) = (3, 1);
    follower.role = AssignedRole::Follow { epoch, leader };
    follower.step(Input::Follow { epoch, leader });
    follower.run_until_idle();
    let to = follower.fetch.take().unwrap();
    assert_eq!((to.offset, to.last_epoch), (5, Some(1)));
    let leader = LeaderLog {
        log_start: 2,
        high_watermark: 2,
        found: Found::Snapshot,
    };
    follower.step(Input::LeaderAnswered { to, leader });
    follower.run_until_idle();
    follower.check();
    let to = follower.fetch.take().unwrap();
    assert_eq!((to.offset, to.last_epoch), (2, None));
}

#[test]
fn follower_never_truncates_committed_metadata() {
    let mut follower = node(2, AssignedRole::Alone, 1);
    write(&mut follower, 5);
    let (epoch, leader) = (3, 1);
    follower.role = AssignedRole::Follow { epoch, leader };
    follower.step(Input::Follow { epoch, leader });
    follower.run_until_idle();
    let to = follower.fetch.take().unwrap();
    let leader = LeaderLog {
        log_start: 0,
        high_watermark: 2,
        found: Found::Parted(EpochEnd {
            leader_epoch: 0,
            end_offset: 2,
        }),
    };
    follower.step(Input::LeaderAnswered { to, leader });
    follower.run_until_idle();
    assert_eq!(follower.reopen, None, "nothing is truncated");
    follower.check();
    assert_eq!(follower.partition.offsets().log_end, 5);
    assert!(follower.fetch.is_none(), "the follower backs off");
}

#[test]
fn leader_removed_from_the_voters_does_not_count_itself() {
    let mut leader = node(1, AssignedRole::Nothing, 1);
    let epoch = 3;
    leader.role = AssignedRole::Lead;
    leader.step(Input::Lead {
        epoch,
        version: 1,
        members: Vec::from([(1, false), (2, true), (3, true)]),
    });
    write(&mut leader, 2);
    leader.step(Input::ReplicaFetched {
        replica: 2,
        durable_end: 2,
        last_epoch: Some(epoch),
        log_start: 0,
        broker_epoch: -1,
        sent_after: Instant::default(),
    });
    leader.run_until_idle();
    assert!(leader.proposal.is_none(), "{:?}", leader.proposal);
    // Only one of the two voters has the records.
    assert_eq!(leader.partition.offsets().high_watermark, 0);
}
