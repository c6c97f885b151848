//! ISR expansion and shrinking, and their effect on the high watermark.

use super::*;

/// A leader with an ISR of two and one uncommitted record.
fn leader_with_uncommitted_record() -> World {
    let mut leader = World::empty(1, FlushPolicy::Synced);
    leader.step(Input::Lead {
        epoch: 1,
        version: 1,
        members: vec![(1, true), (2, true)],
    });
    leader.append(Acks::All);
    leader.run_until_idle();
    leader
}

#[test]
fn returning_replica_joins_the_isr_only_after_catching_up() {
    let mut replicas = Replicas::new(2);
    for at in [1, 2] {
        replicas.act(Action::PowerLoss(at, 0));
    }
    replicas.send_metadata(0);
    // The ISR is below `min.insync.replicas`, so none of these records is committed.
    (0..5).for_each(|_| replicas.act(Action::Append(0, Acks::None)));
    replicas.nodes[0].run_until_idle();
    replicas.act(Action::Pass(31));
    replicas.act(Action::Return(1));
    replicas.send_metadata(1);
    replicas.serve(1);
    // Otherwise it would be removed immediately, and added again on its next fetch.
    assert_eq!(replicas.nodes[0].proposal, None);
    replicas.run_until_converged();
    assert!(replicas.has_converged());
}

#[test]
fn replica_that_stops_fetching_an_idle_partition_leaves_the_isr_once() {
    let mut replicas = Replicas::new(1);
    (1..COUNT).for_each(|node| replicas.serve(node));
    replicas.act(Action::Pass(31));
    replicas.propose(0, false);
    assert_eq!(*replicas.image.isr, [0]);
    assert_eq!(replicas.nodes[0].proposal, None);
    replicas.send_metadata(0);
    replicas.act(Action::Pass(31));
    assert_eq!(replicas.nodes[0].proposal, None);
}

#[test]
fn leader_keeps_the_maximal_isr_after_a_shrink_until_it_has_the_new_min_isr() {
    let mut replicas = Replicas::new(1);
    replicas.act(Action::Pass(31));
    // With a minimum ISR of 2 the removed replicas stay eligible. The leader lacks that update.
    replicas.min_isr = 2;
    replicas.propose(0, false);
    assert_eq!(*replicas.image.isr, [0]);
    replicas.act(Action::Append(0, Acks::All));
    replicas.nodes[0].run_until_idle();
    replicas.check();
    replicas.act(Action::PowerLoss(0, 0));
    replicas.send_metadata(1);
    assert_eq!(replicas.leader(), Some(1));
    replicas.check();
}

#[test]
fn isr_change_that_completes_a_reassignment_is_pending_until_the_metadata_update() {
    let mut replicas = Replicas::new(1);
    replicas.act(Action::PowerLoss(2, 0));
    replicas.send_metadata(0);
    replicas.image.adding_replicas = Box::new([2]);
    replicas.image.removing_replicas = Box::new([0]);
    replicas.act(Action::Return(2));
    replicas.send_metadata(2);
    assert!(!replicas.nodes[0].partition.has_pending_isr_change());
    replicas.serve(2);
    for is_lost in [true, false] {
        replicas.propose(0, is_lost);
        assert_eq!(replicas.image.leader, 1);
        assert!(replicas.nodes[0].partition.has_pending_isr_change());
    }
}

#[test]
fn fetch_from_a_diverged_follower_does_not_advance_the_high_watermark() {
    let mut leader = leader_with_uncommitted_record();
    let claims = |leader: &mut World, durable_end, last_epoch| {
        leader.step(Input::ReplicaFetched {
            replica: 2,
            durable_end,
            last_epoch,
            log_start: 0,
            broker_epoch: -1,
            sent_after: Instant::default(),
        });
        leader.partition.offsets().high_watermark
    };
    // Offsets beyond the log end, then a valid offset with an unknown or an earlier epoch.
    for (end, epoch) in [(2, 1), (i64::MAX, 1), (1, 2), (1, 0)] {
        assert_eq!(claims(&mut leader, end, Some(epoch)), 0, "{end} of {epoch}");
    }
    assert!(leader.acknowledged.is_empty());
    assert_eq!(claims(&mut leader, 1, Some(1)), 1);
    assert_eq!(leader.acknowledged.len(), 1);
}

#[test]
fn stale_alter_partition_response_is_ignored() {
    let mut replicas = Replicas::new(1);
    (1..COUNT).for_each(|node| replicas.serve(node));
    replicas.act(Action::Pass(31));
    let leader = &mut replicas.nodes[0];
    let proposed = leader.proposal.clone().unwrap();
    let to = IsrChange {
        version: proposed.version - 1,
        ..proposed.clone()
    };
    let answer = IsrAnswer::Refused;
    leader.step(Input::IsrAnswered { to, answer });
    assert!(leader.partition.has_pending_isr_change());
    let to = proposed;
    leader.step(Input::IsrAnswered { to, answer });
    assert!(!leader.partition.has_pending_isr_change());
}

#[test]
fn delete_records_above_the_high_watermark_is_rejected() {
    let mut leader = leader_with_uncommitted_record();
    let mut out = Vec::new();
    let (now, from) = (leader.now, leader.ticket());
    let input = Input::DeleteRecords { from, before: 1 };
    leader.partition.step(now, input, &mut out);
    let out_of_range = QueryError::OffsetOutOfRange {
        offset: 1,
        log_start: 0,
        log_end: 0,
    };
    let rejected = Answer::RecordsDeleted(Err(out_of_range));
    assert!(matches!(&out[..], [Output::Reply { answer, .. }] if *answer == rejected));
    assert_eq!(leader.partition.offsets().log_start, 0);
}
