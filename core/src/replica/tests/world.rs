//! Test fixture: a driver for one replica, with a disk that fails and a controller that elects.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet, VecDeque},
    vec,
    vec::Vec,
};

use bytes::Bytes;
use ottla_wire::records::{BatchBuilder, batches_in};
use proptest::prelude::*;

use crate::{
    batch::{Batches, read_header},
    log::{Append, Effect, FileName, Log},
    partition::{
        self, Acks, Answer, AppendOptions, EffectId, FlushPolicy, Found, Isolation, LeaderLog,
        Origin, Partition, PartitionConfig, ReplicaFetch, Ticket,
    },
    replica::{Action, CheckpointedState, Fault, Input, OpenFailure, Output, Replica, Start},
    time::{Duration, Now},
};

const ME: i32 = 1;

/// How the disk treats the next operation of the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disk {
    Works,
    Full,
    WriteFails,
    SyncFails,
}

/// The role that the controller assigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Assigned {
    OnlyReplica,
    Leader,
    Follower,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Append,
    /// The driver performs one effect or action.
    Drive(Disk),
    /// The controller starts a new leader epoch.
    Elect(Assigned),
    /// The controller changes the ISR, and the broker applies the same role again.
    ChangeIsr,
    Resign,
    /// The leader's log ends this many records before this follower's.
    Diverge(i64),
    Checkpoint,
    StartCopy,
    RequestPause,
}

pub(super) fn event() -> impl Strategy<Value = Event> {
    use proptest::sample::select;
    let roles = &[Assigned::OnlyReplica, Assigned::Leader, Assigned::Follower];
    let faults = &[Disk::Full, Disk::WriteFails, Disk::SyncFails];
    prop_oneof![
        8 => Just(Event::Append),
        16 => Just(Event::Drive(Disk::Works)),
        8 => select(faults).prop_map(Event::Drive),
        3 => select(roles).prop_map(Event::Elect),
        2 => Just(Event::ChangeIsr),
        1 => Just(Event::Resign),
        2 => (1..4_i64).prop_map(Event::Diverge),
        2 => Just(Event::Checkpoint),
        1 => Just(Event::StartCopy),
        1 => Just(Event::RequestPause),
    ]
}

pub(super) struct World {
    pub(super) replica: Replica,
    pub(super) now: Now,
    pub(super) assigned: Assigned,
    pub(super) epoch: i32,
    partition_epoch: i32,
    /// The log as the page cache shows it: one batch with one record for each offset.
    pub(super) file: Vec<Bytes>,
    synced: usize,
    /// A failed sync dropped the records from here on. They can be read until the power fails.
    dropped_from: Option<usize>,
    /// The recovery point in the checkpoint file.
    pub(super) checkpoint: i64,
    /// The end offset of the records that were acknowledged with acks=all.
    pub(super) acknowledged: i64,
    /// The epochs in which this replica led followers, and those in which it resigned.
    replicated_epochs: BTreeSet<i32>,
    resigned_epochs: BTreeSet<i32>,
    /// Every record that a follower has fetched, by leader epoch and offset.
    fetched: BTreeMap<(i32, usize), Bytes>,
    effects: VecDeque<(EffectId, Effect)>,
    fetch: Option<ReplicaFetch>,
    /// A move's reopen count, and whether the log has kept its files since.
    copy: (u64, bool),
    pub(super) rejected_pauses: usize,
    pub(super) fault_changes: usize,
    appends: i64,
}

impl World {
    /// A replica with an empty log and the given role.
    pub(super) fn new(assigned: Assigned) -> Self {
        let config = PartitionConfig::default();
        let mut world = Self::starting(Start::Created(open(&[], config, 0)));
        world.apply(Event::Elect(assigned));
        world
    }

    pub(super) fn starting(start: Start) -> Self {
        Self {
            replica: Replica::new(start, PartitionConfig::default(), Default::default()),
            now: Now::default(),
            assigned: Assigned::Follower,
            epoch: 0,
            partition_epoch: 0,
            file: Vec::new(),
            synced: 0,
            dropped_from: None,
            checkpoint: 0,
            acknowledged: 0,
            replicated_epochs: BTreeSet::new(),
            resigned_epochs: BTreeSet::new(),
            fetched: BTreeMap::new(),
            effects: VecDeque::new(),
            fetch: None,
            copy: (0, true),
            rejected_pauses: 0,
            fault_changes: 0,
            appends: 0,
        }
    }

    pub(super) fn apply(&mut self, event: Event) {
        match event {
            Event::Append => self.append(),
            Event::Drive(disk) => self.drive(disk),
            Event::Elect(assigned) => {
                (self.assigned, self.epoch) = (assigned, self.epoch + 1);
                self.apply(Event::ChangeIsr);
            }
            Event::ChangeIsr => self.send_role(),
            Event::Resign => {
                self.step(Input::Resign);
                if self.assigned == Assigned::Leader {
                    self.resigned_epochs.insert(self.epoch);
                }
            }
            Event::Diverge(records) => self.diverge(records),
            Event::Checkpoint => self.write_checkpoint(),
            Event::StartCopy => self.copy = (self.replica.reopen_count(), self.is_online()),
            Event::RequestPause if self.copy.1 || self.copy.0 < self.replica.reopen_count() => {
                let reopen_count = self.copy.0;
                self.step(Input::PauseRequested { reopen_count });
            }
            // A move does not copy an offline log.
            Event::RequestPause => {}
        }
        assert!(
            !self.is_leader() || !self.resigned_epochs.contains(&self.epoch),
            "ResignationIsFinal: the replica leads in epoch {}",
            self.epoch
        );
    }

    /// Drives the replica on a working disk until it has nothing left to do.
    pub(super) fn run_until_idle(&mut self) {
        for _ in 0..10_000 {
            if self.effects.is_empty() && self.action() == Action::Run {
                return;
            }
            self.drive(Disk::Works);
        }
        panic!("the driver never becomes idle: {:?}", self.action());
    }

    /// Performs the queued writes, and fails the sync that follows them.
    pub(super) fn fail_next_sync(&mut self) {
        while !self.replica.is_reopening() {
            assert!(!self.effects.is_empty(), "no sync is queued");
            self.drive(Disk::SyncFails);
        }
    }

    pub(super) fn action(&self) -> Action {
        self.replica.next_action(true)
    }

    pub(super) fn fault(&self) -> Option<Fault> {
        self.replica.fault(self.now.monotonic, false)
    }

    pub(super) fn is_online(&self) -> bool {
        self.replica.partition().is_some_and(Partition::is_online)
    }

    pub(super) fn is_leader(&self) -> bool {
        let is_leader = |partition: &Partition| partition.replication().is_leader();
        self.is_online() && self.replica.partition().is_some_and(is_leader)
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.now.monotonic = self.now.monotonic.after(time);
    }

    pub(super) fn send(&mut self, input: partition::Input) {
        self.step(Input::Partition(input));
    }

    pub(super) fn step(&mut self, input: Input) {
        let mut outputs = Vec::new();
        let mut collect = |output| outputs.push(output);
        let offline_high_watermark = |replica: &Replica| {
            let high_watermark = replica.log_state().high_watermark;
            replica.is_reopening().then_some(high_watermark)
        };
        let before = offline_high_watermark(&self.replica);
        self.replica.step(self.now, input, &mut collect);
        if let Some((before, after)) = before.zip(offline_high_watermark(&self.replica)) {
            assert!(after <= before, "OfflineCommitsNothing: {after} > {before}");
        }
        for output in outputs {
            match output {
                Output::KeptCommittedRecords => panic!("the topic allows unclean elections"),
                Output::Partition(output) => self.on_partition_output(output),
                Output::SegmentsChanged => {}
                Output::FaultChanged => self.fault_changes += 1,
                Output::PauseRejected => self.rejected_pauses += 1,
            }
        }
    }

    fn on_partition_output(&mut self, output: partition::Output) {
        match output {
            partition::Output::Effect { id, effect } => self.effects.push_back((id, effect)),
            partition::Output::Fetch(fetch) => self.fetch = fetch,
            partition::Output::Reopen { .. } => {
                self.effects.clear();
                (self.fetch, self.copy.1) = (None, false);
            }
            partition::Output::Reply {
                answer: Answer::Appended(Ok(appended)),
                ..
            } => self.acknowledged = appended.last_offset + 1,
            partition::Output::Reply { .. }
            | partition::Output::AlterIsr(_)
            | partition::Output::Verify(_) => {}
        }
    }

    fn append(&mut self) {
        self.appends += 1;
        let (mut batch, value) = (BatchBuilder::new(), self.appends.to_be_bytes());
        batch.push(0, None, Some(&value)).unwrap();
        self.send(partition::Input::Append {
            from: Ticket(self.appends.cast_unsigned()),
            records: Bytes::copy_from_slice(&batch.build()),
            options: AppendOptions {
                acks: Acks::All,
                origin: Origin::Client,
                expected_leader_epoch: None,
            },
        });
    }

    fn send_role(&mut self) {
        self.partition_epoch += 1;
        let (epoch, version) = (self.epoch, self.partition_epoch);
        let members = match self.assigned {
            Assigned::Follower => return self.send(partition::Input::Follow { epoch, leader: 2 }),
            Assigned::OnlyReplica => Vec::new(),
            Assigned::Leader => {
                self.replicated_epochs.insert(epoch);
                vec![(ME, true), (2, true)]
            }
        };
        self.send(partition::Input::Lead {
            epoch,
            version,
            members,
        });
    }

    fn diverge(&mut self, records: i64) {
        let Some(to) = self.fetch.take_if(|fetch| fetch.offset >= records) else {
            return;
        };
        let log_end = to.offset - records;
        // Only an unclean election truncates acknowledged records.
        self.acknowledged = self.acknowledged.min(log_end);
        let leader = LeaderLog {
            found: Found::OutOfRange { log_end },
            high_watermark: 0,
            log_start: 0,
        };
        self.send(partition::Input::LeaderAnswered { to, leader });
    }

    fn write_checkpoint(&mut self) {
        self.step(Input::CheckpointStarted);
        self.checkpoint = self.replica.log_state().recovery_point;
        self.step(Input::RecoveryPointCheckpointed(self.checkpoint));
    }

    fn drive(&mut self, disk: Disk) {
        match self.action() {
            Action::Run => self.perform_effect(disk),
            Action::Pause => {
                assert!(self.copy.1, "CopyIsCurrent: the log was reopened");
                self.step(Input::PauseCompleted);
            }
            Action::LowerCheckpoint if disk == Disk::Works => self.write_checkpoint(),
            Action::LowerCheckpoint => self.step(Input::CheckpointFailed),
            Action::Open { log_state, config } => self.reopen(disk, log_state, *config),
            Action::BackOff => {
                self.now.monotonic = self.replica.next_timer().unwrap().max(self.now.monotonic);
                self.step(Input::BackOffEnded);
            }
            action @ (Action::Drain | Action::Stop) => unreachable!("{action:?}"),
        }
    }

    fn perform_effect(&mut self, disk: Disk) {
        let Some((through, effect)) = self.effects.pop_front() else {
            return;
        };
        let is_sync = matches!(effect, Effect::Sync(_) | Effect::SyncDir);
        let result = match disk {
            Disk::SyncFails if is_sync => {
                self.drop_unsynced();
                partition::Input::SyncFailed
            }
            _ if is_sync => {
                self.synced = self.file.len();
                partition::Input::Synced { through }
            }
            Disk::Full | Disk::WriteFails => {
                self.effects.clear();
                let full = disk == Disk::Full;
                partition::Input::ChangeFailed { full }
            }
            Disk::Works | Disk::SyncFails => {
                self.change(effect);
                partition::Input::Changed { through }
            }
        };
        self.send(result);
        self.serve_followers();
    }

    /// Applies a change to the log file. Other files are not modelled.
    fn change(&mut self, effect: Effect) {
        match effect {
            Effect::Write {
                file: FileName::Log(0),
                pieces,
                ..
            } => {
                for batch in batches_in(&pieces.concat()).map(Result::unwrap) {
                    assert_eq!(batch.base_offset(), self.file.len() as i64);
                    self.file.push(Bytes::copy_from_slice(batch.bytes()));
                }
            }
            Effect::Truncate {
                file: FileName::Log(0),
                len,
            } => {
                // All batches have the same size.
                let size = self.file.first().map_or(1, Bytes::len);
                self.file.truncate(len as usize / size);
                self.synced = self.synced.min(self.file.len());
            }
            _ => {}
        }
    }

    /// The followers fetch every record that the leader shows them.
    fn serve_followers(&mut self) {
        let Some(partition) = self.replica.partition().filter(|it| it.is_online()) else {
            return;
        };
        let visible = partition.end_for(Isolation::LogEnd) as usize;
        for (offset, batch) in self.file[..visible].iter().enumerate() {
            let epoch = read_header(batch).unwrap().partition_leader_epoch;
            if self.replicated_epochs.contains(&epoch) {
                let fetched = self.fetched.entry((epoch, offset)).or_insert(batch.clone());
                assert!(
                    fetched == batch,
                    "LogMatching: a second record at offset {offset} in epoch {epoch}"
                );
            }
        }
    }

    fn drop_unsynced(&mut self) {
        if self.synced < self.file.len() {
            self.dropped_from.get_or_insert(self.synced);
        }
    }

    fn reopen(&mut self, disk: Disk, log_state: CheckpointedState, config: PartitionConfig) {
        let end = log_state.cut_to.unwrap_or(i64::MAX);
        assert!(
            self.checkpoint <= end,
            "CheckpointBelowTruncation: {} > {end}",
            self.checkpoint
        );
        match disk {
            Disk::Works => {}
            Disk::Full | Disk::WriteFails => return self.step(Input::OpenFailed(OpenFailure::Io)),
            Disk::SyncFails => {
                self.drop_unsynced();
                return self.step(Input::OpenFailed(OpenFailure::Sync(FlushPolicy::Synced)));
            }
        }
        self.file.truncate(end as usize);
        self.synced = self.file.len();
        let dropped = self.dropped_from.take().filter(|from| *from < self.synced);
        assert_eq!(dropped, None, "NoDroppedRecord: log end {}", self.synced);
        assert!(
            self.acknowledged <= self.synced as i64,
            "AcknowledgedStays: {} > {}",
            self.acknowledged,
            self.synced
        );
        let partition = open(&self.file, config, log_state.high_watermark);
        self.step(Input::Opened(Box::new(partition)));
    }
}

/// The partition that recovery returns for these batches.
fn open(file: &[Bytes], mut config: PartitionConfig, high_watermark: i64) -> Partition {
    config.consent.allows_unclean_elections = true;
    let (now, mut effects) = (Now::default().wall, Vec::new());
    let mut log = Log::create(config.log.clone(), 0, now, 0, &mut effects);
    for batch in file {
        let batches = Batches::from_leader(batch.clone()).unwrap();
        log.append(now, &batches, Append::Follower, &mut effects)
            .unwrap();
    }
    log.written(log.log_end());
    Partition::open(ME, log, config, high_watermark)
}
