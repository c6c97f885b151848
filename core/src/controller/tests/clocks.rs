//! Registration of brokers with skewed clocks.

use ottla_wire::messages::{BrokerHeartbeatRequest, BrokerRegistrationRequest};

use super::{
    cluster::{Cluster, directory_of, features},
    *,
};
use crate::{controller::clock_field, time::Timestamp};

const DAY_MS: i64 = 86_400_000;

/// Sends a heartbeat from a broker whose clock is `ahead` milliseconds ahead of the controller's.
fn heartbeat_with_skew(cluster: &mut Cluster, id: i32, ahead: i64) {
    let now = cluster.fixture.now.wall;
    let request = BrokerHeartbeatRequest {
        broker_id: id,
        broker_epoch: cluster.brokers[&id].epoch,
        current_metadata_offset: i64::MAX,
        unknown_tagged_fields: vec![clock_field(Timestamp(now.0 + ahead))],
        ..Default::default()
    };
    cluster.fixture.call(Request::Heartbeat(request)).unwrap();
}

/// Registers a new broker with this clock skew, and returns the error.
fn register_with_skew(cluster: &mut Cluster, ahead: i64) -> Option<ErrorCode> {
    let now = cluster.fixture.now.wall;
    let request = BrokerRegistrationRequest {
        broker_id: 99,
        incarnation_id: Uuid::from_parts(99, 1),
        features: features(),
        log_dirs: vec![directory_of(99)],
        unknown_tagged_fields: vec![clock_field(Timestamp(now.0 + ahead))],
        ..Default::default()
    };
    let result = cluster.fixture.call(Request::TakeIn(request.into()));
    result.err().map(|error| error.code)
}

#[test]
fn skewed_broker_is_rejected_if_another_broker_agrees_with_the_controller() {
    for ahead in [DAY_MS, -DAY_MS] {
        let mut cluster = Cluster::new("1");
        heartbeat_with_skew(&mut cluster, 2, 1000);
        assert_eq!(
            register_with_skew(&mut cluster, ahead),
            Some(ErrorCode::InvalidTimestamp)
        );
        assert_eq!(register_with_skew(&mut cluster, 1000), None);
    }
}

#[test]
fn skewed_broker_is_registered_if_no_other_broker_has_reported_its_time() {
    let mut cluster = Cluster::new("1");
    assert_eq!(register_with_skew(&mut cluster, DAY_MS), None);
}

#[test]
fn skewed_controller_registers_a_broker_that_agrees_with_the_others() {
    let mut cluster = Cluster::new("1");
    heartbeat_with_skew(&mut cluster, 2, DAY_MS);
    assert_eq!(register_with_skew(&mut cluster, DAY_MS + 1000), None);
}
