//! Broker registration, sessions and unfencing.

use ottla_wire::messages::BrokerHeartbeatRequest;

use super::{
    cluster::{Cluster, LAST, TIMEOUT, directory_of},
    *,
};

#[test]
fn broker_that_requested_fencing_can_register_again_immediately() {
    let mut cluster = Cluster::new("1");
    let epoch = cluster.brokers[&2].epoch;
    cluster.start(2, false);
    assert_eq!(
        cluster.brokers[&2].epoch, epoch,
        "the old session is still live"
    );
    let request = BrokerHeartbeatRequest {
        broker_id: 2,
        broker_epoch: epoch,
        current_metadata_offset: cluster.fixture.log.len() as i64 - 1,
        want_fence: true,
        ..Default::default()
    };
    let response = cluster.fixture.call(Request::Heartbeat(request));
    assert!(matches!(response, Ok(Response::Heartbeat(state)) if state.is_fenced));
    cluster.check();
    cluster.start(2, false);
    assert_ne!(cluster.brokers[&2].epoch, epoch);
    cluster.check();
}

#[test]
fn only_a_connected_broker_blocks_a_new_registration() {
    let mut cluster = Cluster::new("1");
    let registers = |cluster: &mut Cluster, id: i32| {
        let before = cluster.brokers[&id].epoch;
        cluster.start(id, false);
        cluster.brokers[&id].epoch > before
    };
    assert!(!registers(&mut cluster, 2));
    cluster.fixture.step(Input::BrokerLost {
        broker_id: 2,
        is_gone: false,
    });
    assert!(registers(&mut cluster, 2));
    // After a cluster-wide power loss, the new controller has received no heartbeats.
    cluster.fixture.step(Input::AppendFailed);
    cluster.fixture.become_leader();
    assert!(registers(&mut cluster, 3));
}

#[test]
fn broker_is_still_fenced_after_its_unregistration_was_rejected() {
    let mut cluster = Cluster::new("1");
    let unregister = cluster
        .fixture
        .start(Request::UnregisterBroker { broker_id: 2 });
    // The metadata disk is full.
    cluster.fixture.step(Input::AppendRefused {
        why: AppendRejection::Full,
    });
    cluster.fixture.appended.clear();
    assert!(cluster.fixture.responses[&unregister].is_err());
    assert!(!cluster.fixture.controller.image().broker(2).unwrap().fenced);
    cluster.advance(TIMEOUT + Duration::from_secs(1), 2);
    assert!(cluster.fixture.controller.image().broker(2).unwrap().fenced);
}

#[test]
fn unregistered_broker_is_elected_again_only_with_its_original_disk() {
    for (disk, leads) in [(directory_of(2), true), (Uuid::from_parts(8000, 1), false)] {
        let mut cluster = Cluster::new("1");
        // Broker 2 ends up with the only complete replicas of its partitions.
        for id in 3..=LAST {
            cluster.stop(id);
        }
        cluster.stop(2);
        let unregister = Request::UnregisterBroker { broker_id: 2 };
        cluster.fixture.call(unregister).unwrap();
        (3..=LAST).for_each(|id| cluster.start(id, true));
        cluster.start_on(2, false, disk);
        cluster.heartbeat(2);
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        let mut partitions = topic.partitions.values();
        assert_eq!(partitions.any(|entry| entry.leader == 2), leads);
    }
}

#[test]
fn new_controller_rejects_a_clone_at_another_address_until_the_session_expires() {
    let mut cluster = Cluster::new("1");
    cluster.fixture.step(Input::AppendFailed);
    cluster.fixture.become_leader();
    let epoch = cluster.brokers[&2].epoch;
    cluster.brokers.get_mut(&2).unwrap().port = 1;
    cluster.start(2, false);
    assert_eq!(cluster.brokers[&2].epoch, epoch);
    assert!(!cluster.heartbeat(2).unwrap().is_fenced);
    cluster.check();
    // Once the old session expires, a broker at another address may take the id.
    cluster.advance(TIMEOUT + Duration::from_secs(1), 2);
    cluster.start(2, false);
    assert!(cluster.brokers[&2].epoch > epoch);
    cluster.check();
}

#[test]
fn fenced_broker_is_unfenced_only_after_it_has_seen_its_fencing() {
    let mut cluster = Cluster::new("1");
    cluster.advance(TIMEOUT + Duration::from_secs(1), 2);
    let broker_epoch = cluster.brokers[&2].epoch;
    let request = BrokerHeartbeatRequest {
        broker_id: 2,
        broker_epoch,
        current_metadata_offset: broker_epoch,
        ..Default::default()
    };
    match cluster.fixture.call(Request::Heartbeat(request)).unwrap() {
        Response::Heartbeat(response) => assert!(response.is_fenced && !response.is_caught_up),
        other => panic!("{other:?}"),
    }
    assert!(!cluster.heartbeat(2).unwrap().is_fenced);
}

#[test]
fn refused_connection_does_not_fence_a_broker_that_sends_heartbeats() {
    let mut cluster = Cluster::new("1");
    cluster.fixture.step(Input::AppendFailed);
    cluster.fixture.become_leader();
    (2..=LAST).for_each(|id| _ = cluster.heartbeat(id));
    // The controller may be unable to reach an address that works for brokers.
    cluster.fixture.step(Input::BrokerLost {
        broker_id: 2,
        is_gone: true,
    });
    cluster.fixture.now.monotonic = cluster.now().after(limits::BROKER_RECONNECT_GRACE);
    cluster.fixture.step(Input::Timer);
    cluster.fixture.commit_all();
    let image = cluster.fixture.controller.image();
    assert!(image.broker(2).is_some_and(|broker| !broker.fenced));
}

#[test]
fn heartbeat_with_another_broker_epoch_is_rejected() {
    let mut cluster = Cluster::new("1");
    let epoch = cluster.brokers[&2].epoch;
    for broker_epoch in [epoch - 1, epoch + 1] {
        let request = BrokerHeartbeatRequest {
            broker_id: 2,
            broker_epoch,
            want_fence: true,
            ..Default::default()
        };
        let result = cluster.fixture.call(Request::Heartbeat(request));
        assert_eq!(result.unwrap_err().code, ErrorCode::StaleBrokerEpoch);
    }
    assert!(!cluster.heartbeat(2).unwrap().is_fenced);
}

#[test]
fn producer_id_allocation_requires_the_current_broker_epoch() {
    let mut cluster = Cluster::new("1");
    let epoch = cluster.brokers[&2].epoch;
    let mut call = |broker_id, broker_epoch| {
        let request = Request::AllocateProducerIds {
            broker_id,
            broker_epoch: Some(broker_epoch),
        };
        cluster.fixture.call(request).map_err(|error| error.code)
    };
    assert!(call(2, epoch).is_ok());
    for (broker, epoch) in [(2, epoch - 1), (2, epoch + 1), (2, -1), (99, epoch)] {
        let result = call(broker, epoch).unwrap_err();
        assert_eq!(result, ErrorCode::StaleBrokerEpoch);
    }
}

#[test]
fn controller_fences_its_own_former_broker_unless_it_is_the_only_node() {
    for is_alone in [true, false] {
        let mut fixture = Fixture::leading();
        fixture.controller.settings.is_alone = is_alone;
        fixture.step(Input::AppendFailed);
        fixture.become_leader();
        fixture.now.monotonic = fixture.now.monotonic.after(TIMEOUT);
        fixture.step(Input::Timer);
        fixture.commit_all();
        assert_eq!(fixture.published.broker(1).unwrap().fenced, !is_alone);
    }
}
