//! Brokers that crash, restart, become isolated and shut down cleanly, under one controller.
//!
//! Invariants after each step:
//! * A partition's leader is active and in the ISR.
//! * A partition that has an electable replica has a leader.
//! * A broker is fenced once its session has expired, and not while it sends heartbeats.
//! * A broker may shut down only after the others know that it leads nothing.

use alloc::collections::BTreeMap;

use ottla_wire::{
    RawTaggedField,
    messages::{
        AlterPartitionRequest, AssignReplicasToDirsRequest, BrokerHeartbeatRequest,
        BrokerHeartbeatResponse, BrokerRegistrationRequest, ElectLeadersRequest,
        alter_partition_request::{BrokerState, PartitionData, TopicData},
        assign_replicas_to_dirs_request as assign_request,
        broker_registration_request::{Feature, Listener},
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
    incarnation: u64,
    pub(super) up: bool,
    /// The end offset of all its logs. `None` if it cannot report them, like Apache Kafka.
    pub(super) log_end: Option<i64>,
    /// The leader epoch after epoch 0 in all its logs, with its start offset.
    pub(super) later_epoch: Option<(i32, i64)>,
    pub(super) port: u16,
    last_heartbeat: Instant,
    wants_shutdown: bool,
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
        let (error, message) = cluster.fixture.create(topic_of(3));
        assert_eq!(error, 0, "{message:?}");
        cluster
    }

    /// Appends a configuration record without validation.
    pub(super) fn configure(&mut self, of: ResourceType, resource: &str, key: &str, value: &str) {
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

    /// Reports to the controller that a broker's process has exited.
    fn report_exit(&mut self, broker_id: i32) {
        for is_gone in [false, true] {
            self.fixture.step(Input::BrokerLost { broker_id, is_gone });
        }
    }

    pub(super) fn now(&self) -> Instant {
        self.fixture.now.monotonic
    }

    /// Starts a broker. `clean` is whether its last shutdown was clean.
    pub(super) fn start(&mut self, id: i32, clean: bool) {
        self.start_on(id, clean, directory_of(id));
    }

    /// Like `start`, with this log directory.
    pub(super) fn start_on(&mut self, id: i32, clean: bool, directory: Uuid) {
        let (now, mut fields) = (self.now(), self.reports(id));
        fields.push(Succession::ListensAt("PLAINTEXT").field());
        let broker = self.brokers.get_mut(&id).unwrap();
        broker.incarnation += 1;
        let request = BrokerRegistrationRequest {
            broker_id: id,
            incarnation_id: Uuid::from_parts(id as u64, broker.incarnation),
            features: features(),
            previous_broker_epoch: if clean { broker.epoch } else { -1 },
            log_dirs: vec![directory],
            listeners: vec![Listener {
                name: "PLAINTEXT".into(),
                port: broker.port,
                ..Default::default()
            }],
            unknown_tagged_fields: fields,
            ..Default::default()
        };
        let result = self.fixture.call(Request::TakeIn(request.into()));
        let broker = self.brokers.get_mut(&id).unwrap();
        match result {
            Ok(Response::Registered { broker_epoch }) => {
                *broker = Broker {
                    epoch: broker_epoch,
                    up: true,
                    last_heartbeat: now,
                    wants_shutdown: false,
                    ..*broker
                };
                if !clean && let Some(topic) = self.fixture.controller.image().topic("t") {
                    let mut partitions = topic.partitions.values();
                    let is_in_elr =
                        |entry: &PartitionImage| entry.eligible_leader_replicas.contains(&id);
                    assert!(
                        !partitions.any(is_in_elr),
                        "{id} may have lost committed records"
                    );
                }
                self.heartbeat(id);
            }
            Err(error) => assert_eq!(error.code, ErrorCode::DuplicateBrokerRegistration),
            other => panic!("{other:?}"),
        }
    }

    fn reports(&self, id: i32) -> Vec<RawTaggedField> {
        let Some(end) = self.brokers[&id].log_end else {
            return Vec::new();
        };
        let topic = self.fixture.controller.image().topic("t").unwrap();
        let mut epochs = vec![(0, 0)];
        epochs.extend(self.brokers[&id].later_epoch);
        let log = LogSummary {
            start: 0,
            high_watermark: 0,
            end,
            epochs,
            is_intact: true,
            has_led: false,
        };
        let leaderless = topic.partitions.iter().filter(|(_, it)| it.leader < 0);
        let reports = leaderless.map(|(index, it)| {
            (
                (topic.id, *index),
                LogReport {
                    leader_epoch: it.leader_epoch,
                    log: Some(log.clone()),
                },
            )
        });
        vec![log_reports_field(&reports.collect())]
    }

    pub(super) fn heartbeat(&mut self, id: i32) -> Option<BrokerHeartbeatResponse> {
        let (now, unknown_tagged_fields) = (self.now(), self.reports(id));
        let broker = self.brokers.get_mut(&id).unwrap();
        if !broker.up {
            return None;
        }
        broker.last_heartbeat = now;
        let request = BrokerHeartbeatRequest {
            broker_id: id,
            broker_epoch: broker.epoch,
            current_metadata_offset: self.fixture.log.len() as i64 - 1,
            want_shut_down: broker.wants_shutdown,
            unknown_tagged_fields,
            ..Default::default()
        };
        match self.fixture.call(Request::Heartbeat(request)).unwrap() {
            Response::Heartbeat(response) => Some(response),
            other => panic!("{other:?}"),
        }
    }

    /// The partition's leader adds a broker to the ISR, or removes it if it is a member.
    pub(super) fn alter(&mut self, index: i32, id: i32) -> Option<ErrorCode> {
        let topic = self.fixture.controller.image().topic("t").unwrap();
        let current = topic.partition(index).unwrap();
        if id == current.leader || !current.has_replica(id) {
            return None;
        }
        let mut isr = current.isr.to_vec();
        match current.is_in_sync(id) {
            true => isr.retain(|member| *member != id),
            false => isr.push(id),
        }
        self.propose(index, &isr)
    }

    /// The partition's leader proposes this ISR.
    fn propose(&mut self, index: i32, isr: &[i32]) -> Option<ErrorCode> {
        let topic = self.fixture.controller.image().topic("t").unwrap();
        let (topic_id, current) = (topic.id, topic.partition(index).unwrap().clone());
        let leader = self.brokers.get(&current.leader).copied();
        let leader = leader.filter(|leader| leader.up)?;
        let epoch = |id: &i32| self.brokers.get(id).map_or(-1, |entry| entry.epoch);
        let member = |broker_id: &i32| BrokerState {
            broker_id: *broker_id,
            broker_epoch: epoch(broker_id),
            ..Default::default()
        };
        let partition = PartitionData {
            partition_index: index,
            leader_epoch: current.leader_epoch,
            new_isr_with_epochs: isr.iter().map(member).collect(),
            partition_epoch: current.partition_epoch,
            ..Default::default()
        };
        let request = AlterPartitionRequest {
            broker_id: current.leader,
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
        match self.fixture.call(request).unwrap() {
            Response::AlterPartition(response) => {
                Some(response.topics[0].partitions[0].error_code.into())
            }
            other => panic!("{other:?}"),
        }
    }

    /// A broker reports its replica as lost, or as usable again.
    pub(super) fn assign_directory(
        &mut self,
        index: i32,
        id: i32,
        is_lost: bool,
    ) -> Option<ErrorCode> {
        self.assign_directory_with(index, id, is_lost, Vec::new())
    }

    /// Like `assign_directory`, with Ottla's tagged fields.
    pub(super) fn assign_directory_with(
        &mut self,
        index: i32,
        id: i32,
        is_lost: bool,
        unknown_tagged_fields: Vec<RawTaggedField>,
    ) -> Option<ErrorCode> {
        let broker = self.brokers.get(&id).copied().filter(|broker| broker.up)?;
        let topic_id = self.fixture.controller.image().topic("t").unwrap().id;
        let topic = assign_request::TopicData {
            topic_id,
            partitions: vec![assign_request::PartitionData {
                partition_index: index,
                unknown_tagged_fields,
            }],
            ..Default::default()
        };
        let directory = assign_request::DirectoryData {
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
        match self.fixture.call(Request::AssignReplicas(request)) {
            Ok(Response::AssignReplicas(response)) => {
                let topic = &response.directories[0].topics[0];
                Some(topic.partitions[0].error_code.into())
            }
            Err(error) => Some(error.code),
            other => panic!("{other:?}"),
        }
    }

    /// Advances the clock. All running brokers except `silent` send heartbeats.
    pub(super) fn advance(&mut self, time: Duration, silent: i32) {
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

    /// Stops all brokers one after another, and returns the last.
    pub(super) fn stop_all_in_order(&mut self) -> i32 {
        (2..=LAST).for_each(|id| self.stop(id));
        LAST
    }

    /// Crashes a broker and lets its session expire.
    pub(super) fn stop(&mut self, id: i32) {
        self.brokers.get_mut(&id).unwrap().up = false;
        self.advance(TIMEOUT * 2, id);
    }

    pub(super) fn check(&self) {
        let image = self.fixture.controller.image();
        for (id, broker) in &self.brokers {
            let current = image.broker(*id).unwrap();
            let silence = self.now().since(broker.last_heartbeat);
            assert!(current.fenced || silence <= TIMEOUT, "{id} is not fenced");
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
                        "{index} has an inactive leader: {partition:?}"
                    );
                    assert!(partition.is_in_sync(leader), "{index}: {partition:?}");
                    assert!(!partition.is_lost(leader), "{index}: {partition:?}");
                }
                None => {
                    let mut clean = isr.iter().chain(eligible);
                    let electable = clean.find(|id| active(id) && !partition.is_lost(**id));
                    assert_eq!(
                        electable, None,
                        "{index} has an electable replica: {partition:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn after_a_full_power_loss_the_last_broker_to_return_does_not_lead_with_an_empty_disk() {
    let mut cluster = Cluster::new("1");
    for broker in cluster.brokers.values_mut() {
        broker.up = false;
    }
    // The new controller has received no heartbeats.
    cluster.fixture.become_leader();
    let last = LAST;
    for id in 2..last {
        cluster.start(id, false);
    }
    // The broker's address refuses connections.
    cluster.fixture.step(Input::BrokerLost {
        broker_id: last,
        is_gone: true,
    });
    cluster.fixture.now.monotonic = cluster.now().after(limits::BROKER_RECONNECT_GRACE);
    cluster.start_on(last, false, Uuid::from_parts(8000, 1));
    cluster.check();
    let topic = cluster.fixture.controller.image().topic("t").unwrap();
    for partition in topic.partitions.values() {
        assert!(!partition.is_in_sync(last), "{partition:?}");
        assert!(partition.leader().is_some(), "{partition:?}");
    }
}

#[test]
fn unclean_election_prefers_a_replica_with_data_to_an_empty_disk() {
    let mut cluster = Cluster::new("1");
    let last = cluster.stop_all_in_order();
    let leaders = |cluster: &Cluster, others: [i32; 2]| -> Vec<i32> {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        let held = topic.partitions.values();
        let held = held.filter(|entry| others.iter().all(|id| entry.has_replica(*id)));
        held.map(|partition| partition.leader).collect()
    };
    // Restart the last ISR member and a broker that left the ISR early.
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
    cluster
        .fixture
        .call(Request::ElectLeaders(request))
        .unwrap();
    let after = leaders(&cluster, [2, 3]);
    assert!(
        !after.is_empty() && after.iter().all(|leader| *leader == 3),
        "{after:?}"
    );
}

#[test]
fn replica_in_a_missing_directory_is_not_elected_after_a_clean_shutdown() {
    let mut cluster = Cluster::new("1");
    let last = cluster.stop_all_in_order();
    cluster.start_on(last, true, Uuid::from_parts(8000, 1));
    cluster.check();
    let topic = cluster.fixture.controller.image().topic("t").unwrap();
    assert!(topic.partitions.values().all(|entry| entry.leader != last));
}

#[test]
fn periodic_unclean_election_runs_once_enabled() {
    let mut cluster = Cluster::new("1");
    let last = cluster.stop_all_in_order();
    cluster.start(2, false);
    let led = |cluster: &Cluster| {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        let held = topic
            .partitions
            .values()
            .filter(|entry| entry.has_replica(2));
        held.map(|entry| entry.leader == 2).collect::<Vec<_>>()
    };
    cluster.advance(Duration::from_secs(600), last);
    assert!(led(&cluster).contains(&false));
    let key = "unclean.leader.election.enable";
    cluster.configure(ResourceType::Topic, "t", key, "true");
    cluster.advance(Duration::from_secs(301), last);
    assert!(!led(&cluster).contains(&false));
}

#[derive(Clone, Debug)]
enum Event {
    Crashes(i32),
    IsLost(i32),
    Starts(i32, bool),
    RequestsShutdown(i32),
    Alters(i32, i32),
    MissesHeartbeats(i32, u64),
    Elects,
    AssignsDirectory(i32, i32, bool),
    SetsMinIsr(&'static str),
}

fn event() -> impl Strategy<Value = Event> {
    let id = || 2..2 + BROKERS;
    prop_oneof![
        2 => id().prop_map(Event::Crashes),
        1 => id().prop_map(Event::IsLost),
        4 => (id(), prop::bool::weighted(0.7)).prop_map(|(id, clean)| Event::Starts(id, clean)),
        1 => id().prop_map(Event::RequestsShutdown),
        6 => (0..6, id()).prop_map(|(index, id)| Event::Alters(index, id)),
        4 => (0..8, 1..12_u64).prop_map(|(id, seconds)| Event::MissesHeartbeats(id, seconds)),
        1 => Just(Event::Elects),
        4 => (0..6, id(), any::<bool>()).prop_map(|(at, id, lost)| Event::AssignsDirectory(at, id, lost)),
        1 => prop_oneof![Just("1"), Just("2"), Just("3")].prop_map(Event::SetsMinIsr),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn every_partition_with_an_electable_replica_has_a_valid_leader(
        events in proptest::collection::vec(event(), 1..60),
        min_isr in prop_oneof![Just("1"), Just("2"), Just("3")],
    ) {
        let mut cluster = Cluster::new(min_isr);
        for event in events {
            match event {
                Event::Crashes(id) => cluster.brokers.get_mut(&id).unwrap().up = false,
                Event::IsLost(id) => cluster.report_exit(id),
                Event::Starts(id, clean) if !cluster.brokers[&id].up => cluster.start(id, clean),
                Event::Starts(..) => {}
                Event::RequestsShutdown(id) => {
                    cluster.brokers.get_mut(&id).unwrap().wants_shutdown = true;
                    if cluster.heartbeat(id).is_some_and(|result| result.should_shut_down) {
                        cluster.brokers.get_mut(&id).unwrap().up = false;
                    }
                }
                Event::Alters(index, id) => {
                    let _ = cluster.alter(index, id);
                }
                Event::MissesHeartbeats(id, seconds) => cluster.advance(Duration::from_secs(seconds), id),
                Event::AssignsDirectory(index, id, is_lost) => {
                    let _ = cluster.assign_directory(index, id, is_lost);
                }
                Event::SetsMinIsr(value) => {
                    let change = [("min.insync.replicas", 0, Some(value))];
                    prop_assert_eq!(cluster.fixture.alter(4, "", &change).0, 0);
                }
                Event::Elects => {
                    let request = ElectLeadersRequest::default();
                    cluster.fixture.call(Request::ElectLeaders(request)).unwrap();
                }
            }
            cluster.check();
        }
        prop_assert_eq!(&cluster.fixture.published, cluster.fixture.controller.image());
    }
}

#[test]
fn exited_broker_is_fenced_after_the_grace_period_unless_it_heartbeats() {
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
        cluster.report_exit(broker_id);
    }
    cluster.heartbeat(3);
    let due = cluster.fixture.controller.next_timer().unwrap();
    assert_eq!(
        due,
        (
            cluster.now().after(limits::BROKER_RECONNECT_GRACE),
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
fn controlled_shutdown_moves_leadership_before_the_broker_stops() {
    let mut cluster = Cluster::new("1");
    cluster.brokers.get_mut(&2).unwrap().wants_shutdown = true;
    let first = cluster.heartbeat(2).unwrap();
    assert!(!first.should_shut_down && !first.is_fenced);
    cluster.check();
    assert!(
        !cluster.heartbeat(2).unwrap().should_shut_down,
        "the other brokers have not seen the new leaders yet"
    );
    cluster.advance(Duration::from_secs(1), 2);
    let last = cluster.heartbeat(2).unwrap();
    assert!(last.should_shut_down && last.is_fenced);
}

#[test]
fn alter_partition_with_a_restarted_replica_is_rejected() {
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
fn alter_partition_with_duplicate_or_very_many_replicas_is_rejected() {
    let mut cluster = Cluster::new("1");
    let topic = cluster.fixture.controller.image().topic("t").unwrap();
    let isr = topic.partition(0).unwrap().isr.to_vec();
    let twice = [&isr[..], &isr[1..2]].concat();
    // A pairwise comparison would take hours.
    let many: Vec<i32> = (0..1 << 19).collect();
    for named in [twice, many] {
        let result = cluster.propose(0, &named);
        assert_eq!(result, Some(ErrorCode::InvalidRequest));
    }
    assert_eq!(cluster.propose(0, &isr), Some(ErrorCode::None));
}

#[test]
fn preferred_leaders_are_restored_by_the_periodic_election() {
    let mut cluster = Cluster::new("1");
    cluster.advance(TIMEOUT + Duration::from_secs(1), 2);
    cluster.heartbeat(2);
    for index in 0..6 {
        cluster.alter(index, 2);
    }
    let not_preferred = |cluster: &Cluster| {
        let topic = cluster.fixture.controller.image().topic("t").unwrap();
        let partitions = topic.partitions.values();
        let others = partitions.filter(|entry| entry.replicas.first() != Some(&entry.leader));
        others.count()
    };
    assert!(not_preferred(&cluster) > 0);
    cluster.advance(Duration::from_secs(300), 0);
    assert_eq!(not_preferred(&cluster), 0);
}

#[test]
fn unregistered_broker_leaves_the_isr_and_elr_and_leads_nothing() {
    // An ISR of two is below the minimum, so a broker that shut down cleanly would join the ELR.
    let mut cluster = Cluster::new("3");
    let request = Request::UnregisterBroker { broker_id: 2 };
    assert_eq!(cluster.fixture.call(request.clone()), Ok(Response::Done));
    let image = cluster.fixture.controller.image();
    for partition in image.topic("t").unwrap().partitions.values() {
        assert!(
            partition.leader().is_some_and(|leader| leader != 2),
            "{partition:?}"
        );
        assert!(!partition.is_in_sync(2) && !partition.eligible_leader_replicas.contains(&2));
    }
    let again = cluster.fixture.call(request).unwrap_err();
    assert_eq!(again.code, ErrorCode::BrokerIdNotRegistered);
}

#[test]
fn keys_stored_by_an_older_kafka_do_not_block_other_changes() {
    let mut cluster = Cluster::new("1");
    let old = ("message.format.version", "2.8");
    cluster.configure(ResourceType::Topic, "t", old.0, old.1);
    cluster.configure(
        ResourceType::Broker,
        "1",
        "advertised.listeners",
        "PLAINTEXT://:1",
    );
    for (kind, name, key) in [(2, "t", "retention.ms"), (4, "1", "log.retention.ms")] {
        let change = [(key, 0, Some("100000"))];
        let (error, message) = cluster.fixture.alter(kind, name, &change);
        assert_eq!(error, 0, "{message}");
    }
    let again = [(old.0, 0, Some("3.0"))];
    assert_ne!(cluster.fixture.alter(2, "t", &again).0, 0);
}
