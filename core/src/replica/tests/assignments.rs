//! Tests of a broker's directory assignments against a model of the controller. Requests and
//! responses get lost, and the broker's metadata lags.
//!
//! Invariants:
//! * `CompleteLeader`: a replica that lost its records with its disk is never elected;
//! * `IntactIsTrue`: a replica that is reported as intact has no permanent fault;
//! * `ResignsWhenReplaced`: a replica resigns only once the controller has it as lost;
//! * `LostHasNoLease`: no lease covers a replica while the controller may accept it as lost.

use alloc::{collections::VecDeque, vec, vec::Vec};

use ottla_wire::{
    Uuid,
    messages::{
        AssignReplicasToDirsResponse, assign_replicas_to_dirs_request::DirectoryData,
        assign_replicas_to_dirs_response as response,
    },
    metadata::{
        FeatureLevelRecord, MetadataRecord, PartitionChangeRecord, PartitionRecord, TopicRecord,
    },
};
use proptest::prelude::*;

use crate::{
    controller::LAST_IN_SYNC,
    limits::DISK_FAULT_EXPIRY,
    metadata::{MetadataDelta, MetadataImage, features},
    partition::TopicPartition,
    replica::{
        Fault,
        assignments::{
            Assignments, HostedReplica, Input, LocalReplica, Output, may_have_changed_disk,
        },
        recovery_election::RecoveryElection,
    },
    time::Instant,
};

const ME: i32 = 1;
const PEER: i32 = 2;
const TOPIC: Uuid = Uuid::from_parts(1, 1);

#[derive(Clone, Copy, Debug)]
enum Event {
    SetFault(Option<Fault>),
    /// The broker restarts with an empty disk.
    ReplaceDisk,
    PeerFails,
    /// Each usable follower fetches all records and joins the ISR.
    CatchUp,
    /// The broker applies the next metadata record.
    Propagate,
    Deliver,
    LoseRequest,
    LoseResponse,
    Timer,
}

fn event() -> impl Strategy<Value = Event> {
    let faults = &[Fault::Offline, Fault::DiskFull, Fault::Unreadable];
    prop_oneof![
        3 => proptest::option::weighted(0.6, proptest::sample::select(faults))
            .prop_map(Event::SetFault),
        1 => Just(Event::ReplaceDisk),
        2 => Just(Event::PeerFails),
        2 => Just(Event::CatchUp),
        4 => Just(Event::Propagate),
        5 => Just(Event::Deliver),
        1 => Just(Event::LoseRequest),
        1 => Just(Event::LoseResponse),
        2 => Just(Event::Timer),
    ]
}

/// One partition with replicas on this broker and a peer.
struct World {
    machine: Assignments,
    now: Instant,
    image: MetadataImage,
    /// The controller's view, and the earlier ones that the broker has not applied.
    controller: PartitionRecord,
    unapplied: VecDeque<PartitionRecord>,
    /// The last member of an empty ISR. It is elected when its directory is online.
    last_leader: i32,
    disk: Uuid,
    replica: HostedReplica,
    /// While the replica is absent: whether the storage knows that it was never created.
    absent: Option<bool>,
    request: Option<Vec<DirectoryData>>,
    elections: Vec<RecoveryElection>,
    is_suspended: bool,
    resignations: usize,
    reregistrations: usize,
}

fn name() -> TopicPartition {
    TopicPartition::new("t", 0)
}

impl World {
    /// This broker leads, and both replicas are in the ISR.
    fn new(metadata_version: i16) -> Self {
        let disk = Uuid::from_parts(7, 1);
        let mut world = Self {
            machine: Assignments::new(ME),
            now: Instant::default(),
            image: MetadataImage::default(),
            controller: PartitionRecord {
                topic_id: TOPIC,
                partition_id: 0,
                replicas: [ME, PEER].into(),
                isr: [ME, PEER].into(),
                directories: [disk, Uuid::from_parts(8, 1)].into(),
                leader: ME,
                ..Default::default()
            },
            unapplied: VecDeque::new(),
            last_leader: ME,
            disk,
            replica: HostedReplica {
                topic_id: TOPIC,
                fault: None,
                is_empty: false,
                had_records: false,
                is_new: false,
            },
            absent: None,
            request: None,
            elections: Vec::new(),
            is_suspended: false,
            resignations: 0,
            reregistrations: 0,
        };
        let version = FeatureLevelRecord {
            name: features::METADATA_VERSION.into(),
            feature_level: metadata_version,
            ..Default::default()
        };
        let topic = TopicRecord {
            name: "t".into(),
            topic_id: TOPIC,
            ..Default::default()
        };
        for record in [
            version.into(),
            topic.into(),
            world.controller.clone().into(),
        ] {
            world.replay(&record);
        }
        world
    }

    fn latest() -> Self {
        Self::new(features::METADATA_VERSION_LATEST)
    }

    fn apply(&mut self, event: Event) {
        match event {
            // An empty log without a leader is neither read nor written.
            Event::SetFault(Some(Fault::DiskFull | Fault::Unreadable))
                if self.replica.is_empty && self.controller.leader < 0 => {}
            Event::SetFault(fault) => {
                // A transient fault expires without a notification.
                let has_expired =
                    fault.is_none() && self.replica.fault.is_some_and(Fault::is_transient);
                self.replica.fault = fault;
                if !has_expired {
                    self.mark_dirty();
                }
            }
            Event::ReplaceDisk => self.replace_disk(),
            Event::PeerFails => self.commit(self.directory(), self.isr_without(PEER)),
            Event::CatchUp => self.catch_up(),
            Event::Propagate => {
                if let Some(record) = self.unapplied.pop_front() {
                    self.replay(&record.into());
                    self.mark_dirty();
                }
            }
            Event::Deliver | Event::LoseRequest | Event::LoseResponse => {
                let Some(request) = self.request.take() else {
                    return;
                };
                let response = (!matches!(event, Event::LoseRequest)).then(|| self.serve(&request));
                let response = response.filter(|_| matches!(event, Event::Deliver));
                self.step(response.map_or(Input::RequestFailed, Input::Response));
            }
            Event::Timer => {
                self.now = self.machine.next_timer().unwrap_or(self.now);
                self.step(Input::Timer);
            }
        }
    }

    /// Delivers all messages and fires the timer until nothing changes.
    fn converge(&mut self) {
        for _ in 0..self.unapplied.len() + 8 {
            for event in [Event::Deliver, Event::Propagate, Event::Timer] {
                self.apply(event);
            }
        }
    }

    fn mark_dirty(&mut self) {
        self.step(Input::Dirty([name()].into()));
    }

    fn step(&mut self, input: Input) {
        let mut out = Vec::new();
        self.machine.step(self.now, &self.image, input, &mut out);
        let mut is_suspended = false;
        for output in out {
            match output {
                Output::SuspendLease(_) => (is_suspended, self.is_suspended) = (true, true),
                Output::ResumeLease(_) => {
                    assert_eq!(self.controller.isr[..], [ME], "LostHasNoLease");
                    self.is_suspended = false;
                }
                Output::Inspect(_) => {
                    let local = LocalReplica {
                        hosted: self.absent.is_none().then_some(self.replica),
                        directory: self.absent.is_none().then_some(self.disk),
                        never_created: self.absent == Some(true),
                        is_moving: false,
                    };
                    self.step(Input::Inspected([(name(), local)].into()));
                }
                Output::Send(request) => {
                    let is_offline = self.replica.fault == Some(Fault::Offline);
                    assert!(!is_offline || !is_intact(&request), "IntactIsTrue");
                    let may_be_deposed = request.iter().any(|it| it.id == Uuid::LOST_DIR);
                    assert_eq!(is_suspended, may_be_deposed, "LostHasNoLease");
                    assert!(self.request.replace(request).is_none(), "two requests");
                }
                Output::Resign(_) => {
                    assert_eq!(self.directory(), Uuid::LOST_DIR, "ResignsWhenReplaced");
                    self.resignations += 1;
                }
                Output::StartElection(election) => self.elections.push(election),
                Output::Reregister => self.reregistrations += 1,
                Output::ConfirmDirectory(..) => {}
            }
        }
    }

    fn replace_disk(&mut self) {
        self.disk = Uuid::from_parts(9, self.controller.partition_epoch as u64);
        self.replica = HostedReplica {
            fault: None,
            is_empty: true,
            is_new: true,
            ..self.replica
        };
        (self.machine, self.request) = (Assignments::new(ME), None);
        self.commit(self.directory(), self.isr_without(ME));
        // A broker catches up with the metadata before it reports anything.
        self.unapplied.clear();
        self.replay(&self.controller.clone().into());
        self.mark_dirty();
    }

    fn catch_up(&mut self) {
        let is_usable = self.replica.fault.is_none() && self.directory() == self.disk;
        match self.controller.leader {
            ME => {}
            PEER if is_usable => self.replica.is_empty = false,
            _ => return,
        }
        self.commit(self.directory(), vec![ME, PEER]);
    }

    /// The controller's handling of a request.
    fn serve(&mut self, request: &[DirectoryData]) -> AssignReplicasToDirsResponse {
        if request.is_empty() {
            return AssignReplicasToDirsResponse::default();
        }
        let (directory, mut error_code) = (request[0].id, 0);
        if directory == self.directory() {
            // The controller writes no record for a repeated assignment.
        } else if directory != Uuid::LOST_DIR {
            self.commit(directory, self.controller.isr.to_vec());
        } else if is_intact(request) && self.controller.isr[..] == [ME] {
            error_code = LAST_IN_SYNC as i16;
        } else {
            self.commit(directory, self.isr_without(ME));
        }
        let partition = response::PartitionData {
            error_code,
            ..Default::default()
        };
        let topic = response::TopicData {
            topic_id: TOPIC,
            partitions: [partition].into(),
            ..Default::default()
        };
        let directory = response::DirectoryData {
            id: directory,
            topics: [topic].into(),
            ..Default::default()
        };
        AssignReplicasToDirsResponse {
            directories: [directory].into(),
            ..Default::default()
        }
    }

    /// The controller changes the partition, and elects a leader if it can.
    fn commit(&mut self, directory: Uuid, mut isr: Vec<i32>) {
        if isr.is_empty() && self.last_leader == ME && directory == self.disk {
            isr.push(ME);
        }
        let record = &mut self.controller;
        if !isr.contains(&record.leader) {
            record.leader = isr.first().copied().unwrap_or(-1);
        }
        if record.leader >= 0 {
            self.last_leader = record.leader;
        }
        let is_complete = record.leader != ME || !self.replica.is_empty;
        assert!(is_complete, "CompleteLeader");
        record.isr = isr.into_iter().collect();
        record.directories = [directory, record.directories[1]].into();
        record.partition_epoch += 1;
        self.unapplied.push_back(record.clone());
    }

    fn replay(&mut self, record: &MetadataRecord) {
        let delta = &mut MetadataDelta::default();
        self.image.replay(record, delta).unwrap();
    }

    /// This replica's directory in the controller's view.
    fn directory(&self) -> Uuid {
        self.controller.directories[0]
    }

    fn isr_without(&self, broker: i32) -> Vec<i32> {
        let isr = self.controller.isr.iter().copied();
        isr.filter(|id| *id != broker).collect()
    }
}

fn is_intact(request: &[DirectoryData]) -> bool {
    let mut partitions = request.iter().map(|it| &it.topics[0].partitions[0]);
    partitions.any(|it| !it.unknown_tagged_fields.is_empty())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn controller_learns_of_each_fault_and_never_elects_a_wiped_replica(
        events in proptest::collection::vec(event(), 1..80),
    ) {
        let mut world = World::latest();
        for event in events {
            world.apply(event);
        }
        world.converge();
        let is_lost = world.directory() == Uuid::LOST_DIR;
        match world.replica.fault {
            Some(Fault::Offline | Fault::Fenced) => prop_assert!(is_lost),
            Some(_) => prop_assert!(is_lost || world.isr_without(ME).is_empty()),
            None if world.replica.is_empty && world.controller.leader < 0 => {}
            None => prop_assert_eq!(world.directory(), world.disk),
        }
        prop_assert!(world.request.is_none(), "the broker keeps reporting");
    }
}

#[test]
fn leader_with_a_full_disk_resigns_and_is_reported_again_when_the_fault_expires() {
    let mut world = World::latest();
    world.apply(Event::SetFault(Some(Fault::DiskFull)));
    assert!(is_intact(world.request.as_ref().unwrap()));
    assert_eq!((world.resignations, world.is_suspended), (0, true));
    world.apply(Event::Deliver);
    assert_eq!((world.controller.leader, world.resignations), (PEER, 1));
    world.apply(Event::SetFault(None));
    let expiry = world.now.after(DISK_FAULT_EXPIRY);
    assert_eq!(world.machine.next_timer(), Some(expiry));
    world.converge();
    assert_eq!(world.directory(), world.disk);
    assert_eq!(world.machine.next_timer(), None);
}

#[test]
fn last_isr_member_with_a_full_disk_keeps_leading_although_its_metadata_is_stale() {
    let mut world = World::latest();
    world.apply(Event::PeerFails);
    world.apply(Event::SetFault(Some(Fault::DiskFull)));
    assert!(world.request.is_some() && world.is_suspended);
    world.apply(Event::Deliver);
    assert!(!world.is_suspended);
    world.converge();
    assert_eq!((world.controller.leader, world.resignations), (ME, 0));
}

#[test]
fn reports_end_after_a_backlog_of_stale_metadata() {
    use Event::*;
    let offline = || SetFault(Some(Fault::Offline));
    for backlog in [5, 50] {
        let mut world = World::latest();
        [PeerFails, offline(), SetFault(None), Deliver, Deliver]
            .into_iter()
            .chain((0..backlog).map(|_| CatchUp))
            .chain([
                offline(),
                Propagate,
                Deliver,
                SetFault(Some(Fault::DiskFull)),
                PeerFails,
            ])
            .for_each(|event| world.apply(event));
        world.converge();
        assert!(world.request.is_none() && world.unapplied.is_empty());
    }
}

#[test]
fn full_disk_that_fails_is_reported_again_as_not_intact() {
    let mut world = World::latest();
    world.apply(Event::SetFault(Some(Fault::DiskFull)));
    world.converge();
    world.apply(Event::SetFault(Some(Fault::Offline)));
    assert!(!is_intact(world.request.as_ref().unwrap()));
}

#[test]
fn empty_replica_leads_again_although_the_response_to_its_failure_was_lost() {
    let mut world = World::latest();
    world.apply(Event::PeerFails);
    world.replica.is_empty = true;
    world.apply(Event::SetFault(Some(Fault::Offline)));
    world.apply(Event::LoseResponse);
    (0..3).for_each(|_| world.apply(Event::Propagate));
    world.apply(Event::SetFault(None));
    world.apply(Event::Timer);
    assert_eq!(world.request.as_ref().unwrap()[0].id, world.disk);
}

#[test]
fn empty_lost_replica_is_offered_after_a_restart_only_on_its_own_disk() {
    for is_own_disk in [true, false] {
        let mut world = World::latest();
        let failure = PartitionChangeRecord {
            topic_id: TOPIC,
            partition_id: 0,
            leader: -1,
            directories: Some(vec![Uuid::LOST_DIR; 2]),
            ..Default::default()
        };
        world.replay(&failure.into());
        world.replica.is_empty = true;
        if !is_own_disk {
            world.disk = Uuid::from_parts(9, 9);
        }
        world.mark_dirty();
        let reported = world.request.map(|it| it[0].id);
        assert_eq!(reported, is_own_disk.then_some(world.disk));
    }
}

#[test]
fn replica_that_was_never_assigned_is_offered_after_a_restart_only_if_it_was_intact() {
    for was_intact in [true, false] {
        let mut world = World::latest();
        for directory in [Uuid::UNASSIGNED_DIR, Uuid::LOST_DIR] {
            let change = PartitionChangeRecord {
                topic_id: TOPIC,
                partition_id: 0,
                leader: -1,
                directories: Some(vec![directory; 2]),
                eligible_leader_replicas: Some(Vec::from_iter(was_intact.then_some(ME))),
                ..Default::default()
            };
            world.replay(&change.into());
        }
        (world.replica.is_empty, world.replica.is_new) = (true, true);
        world.mark_dirty();
        let reported = world.request.map(|it| it[0].id);
        assert_eq!(reported, was_intact.then_some(world.disk));
    }
}

#[test]
fn replica_that_is_created_after_it_was_reported_as_lost_is_offered() {
    // What the storage knows once the metadata shows the lost directory, whether the broker has
    // restarted by then, and the result.
    for (is_known, restarts, is_offered) in [
        (true, false, true),
        (false, false, true),
        (true, true, true),
        (false, true, false),
    ] {
        let mut world = World::latest();
        world.absent = Some(true);
        world.mark_dirty();
        assert!(is_intact(world.request.as_ref().unwrap()));
        world.apply(Event::Deliver);
        world.apply(Event::PeerFails);
        world.absent = Some(is_known);
        if restarts {
            world.machine = Assignments::new(ME);
            world.unapplied.clear();
            world.replay(&world.controller.clone().into());
        }
        (0..2).for_each(|_| world.apply(Event::Propagate));
        world.mark_dirty();
        assert!(world.request.is_none(), "{is_known} {restarts}");
        world.absent = None;
        (world.replica.is_empty, world.replica.is_new) = (true, true);
        world.mark_dirty();
        let reported = world.request.map(|it| it[0].id);
        assert_eq!(
            reported,
            is_offered.then_some(world.disk),
            "{is_known} {restarts}"
        );
    }
}

#[test]
fn replica_that_vanishes_after_its_creation_is_not_intact() {
    let mut world = World::latest();
    world.absent = Some(true);
    world.mark_dirty();
    world.apply(Event::LoseRequest);
    world.absent = None;
    world.apply(Event::Timer);
    world.commit(Uuid::LOST_DIR, vec![PEER]);
    world.apply(Event::Deliver);
    world.absent = Some(false);
    world.apply(Event::Propagate);
    let request = world.request.unwrap();
    assert!(request[0].id == Uuid::LOST_DIR && !is_intact(&request));
}

#[test]
fn failed_request_is_retried_with_a_growing_back_off() {
    let mut world = World::latest();
    world.apply(Event::SetFault(Some(Fault::Offline)));
    for millis in [20, 40, 80, 160, 200, 200] {
        world.apply(Event::LoseRequest);
        world.mark_dirty();
        assert!(world.request.is_none());
        let before = world.now;
        world.apply(Event::Timer);
        assert_eq!(world.now.since(before).as_millis(), millis);
    }
}

#[test]
fn failed_request_is_in_doubt_until_a_later_one_succeeds_even_if_nothing_is_left_to_report() {
    let mut world = World::latest();
    world.apply(Event::SetFault(Some(Fault::DiskFull)));
    world.apply(Event::SetFault(None));
    for _ in 0..2 {
        world.apply(Event::LoseRequest);
        world.apply(Event::Timer);
        assert!(world.machine.is_in_doubt());
        assert_eq!(world.request, Some(Vec::new()));
    }
    world.apply(Event::Deliver);
    assert!(!world.machine.is_in_doubt());
    assert_eq!((world.machine.next_timer(), world.request), (None, None));
}

#[test]
fn broker_registers_again_if_the_metadata_version_has_no_assignments() {
    let mut world = World::new(features::DIRECTORIES_METADATA_VERSION_MIN - 1);
    world.apply(Event::SetFault(Some(Fault::Offline)));
    assert_eq!((world.request.is_some(), world.reregistrations), (false, 1));
}

#[test]
fn election_is_requested_only_for_a_leaderless_partition_with_the_reported_directory() {
    let mut world = World::latest();
    world.apply(Event::PeerFails);
    world.apply(Event::SetFault(Some(Fault::Offline)));
    world.converge();
    world.apply(Event::SetFault(None));
    world.apply(Event::Deliver);
    let election = world.elections.pop().unwrap();
    let poll = |world: &World, now| {
        let topics = election.poll(now, &world.image)?;
        Some(Vec::from_iter(
            topics.into_iter().flat_map(|it| it.partitions),
        ))
    };
    assert_eq!(poll(&world, world.now), None);
    assert_eq!(poll(&world, election.next_timer()), Some(vec![]));
    // Apache Kafka's controller records the directory, but elects no leader.
    let mut leaderless = world.controller.clone();
    leaderless.leader = -1;
    world.replay(&leaderless.into());
    assert_eq!(poll(&world, world.now), Some(vec![0]));
    world.apply(Event::Propagate);
    assert_eq!(poll(&world, world.now), Some(vec![]));
    // The topic was deleted.
    world.image = MetadataImage::default();
    assert_eq!(poll(&world, world.now), Some(vec![]));
}

#[test]
fn empty_log_counts_as_replaced_disk_only_if_the_directory_may_have_changed() {
    let (here, elsewhere) = (Uuid::from_parts(7, 1), Uuid::from_parts(7, 2));
    let changed_disk = |before, stayed_on_disk, is_new| {
        may_have_changed_disk(before, Some(here), stayed_on_disk, is_new, false)
    };
    for is_new in [false, true] {
        assert!(!changed_disk(here, false, is_new));
        assert!(!changed_disk(Uuid::UNASSIGNED_DIR, false, is_new));
        assert!(changed_disk(elsewhere, false, is_new));
        assert!(!changed_disk(elsewhere, true, is_new), "a move that failed");
        assert!(
            changed_disk(Uuid::LOST_DIR, false, is_new),
            "lost before the restart"
        );
        assert!(
            !changed_disk(Uuid::LOST_DIR, true, is_new),
            "truncated after a failed sync"
        );
    }
    assert!(!changed_disk(Uuid::MIGRATING_DIR, false, false));
    assert!(changed_disk(Uuid::MIGRATING_DIR, false, true));
    // A moving replica keeps its records, but not those of a replaced disk.
    let moves = |before| may_have_changed_disk(before, Some(here), false, true, true);
    assert!(!moves(elsewhere) && !moves(Uuid::MIGRATING_DIR) && moves(Uuid::LOST_DIR));
}
