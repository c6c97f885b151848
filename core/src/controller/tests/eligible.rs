//! Eligible leader replicas (KIP-966), including configuration changes while a partition is
//! leaderless.

use ottla_wire::messages::{
    AlterPartitionReassignmentsRequest, ElectLeadersRequest,
    alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
};

use super::{
    cluster::{Cluster, LAST},
    *,
};
use crate::metadata::PartitionImage;

/// Sets the cluster-level `min.insync.replicas`.
pub(super) fn set_min_isr(cluster: &mut Cluster, value: &str) {
    let change = [("min.insync.replicas", 0, Some(value))];
    let (error, message) = cluster.fixture.alter(4, "", &change);
    assert_eq!(error, 0, "{message}");
}

pub(super) fn set_elr_level(cluster: &mut Cluster, level: i16) {
    let update = FeatureUpdateKey {
        feature: features::ELR_VERSION.into(),
        max_version_level: level,
        upgrade_type: if level > 0 { 1 } else { 2 },
        ..Default::default()
    };
    let request = Request::UpdateFeatures {
        request: UpdateFeaturesRequest {
            feature_updates: vec![update],
            ..Default::default()
        },
        version: 2,
        voters: vec![1],
        quorum_level: 1,
    };
    cluster.fixture.call(request).unwrap();
    let now = cluster.fixture.published.feature(features::ELR_VERSION);
    assert_eq!(now, level);
}

/// The partitions with a replica on the broker, with their indexes.
fn partitions_on(cluster: &Cluster, id: i32) -> Vec<(i32, PartitionImage)> {
    let topic = cluster.fixture.controller.image().topic("t").unwrap();
    let partitions = topic.partitions.iter();
    let held = partitions.filter(|(_, entry)| entry.has_replica(id));
    held.map(|(index, entry)| (*index, entry.clone())).collect()
}

/// Shrinks the ISR of each of the broker's partitions to its leader. Returns the partitions that
/// the broker leads.
fn shrink_isrs_to_leader(cluster: &mut Cluster, id: i32) -> Vec<i32> {
    for (index, partition) in partitions_on(cluster, id) {
        for member in partition.isr {
            let _ = cluster.alter(index, member);
        }
    }
    let held = partitions_on(cluster, id).into_iter();
    let led: Vec<_> = held.filter(|(_, entry)| entry.leader == id).collect();
    assert!(!led.is_empty() && led.iter().all(|(_, entry)| *entry.isr == [id]));
    led.into_iter().map(|(index, _)| index).collect()
}

#[test]
fn last_leader_is_elected_after_min_isr_changed_while_it_was_down() {
    for value in ["1", "2"] {
        let mut cluster = Cluster::new("1");
        cluster.stop_all_in_order();
        set_min_isr(&mut cluster, value);
        cluster.start(LAST, true);
        for (index, partition) in partitions_on(&cluster, LAST) {
            assert_eq!(partition.leader, LAST, "{value}, {index}: {partition:?}");
        }
    }
}

#[test]
fn lowering_min_isr_keeps_only_one_elr_member() {
    let mut cluster = Cluster::new("2");
    cluster.stop_all_in_order();
    let both = |entry: &PartitionImage| entry.has_replica(LAST) && entry.has_replica(LAST - 1);
    let held = partitions_on(&cluster, LAST);
    assert!(held.iter().any(|(_, entry)| both(entry)));
    set_min_isr(&mut cluster, "1");
    for (index, partition) in partitions_on(&cluster, LAST) {
        let eligible = &*partition.eligible_leader_replicas;
        assert_eq!(eligible, [LAST], "{index}: {partition:?}");
    }
    cluster.start(LAST, true);
    // The other broker lacks the records that this one commits now.
    cluster.stop(LAST);
    cluster.start(LAST - 1, true);
    for (index, partition) in partitions_on(&cluster, LAST) {
        assert_eq!(partition.leader, -1, "{index}: {partition:?}");
    }
}

#[test]
fn last_leader_is_elected_after_elr_was_disabled_while_it_was_down() {
    let mut cluster = Cluster::new("2");
    cluster.stop_all_in_order();
    set_elr_level(&mut cluster, 0);
    cluster.start(LAST, true);
    for (index, partition) in partitions_on(&cluster, LAST) {
        assert_eq!(partition.leader, LAST, "{index}: {partition:?}");
        assert!(partition.eligible_leader_replicas.is_empty());
        assert!(partition.last_known_elr.is_empty());
    }
}

#[test]
fn re_enabling_elr_clears_old_members() {
    let mut cluster = Cluster::new("2");
    let led = shrink_isrs_to_leader(&mut cluster, 2);
    set_elr_level(&mut cluster, 0);
    // The leader can now commit records alone.
    set_min_isr(&mut cluster, "1");
    set_elr_level(&mut cluster, 1);
    cluster.stop(2);
    for (index, partition) in partitions_on(&cluster, 2) {
        if led.contains(&index) {
            assert_eq!(partition.leader, -1, "{index}: {partition:?}");
        }
    }
}

#[test]
fn elr_member_replaces_a_sole_leader_after_its_unclean_shutdown() {
    let mut cluster = Cluster::new("2");
    let led = shrink_isrs_to_leader(&mut cluster, 2);
    cluster.fixture.step(Input::BrokerLost {
        broker_id: 2,
        is_gone: false,
    });
    cluster.start(2, false);
    for (index, partition) in partitions_on(&cluster, 2) {
        if led.contains(&index) {
            let leader = partition.leader();
            assert!(leader.is_some_and(|id| id != 2), "{index}: {partition:?}");
        }
    }
}

#[test]
fn sole_leader_waits_for_the_elr_after_an_unclean_shutdown() {
    let mut cluster = Cluster::new("2");
    let led = shrink_isrs_to_leader(&mut cluster, 2);
    (3..=LAST).for_each(|id| cluster.stop(id));
    cluster.fixture.step(Input::BrokerLost {
        broker_id: 2,
        is_gone: false,
    });
    cluster.start(2, false);
    for (index, partition) in partitions_on(&cluster, 2) {
        if led.contains(&index) {
            assert_eq!(partition.leader, -1, "{index}: {partition:?}");
        }
    }
}

#[test]
fn leader_with_a_lost_replica_is_replaced_by_a_later_unclean_election() {
    let mut cluster = Cluster::new("1");
    let (index, before) = partitions_on(&cluster, 2).remove(0);
    let [broken, other, third] = *before.replicas else {
        panic!("{before:?}");
    };
    cluster.stop(other);
    cluster.stop(third);
    assert_eq!(
        cluster.assign_directory(index, broken, true),
        Some(ErrorCode::None)
    );
    let elect = |cluster: &mut Cluster| {
        let request = ElectLeadersRequest {
            election_type: 1,
            topic_partitions: None,
            ..Default::default()
        };
        cluster
            .fixture
            .call(Request::ElectLeaders(request))
            .unwrap();
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        topic.partition(index).unwrap().clone()
    };
    // With no other replica available, the lost one is elected and stays leader.
    let led = elect(&mut cluster);
    assert_eq!((led.leader, led.is_lost(broken)), (broken, true));
    assert_eq!(elect(&mut cluster), led);
    cluster.start(other, true);
    let led = elect(&mut cluster);
    assert_eq!((led.leader, &*led.isr), (other, &[other][..]));
    assert_eq!(elect(&mut cluster), led);
}

fn move_to(cluster: &mut Cluster, replicas: Option<&[i32]>) -> ErrorCode {
    let partition = ReassignablePartition {
        partition_index: 0,
        replicas: replicas.map(Vec::from),
        ..Default::default()
    };
    let topic = ReassignableTopic {
        name: "t".into(),
        partitions: vec![partition],
        ..Default::default()
    };
    let request = AlterPartitionReassignmentsRequest {
        topics: vec![topic],
        ..Default::default()
    };
    match cluster.fixture.call(Request::AlterReassignments(request)) {
        Ok(Response::AlterReassignments(response)) => {
            ErrorCode::from(response.responses[0].partitions[0].error_code)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn reassignment_keeps_the_copies_that_acknowledged_a_record() {
    for (min_isr, expected) in [
        ("2", ErrorCode::InvalidReplicaAssignment),
        ("1", ErrorCode::None),
    ] {
        for target in [None, Some(&[3, 4][..])] {
            let mut cluster = Cluster::new(min_isr);
            assert_eq!(move_to(&mut cluster, Some(&[2, 3])), ErrorCode::None);
            for id in [2, 3] {
                if !partitions_on(&cluster, 2)[0].1.is_in_sync(id) {
                    cluster.alter(0, id);
                }
            }
            assert_eq!(move_to(&mut cluster, Some(&[4, 5])), ErrorCode::None);
            cluster.alter(0, 4);
            cluster.stop(3);
            assert_eq!(*partitions_on(&cluster, 2)[0].1.isr, [2, 4]);
            assert_eq!(move_to(&mut cluster, target), expected, "{target:?}");
        }
    }
}

#[test]
fn reassignment_is_not_cancelled_if_only_adding_replicas_have_all_records() {
    let mut cluster = Cluster::new("1");
    assert_eq!(move_to(&mut cluster, Some(&[2])), ErrorCode::None);
    cluster.alter(0, 2);
    assert_eq!(move_to(&mut cluster, Some(&[3, 4])), ErrorCode::None);
    cluster.alter(0, 3);
    cluster.stop(2);
    let current = |cluster: &Cluster| partitions_on(cluster, 3).remove(0).1;
    let moving = current(&cluster);
    assert_eq!((moving.leader, &*moving.isr), (3, &[3][..]));
    let result = move_to(&mut cluster, None);
    assert_eq!(result, ErrorCode::InvalidReplicaAssignment);
    assert_eq!(current(&cluster), moving);
}

#[test]
fn replica_with_a_full_disk_leaves_the_elr_when_its_broker_restarts() {
    let mut cluster = Cluster::new("2");
    let topic = cluster.fixture.controller.image().topic("t").unwrap();
    let isr = topic.partition(0).unwrap().isr.to_vec();
    for &id in &isr[..2] {
        cluster.assign_directory_with(0, id, true, vec![intact_replica_field()]);
    }
    let eligible = |cluster: &Cluster| {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        topic
            .partition(0)
            .unwrap()
            .eligible_leader_replicas
            .to_vec()
    };
    assert_eq!(eligible(&cluster), isr[1..2]);
    // The full disk may have been replaced.
    cluster.stop(isr[1]);
    cluster.start(isr[1], true);
    assert_eq!(eligible(&cluster), []);
}

#[test]
fn only_an_elr_member_that_was_never_created_is_lost_from_no_directory() {
    for (field, expected) in [
        (uncreated_replica_field(), [false, true]),
        (intact_replica_field(), [false, false]),
    ] {
        let mut cluster = Cluster::new("2");
        let current = |cluster: &Cluster| {
            let topic = cluster.fixture.controller.image().topic("t").unwrap();
            topic.partition(0).unwrap().clone()
        };
        let isr = current(&cluster).isr.to_vec();
        let ids = [isr[0], isr[1]];
        for id in ids {
            cluster.assign_directory(0, id, false);
            cluster.assign_directory_with(0, id, true, vec![field.clone()]);
        }
        let after = current(&cluster);
        assert_eq!(*after.eligible_leader_replicas, [ids[1]]);
        assert!(ids.iter().all(|id| after.is_lost(*id)));
        let found = ids.map(|id| after.was_lost_from(id, Uuid::UNASSIGNED_DIR));
        assert_eq!(found, expected);
    }
}

#[test]
fn elr_member_takes_over_once_its_full_disk_has_space() {
    let mut cluster = Cluster::new("2");
    let current = |cluster: &Cluster| {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        topic.partition(0).unwrap().clone()
    };
    let isr = current(&cluster).isr.to_vec();
    let report_full = |cluster: &mut Cluster, id| {
        let fields = vec![intact_replica_field()];
        cluster.assign_directory_with(0, id, true, fields).unwrap()
    };
    let outcomes: Vec<_> = isr
        .iter()
        .map(|id| report_full(&mut cluster, *id))
        .collect();
    assert_eq!(outcomes, [ErrorCode::None, ErrorCode::None, LAST_IN_SYNC]);
    // With one ISR member left, nothing was committed without the second replica.
    assert_eq!(*current(&cluster).eligible_leader_replicas, isr[1..2]);
    cluster.assign_directory(0, isr[1], false);
    assert_eq!(report_full(&mut cluster, isr[2]), ErrorCode::None);
    let after = current(&cluster);
    assert_eq!((after.leader, &*after.isr), (isr[1], &isr[1..2]));
}
