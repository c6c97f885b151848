//! Followers whose logs end where the leader's starts. None knows that it has left the ISR.

use super::*;

/// Node 1 leads a new epoch with this ISR and ELR, and has deleted the two records of the first.
/// Node 0 has them, and `knows` or not that they are committed.
fn after_deletion(isr: &[i32], elr: &[i32], knows: bool) -> Replicas {
    let mut replicas = Replicas::new(2);
    (0..2).for_each(|_| replicas.act(Action::Append(0, Acks::All)));
    replicas.nodes[0].run_until_idle();
    for node in [1, 2] {
        replicas.serve(node);
        replicas.deliver(0, false);
        replicas.nodes[node].run_until_idle();
    }
    if knows {
        replicas.run_until_converged();
    }
    replicas.act(Action::Elect(1));
    (0..COUNT).for_each(|node| replicas.send_metadata(node));
    [0, 2].into_iter().for_each(|node| replicas.serve(node));
    replicas.responses.clear();
    replicas.act(Action::DeleteRecords);
    let leader = &mut replicas.nodes[1];
    leader.config.eligible_leader_replicas = elr.to_vec();
    leader.step(Input::Configure(Box::new(leader.config.clone())));
    leader.step(Input::Lead {
        epoch: replicas.image.leader_epoch,
        version: replicas.image.partition_epoch + 1,
        members: (0..3).map(|id| (id, isr.contains(&id))).collect(),
    });
    leader.run_until_idle();
    assert_eq!(leader.partition.log().log_start(), 2);
    replicas
}

/// The start and end offsets of node 0 after one fetch.
fn fetch(replicas: &mut Replicas) -> (i64, i64) {
    replicas.serve(0);
    replicas.deliver(0, false);
    replicas.nodes[0].check();
    replicas.nodes[0].run_until_idle();
    let log = replicas.nodes[0].partition.log();
    (log.log_start(), log.log_end())
}

#[test]
fn replica_that_can_be_elected_keeps_its_log() {
    for (isr, elr) in [(&[0, 1][..], &[][..]), (&[1], &[0])] {
        let mut replicas = after_deletion(isr, elr, false);
        assert_eq!(fetch(&mut replicas), (2, 2), "{isr:?} {elr:?}");
        assert!(replicas.nodes[0].partition.log().size() > 0);
    }
}

#[test]
fn former_leader_does_not_empty_the_replica_that_was_elected_from_the_elr() {
    let mut replicas = after_deletion(&[1], &[0], false);
    let leader = &mut replicas.nodes[1];
    leader.config.eligible_leader_replicas.clear();
    leader.config.leader_epoch = Some(replicas.image.leader_epoch + 1);
    leader.step(Input::Configure(Box::new(leader.config.clone())));
    assert_eq!(fetch(&mut replicas), (0, 2));
}

#[test]
fn other_replica_drops_its_records_before_it_raises_its_start() {
    // The last ELR is outdated: the ISR has its minimum size again.
    for (isr, elr) in [(&[1, 2][..], &[][..]), (&[1], &[2]), (&[1, 2], &[0])] {
        let mut replicas = after_deletion(isr, elr, false);
        assert_eq!(fetch(&mut replicas), (0, 0), "{isr:?} {elr:?}");
        assert_eq!(fetch(&mut replicas), (2, 2));
        assert_eq!(replicas.nodes[0].partition.log().size(), 0);
        fetch(&mut replicas);
        let proposed = replicas.nodes[1].proposal.clone().unwrap();
        assert!(proposed.isr.iter().any(|(id, _)| *id == 0));
    }
}

#[test]
fn committed_log_stays_unless_an_unclean_election_followed() {
    for (unclean_epoch, expected) in [(None, None), (Some(1), Some(0))] {
        let mut replicas = after_deletion(&[1, 2], &[], true);
        let node = &mut replicas.nodes[0];
        node.config.consent.unclean_epoch = unclean_epoch;
        node.step(Input::Configure(Box::new(node.config.clone())));
        replicas.serve(0);
        replicas.deliver(0, false);
        assert_eq!(replicas.nodes[0].reopen, expected);
        assert_eq!(
            replicas.nodes[0].partition.log().log_start(),
            expected.unwrap_or(2)
        );
    }
}

#[test]
fn follower_of_kafka_decides_by_its_metadata() {
    for (is_out_of_sync, knows, expected) in [
        (true, false, (0, 0)),
        (true, true, (2, 2)),
        (false, false, (2, 2)),
    ] {
        // This leader reports no divergence.
        let mut replicas = after_deletion(&[0, 1], &[], knows);
        let node = &mut replicas.nodes[0];
        node.config.consent.has_kafka_leader = true;
        node.config.consent.is_out_of_sync = is_out_of_sync;
        node.step(Input::Configure(Box::new(node.config.clone())));
        assert_eq!(fetch(&mut replicas), expected);
    }
}

#[test]
fn restart_within_the_log_keeps_the_start_until_the_records_are_gone() {
    for (leader_start, expected) in [(1, 0), (2, 0), (3, 3)] {
        let mut replicas = after_deletion(&[1, 2], &[], false);
        let (partition, mut out) = (&mut replicas.nodes[0].partition, Vec::new());
        alloc::sync::Arc::make_mut(&mut partition.config)
            .consent
            .is_out_of_sync = true;
        partition.truncate_fully_and_start_at(leader_start, &mut out);
        assert!(matches!(out[..], [Output::Reopen { cut_to: 0 }]));
        assert_eq!(partition.log().log_start(), expected);
    }
}
