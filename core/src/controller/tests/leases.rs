//! Planned changes against a broker whose metadata lags.
//!
//! Invariant: a broker that holds a lease and takes itself for the leader is in the ISR.

use ottla_wire::messages::{
    AlterPartitionReassignmentsRequest, BrokerHeartbeatRequest, ElectLeadersRequest,
    alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
};
use proptest::{prelude::*, sample::subsequence};

use super::{
    cluster::{Cluster, LAST, TIMEOUT},
    *,
};
use crate::metadata::PartitionImage;

/// A cluster, and the view of the first leader of one partition.
struct World {
    cluster: Cluster,
    id: i32,
    offset: i64,
    acts_as_leader: bool,
    lease: Instant,
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            cluster: Cluster::new("1"),
            id: 0,
            offset: 0,
            acts_as_leader: true,
            lease: Instant::default(),
        };
        world.id = world.partition().leader;
        world.catch_up();
        world.heartbeat(false).unwrap();
        world
    }

    fn partition(&self) -> &PartitionImage {
        self.cluster.fixture.published.partition("t", 0).unwrap()
    }

    fn catch_up(&mut self) {
        self.offset = self.cluster.fixture.log.len() as i64 - 1;
        self.acts_as_leader = self.partition().leader == self.id;
    }

    fn call(&mut self, request: Request) -> Result<Response, RequestError> {
        self.cluster.fixture.call(request)
    }

    fn heartbeat(&mut self, want_fence: bool) -> Result<(), RequestError> {
        let response = self.call(Request::Heartbeat(BrokerHeartbeatRequest {
            broker_id: self.id,
            broker_epoch: self.cluster.brokers[&self.id].epoch,
            current_metadata_offset: self.offset,
            want_fence,
            unknown_tagged_fields: vec![log_reports_field(&LogReports::new())],
            ..Default::default()
        }))?;
        if matches!(response, Response::Heartbeat(it) if it.is_caught_up && !it.is_fenced) {
            self.lease = self.cluster.now().after(TIMEOUT);
        }
        Ok(())
    }

    fn reassign(&mut self, replicas: Option<Vec<i32>>) -> Response {
        let topic = ReassignableTopic {
            name: "t".into(),
            partitions: vec![ReassignablePartition {
                replicas,
                ..Default::default()
            }],
            ..Default::default()
        };
        let request = AlterPartitionReassignmentsRequest {
            allow_replication_factor_change: true,
            topics: vec![topic],
            ..Default::default()
        };
        self.call(Request::AlterReassignments(request)).unwrap()
    }

    fn unregister(&mut self) -> Result<Response, RequestError> {
        self.call(Request::UnregisterBroker { broker_id: self.id })
    }
}

proptest! {
    #[test]
    fn leased_broker_that_acts_as_leader_stays_in_the_isr(
        steps in prop::collection::vec(
            (0..11, subsequence(Vec::from_iter(2..=LAST), 1..4).prop_shuffle()),
            1..25,
        ),
    ) {
        let mut world = World::new();
        for (step, replicas) in steps {
            match step {
                0..3 => _ = world.reassign(Some(replicas)),
                3 => _ = world.reassign(None),
                4 => _ = world.unregister(),
                5 => world.catch_up(),
                6 | 7 => _ = world.heartbeat(false),
                8 => world.cluster.advance(TIMEOUT / 2, world.id),
                9 => {
                    let all = ElectLeadersRequest { topic_partitions: None, ..Default::default() };
                    world.call(Request::ElectLeaders(all)).unwrap();
                }
                _ => {
                    world.cluster.fixture.step(Input::AppendFailed);
                    world.cluster.fixture.become_leader();
                }
            }
            let serves = world.acts_as_leader && world.cluster.now() < world.lease;
            prop_assert!(!serves || world.partition().is_in_sync(world.id));
        }
    }
}

#[test]
fn leader_is_removed_once_it_knows_its_successor_or_its_lease_has_expired() {
    for learns in [true, false] {
        let mut world = World::new();
        let others = world.partition().replicas[1..].to_vec();
        assert_eq!(world.reassign(Some(others.clone())), Response::Deferred);
        assert_eq!(world.partition().leader, others[0]);
        for _ in 0..2 {
            match learns {
                true => world.catch_up(),
                false => world.cluster.advance(TIMEOUT / 2, world.id),
            }
            world.heartbeat(false).unwrap();
        }
        assert_ne!(world.reassign(Some(others.clone())), Response::Deferred);
        assert_eq!(*world.partition().replicas, *others);
    }
}

#[test]
fn live_broker_is_unregistered_once_it_has_asked_to_be_fenced() {
    let mut world = World::new();
    assert_eq!(world.unregister(), Ok(Response::Deferred));
    let rejected = world.heartbeat(false).unwrap_err();
    assert_eq!(rejected.code, ErrorCode::BrokerIdNotRegistered);
    for want_fence in [true, false] {
        world.heartbeat(want_fence).unwrap();
    }
    assert_eq!(world.unregister(), Ok(Response::Done));
}
