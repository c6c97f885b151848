//! Tests of one replica on a disk that fills up and fails.
//!
//! Invariants that the fixture checks:
//! * `LogMatching`: a leader with followers never writes two records with one epoch and offset;
//! * `ResignationIsFinal`: a leader that resigned does not lead again in that epoch;
//! * `CheckpointBelowTruncation`: a log is never truncated below its checkpointed recovery point;
//! * `NoDroppedRecord`: a reopened log has no record that a failed sync dropped;
//! * `AcknowledgedStays`: a reopen keeps the records that were acknowledged with acks=all;
//! * `OfflineCommitsNothing`: the high watermark does not advance while the log awaits a reopen;
//! * `CopyIsCurrent`: a move gets no pause if the log was reopened since its copy started.

mod assignments;
mod world;

use alloc::{boxed::Box, vec::Vec};

use proptest::prelude::*;

use self::world::{Assigned, Disk, Event, World, event};
use super::*;
use crate::limits::{DISK_FAULT_EXPIRY, READ_FAILURES_MAX};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn disk_failures_never_make_replicas_diverge_or_lose_acknowledged_records(
        events in proptest::collection::vec(event(), 1..150),
    ) {
        let mut world = World::new(Assigned::Leader);
        for event in events {
            world.apply(event);
        }
        // Once the disk works and the replica is elected, it accepts records again.
        world.run_until_idle();
        world.pass(DISK_FAULT_EXPIRY);
        world.apply(Event::Elect(Assigned::Leader));
        let before = world.file.len();
        world.apply(Event::Append);
        world.run_until_idle();
        prop_assert_eq!((world.file.len(), world.fault()), (before + 1, None));
    }
}

/// A replica with one synced record, whose sync of a second record has just failed.
fn after_failed_sync(assigned: Assigned) -> World {
    let mut world = World::new(assigned);
    world.apply(Event::Append);
    world.run_until_idle();
    world.apply(Event::Append);
    world.fail_next_sync();
    world
}

#[test]
fn leader_that_lost_records_is_fenced_until_the_next_election() {
    let mut world = after_failed_sync(Assigned::Leader);
    world.run_until_idle();
    assert_eq!((world.file.len(), world.fault()), (1, Some(Fault::Fenced)));
    assert_eq!(world.fault_changes, 1);
    world.apply(Event::ChangeIsr);
    assert!(world.is_online() && !world.is_leader());
    world.apply(Event::Elect(Assigned::Leader));
    assert_eq!((world.is_leader(), world.fault()), (true, None));
}

#[test]
fn only_replica_leads_again_after_a_failed_sync_and_never_resigns() {
    let mut world = after_failed_sync(Assigned::OnlyReplica);
    world.run_until_idle();
    world.apply(Event::Resign);
    assert_eq!((world.is_leader(), world.fault()), (true, None));
    assert!(world.replica.had_records());
}

#[test]
fn role_and_configuration_that_arrive_during_a_reopen_apply_after_it() {
    let mut world = World::starting(Start::Unavailable);
    let config = PartitionConfig {
        min_insync_replicas: 2,
        ..PartitionConfig::default()
    };
    world.send(partition::Input::Configure(Box::new(config.clone())));
    world.apply(Event::Elect(Assigned::Follower));
    let not_leader = QueryError::NotLeader { leader_epoch: 1 };
    assert_eq!(world.replica.offline_error(), not_leader);
    world.apply(Event::Elect(Assigned::Leader));
    world.run_until_idle();
    let partition = world.replica.partition().unwrap();
    assert!(world.is_leader() && partition.retention_due().is_some());
    assert_eq!(partition.config(), &config);
}

#[test]
fn back_off_doubles_to_its_limit_but_not_after_an_early_retry() {
    let mut world = after_failed_sync(Assigned::OnlyReplica);
    let mut delays = Vec::new();
    for is_early in [true, false, false, false, false, false, false, false] {
        world.apply(Event::Drive(Disk::WriteFails));
        assert_eq!(world.action(), Action::BackOff);
        let delay = world.replica.next_timer().unwrap();
        let delay = delay.since(world.now.monotonic);
        delays.push(delay.as_secs());
        world.pass(if is_early { delay / 2 } else { delay });
        world.step(Input::BackOffEnded);
    }
    assert_eq!(delays, [1, 1, 2, 4, 8, 16, 32, 60]);
    assert_eq!(world.fault(), Some(Fault::Offline));
    world.run_until_idle();
    assert_eq!((world.fault(), world.fault_changes), (None, 2));
}

#[test]
fn corruption_is_permanent_only_for_a_log_that_was_never_opened() {
    let mut world = World::starting(Start::Unavailable);
    world.step(Input::OpenFailed(OpenFailure::Corrupt));
    assert_eq!(world.action(), Action::Run);
    assert_eq!(world.fault(), Some(Fault::Offline));
    let mut world = after_failed_sync(Assigned::OnlyReplica);
    world.step(Input::OpenFailed(OpenFailure::Corrupt));
    assert_eq!(world.action(), Action::BackOff);
}

#[test]
fn follower_drains_and_lowers_the_checkpoint_before_it_truncates() {
    let mut world = World::new(Assigned::OnlyReplica);
    (0..3).for_each(|_| world.apply(Event::Append));
    world.run_until_idle();
    world.apply(Event::Checkpoint);
    world.apply(Event::Elect(Assigned::Follower));
    world.apply(Event::Diverge(2));
    assert_eq!(world.replica.next_action(false), Action::Drain);
    world.apply(Event::Drive(Disk::Full));
    assert_eq!(
        (world.action(), world.fault()),
        (Action::BackOff, Some(Fault::Offline))
    );
    world.step(Input::BackOffEnded);
    assert_eq!(world.action(), Action::LowerCheckpoint);
    world.run_until_idle();
    assert_eq!((world.file.len(), world.fault()), (1, None));
}

#[test]
fn follower_elected_before_its_truncation_does_not_commit_the_truncated_records() {
    let mut world = World::new(Assigned::Leader);
    (0..3).for_each(|_| world.apply(Event::Append));
    world.run_until_idle();
    world.apply(Event::Elect(Assigned::Follower));
    world.apply(Event::Diverge(2));
    world.apply(Event::Elect(Assigned::OnlyReplica));
    assert_eq!(world.replica.log_state().high_watermark, 0);
    world.run_until_idle();
    let high_watermark = world.replica.log_state().high_watermark;
    assert_eq!((world.file.len(), high_watermark), (1, 1));
}

#[test]
fn follower_fetch_does_not_advance_the_high_watermark_of_an_offline_leader() {
    let mut world = after_failed_sync(Assigned::Leader);
    world.send(partition::Input::ReplicaFetched {
        replica: 2,
        durable_end: 2,
        last_epoch: Some(world.epoch),
        log_start: 0,
        broker_epoch: -1,
        sent_after: world.now.monotonic,
    });
    assert_eq!(world.replica.log_state().high_watermark, 0);
}

#[test]
fn checkpoint_is_lowered_to_the_start_of_a_batch_before_that_is_truncated() {
    let mut world = World::new(Assigned::OnlyReplica);
    (0..3).for_each(|_| world.apply(Event::Append));
    world.run_until_idle();
    world.apply(Event::Checkpoint);
    world.apply(Event::Elect(Assigned::Follower));
    world.apply(Event::Diverge(1));
    world.apply(Event::Drive(Disk::Works));
    world.acknowledged = 1;
    world.step(Input::OpenFailed(OpenFailure::InsideBatch(1)));
    assert_eq!(
        (world.action(), world.fault()),
        (Action::LowerCheckpoint, None)
    );
    world.run_until_idle();
    assert!(world.is_online());
    assert_eq!((world.file.len(), world.checkpoint), (1, 1));
}

#[test]
fn checkpoint_is_lowered_again_if_a_truncation_ends_below_its_offset() {
    let mut world = World::new(Assigned::OnlyReplica);
    (0..3).for_each(|_| world.apply(Event::Append));
    world.run_until_idle();
    world.apply(Event::Checkpoint);
    world.apply(Event::Elect(Assigned::Follower));
    world.apply(Event::Diverge(1));
    world.apply(Event::Drive(Disk::Works));
    (world.acknowledged, _) = (1, world.file.split_off(1));
    world.apply(Event::Drive(Disk::Works));
    assert_eq!(world.action(), Action::LowerCheckpoint);
    world.run_until_idle();
    assert!(world.is_online() && world.checkpoint == 1);
}

#[test]
fn failed_sync_in_a_reopen_does_not_discard_a_log_that_retention_has_emptied() {
    let (config, now) = (PartitionConfig::default(), Now::default());
    let log = crate::log::Log::create(config.log.clone(), 35, now.wall, 0, &mut Vec::new());
    let start = Start::Recovered(Partition::open(1, log, config.clone(), 35));
    let mut replica = Replica::new(start, config, CheckpointedState::default());
    for input in [
        Input::LogStartCheckpointed(35),
        Input::Partition(partition::Input::SyncFailed),
        Input::OpenFailed(OpenFailure::Sync(FlushPolicy::Synced)),
        Input::BackOffEnded,
    ] {
        replica.step(now, input, &mut drop);
    }
    let Action::Open { log_state, .. } = replica.next_action(true) else {
        panic!("the log is not reopened");
    };
    assert_eq!((log_state.log_start, log_state.cut_to), (35, Some(35)));
}

#[test]
fn full_disk_is_a_fault_until_it_expires_or_the_log_grows() {
    let mut world = World::new(Assigned::Leader);
    world.apply(Event::Append);
    world.apply(Event::Drive(Disk::Full));
    world.run_until_idle();
    assert_eq!(world.fault(), Some(Fault::DiskFull));
    world.pass(DISK_FAULT_EXPIRY);
    let when_low_on_space = |world: &World| world.replica.fault(world.now.monotonic, true);
    assert_eq!(world.fault(), None);
    assert_eq!(when_low_on_space(&world), Some(Fault::DiskFull));
    world.apply(Event::Append);
    world.run_until_idle();
    assert_eq!((when_low_on_space(&world), world.fault_changes), (None, 2));
}

#[test]
fn repeated_read_errors_at_one_offset_are_a_fault_until_the_log_moves() {
    let mut world = World::new(Assigned::Leader);
    for _ in 0..READ_FAILURES_MAX {
        assert_eq!(world.fault(), None);
        world.step(Input::ReadFailed { offset: 5 });
        world.step(Input::ReadFailed { offset: 7 });
    }
    assert_eq!(world.fault(), Some(Fault::Unreadable));
    assert_eq!(world.fault_changes, 1);
    world.step(Input::Moved(CheckpointedState::default()));
    assert_eq!(world.fault(), None);
}

#[test]
fn pause_waits_for_effects_in_flight_and_fails_after_a_reopen() {
    let mut world = World::new(Assigned::Leader);
    world.apply(Event::RequestPause);
    assert_eq!(world.replica.next_action(false), Action::Run);
    assert_eq!(world.action(), Action::Pause);
    world.send(partition::Input::SyncFailed);
    assert_eq!(world.rejected_pauses, 1);
    world.run_until_idle();
    world.apply(Event::RequestPause);
    assert_eq!((world.action(), world.rejected_pauses), (Action::Run, 2));
}

#[test]
fn replica_that_is_deleted_during_a_reopen_stays_closed() {
    let mut world = after_failed_sync(Assigned::Leader);
    world.replica.stop(true);
    world.replica.stop(false);
    world.step(Input::OpenFailed(OpenFailure::Io));
    assert_eq!(world.action(), Action::Stop);
    assert_eq!(world.replica.offline_error(), QueryError::Gone);
    assert_eq!(world.replica.log_state().recovery_point, 1);
}

#[test]
fn reassigned_replica_is_deleted_at_once_only_if_it_is_open_and_has_no_committed_record() {
    let mut world = World::new(Assigned::OnlyReplica);
    assert_eq!(world.replica.if_reassigned(), Reassigned::Delete);
    world.apply(Event::Append);
    world.run_until_idle();
    let committed = partition::EpochEnd {
        leader_epoch: world.epoch,
        end_offset: 1,
    };
    assert_eq!(world.replica.if_reassigned(), Reassigned::Retire(committed));
    for start in [Start::Corrupt, Start::Unavailable] {
        let replica = Replica::new(start, Default::default(), Default::default());
        assert_eq!(replica.if_reassigned(), Reassigned::Keep);
    }
}
