//! Failed, cordoned and duplicate log directories.

use ottla_wire::messages::{
    BrokerHeartbeatRequest, BrokerRegistrationRequest,
    create_topics_request::CreatableReplicaAssignment,
};

use super::{
    cluster::{Cluster, LAST, TIMEOUT, directory_of},
    *,
};

#[test]
fn offline_directory_in_a_heartbeat_moves_leadership() {
    let mut cluster = Cluster::new("1");
    let request = BrokerHeartbeatRequest {
        broker_id: 2,
        broker_epoch: cluster.brokers[&2].epoch,
        current_metadata_offset: i64::MAX,
        offline_log_dirs: vec![directory_of(2)],
        ..Default::default()
    };
    for _ in 0..2 {
        let request = Request::Heartbeat(request.clone());
        let before = cluster.fixture.log.len();
        let response = cluster.fixture.call(request).unwrap();
        let Response::Heartbeat(response) = response else {
            panic!("{response:?}");
        };
        assert!(!response.is_fenced && !response.should_shut_down);
        let image = cluster.fixture.controller.image();
        for partition in image.topic("t").unwrap().partitions.values() {
            assert!(partition.leader().is_some_and(|id| id != 2));
            assert!(!partition.is_in_sync(2), "{partition:?}");
        }
        if cluster.fixture.log.len() == before {
            return;
        }
    }
    panic!("a repeated heartbeat wrote records again");
}

#[test]
fn foreign_duplicate_or_reserved_directory_is_rejected() {
    let mut cluster = Cluster::new("1");
    let mut register = |log_dirs| {
        let request = BrokerRegistrationRequest {
            broker_id: 9,
            incarnation_id: Uuid::from_parts(9, 9),
            log_dirs,
            ..Default::default()
        };
        let response = cluster.fixture.call(Request::TakeIn(request.into()));
        response.unwrap_err().code
    };
    let (own, taken) = (directory_of(9), directory_of(2));
    for wrong in [vec![own, taken], vec![own, own], vec![Uuid::LOST_DIR]] {
        assert_eq!(register(wrong), ErrorCode::InvalidRegistration);
    }
    // The request lists no features, so it fails the next check.
    assert_eq!(register(vec![own]), ErrorCode::UnsupportedVersion);
}

#[test]
fn fully_cordoned_broker_gets_no_new_replicas() {
    let mut cluster = Cluster::new("1");
    for (name, cordoned) in [("first", vec![directory_of(2)]), ("second", vec![])] {
        let is_open = cordoned.is_empty();
        let request = BrokerHeartbeatRequest {
            broker_id: 2,
            broker_epoch: cluster.brokers[&2].epoch,
            current_metadata_offset: i64::MAX,
            cordoned_log_dirs: Some(cordoned),
            ..Default::default()
        };
        cluster
            .fixture
            .call(Request::Heartbeat(request.clone()))
            .unwrap();
        let written = cluster.fixture.log.len();
        cluster.fixture.call(Request::Heartbeat(request)).unwrap();
        assert_eq!(
            cluster.fixture.log.len(),
            written,
            "a repeated heartbeat writes nothing"
        );
        // The others alone would be too few for four replicas.
        for (factor, expected) in [(4, is_open), (3, true)] {
            let new = CreatableTopic {
                replication_factor: factor,
                ..topic(name, 8)
            };
            let (error, message) = cluster.fixture.create(new);
            assert_eq!(error == 0, expected, "{message:?}");
            if error == 0 {
                break;
            }
        }
        let manual = CreatableTopic {
            replication_factor: -1,
            assignments: vec![CreatableReplicaAssignment {
                broker_ids: vec![2],
                ..Default::default()
            }],
            ..topic(&format!("{name}-manual"), -1)
        };
        assert_eq!(cluster.fixture.create(manual).0 == 0, is_open);
        let image = cluster.fixture.controller.image();
        let mut partitions = image.topic(name).unwrap().partitions.values();
        assert_eq!(partitions.any(|entry| entry.has_replica(2)), is_open);
        let mut before = image.topic("t").unwrap().partitions.values();
        assert!(
            before.any(|entry| entry.has_replica(2)),
            "existing replicas stay"
        );
    }
}

#[test]
fn lost_replica_cannot_lead_or_join_the_isr_until_it_is_reassigned() {
    let mut cluster = Cluster::new("1");
    let current = |cluster: &Cluster| {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        topic.partition(0).unwrap().clone()
    };
    let before = current(&cluster);
    let id = before.leader;
    assert_eq!(cluster.assign_directory(0, id, true), Some(ErrorCode::None));
    let after = current(&cluster);
    assert_eq!(after.leader, before.isr[1]);
    assert!(!after.is_in_sync(id) && after.leader_epoch > before.leader_epoch);
    assert_eq!(cluster.alter(0, id), Some(ErrorCode::IneligibleReplica));
    assert_eq!(
        cluster.assign_directory(0, id, false),
        Some(ErrorCode::None)
    );
    assert_eq!(cluster.alter(0, id), Some(ErrorCode::None));
    // The last leader is elected again as soon as its replica is usable.
    for id in [before.isr[1], before.isr[2], id] {
        cluster.assign_directory(0, id, true);
    }
    assert_eq!(current(&cluster).leader(), None);
    cluster.assign_directory(0, id, false);
    assert_eq!(current(&cluster).leader(), Some(id));
    let non_replica = (2..=LAST).find(|id| !before.has_replica(*id));
    let result = cluster.assign_directory(0, non_replica.unwrap(), true);
    assert_eq!(result, Some(ErrorCode::NotLeaderOrFollower));
}

#[test]
fn last_isr_member_stays_when_all_replicas_report_a_full_disk() {
    let mut cluster = Cluster::new("1");
    let current = |cluster: &Cluster| {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        topic.partition(0).unwrap().clone()
    };
    let isr = current(&cluster).isr.to_vec();
    let outcomes = isr.iter().map(|&id| {
        let fields = vec![intact_replica_field()];
        cluster.assign_directory_with(0, id, true, fields).unwrap()
    });
    let outcomes: Vec<_> = outcomes.collect();
    assert_eq!(outcomes, [ErrorCode::None, ErrorCode::None, LAST_IN_SYNC]);
    let after = current(&cluster);
    assert_eq!((after.leader(), &after.isr[..]), (Some(isr[2]), &isr[2..]));
    // A replica that has lost its records leaves the ISR even if it is the last member.
    assert_eq!(
        cluster.assign_directory(0, isr[2], true),
        Some(ErrorCode::None)
    );
    assert_eq!(current(&cluster).leader(), None);
}

#[test]
fn assignment_to_an_unregistered_directory_marks_the_replica_lost() {
    let mut cluster = Cluster::new("1");
    let topic = cluster.fixture.controller.image().topic("t").unwrap();
    let mut partitions = topic.partitions.iter();
    let (&index, _) = partitions.find(|(_, entry)| entry.leader == 2).unwrap();
    let current = |cluster: &Cluster| {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        topic.partition(index).unwrap().clone()
    };
    // The broker registers again with a different directory.
    let other = Uuid::from_parts(9000, 2);
    cluster.advance(TIMEOUT + Duration::from_secs(1), 2);
    cluster.start_on(2, true, other);
    cluster.heartbeat(2);
    cluster.alter(index, 2);
    assert_eq!(
        cluster.assign_directory(index, 2, false),
        Some(ErrorCode::None)
    );
    assert!(current(&cluster).is_lost(2) && !current(&cluster).is_in_sync(2));
}
