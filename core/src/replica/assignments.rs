//! Decides which log directory a broker reports for each replica, and which replicas it reports as
//! offline (AssignReplicasToDirs, KIP-858; Kafka's `AssignmentsManager`).
//!
//! A leader whose disk is failed, full or unreadable would stay leader for as long as its broker
//! sends heartbeats. A follower in that state would block acks=all writes. The broker therefore
//! assigns such a replica to the lost directory, and the controller elects another leader. When the
//! replica is usable again, the broker reports its real directory.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::mem;

use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        AssignReplicasToDirsResponse,
        assign_replicas_to_dirs_request::{DirectoryData, PartitionData, TopicData},
        assign_replicas_to_dirs_response::PartitionData as PartitionResponse,
    },
};

use super::{Fault, recovery_election::RecoveryElection};
use crate::{
    controller::{LAST_IN_SYNC, intact_replica_field, uncreated_replica_field},
    limits::{DISK_FAULT_EXPIRY, REPLICA_RETRY_MIN},
    metadata::{MetadataImage, PartitionImage},
    partition::TopicPartition,
    time::{Duration, Instant},
};

/// The maximum back-off before a failed request is retried.
const RETRY_MAX: Duration = Duration::from_millis(200);

/// An event for [`Assignments::step`].
#[derive(Debug)]
pub enum Input {
    /// The directory, the fault or the metadata of these replicas may have changed.
    Dirty(BTreeSet<TopicPartition>),
    /// The result of [`Output::Inspect`].
    Inspected(BTreeMap<TopicPartition, LocalReplica>),
    /// The controller responded to [`Output::Send`].
    Response(AssignReplicasToDirsResponse),
    /// [`Output::Send`] got no response.
    RequestFailed,
    /// The deadline from [`Assignments::next_timer`] has passed.
    Timer,
}

/// An action for the driver to execute.
#[derive(Debug)]
pub enum Output {
    /// Look these replicas up in the storage, and report [`Input::Inspected`] with the same image.
    Inspect(BTreeSet<TopicPartition>),
    /// The controller has the replica in this directory. A move to it may proceed.
    ConfirmDirectory(TopicPartition, Uuid),
    /// Send an AssignReplicasToDirs request with these directories.
    Send(Vec<DirectoryData>),
    /// Register the broker again, so that the controller moves all its leaderships.
    Reregister,
    /// Poll this election until it has a result.
    StartElection(RecoveryElection),
    /// Step this replica with [`Resign`](super::Input::Resign).
    Resign(TopicPartition),
    /// The controller may now depose this replica, also from an epoch that the broker does not know
    /// yet. The lease does not cover it until [no request is in doubt](Assignments::is_in_doubt),
    /// and the metadata is then current.
    SuspendLease(TopicPartition),
    /// The controller keeps this replica as the last ISR member, so it has all committed records.
    /// The lease covers it again at once, because a full disk may keep the metadata behind.
    ResumeLease(TopicPartition),
}

/// What the storage has under a partition's name.
#[derive(Clone, Copy, Debug)]
pub struct LocalReplica {
    /// The replica, if the storage hosts one.
    pub hosted: Option<HostedReplica>,
    /// Its log directory. Once a move is ready to be reported, this is the target directory.
    pub directory: Option<Uuid>,
    /// The replica is absent and cannot be on a missing disk: the disk was full or failed before
    /// the replica could be created.
    pub never_created: bool,
    /// The replica is being moved, and its directory in the metadata is the source or the target.
    pub is_moving: bool,
}

/// A snapshot of a hosted [`Replica`](super::Replica).
#[derive(Clone, Copy, Debug)]
pub struct HostedReplica {
    /// The topic id of the partition directory. It may be that of an earlier topic of this name.
    pub topic_id: Uuid,
    /// Why the replica cannot lead or follow, if so.
    pub fault: Option<Fault>,
    /// The log end offset is 0.
    pub is_empty: bool,
    /// See [`Replica::had_records`](super::Replica::had_records).
    pub had_records: bool,
    /// This process created the partition directory.
    pub is_new: bool,
}

/// The directory assignments of one broker. At most one request is in flight.
///
/// | state | input | outputs | next state |
/// | --- | --- | --- | --- |
/// | Idle | `Dirty`; `Timer`, while a replica has a transient fault | `Inspect` | Inspecting |
/// | Inspecting | `Inspected`, and an assignment differs from the controller's | `SuspendLease` for lost replicas; `Send` | Sending |
/// | Inspecting | the same, but the metadata version has no assignments | `Reregister`, if a replica blocks others | Idle |
/// | Inspecting | `Inspected`, no assignment differs, but a request is in doubt | `Send`, with no directories | Sending |
/// | Inspecting | `Inspected`, otherwise | | Idle |
/// | Sending | `Response` | `StartElection` for usable replicas without a leader; `Resign` for lost ones; `ResumeLease` for last ISR members | Idle |
/// | Sending | `Response` with an error; `RequestFailed` | | BackingOff |
/// | BackingOff | `Timer` | `Inspect` | Inspecting |
/// | not Idle | `Dirty` | | the same; the next `Inspect` includes those replicas |
///
/// A replica is reported in its real directory, unless the partition has other replicas and one of
/// these rows applies:
///
/// | replica | reported as |
/// | --- | --- |
/// | never created | lost, but intact |
/// | absent, [`Fault::Offline`] or [`Fault::Fenced`] | lost |
/// | [`Fault::DiskFull`] or [`Fault::Unreadable`], and the ISR has another member | lost, but intact |
/// | empty, possibly on a replaced disk, and the partition has no leader | lost |
///
/// The last row is the safety rule: the controller would elect the former last ISR member, and the
/// followers would truncate all their records.
#[derive(Debug)]
pub struct Assignments {
    me: i32,
    state: State,
    /// The last assignment that the controller accepted for each replica. If the first one had no
    /// response, or is of an earlier process, its partition epoch is `i32::MIN`.
    reported: BTreeMap<PartitionKey, Assignment>,
    /// The replicas that wait for the next inspection.
    dirty: BTreeSet<TopicPartition>,
    /// Replicas with a transient fault. They are polled, because a disk can recover without any I/O
    /// that would reveal it.
    transient: BTreeSet<TopicPartition>,
    backoff: Duration,
    is_in_doubt: bool,
}

/// The topic id and the partition index.
type PartitionKey = (Uuid, i32);

#[derive(Debug)]
enum State {
    Idle {
        poll_at: Option<Instant>,
    },
    Inspecting,
    Sending {
        inspected: BTreeSet<TopicPartition>,
        changes: Vec<AssignmentChange>,
    },
    BackingOff {
        until: Instant,
    },
}

/// A replica's directory as this broker reports it.
#[derive(Clone, Copy, Debug)]
struct Assignment {
    directory: Uuid,
    /// The partition epoch at the time of the report. Until this broker sees a newer one, the
    /// report is the controller's current view. That can last long if the metadata log cannot be
    /// written either.
    partition_epoch: i32,
    /// The replica has had no other disk, so an empty log does not mean lost records.
    stayed_on_disk: bool,
    /// The replica has all its records although it cannot lead now. It may become an eligible
    /// leader replica, and the last ISR member stays in the ISR.
    is_intact: bool,
    /// The replica did not exist yet. The lost directory in the metadata does not show that.
    never_created: bool,
}

/// An assignment that the controller does not have yet.
#[derive(Debug)]
struct AssignmentChange {
    name: TopicPartition,
    key: PartitionKey,
    assignment: Assignment,
    /// Other replicas depend on this one, which cannot serve them.
    blocks_others: bool,
    has_leader: bool,
}

impl Assignments {
    /// The machine of broker `me`, which has reported nothing yet.
    #[must_use]
    pub fn new(me: i32) -> Self {
        Self {
            me,
            state: State::Idle { poll_at: None },
            reported: BTreeMap::new(),
            dirty: BTreeSet::new(),
            transient: BTreeSet::new(),
            backoff: REPLICA_RETRY_MIN,
            is_in_doubt: false,
        }
    }

    /// Handles one input and pushes the resulting actions to `out`. `image` is the broker's current
    /// metadata.
    pub fn step(
        &mut self,
        now: Instant,
        image: &MetadataImage,
        input: Input,
        out: &mut Vec<Output>,
    ) {
        match input {
            Input::Dirty(mut names) => self.dirty.append(&mut names),
            Input::Inspected(replicas) => self.on_inspected(now, image, replicas, out),
            Input::Response(response) if response.error_code == ErrorCode::None as i16 => {
                self.on_accepted(now, image, &response, out);
            }
            Input::Response(_) | Input::RequestFailed => self.on_request_failed(now),
            Input::Timer => {
                if self.next_timer().is_some_and(|due| due <= now) {
                    self.inspect(out);
                }
            }
        }
        if matches!(self.state, State::Idle { .. }) && !self.dirty.is_empty() {
            self.inspect(out);
        }
        if cfg!(debug_assertions) {
            self.assert_invariants();
        }
    }

    /// The deadline for the next [`Input::Timer`].
    #[must_use]
    pub fn next_timer(&self) -> Option<Instant> {
        match self.state {
            State::Idle { poll_at } => poll_at,
            State::BackingOff { until } => Some(until),
            State::Inspecting | State::Sending { .. } => None,
        }
    }

    /// Whether a failed request may still take effect. A later one that succeeds
    /// [excludes that](crate::controller::ReportOrder).
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    fn inspect(&mut self, out: &mut Vec<Output>) {
        let mut names = mem::take(&mut self.dirty);
        names.append(&mut self.transient);
        self.state = State::Inspecting;
        out.push(Output::Inspect(names));
    }

    fn idle(&self, now: Instant) -> State {
        let poll_at = (!self.transient.is_empty()).then(|| now.after(DISK_FAULT_EXPIRY));
        State::Idle { poll_at }
    }

    fn on_inspected(
        &mut self,
        now: Instant,
        image: &MetadataImage,
        replicas: BTreeMap<TopicPartition, LocalReplica>,
        out: &mut Vec<Output>,
    ) {
        if !matches!(self.state, State::Inspecting) {
            return;
        }
        let mut changes = Vec::new();
        for (name, local) in &replicas {
            let fault = local.hosted.and_then(|replica| replica.fault);
            if fault.is_some_and(Fault::is_transient) {
                self.transient.insert(name.clone());
            }
            self.track_creation(image, name, local);
            changes.extend(self.changed_assignment(image, name, local, out));
        }
        if !image.supports_directory_assignment() {
            // This metadata version cannot mark a single replica as offline.
            if changes.iter().any(|change| change.blocks_others) {
                out.push(Output::Reregister);
            }
            changes.clear();
            self.is_in_doubt = false;
        }
        self.state = if changes.is_empty() && !self.is_in_doubt {
            self.idle(now)
        } else {
            let lost = (changes.iter()).filter(|it| it.assignment.directory == Uuid::LOST_DIR);
            out.extend(lost.map(|it| Output::SuspendLease(it.name.clone())));
            out.push(Output::Send(request_directories(&changes)));
            let inspected = replicas.into_keys().collect();
            State::Sending { inspected, changes }
        };
    }

    /// Remembers a replica that does not exist yet, whether this process reports it as lost or an
    /// earlier one did. Its empty log will be no sign of another disk.
    fn track_creation(
        &mut self,
        image: &MetadataImage,
        name: &TopicPartition,
        local: &LocalReplica,
    ) {
        let Some(topic_id) = image.topic_id(&name.topic) else {
            return;
        };
        let key = (topic_id, name.partition);
        if local.never_created {
            self.reported.entry(key).or_insert(Assignment {
                directory: Uuid::LOST_DIR,
                partition_epoch: i32::MIN,
                stayed_on_disk: true,
                is_intact: true,
                never_created: true,
            });
        } else if let Some(reported) = self.reported.get_mut(&key) {
            reported.never_created &= local.hosted.is_none();
        }
    }

    /// The assignment of a replica, if it differs from the controller's view.
    fn changed_assignment(
        &self,
        image: &MetadataImage,
        name: &TopicPartition,
        local: &LocalReplica,
        out: &mut Vec<Output>,
    ) -> Option<AssignmentChange> {
        let topic = image.topic(&name.topic)?;
        let partition = topic.partition(name.partition)?;
        let partition_epoch = partition.partition_epoch;
        let key = (topic.id, name.partition);
        let before = partition.directory(self.me)?;
        let reported = self.reported.get(&key);
        let current = reported.filter(|reported| partition_epoch <= reported.partition_epoch);
        let current = current.map_or(before, |reported| reported.directory);
        out.push(Output::ConfirmDirectory(name.clone(), current));
        let replica = local.hosted.filter(|replica| replica.topic_id == topic.id);
        let fault = replica.map_or(Some(Fault::Offline), |replica| replica.fault);
        let never_created = local.never_created
            || before == Uuid::LOST_DIR && reported.is_some_and(|it| it.never_created);
        let had_records = replica.is_some_and(|replica| replica.had_records);
        let is_back = replica.is_some_and(|replica| !replica.is_new)
            && (local.directory).is_some_and(|it| partition.was_lost_from(self.me, it))
            || partition.was_lost_from(self.me, Uuid::UNASSIGNED_DIR);
        let changed_disk = may_have_changed_disk(
            before,
            local.directory,
            !had_records && (is_back || reported.is_some_and(|reported| reported.stayed_on_disk)),
            replica.is_none_or(|replica| replica.is_new),
            local.is_moving,
        );
        let is_wiped = changed_disk && replica.is_some_and(|replica| replica.is_empty);
        let is_lost = self.is_lost(partition, fault, never_created, is_wiped);
        let directory = match is_lost {
            true => Uuid::LOST_DIR,
            false => local.directory?,
        };
        let is_intact = never_created || fault.is_some_and(Fault::is_transient);
        // For example, the disk was full and then failed.
        let was_intact = is_lost && reported.is_some_and(|reported| reported.is_intact);
        let is_waited_for = partition.is_in_sync(self.me) && self.has_other_isr_members(partition);
        (directory != current || was_intact && !is_intact).then(|| AssignmentChange {
            name: name.clone(),
            key,
            assignment: Assignment {
                directory,
                partition_epoch,
                stayed_on_disk: never_created || replica.is_some() && !changed_disk,
                is_intact,
                never_created,
            },
            blocks_others: is_lost && (fault == Some(Fault::Fenced) || is_waited_for),
            has_leader: partition.leader().is_some(),
        })
    }

    /// Whether a replica belongs in the lost directory. `is_wiped` means that its log is empty and
    /// its disk may have been replaced.
    fn is_lost(
        &self,
        partition: &PartitionImage,
        fault: Option<Fault>,
        never_created: bool,
        is_wiped: bool,
    ) -> bool {
        match fault {
            // There is no other replica.
            _ if partition.replicas.len() < 2 => false,
            // There is no leader to fetch from. The empty replica must not become a candidate.
            None => is_wiped && partition.leader().is_none(),
            // It never had records, and other brokers may have disk space.
            _ if never_created => true,
            Some(Fault::Offline | Fault::Fenced) => true,
            // The last ISR member can still serve its records.
            Some(Fault::DiskFull | Fault::Unreadable) => self.has_other_isr_members(partition),
        }
    }

    fn has_other_isr_members(&self, partition: &PartitionImage) -> bool {
        partition.isr.iter().any(|id| *id != self.me)
    }

    fn on_accepted(
        &mut self,
        now: Instant,
        image: &MetadataImage,
        response: &AssignReplicasToDirsResponse,
        out: &mut Vec<Output>,
    ) {
        let State::Sending { changes, .. } = &mut self.state else {
            return;
        };
        let mut changes = mem::take(changes);
        let last_in_isr = last_in_isr(response);
        let kept = changes.extract_if(.., |change| last_in_isr.contains(&change.key));
        out.extend(kept.map(|change| Output::ResumeLease(change.name)));
        let recovered = recovered_replicas(&changes);
        if !recovered.is_empty() {
            let election = RecoveryElection::new(now, self.me, recovered);
            out.push(Output::StartElection(election));
        }
        for change in changes {
            if change.assignment.directory == Uuid::LOST_DIR {
                // If the metadata log cannot be written either, this broker will not learn of the
                // new leader.
                out.push(Output::Resign(change.name));
            }
            self.reported.insert(change.key, change.assignment);
        }
        self.reported
            .retain(|(topic_id, _), _| image.topic_by_id(*topic_id).is_some());
        (self.backoff, self.is_in_doubt) = (REPLICA_RETRY_MIN, false);
        self.state = self.idle(now);
    }

    fn on_request_failed(&mut self, now: Instant) {
        let State::Sending { inspected, changes } = &mut self.state else {
            return;
        };
        // The controller may have accepted it. The lost directory is then no sign of another disk.
        for change in changes {
            self.reported.entry(change.key).or_insert(Assignment {
                partition_epoch: i32::MIN,
                ..change.assignment
            });
        }
        self.dirty.append(inspected);
        self.is_in_doubt = true;
        let until = now.after(self.backoff);
        self.state = State::BackingOff { until };
        self.backoff = (self.backoff * 2).min(RETRY_MAX);
    }

    /// Panics if a replica could wait for its inspection forever.
    fn assert_invariants(&self) {
        match &self.state {
            State::Idle { poll_at } => {
                assert!(self.dirty.is_empty(), "idle with {:?} dirty", self.dirty);
                assert_eq!(poll_at.is_none(), self.transient.is_empty());
                assert!(!self.is_in_doubt, "idle with a request in doubt");
            }
            State::Sending { changes, .. } => {
                assert!(!changes.is_empty() || self.is_in_doubt, "an empty request");
            }
            State::BackingOff { .. } => assert!(!self.dirty.is_empty(), "nothing to retry"),
            State::Inspecting => assert!(self.transient.is_empty(), "a replica is not inspected"),
        }
    }
}

/// Whether a replica may have had records on another disk than its current one.
///
/// - `before`: its directory in the metadata.
/// - `stayed_on_disk`: it had no other disk at this process's last report, or the metadata shows
///   that it was lost from this one.
/// - `is_new`: this process created its partition directory.
/// - `is_moving`: it is moving between directories with all its records. Those may be none, if the
///   source disk was replaced.
pub(super) fn may_have_changed_disk(
    before: Uuid,
    here: Option<Uuid>,
    stayed_on_disk: bool,
    is_new: bool,
    is_moving: bool,
) -> bool {
    match before {
        _ if here == Some(before) => false,
        Uuid::UNASSIGNED_DIR => false,
        // This broker may have reported that itself, after a disk failure.
        Uuid::LOST_DIR => !stayed_on_disk,
        // The metadata predates directory assignments.
        Uuid::MIGRATING_DIR => is_new && !is_moving,
        // A move to that directory may have failed.
        _ => !stayed_on_disk && !is_moving,
    }
}

/// The replicas that were reported as lost but stay in the ISR as its last member.
fn last_in_isr(response: &AssignReplicasToDirsResponse) -> BTreeSet<PartitionKey> {
    let topics = response.directories.iter().flat_map(|one| &one.topics);
    let partitions = topics.flat_map(|topic| {
        let is_last_in_isr = |one: &&PartitionResponse| one.error_code == LAST_IN_SYNC as i16;
        let last_in_isr = topic.partitions.iter().filter(is_last_in_isr);
        last_in_isr.map(|one| (topic.topic_id, one.partition_index))
    });
    partitions.collect()
}

/// The usable replicas of partitions that have no leader, with their directories.
fn recovered_replicas(changes: &[AssignmentChange]) -> BTreeMap<TopicPartition, Uuid> {
    let can_lead = |change: &&AssignmentChange| {
        !change.has_leader && change.assignment.directory != Uuid::LOST_DIR
    };
    let recovered = changes.iter().filter(can_lead);
    let recovered = recovered.map(|change| (change.name.clone(), change.assignment.directory));
    recovered.collect()
}

/// Groups the changes by directory and topic.
fn request_directories(changes: &[AssignmentChange]) -> Vec<DirectoryData> {
    let mut directories: BTreeMap<Uuid, BTreeMap<Uuid, Vec<PartitionData>>> = BTreeMap::new();
    for change in changes {
        let (topic_id, partition_index) = change.key;
        let intact = match change.assignment.never_created {
            true => Some(uncreated_replica_field()),
            false => change.assignment.is_intact.then(intact_replica_field),
        };
        let topics = directories.entry(change.assignment.directory).or_default();
        topics.entry(topic_id).or_default().push(PartitionData {
            partition_index,
            unknown_tagged_fields: intact.into_iter().collect(),
        });
    }
    let topic = |(topic_id, partitions): (Uuid, Vec<PartitionData>)| TopicData {
        topic_id,
        partitions: partitions.into_iter().collect(),
        ..Default::default()
    };
    let directory = |(id, topics): (Uuid, BTreeMap<Uuid, Vec<PartitionData>>)| DirectoryData {
        id,
        topics: topics.into_iter().map(topic).collect(),
        ..Default::default()
    };
    directories.into_iter().map(directory).collect()
}
