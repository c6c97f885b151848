//! Brokers that die, restart, are cut off and shut down in good order, under one controller.
//!
//! Invariants, after each step: a partition's leader is a broker that is up, as far as the controller can know, and in sync; one that
//! could have such a leader has one; nobody is fenced who is heard of in time, and everybody is who is not; and when
//! a broker is told that it may go, the others know that it leads nothing.

use alloc::collections::BTreeMap;

use ottla_wire::{
    RawTaggedField,
    messages::{
        AlterPartitionRequest, AssignReplicasToDirsRequest, BrokerHeartbeatRequest,
        BrokerHeartbeatResponse, BrokerRegistrationRequest, ElectLeadersRequest,
        alter_partition_request::{BrokerState, PartitionData, TopicData},
        assign_replicas_to_dirs_request as places,
        broker_registration_request::Feature,
    },
    metadata::ConfigRecord,
};
use proptest::prelude::*;

use super::*;
use crate::metadata::{PartitionImage, SupportedVersions};

pub(super) const TIMEOUT: Duration = Duration::from_secs(9);
const BROKERS: i32 = 4;
/// The broker with the highest id.
pub(super) const LAST: i32 = 1 + BROKERS;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Broker {
    pub(super) epoch: i64,
    run: u64,
    up: bool,
    heard: Instant,
    wants_to_go: bool,
}

pub(super) struct Cluster {
    pub(super) fixture: Fixture,
    pub(super) brokers: BTreeMap<i32, Broker>,
}

pub(super) fn directory_of(id: i32) -> Uuid {
    Uuid::from_parts(7000, id as u64)
}

/// What a broker of this release supports.
pub(super) fn features() -> Vec<Feature> {
    let feature = |(name, versions): (Str, SupportedVersions)| Feature {
        name,
        min_supported_version: versions.min,
        max_supported_version: versions.max,
        ..Default::default()
    };
    broker_features().into_iter().map(feature).collect()
}

fn topic_of(factor: i16) -> CreatableTopic {
    CreatableTopic {
        replication_factor: factor,
        ..topic("t", 6)
    }
}

impl Cluster {
    pub(super) fn new(min_isr: &str) -> Self {
        let mut cluster = Self {
            fixture: Fixture::new(),
            brokers: BTreeMap::new(),
        };
        cluster.fixture.become_leader();
        cluster.configure(ResourceType::Broker, "", "min.insync.replicas", min_isr);
        for id in 2..2 + BROKERS {
            cluster.brokers.insert(id, Broker::default());
            cluster.start(id, true);
        }
        let (error, words) = cluster.fixture.create(topic_of(3));
        assert_eq!(error, 0, "{words:?}");
        cluster
    }

    /// As if somebody had configured it.
    fn configure(&mut self, of: ResourceType, resource: &str, key: &str, value: &str) {
        let config = ConfigRecord {
            resource_type: of as i8,
            resource_name: resource.into(),
            name: key.into(),
            value: Some(value.into()),
            ..Default::default()
        };
        let mut out = Vec::new();
        let controller = &mut self.fixture.controller;
        controller
            .append(vec![config.into()], None, &mut out)
            .unwrap();
        self.fixture.perform(out);
        self.fixture.commit_all();
    }

    /// A broker's process has ended, and the controller finds that out.
    fn is_gone(&mut self, broker_id: i32) {
        for is_gone in [false, true] {
            self.fixture.step(Input::BrokerLost { broker_id, is_gone });
        }
    }

    pub(super) fn now(&self) -> Instant {
        self.fixture.now.monotonic
    }

    /// Starts a broker again; `sound`: it has lost nothing.
    pub(super) fn start(&mut self, id: i32, sound: bool) {
        self.start_on(id, sound, directory_of(id));
    }

    /// As that, with this log directory.
    pub(super) fn start_on(&mut self, id: i32, sound: bool, directory: Uuid) {
        let now = self.now();
        let broker = self.brokers.get_mut(&id).unwrap();
        broker.run += 1;
        let request = BrokerRegistrationRequest {
            broker_id: id,
            incarnation_id: Uuid::from_parts(id as u64, broker.run),
            features: features(),
            previous_broker_epoch: if sound { broker.epoch } else { -1 },
            log_dirs: vec![directory],
            ..Default::default()
        };
        let answer = self.fixture.ask(Request::TakeIn(request.into()));
        let broker = self.brokers.get_mut(&id).unwrap();
        match answer {
            Ok(Response::Registered { broker_epoch }) => {
                *broker = Broker {
                    epoch: broker_epoch,
                    up: true,
                    heard: now,
                    wants_to_go: false,
                    ..*broker
                };
                if !sound && let Some(topic) = self.fixture.controller.image().topic("t") {
                    let mut partitions = topic.partitions.values();
                    let trusts = |one: &PartitionImage| one.eligible_leader_replicas.contains(&id);
                    assert!(
                        !partitions.any(trusts),
                        "{id} may have lost what was settled"
                    );
                }
                self.heartbeat(id);
            }
            Err(error) => assert_eq!(error.code, ErrorCode::DuplicateBrokerRegistration),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn heartbeat(&mut self, id: i32) -> Option<BrokerHeartbeatResponse> {
        let now = self.now();
        let broker = self.brokers.get_mut(&id).unwrap();
        if !broker.up {
            return None;
        }
        broker.heard = now;
        let request = BrokerHeartbeatRequest {
            broker_id: id,
            broker_epoch: broker.epoch,
            current_metadata_offset: self.fixture.log.len() as i64 - 1,
            want_shut_down: broker.wants_to_go,
            ..Default::default()
        };
        match self.fixture.ask(Request::Heartbeat(request)).unwrap() {
            Response::Heartbeat(response) => Some(response),
            other => panic!("{other:?}"),
        }
    }

    /// The leader of a partition takes a broker into the replicas in sync, or out of them.
    pub(super) fn alter(&mut self, index: i32, id: i32) -> Option<ErrorCode> {
        let topic = self.fixture.controller.image().topic("t").unwrap();
        let known = topic.partition(index).unwrap();
        if id == known.leader || !known.has_replica(id) {
            return None;
        }
        let mut isr = known.isr.to_vec();
        match known.is_in_sync(id) {
            true => isr.retain(|member| *member != id),
            false => isr.push(id),
        }
        self.propose(index, &isr)
    }

    /// The leader of a partition says who is to be in sync.
    fn propose(&mut self, index: i32, isr: &[i32]) -> Option<ErrorCode> {
        let topic = self.fixture.controller.image().topic("t").unwrap();
        let (topic_id, known) = (topic.id, topic.partition(index).unwrap().clone());
        let leader = self.brokers.get(&known.leader).copied();
        let leader = leader.filter(|leader| leader.up)?;
        let epoch = |id: &i32| self.brokers.get(id).map_or(-1, |one| one.epoch);
        let member = |broker_id: &i32| BrokerState {
            broker_id: *broker_id,
            broker_epoch: epoch(broker_id),
            ..Default::default()
        };
        let partition = PartitionData {
            partition_index: index,
            leader_epoch: known.leader_epoch,
            new_isr_with_epochs: isr.iter().map(member).collect(),
            partition_epoch: known.partition_epoch,
            ..Default::default()
        };
        let request = AlterPartitionRequest {
            broker_id: known.leader,
            broker_epoch: leader.epoch,
            topics: vec![TopicData {
                topic_id,
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        };
        let with_epochs = true;
        let request = Request::AlterPartition {
            request,
            with_epochs,
        };
        match self.fixture.ask(request).unwrap() {
            Response::AlterPartition(response) => {
                Some(response.topics[0].partitions[0].error_code.into())
            }
            other => panic!("{other:?}"),
        }
    }

    /// A broker says that its replica is lost, or that it can be used again.
    pub(super) fn place(&mut self, index: i32, id: i32, is_lost: bool) -> Option<ErrorCode> {
        self.place_with(index, id, is_lost, Vec::new())
    }

    /// As that, with these fields of our own.
    pub(super) fn place_with(
        &mut self,
        index: i32,
        id: i32,
        is_lost: bool,
        unknown_tagged_fields: Vec<RawTaggedField>,
    ) -> Option<ErrorCode> {
        let broker = self.brokers.get(&id).copied().filter(|broker| broker.up)?;
        let topic_id = self.fixture.controller.image().topic("t").unwrap().id;
        let topic = places::TopicData {
            topic_id,
            partitions: vec![places::PartitionData {
                partition_index: index,
                unknown_tagged_fields,
            }],
            ..Default::default()
        };
        let directory = places::DirectoryData {
            id: match is_lost {
                true => Uuid::LOST_DIR,
                false => directory_of(id),
            },
            topics: vec![topic],
            ..Default::default()
        };
        let request = AssignReplicasToDirsRequest {
            broker_id: id,
            broker_epoch: broker.epoch,
            directories: vec![directory],
            ..Default::default()
        };
        match self.fixture.ask(Request::AssignReplicas(request)) {
            Ok(Response::AssignReplicas(response)) => {
                let topic = &response.directories[0].topics[0];
                Some(topic.partitions[0].error_code.into())
            }
            Err(error) => Some(error.code),
            other => panic!("{other:?}"),
        }
    }

    /// Time goes by; those that are up are heard of, but for `silent`.
    pub(super) fn pass(&mut self, time: Duration, silent: i32) {
        let end = self.now().after(time);
        while self.now() < end {
            self.fixture.now.monotonic = self.now().after(Duration::from_secs(1));
            for id in 2..2 + BROKERS {
                if id != silent {
                    self.heartbeat(id);
                }
            }
            for _ in 0..BROKERS {
                self.fixture.step(Input::Timer);
                self.fixture.commit_all();
            }
        }
    }

    /// One after the other they die. Gives the last one.
    pub(super) fn die_in_turn(&mut self) -> i32 {
        (2..=LAST).for_each(|id| self.stop(id));
        LAST
    }

    /// A broker dies, and is not heard of for long.
    pub(super) fn stop(&mut self, id: i32) {
        self.brokers.get_mut(&id).unwrap().up = false;
        self.pass(TIMEOUT * 2, id);
    }

    pub(super) fn check(&self) {
        let image = self.fixture.controller.image();
        for (id, broker) in &self.brokers {
            let known = image.broker(*id).unwrap();
            let silence = self.now().since(broker.heard);
            assert!(known.fenced || silence <= TIMEOUT, "{id} is not fenced");
        }
        let topic = image.topic("t").unwrap();
        for (index, partition) in &topic.partitions {
            let active = |id: &&i32| image.broker(**id).unwrap().is_active();
            let PartitionImage {
                isr,
                eligible_leader_replicas: eligible,
                ..
            } = partition;
            match partition.leader() {
                Some(leader) => {
                    assert!(
                        active(&&leader),
                        "{index} is led by one that is away: {partition:?}"
                    );
                    assert!(partition.is_in_sync(leader), "{index}: {partition:?}");
                    assert!(!partition.is_lost(leader), "{index}: {partition:?}");
                }
                None => {
                    let mut sound = isr.iter().chain(eligible);
                    let could = sound.find(|id| active(id) && !partition.is_lost(**id));
                    assert_eq!(could, None, "{index} could be led: {partition:?}");
                }
            }
        }
    }
}

#[test]
fn after_power_failed_everywhere_the_last_to_come_back_does_not_lead_with_an_empty_disk() {
    let mut cluster = Cluster::new("1");
    for broker in cluster.brokers.values_mut() {
        broker.up = false;
    }
    // This one has heard of nobody.
    cluster.fixture.become_leader();
    let last = LAST;
    for id in 2..last {
        cluster.start(id, false);
    }
    // Nothing listened where it was.
    cluster.fixture.step(Input::BrokerLost {
        broker_id: last,
        is_gone: true,
    });
    cluster.fixture.now.monotonic = cluster.now().after(limits::BROKER_LOST_GRACE);
    cluster.start_on(last, false, Uuid::from_parts(8000, 1));
    cluster.check();
    let topic = cluster.fixture.controller.image().topic("t").unwrap();
    for partition in topic.partitions.values() {
        assert!(!partition.is_in_sync(last), "{partition:?}");
        assert!(partition.leader().is_some(), "{partition:?}");
    }
}

#[test]
fn with_an_empty_disk_nobody_leads_what_others_have_not_even_where_somebody_asks_for_any_leader() {
    let mut cluster = Cluster::new("1");
    let last = cluster.die_in_turn();
    let leaders = |cluster: &Cluster, others: [i32; 2]| -> Vec<i32> {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        let held = topic.partitions.values();
        let held = held.filter(|one| others.iter().all(|id| one.has_replica(*id)));
        held.map(|partition| partition.leader).collect()
    };
    // The last in sync, and one that was not for long.
    cluster.start_on(last, false, Uuid::from_parts(8000, 1));
    cluster.start_on(2, false, Uuid::from_parts(8000, 2));
    cluster.check();
    let before = leaders(&cluster, [2, last]);
    assert!(!before.is_empty() && before.iter().all(|leader| *leader == -1));
    cluster.start(3, false);
    let request = ElectLeadersRequest {
        election_type: 1,
        topic_partitions: None,
        ..Default::default()
    };
    cluster.fixture.ask(Request::ElectLeaders(request)).unwrap();
    let after = leaders(&cluster, [2, 3]);
    assert!(
        !after.is_empty() && after.iter().all(|leader| *leader == 3),
        "{after:?}"
    );
}

#[test]
fn a_directory_that_is_gone_after_a_clean_stop_leads_nobody() {
    let mut cluster = Cluster::new("1");
    let last = cluster.die_in_turn();
    cluster.start_on(last, true, Uuid::from_parts(8000, 1));
    cluster.check();
    let topic = cluster.fixture.controller.image().topic("t").unwrap();
    assert!(topic.partitions.values().all(|one| one.leader != last));
}

#[test]
fn whoever_lacks_records_leads_some_time_after_that_is_allowed() {
    let mut cluster = Cluster::new("1");
    let last = cluster.die_in_turn();
    cluster.start(2, false);
    let led = |cluster: &Cluster| {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        let held = topic.partitions.values().filter(|one| one.has_replica(2));
        held.map(|one| one.leader == 2).collect::<Vec<_>>()
    };
    cluster.pass(Duration::from_secs(600), last);
    assert!(led(&cluster).contains(&false));
    let key = "unclean.leader.election.enable";
    cluster.configure(ResourceType::Topic, "t", key, "true");
    cluster.pass(Duration::from_secs(301), last);
    assert!(!led(&cluster).contains(&false));
}

#[derive(Clone, Debug)]
enum Event {
    Dies(i32),
    IsLost(i32),
    Starts(i32, bool),
    WantsToGo(i32),
    Alters(i32, i32),
    Silence(i32, u64),
    Elects,
    Places(i32, i32, bool),
    SetsMinIsr(&'static str),
}

fn event() -> impl Strategy<Value = Event> {
    let id = || 2..2 + BROKERS;
    prop_oneof![
        2 => id().prop_map(Event::Dies),
        1 => id().prop_map(Event::IsLost),
        4 => (id(), prop::bool::weighted(0.7)).prop_map(|(id, sound)| Event::Starts(id, sound)),
        1 => id().prop_map(Event::WantsToGo),
        6 => (0..6, id()).prop_map(|(index, id)| Event::Alters(index, id)),
        4 => (0..8, 1..12_u64).prop_map(|(id, seconds)| Event::Silence(id, seconds)),
        1 => Just(Event::Elects),
        4 => (0..6, id(), any::<bool>()).prop_map(|(at, id, lost)| Event::Places(at, id, lost)),
        1 => prop_oneof![Just("1"), Just("2"), Just("3")].prop_map(Event::SetsMinIsr),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn every_partition_is_led_by_one_that_may_lead_it_if_there_is_one(
        events in proptest::collection::vec(event(), 1..60),
        min_isr in prop_oneof![Just("1"), Just("2"), Just("3")],
    ) {
        let mut cluster = Cluster::new(min_isr);
        for event in events {
            match event {
                Event::Dies(id) => cluster.brokers.get_mut(&id).unwrap().up = false,
                Event::IsLost(id) => cluster.is_gone(id),
                Event::Starts(id, sound) if !cluster.brokers[&id].up => cluster.start(id, sound),
                Event::Starts(..) => {}
                Event::WantsToGo(id) => {
                    cluster.brokers.get_mut(&id).unwrap().wants_to_go = true;
                    if cluster.heartbeat(id).is_some_and(|answer| answer.should_shut_down) {
                        cluster.brokers.get_mut(&id).unwrap().up = false;
                    }
                }
                Event::Alters(index, id) => {
                    let _ = cluster.alter(index, id);
                }
                Event::Silence(id, seconds) => cluster.pass(Duration::from_secs(seconds), id),
                Event::Places(index, id, is_lost) => {
                    let _ = cluster.place(index, id, is_lost);
                }
                Event::SetsMinIsr(value) => {
                    let change = [("min.insync.replicas", 0, Some(value))];
                    prop_assert_eq!(cluster.fixture.alter(4, "", &change).0, 0);
                }
                Event::Elects => {
                    let request = ElectLeadersRequest::default();
                    cluster.fixture.ask(Request::ElectLeaders(request)).unwrap();
                }
            }
            cluster.check();
        }
        prop_assert_eq!(&cluster.fixture.published, cluster.fixture.controller.image());
    }
}

#[test]
fn a_broker_whose_connection_closes_is_replaced_at_once_and_one_that_is_heard_of_again_is_not() {
    let mut cluster = Cluster::new("1");
    let led = |cluster: &Cluster, id: i32| {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        topic
            .partitions
            .values()
            .filter(|partition| partition.leader == id)
            .count()
    };
    for broker_id in [2, 3] {
        assert!(led(&cluster, broker_id) > 0);
        cluster.is_gone(broker_id);
    }
    cluster.heartbeat(3);
    let due = cluster.fixture.controller.next_timer().unwrap();
    assert_eq!(
        due,
        (
            cluster.now().after(limits::BROKER_LOST_GRACE),
            TimerReason::Session
        )
    );
    cluster.fixture.now.monotonic = due.0;
    cluster.fixture.step(Input::Timer);
    cluster.fixture.commit_all();
    assert_eq!(led(&cluster, 2), 0);
    assert!(led(&cluster, 3) > 0);
}

#[test]
fn a_broker_that_shuts_down_hands_its_partitions_over_before_it_goes() {
    let mut cluster = Cluster::new("1");
    cluster.brokers.get_mut(&2).unwrap().wants_to_go = true;
    let first = cluster.heartbeat(2).unwrap();
    assert!(!first.should_shut_down && !first.is_fenced);
    cluster.check();
    assert!(
        !cluster.heartbeat(2).unwrap().should_shut_down,
        "the others do not know it yet"
    );
    cluster.pass(Duration::from_secs(1), 2);
    let last = cluster.heartbeat(2).unwrap();
    assert!(last.should_shut_down && last.is_fenced);
}

#[test]
fn what_a_leader_says_of_replicas_that_have_started_anew_since_is_refused() {
    let mut cluster = Cluster::new("1");
    let topic = cluster.fixture.controller.image().topic("t").unwrap();
    let partition = topic.partition(0).unwrap().clone();
    let id = partition.isr[1];
    assert_eq!(cluster.alter(0, id), Some(ErrorCode::None));
    let before = cluster.brokers[&id];
    cluster.brokers.get_mut(&id).unwrap().up = false;
    cluster.fixture.now.monotonic = cluster.now().after(TIMEOUT * 2);
    cluster.start(id, true);
    cluster.brokers.get_mut(&id).unwrap().epoch = before.epoch;
    assert_eq!(cluster.alter(0, id), Some(ErrorCode::IneligibleReplica));
}

#[test]
fn a_leader_that_names_one_replica_twice_or_more_than_can_be_compared_is_refused() {
    let mut cluster = Cluster::new("1");
    let topic = cluster.fixture.controller.image().topic("t").unwrap();
    let isr = topic.partition(0).unwrap().isr.to_vec();
    let twice = [&isr[..], &isr[1..2]].concat();
    // To look for each among all others would take hours.
    let many: Vec<i32> = (0..1 << 19).collect();
    for named in [twice, many] {
        let refused = cluster.propose(0, &named);
        assert_eq!(refused, Some(ErrorCode::InvalidRequest));
    }
    assert_eq!(cluster.propose(0, &isr), Some(ErrorCode::None));
}

#[test]
fn preferred_replicas_lead_again_some_minutes_after_they_came_back() {
    let mut cluster = Cluster::new("1");
    cluster.pass(TIMEOUT + Duration::from_secs(1), 2);
    cluster.heartbeat(2);
    for index in 0..6 {
        cluster.alter(index, 2);
    }
    let not_preferred = |cluster: &Cluster| {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        let partitions = topic.partitions.values();
        let others = partitions.filter(|one| one.replicas.first() != Some(&one.leader));
        others.count()
    };
    assert!(not_preferred(&cluster) > 0);
    cluster.pass(Duration::from_secs(300), 0);
    assert_eq!(not_preferred(&cluster), 0);
}

#[test]
fn of_a_broker_that_was_forgotten_nobody_expects_settled_records_and_it_leads_nothing() {
    // Two in sync are too few: who went in good order could still lead.
    let mut cluster = Cluster::new("3");
    let request = Request::UnregisterBroker { broker_id: 2 };
    assert_eq!(cluster.fixture.ask(request.clone()), Ok(Response::Done));
    let image = cluster.fixture.controller.image();
    for partition in image.topic("t").unwrap().partitions.values() {
        assert!(
            partition.leader().is_some_and(|leader| leader != 2),
            "{partition:?}"
        );
        assert!(!partition.is_in_sync(2) && !partition.eligible_leader_replicas.contains(&2));
    }
    let again = cluster.fixture.ask(request).unwrap_err();
    assert_eq!(again.code, ErrorCode::BrokerIdNotRegistered);
}

#[test]
fn what_an_older_kafka_has_left_configured_does_not_keep_the_rest_from_being_altered() {
    let mut cluster = Cluster::new("1");
    let old = ("message.format.version", "2.8");
    cluster.configure(ResourceType::Topic, "t", old.0, old.1);
    cluster.configure(ResourceType::Broker, "1", "listeners", "PLAINTEXT://:1");
    for (kind, name, key) in [(2, "t", "retention.ms"), (4, "1", "log.retention.ms")] {
        let change = [(key, 0, Some("100000"))];
        let (error, words) = cluster.fixture.alter(kind, name, &change);
        assert_eq!(error, 0, "{words}");
    }
    let again = [(old.0, 0, Some("3.0"))];
    assert_ne!(cluster.fixture.alter(2, "t", &again).0, 0);
}
