//! Test fixture: a disk with a page cache, and a driver for one partition.

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    format,
    string::ToString,
    vec,
};

use ottla_wire::records::{BatchBuilder, batches_in};
use proptest::prelude::*;

use super::super::*;
use crate::{
    log::{FileName, Listed, LogConfig, Recovery, RecoveryInput, Request, Step, TruncationStep},
    time::Duration,
};

#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    cached: Vec<u8>,
    durable: Option<Vec<u8>>,
    /// The byte range of a failed sync. Later syncs skip it unless it is rewritten.
    poisoned: Option<(usize, usize)>,
}

/// Files with a page cache.
#[derive(Debug, Default)]
pub(super) struct Disk {
    files: BTreeMap<FileName, Contents>,
}

impl Disk {
    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Create(name) => {
                self.files.insert(name, Contents::default());
            }
            Effect::Write { file, at, pieces } => {
                let bytes = pieces.concat();
                let contents = self.files.entry(file).or_default();
                let (from, to) = (at as usize, at as usize + bytes.len());
                contents.cached.resize(contents.cached.len().max(to), 0);
                contents.cached[from..to].copy_from_slice(&bytes);
                contents.poisoned = match contents.poisoned {
                    Some((start, end)) if from <= start => {
                        (to < end).then_some((to.max(start), end))
                    }
                    other => other,
                };
            }
            Effect::Sync(name) => self.sync(name),
            Effect::SyncDir => {}
            Effect::Truncate { file, len } | Effect::Recut { file, len } => {
                if let Some(contents) = self.files.get_mut(&file) {
                    let len = len as usize;
                    contents.cached.truncate(len);
                    contents.poisoned = contents
                        .poisoned
                        .filter(|(start, _)| *start < len)
                        .map(|(start, end)| (start, end.min(len)));
                }
            }
            Effect::Replace { file, contents } => {
                let bytes = contents.to_vec();
                let contents = Contents {
                    durable: Some(bytes.clone()),
                    cached: bytes,
                    poisoned: None,
                };
                self.files.insert(file, contents);
            }
            Effect::Delete(names) => {
                for name in names {
                    self.files.remove(&name);
                }
            }
            Effect::Remove(names) => {
                self.files
                    .retain(|name, _| !names.contains(&name.to_string()));
            }
            Effect::Swap(effects) => effects.into_iter().for_each(|it| self.perform(it)),
            Effect::Unmark { .. } | Effect::MarkAsSwap(_) => {
                unreachable!("nothing is compacted here")
            }
        }
    }

    fn sync(&mut self, name: FileName) {
        if let Some(contents) = self.files.get_mut(&name) {
            let mut durable = contents.cached.clone();
            if let Some((start, end)) = contents.poisoned {
                durable[start..end].fill(0);
            }
            contents.durable = Some(durable);
        }
    }

    fn fail_sync(&mut self, name: FileName) {
        if let Some(contents) = self.files.get_mut(&name) {
            let durable = contents.durable.as_ref().map_or(0, Vec::len);
            let end = contents.cached.len();
            contents.poisoned = (durable < end).then_some((durable, end));
        }
    }

    /// Simulates a power loss. Each file keeps its synced bytes and `torn` further bytes.
    fn lose_power(&mut self, torn: usize) {
        for contents in self.files.values_mut() {
            let mut left = contents.durable.clone().unwrap_or_default();
            let more = contents.cached.len().min(left.len() + torn);
            if more > left.len() && contents.poisoned.is_none() {
                left.extend_from_slice(&contents.cached[left.len()..more]);
            }
            *contents = Contents {
                cached: left.clone(),
                durable: Some(left),
                poisoned: None,
            };
        }
    }

    fn read(&self, request: Request) -> Bytes {
        let bytes = self
            .files
            .get(&request.file)
            .map_or(&[][..], |contents| &contents.cached);
        let from = bytes.len().min(request.at as usize);
        Bytes::copy_from_slice(&bytes[from..bytes.len().min(from + request.len)])
    }

    /// Offset and value of every synced record.
    fn durable_records(&self) -> BTreeMap<i64, i64> {
        let logs = self
            .files
            .iter()
            .filter(|(name, _)| matches!(name, FileName::Log(_)));
        records(logs.filter_map(|(_, contents)| contents.durable.as_deref()))
    }

    /// Up to `count` batches with base offsets in `offset..upto`.
    pub(super) fn batches(&self, offset: i64, upto: i64, count: usize) -> Bytes {
        let logs = self.files.iter();
        let logs = logs.filter(|(name, _)| matches!(name, FileName::Log(_)));
        let mut found: Vec<(i64, Bytes)> = logs
            .flat_map(|(_, contents)| {
                let batches = batches_in(&contents.cached).map_while(Result::ok);
                let batches = batches
                    .map(|batch| (batch.base_offset(), Bytes::copy_from_slice(batch.bytes())));
                batches.collect::<Vec<_>>()
            })
            .filter(|(at, _)| (offset..upto).contains(at))
            .collect();
        found.sort();
        let found: Vec<_> = found
            .into_iter()
            .take(count)
            .map(|(_, bytes)| bytes)
            .collect();
        found.concat().into()
    }

    pub(super) fn cached_records(&self) -> BTreeMap<i64, i64> {
        let logs = self
            .files
            .iter()
            .filter(|(name, _)| matches!(name, FileName::Log(_)));
        records(logs.map(|(_, contents)| contents.cached.as_slice()))
    }
}

/// Offset and value (the batch's timestamp) of the records in some log files.
fn records<'a>(logs: impl Iterator<Item = &'a [u8]>) -> BTreeMap<i64, i64> {
    logs.flat_map(|log| batches_in(log).map_while(Result::ok).collect::<Vec<_>>())
        .take_while(|batch| batch.check_crc().is_ok())
        .map(|batch| (batch.base_offset(), batch.header().max_timestamp))
        .collect()
}

/// The role that the partition resumes after a reopen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AssignedRole {
    /// The only replica. It leads in a new epoch after each reopen.
    Alone,
    Nothing,
    Lead,
    Follow {
        epoch: i32,
        leader: i32,
    },
}

/// A partition, its disk, and the replies that its clients have received.
pub(super) struct World {
    pub(super) me: i32,
    pub(super) role: AssignedRole,
    /// The pending fetch from the leader.
    pub(super) fetch: Option<ReplicaFetch>,
    /// The pending ISR change.
    pub(super) proposal: Option<IsrChange>,
    pub(super) verifications: VecDeque<Verification>,
    /// The appends that failed.
    pub(super) rejections: Vec<AppendError>,
    pub(super) disk: Disk,
    pub(super) partition: Partition,
    pub(super) config: PartitionConfig,
    /// Effects that have not started.
    pub(super) queue: VecDeque<(EffectId, Effect)>,
    /// The sync in flight, with the file contents at its start.
    pub(super) syncing: Option<(EffectId, Vec<(FileName, Contents)>)>,
    pub(super) checkpointed: i64,
    pub(super) next: u64,
    pub(super) epoch: i32,
    pub(super) open: BTreeSet<Ticket>,
    pub(super) values: BTreeMap<Ticket, i64>,
    pub(super) acknowledged: BTreeMap<i64, i64>,
    /// Like `values` and `acknowledged`, for acks=1. A failed sync or a power loss may drop these.
    pub(super) leader_values: BTreeMap<Ticket, i64>,
    pub(super) written: BTreeMap<i64, i64>,
    pub(super) high_watermark: i64,
    /// The highest log start offset acknowledged to a `DeleteRecords` request.
    pub(super) deleted: i64,
    pub(super) reopen: Option<i64>,
    pub(super) now: Now,
}

fn config(flush: FlushPolicy) -> PartitionConfig {
    PartitionConfig {
        log: LogConfig {
            segment_bytes: 300,
            index_interval_bytes: 1,
            retention_ms: None,
            timestamp_after_max_ms: i64::MAX,
            ..LogConfig::default()
        },
        flush,
        unwritten_bytes_max: 250,
        ..PartitionConfig::default()
    }
}

impl World {
    pub(super) fn new(flush: FlushPolicy) -> Self {
        let mut world = Self::empty(1, flush);
        world.step(Input::Lead {
            epoch: 0,
            version: 0,
            members: vec![],
        });
        world
    }

    /// A new partition without a leader.
    pub(super) fn empty(me: i32, flush: FlushPolicy) -> Self {
        let (mut disk, config) = (Disk::default(), config(flush));
        let mut effects = Vec::new();
        let now = Now::default();
        let log = Log::create(config.log.clone(), 0, now.wall, 0, &mut effects);
        effects.into_iter().for_each(|effect| disk.perform(effect));
        for contents in disk.files.values_mut() {
            contents.durable = Some(Vec::new());
        }
        Self {
            me,
            role: AssignedRole::Alone,
            fetch: None,
            proposal: None,
            verifications: VecDeque::new(),
            rejections: Vec::new(),
            partition: Partition::open(me, log, config.clone(), 0),
            disk,
            config,
            queue: VecDeque::new(),
            syncing: None,
            checkpointed: 0,
            next: 1,
            epoch: 0,
            open: BTreeSet::new(),
            values: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            leader_values: BTreeMap::new(),
            written: BTreeMap::new(),
            high_watermark: 0,
            deleted: 0,
            reopen: None,
            now,
        }
    }

    pub(super) fn step(&mut self, input: Input) {
        let mut out = Vec::new();
        self.partition.step(self.now, input, &mut out);
        for output in out {
            match output {
                Output::Effect { id, effect } => self.queue.push_back((id, effect)),
                Output::Verify(verification) => self.verifications.push_back(verification),
                Output::Fetch(fetch) => self.fetch = fetch,
                Output::AlterIsr(change) => self.proposal = Some(change),
                Output::Reopen { cut_to } => {
                    self.queue.clear();
                    self.reopen = Some(cut_to);
                }
                Output::Reply { to, answer } => {
                    assert!(self.open.remove(&to), "AnsweredOnce: {to:?} {answer:?}");
                    let value = self.values.remove(&to);
                    let leader_value = self.leader_values.remove(&to);
                    if let Answer::RecordsDeleted(Ok(start)) = answer {
                        self.deleted = self.deleted.max(start);
                    }
                    if let Answer::Appended(Err(error)) = answer {
                        self.rejections.push(error);
                    }
                    if let Answer::Appended(Ok(appended)) = answer {
                        let at = appended.base_offset;
                        self.acknowledged.extend(value.map(|value| (at, value)));
                        self.written.extend(leader_value.map(|value| (at, value)));
                    }
                }
            }
        }
    }

    pub(super) fn ticket(&mut self) -> Ticket {
        self.next += 1;
        let ticket = Ticket(self.next);
        self.open.insert(ticket);
        ticket
    }

    pub(super) fn append(&mut self, acks: Acks) {
        let from = self.ticket();
        let value = from.0 as i64;
        let mut builder = BatchBuilder::new();
        builder
            .push(value, None, Some(format!("value {value}").as_bytes()))
            .unwrap();
        match acks {
            Acks::All => _ = self.values.insert(from, value),
            Acks::Leader => _ = self.leader_values.insert(from, value),
            Acks::None => {}
        }
        let options = AppendOptions {
            acks,
            origin: Origin::Client,
            expected_leader_epoch: None,
        };
        self.step(Input::Append {
            from,
            records: builder.build(),
            options,
        });
    }

    /// Executes the next change. With `Some(full)` the change fails.
    pub(super) fn change(&mut self, fault: Option<bool>) {
        while let Some((_, Effect::Sync(_) | Effect::SyncDir)) = self.queue.front() {
            if self.syncing.is_some() {
                return;
            }
            self.begin_sync();
        }
        let waits = !matches!(self.queue.front(), Some((_, Effect::Write { .. })));
        if waits && self.syncing.is_some() {
            return;
        }
        let Some((through, effect)) = self.queue.pop_front() else {
            return;
        };
        match fault {
            None => {
                self.disk.perform(effect);
                self.step(Input::Changed { through });
            }
            Some(full) => {
                if let Effect::Write { file, at, pieces } = effect {
                    // Simulate a partial write.
                    let bytes = pieces.concat();
                    let part = Bytes::copy_from_slice(&bytes[..bytes.len() / 2]);
                    self.disk.perform(Effect::Write {
                        file,
                        at,
                        pieces: vec![part],
                    });
                }
                self.end_sync(true);
                self.queue.clear();
                if self.reopen.is_none() {
                    self.step(Input::ChangeFailed { full });
                }
            }
        }
    }

    /// Starts all syncs at the front of the queue.
    pub(super) fn begin_sync(&mut self) {
        let mut begun = Vec::new();
        let mut last = EffectId(0);
        while let Some((_, Effect::Sync(_) | Effect::SyncDir)) = self.queue.front() {
            let Some((id, effect)) = self.queue.pop_front() else {
                break;
            };
            last = id;
            if let Effect::Sync(name) = effect
                && let Some(contents) = self.disk.files.get(&name)
            {
                begun.push((name, contents.clone()));
            }
        }
        self.syncing = Some((last, begun));
    }

    pub(super) fn end_sync(&mut self, works: bool) {
        let Some((through, begun)) = self.syncing.take() else {
            return;
        };
        for (name, before) in begun {
            if !works {
                self.disk.fail_sync(name);
                continue;
            }
            // A sync covers only the bytes written before it started.
            let mut only = Disk {
                files: BTreeMap::from([(name, before)]),
            };
            only.sync(name);
            if let (Some(now), Some(then)) =
                (self.disk.files.get_mut(&name), only.files.remove(&name))
            {
                now.durable = then.durable;
            }
        }
        if works {
            self.step(Input::Synced { through });
        } else {
            self.queue.clear();
            self.written.clear();
            self.step(Input::SyncFailed);
        }
    }

    pub(super) fn open(&mut self, recovery_point: i64, cut_to: Option<i64>) {
        self.checkpointed = self.checkpointed.min(cut_to.unwrap_or(i64::MAX));
        let log_start = self.partition.log().log_start();
        let listed = self.disk.files.iter().map(|(name, contents)| Listed {
            name: name.to_string(),
            len: contents.cached.len() as u64,
        });
        let mut recovery = Recovery::new(RecoveryInput {
            config: self.config.log.clone(),
            files: listed.collect(),
            recovery_point,
            log_start,
            clean: false,
            now: Now::default().wall,
            seed: 0,
        });
        let (mut effects, mut read) = (Vec::new(), None);
        let mut log = loop {
            let step = recovery.step(read.take(), &mut effects).unwrap();
            effects
                .drain(..)
                .for_each(|effect| self.disk.perform(effect));
            match step {
                Step::Read(request) => read = Some(self.disk.read(request)),
                Step::Done(recovered) => break recovered.log,
            }
        };
        if cut_to.is_some_and(|it| it < log_start) && log.size() > 0 {
            log.restart_at(log_start, Now::default().wall, &mut effects);
            effects
                .drain(..)
                .for_each(|effect| self.disk.perform(effect));
        }
        let cut_to = cut_to.map(|offset| offset.max(log_start));
        let cut = cut_to.and_then(|offset| log.truncate_to(offset, Now::default().wall));
        if let Some(mut cut) = cut {
            let mut read = None;
            loop {
                let step = cut.step(&mut log, read.take(), &mut effects).unwrap();
                effects
                    .drain(..)
                    .for_each(|effect| self.disk.perform(effect));
                match step {
                    TruncationStep::Read(request) => read = Some(self.disk.read(request)),
                    TruncationStep::Done => break,
                }
            }
        }
        let high_watermark = self.partition.offsets().high_watermark;
        let config = self.config.clone();
        let mut partition = Partition::open(self.me, log, config, high_watermark);
        if cut_to.is_some() {
            partition.continue_from(&self.partition);
        }
        self.partition = partition;
        self.reopen = None;
        (self.fetch, self.proposal) = (None, None);
        match self.role {
            AssignedRole::Alone => {
                self.epoch += 1;
                self.step(Input::Lead {
                    epoch: self.epoch,
                    version: 0,
                    members: vec![],
                });
            }
            // Followers may have records that this node lost, so it cannot resume leading.
            AssignedRole::Lead | AssignedRole::Nothing => self.role = AssignedRole::Nothing,
            AssignedRole::Follow { epoch, leader } => self.step(Input::Follow { epoch, leader }),
        }
    }

    pub(super) fn crash(&mut self, torn: usize) {
        self.disk.lose_power(torn);
        self.queue.clear();
        self.syncing = None;
        self.open.clear();
        self.values.clear();
        self.leader_values.clear();
        self.written.clear();
        if self.config.flush != FlushPolicy::Synced {
            let point = self.checkpointed;
            self.acknowledged.retain(|offset, _| *offset < point);
            self.high_watermark = 0;
        }
        self.open(self.checkpointed, None);
    }

    pub(super) fn run_until_idle(&mut self) {
        while !self.queue.is_empty() || self.syncing.is_some() {
            self.change(None);
            self.end_sync(true);
        }
    }

    /// Advances the clock, fires the timer and runs all effects.
    pub(super) fn pass(&mut self, time: Duration) {
        self.now.monotonic = self.now.monotonic.after(time);
        self.step(Input::Timer);
        self.run_until_idle();
    }

    /// A flush timer without unsynced records would fire forever.
    pub(super) fn check_timer(&self) {
        if let Some((_, TimerReason::Flush)) = self.partition.next_timer() {
            let synced = self.partition.recovery_point();
            assert!(
                synced < self.partition.log().written_end(),
                "flush timer without unsynced records"
            );
        }
    }

    pub(super) fn check(&mut self) {
        if let Some(cut_to) = self.reopen {
            let point = self.partition.recovery_point();
            self.syncing = None;
            self.open(point, Some(cut_to));
        }
        let high_watermark = self.partition.offsets().high_watermark;
        assert!(
            high_watermark >= self.high_watermark,
            "the high watermark decreased to {high_watermark}"
        );
        self.high_watermark = high_watermark;
        self.check_timer();
        if self.config.flush == FlushPolicy::Synced {
            let durable = self.disk.durable_records();
            for offset in self.partition.log().log_start()..high_watermark {
                assert!(
                    durable.contains_key(&offset),
                    "DurableHighWatermark: {offset} of {high_watermark}"
                );
            }
        }
        let cached_records = self.disk.cached_records();
        for (offset, value) in self.acknowledged.iter().chain(&self.written) {
            assert_eq!(
                cached_records.get(offset),
                Some(value),
                "AcknowledgedStays: offset {offset}"
            );
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    Append(Acks),
    Change,
    EndSync,
    DiskFull,
    WriteFails,
    SyncFails,
    Checkpoint,
    PowerLoss(usize),
    Wait(i64),
}

pub(super) fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        6 => Just(Action::Append(Acks::All)),
        2 => Just(Action::Append(Acks::Leader)),
        1 => Just(Action::Append(Acks::None)),
        12 => Just(Action::Change),
        6 => Just(Action::EndSync),
        1 => Just(Action::DiskFull),
        1 => Just(Action::WriteFails),
        1 => Just(Action::SyncFails),
        1 => Just(Action::Checkpoint),
        1 => (0..200_usize).prop_map(Action::PowerLoss),
        1 => (0..40_i64).prop_map(Action::Wait),
    ]
}

impl World {
    pub(super) fn act(&mut self, action: Action) {
        match action {
            Action::Append(acks) => self.append(acks),
            Action::Change => self.change(None),
            Action::EndSync => self.end_sync(true),
            Action::DiskFull => self.change(Some(true)),
            Action::WriteFails => self.change(Some(false)),
            Action::SyncFails => self.end_sync(false),
            Action::Checkpoint => self.checkpointed = self.partition.recovery_point(),
            Action::PowerLoss(torn) => self.crash(torn),
            Action::Wait(beyond) => {
                let from = self.ticket();
                self.step(Input::Await {
                    from,
                    beyond,
                    isolation: Isolation::ReadUncommitted,
                });
            }
        }
    }
}

impl World {
    pub(super) fn begin_sync_if_any(&mut self) {
        if let Some((_, Effect::Sync(_) | Effect::SyncDir)) = self.queue.front() {
            self.begin_sync();
        }
    }
}
