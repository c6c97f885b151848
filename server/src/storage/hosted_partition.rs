//! A hosted partition: its state machine behind a mutex, and the callers that wait for replies.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ottla_core::{
    limits::CACHED_READ_POSITIONS_MAX,
    log::Effect,
    partition::{
        Answer, AppendError, EffectId, Input, Output, Partition, PartitionConfig, QueryError,
        Ticket, TopicPartition,
    },
    time::Instant,
};
use ottla_io::Io;
use tokio::sync::{Notify, oneshot};

use super::{
    Uuid,
    effect_executor::LogLocation,
    log_location::PauseRequest,
    outbox::{DISK_FAULT_EXPIRY, PendingRequests, READ_FAILURES_MAX, ReplicaFault, ReplicaOutbox},
    partition_dirs::METADATA_TOPIC,
    recovery::CheckpointedState,
};

/// One partition, shared by its handles and its task.
pub(super) struct HostedPartition<I: Io> {
    pub(super) name: TopicPartition,
    pub(super) topic: StoredTopicId,
    pub(super) io: I,
    /// The partition's current directory; see [`HostedPartition::location`].
    pub(super) location: Mutex<Arc<LogLocation<I>>>,
    pub(super) node_id: i32,
    state: Mutex<ReplicaState>,
    /// Wakes the partition's task.
    pub(super) wakeup: Notify,
}

/// The topic id in the directory's `partition.metadata`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoredTopicId {
    Topic(Uuid),
    /// The file is missing: the creation of the directory did not finish.
    Missing,
    /// The file cannot be read or parsed.
    Unreadable,
}

impl StoredTopicId {
    pub(super) fn id(self) -> Option<Uuid> {
        match self {
            Self::Topic(id) => Some(id),
            Self::Missing | Self::Unreadable => None,
        }
    }
}

/// The truncation offset that keeps the whole log, for a log that was never opened.
pub(super) const NO_TRUNCATION: i64 = i64::MAX;

/// The mutable state of a hosted partition.
pub(super) struct ReplicaState {
    /// `None` while the partition is corrupt or being reopened.
    pub(super) machine: Option<Partition>,
    /// Effects that the machine emitted and the task has not started.
    pub(super) effects: VecDeque<(EffectId, Effect)>,
    /// When the task will next check the machine's timer without a wake-up.
    pub(super) wakes_at: Option<Instant>,
    /// The log must be reopened and truncated to this offset. [`NO_TRUNCATION`] if it was never
    /// opened because the disk failed.
    pub(super) reopen: Option<i64>,
    /// A pending request to pause all changes to the files.
    pub(super) pause_request: Option<PauseRequest>,
    /// The partition accepts no more inputs, and its task exits.
    pub(super) ended: bool,
    /// It ended because the partition was deleted.
    pub(super) deleted: bool,
    /// The leadership to apply when the partition is reopened. The same holds for `config`.
    pub(super) leadership: Option<Leadership>,
    pub(super) config: PartitionConfig,
    /// Whether `config` is the topic's. Until the metadata is loaded it is the broker's default.
    pub(super) configured: bool,
    log_state: CheckpointedState,
    /// The log start offset in the checkpoint file.
    pub(super) checkpointed_log_start: i64,
    /// The highest recovery point that the checkpoint file may contain.
    pub(super) checkpointed_recovery_point: i64,
    name: TopicPartition,
    /// The pending requests to other nodes. Changes are signalled through `outbox`.
    pending: PendingRequests,
    outbox: Arc<ReplicaOutbox>,
    /// The last epoch in which this replica led followers and lost records.
    fenced_epoch: Option<i32>,
    /// The current leader epoch is fenced: there was no election since the loss.
    is_fenced: bool,
    /// The last attempt to reopen the log failed.
    reopen_failed: bool,
    /// The log had valid records when it was closed for reopening. If it is empty now, they are
    /// lost.
    pub(super) had_records: bool,
    /// This process created the partition directory.
    pub(super) is_new: bool,
    /// The log end and the time at which the disk was full. Cleared when the log grows.
    full: Option<(i64, Instant)>,
    /// The offset of a failed read, the number of failures there, and the time of the first.
    unreadable: Option<(i64, u32, Instant)>,
    /// See [`ReplicaState::has_new_anchor`].
    anchor: Option<i64>,
    /// Where sequential fetchers continue: offset, segment and position. The most recent is last.
    read_positions: VecDeque<(i64, i64, u64)>,
    /// How often the log was closed for reopening. File positions in older read plans are invalid.
    pub(super) reopen_count: u64,
    waiting: BTreeMap<Ticket, oneshot::Sender<Answer>>,
    next_ticket: u64,
    outputs: Vec<Output>,
    /// When this replica last stopped leading a replicated partition. `None` while it leads.
    pub(super) resigned_at: Option<Instant>,
}

/// This replica's role in a leader epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// This broker is the leader.
    Here {
        /// The leader epoch.
        epoch: i32,
        /// The partition epoch.
        version: i32,
        /// All replicas, each with whether it is in the ISR. Empty if this is the only replica.
        members: Vec<(i32, bool)>,
    },
    /// This broker is a follower.
    Elsewhere {
        /// The leader epoch.
        epoch: i32,
        /// The leader's node id.
        leader: i32,
    },
    /// The partition has no leader.
    Nowhere {
        /// The epoch that has no leader.
        epoch: i32,
    },
}

impl Leadership {
    /// This broker is the leader and the only replica.
    #[must_use]
    pub fn alone(epoch: i32) -> Self {
        Self::Here {
            epoch,
            version: 0,
            members: Vec::new(),
        }
    }

    pub(super) fn input(&self) -> Input {
        match *self {
            Self::Here {
                epoch,
                version,
                ref members,
            } => Input::Lead {
                epoch,
                version,
                members: members.clone(),
            },
            Self::Elsewhere { epoch, leader } => Input::Follow { epoch, leader },
            Self::Nowhere { epoch } => Input::Detach { epoch },
        }
    }
}

impl<I: Io> HostedPartition<I> {
    pub(super) fn new(
        name: TopicPartition,
        topic: StoredTopicId,
        location: LogLocation<I>,
        machine: Option<Partition>,
        config: PartitionConfig,
        log_state: CheckpointedState,
        node_id: i32,
    ) -> Arc<Self> {
        let state = ReplicaState {
            anchor: machine.as_ref().and_then(Partition::recovery_anchor),
            machine,
            effects: VecDeque::new(),
            wakes_at: None,
            reopen: None,
            pause_request: None,
            ended: false,
            deleted: false,
            leadership: None,
            config,
            configured: false,
            checkpointed_log_start: log_state.log_start,
            checkpointed_recovery_point: log_state.recovery_point,
            log_state,
            name: name.clone(),
            pending: PendingRequests::default(),
            outbox: Arc::clone(&location.outbox),
            fenced_epoch: None,
            is_fenced: false,
            reopen_failed: false,
            had_records: false,
            is_new: false,
            full: None,
            unreadable: None,
            read_positions: VecDeque::new(),
            reopen_count: 0,
            waiting: BTreeMap::new(),
            next_ticket: 1,
            outputs: Vec::new(),
            resigned_at: None,
        };
        Arc::new(Self {
            name,
            topic,
            io: location.io.clone(),
            location: Mutex::new(Arc::new(location)),
            node_id,
            state: Mutex::new(state),
            wakeup: Notify::new(),
        })
    }

    /// Whether the partition belongs to that topic. Always true for the metadata log, whose
    /// directory may have no topic id.
    pub(super) fn is_of(&self, topic_id: Uuid) -> bool {
        self.topic == StoredTopicId::Topic(topic_id) || self.name.topic.as_ref() == METADATA_TOPIC
    }

    pub(super) fn state(&self) -> MutexGuard<'_, ReplicaState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Steps the machine with an input that has no reply. Returns false if there is no machine.
    pub(super) fn send(&self, input: Input) -> bool {
        let stepped = self.state().step(&self.io, input);
        if stepped {
            self.wakeup.notify_one();
        }
        stepped
    }

    /// Steps the machine, in call order, and returns a receiver for the reply. Without a machine
    /// the channel is closed.
    pub(super) fn request(
        &self,
        input: impl FnOnce(Ticket) -> Input,
    ) -> (Ticket, oneshot::Receiver<Answer>) {
        self.request_locked(&mut self.state(), input)
    }

    /// Like [`HostedPartition::request`], for a client's append. A follower that is being reopened
    /// for a truncation replies `NotLeader`, so that the client looks for the leader.
    pub(super) fn request_client_append(
        &self,
        input: impl FnOnce(Ticket) -> Input,
    ) -> oneshot::Receiver<Answer> {
        let mut state = self.state();
        if state.machine.is_none()
            && let Some(leader_epoch) = state.non_leader_epoch()
        {
            let (sender, reply) = oneshot::channel();
            let error = AppendError::NotLeader { leader_epoch };
            let _ = sender.send(Answer::Appended(Err(error)));
            return reply;
        }
        self.request_locked(&mut state, input).1
    }

    fn request_locked(
        &self,
        state: &mut ReplicaState,
        input: impl FnOnce(Ticket) -> Input,
    ) -> (Ticket, oneshot::Receiver<Answer>) {
        let (sender, reply) = oneshot::channel();
        let ticket = Ticket(state.next_ticket);
        state.next_ticket += 1;
        if state.machine.is_some() {
            state.waiting.insert(ticket, sender);
            state.step(&self.io, input(ticket));
            if state.needs_wakeup() {
                self.wakeup.notify_one();
            }
        }
        (ticket, reply)
    }

    /// The error for an append whose reply channel was closed.
    pub(super) fn append_error(&self) -> AppendError {
        match self.state().deleted {
            true => AppendError::Gone,
            // The partition is offline.
            false => AppendError::Storage,
        }
    }

    /// Cancels a request whose caller stopped waiting.
    pub(super) fn cancel(&self, ticket: Ticket) {
        let mut state = self.state();
        if state.waiting.remove(&ticket).is_some() {
            state.step(&self.io, Input::Cancel { ticket });
        }
    }
}

impl ReplicaState {
    /// Steps the machine. Replies are sent at once, because the machine emits them only after the
    /// I/O that they depend on has completed.
    pub(super) fn step<I: Io>(&mut self, io: &I, input: Input) -> bool {
        let Some(machine) = &mut self.machine else {
            return false;
        };
        let now = io.now();
        machine.step(now, input, &mut self.outputs);
        for output in self.outputs.drain(..) {
            match output {
                Output::Effect { id, effect } => self.effects.push_back((id, effect)),
                Output::Reply { to, answer } => {
                    if let Some(waiting) = self.waiting.remove(&to) {
                        // The caller may have stopped waiting.
                        let _ = waiting.send(answer);
                    }
                }
                Output::Fetch(fetch) => {
                    self.pending.fetch = fetch;
                    self.outbox.copying.mark_dirty(&self.name);
                }
                Output::AlterIsr(change) => {
                    self.pending.isr = Some(change);
                    self.outbox.copying.mark_dirty(&self.name);
                }
                Output::Reopen { cut_to } => {
                    self.read_positions.clear();
                    self.reopen_count += 1;
                    self.effects.clear();
                    self.reopen = Some(cut_to);
                    self.had_records |= cut_to > 0;
                    self.pending = PendingRequests::default();
                    if let Some(Leadership::Here { epoch, members, .. }) = &self.leadership
                        && members.len() > 1
                    {
                        self.fenced_epoch = Some(*epoch);
                    }
                }
            }
        }
        true
    }

    /// Whether the partition's task has new work and must be woken.
    fn needs_wakeup(&self) -> bool {
        let timer = self.machine.as_ref().and_then(Partition::next_timer);
        let sooner = |due| self.wakes_at.is_none_or(|scheduled| due < scheduled);
        !self.effects.is_empty()
            || self.machine.as_ref().is_some_and(Partition::is_closed)
            || timer.is_some_and(|(due, _)| sooner(due))
    }

    /// Caches the file position at which a fetcher that read up to `offset` will continue.
    pub(super) fn cache_read_position(&mut self, offset: i64, segment: i64, position: u64) {
        if self.read_positions.len() == CACHED_READ_POSITIONS_MAX {
            self.read_positions.pop_front();
        }
        self.read_positions.push_back((offset, segment, position));
    }

    /// Removes and returns the cached position of the batch at `offset`.
    pub(super) fn take_read_position(&mut self, offset: i64, segment: i64) -> Option<u64> {
        let is_there = |entry: &(i64, i64, u64)| (entry.0, entry.1) == (offset, segment);
        let at = self.read_positions.iter().position(is_there)?;
        self.read_positions
            .remove(at)
            .map(|(.., position)| position)
    }

    /// Applies the topic's configuration.
    pub(super) fn configure<I: Io>(&mut self, io: &I, config: PartitionConfig) {
        self.config = config.clone();
        self.configured = true;
        self.step(io, Input::Configure(Box::new(config)));
    }

    /// The partition's current offsets, or the last known ones if it has no machine.
    pub(super) fn log_state(&mut self) -> CheckpointedState {
        if let Some(machine) = &self.machine {
            let offsets = machine.offsets();
            self.log_state = CheckpointedState {
                recovery_point: machine.recovery_point(),
                log_start: offsets.log_start,
                high_watermark: offsets.high_watermark,
                retention_due: machine.retention_due(),
                ..CheckpointedState::default()
            };
        }
        if let Some(cut_to) = self.reopen {
            // The records that replace the truncated ones are not synced yet.
            self.log_state.recovery_point = self.log_state.recovery_point.min(cut_to);
        }
        self.log_state
    }

    pub(super) fn pending_requests(&self) -> PendingRequests {
        self.pending.clone()
    }

    /// Why the replica cannot lead or follow, if so. A full disk is retried after a while, unless
    /// it is known to reject records (`is_low_on_space`): each retry uses some of the little space
    /// that is left for metadata.
    pub(super) fn fault(&self, now: Instant, is_low_on_space: bool) -> Option<ReplicaFault> {
        let is_damaged = self.machine.is_none() && self.reopen.is_none();
        let is_full =
            |&(_, since): &(i64, Instant)| is_low_on_space || now.since(since) < DISK_FAULT_EXPIRY;
        let is_unreadable = |&(_, times, since): &(i64, u32, Instant)| {
            times >= READ_FAILURES_MAX && now.since(since) < DISK_FAULT_EXPIRY
        };
        let reasons = [
            (self.reopen_failed || is_damaged, ReplicaFault::Broken),
            (self.is_fenced, ReplicaFault::HasLost),
            (self.full.as_ref().is_some_and(is_full), ReplicaFault::Full),
            (
                self.unreadable.as_ref().is_some_and(is_unreadable),
                ReplicaFault::Unreadable,
            ),
        ];
        let mut reasons = reasons.into_iter();
        reasons
            .find(|(applies, _)| *applies)
            .map(|(_, reason)| reason)
    }

    /// Records the result of an attempt to reopen the log.
    pub(super) fn on_reopen_attempt(&mut self, is_open: bool) {
        if std::mem::replace(&mut self.reopen_failed, !is_open) == is_open {
            self.outbox.placing.mark_dirty(&self.name);
        }
    }

    /// Records a failed read at `offset`. Returns true only if there was no recent failure, since
    /// fetchers retry continually.
    pub(super) fn on_read_error(&mut self, offset: i64, now: Instant) -> bool {
        let recent = self.unreadable.as_mut();
        let recent = recent.filter(|(_, _, since)| now.since(*since) < DISK_FAULT_EXPIRY);
        let Some((failed_offset, times, _)) = recent else {
            self.unreadable = Some((offset, 1, now));
            return true;
        };
        if *failed_offset == offset {
            *times += 1;
            if *times == READ_FAILURES_MAX {
                self.outbox.placing.mark_dirty(&self.name);
            }
        }
        false
    }

    /// Records that an append failed because the disk is full.
    pub(super) fn on_disk_full(&mut self, now: Instant) {
        let end = self.machine.as_ref().map(|it| it.log().written_end());
        self.full = end.map(|end| (end, now));
        self.outbox.placing.mark_dirty(&self.name);
    }

    /// Clears the disk-full state if the completed write made the log longer.
    pub(super) fn on_write_completed(&mut self) {
        let written = self.machine.as_ref().map(|it| it.log().written_end());
        if self.full.take_if(|(end, _)| written > Some(*end)).is_some() {
            self.outbox.placing.mark_dirty(&self.name);
        }
    }

    /// Records a move to another disk, whose checkpoints contain `written`.
    pub(super) fn on_moved(&mut self, written: CheckpointedState) {
        self.checkpointed_log_start = written.log_start;
        self.checkpointed_recovery_point = written.recovery_point;
        (self.full, self.unreadable) = (None, None);
        self.outbox.placing.mark_dirty(&self.name);
    }

    /// Lets the caller clear a pending request whose response has arrived.
    pub(super) fn update_pending(&mut self, update: impl FnOnce(&mut PendingRequests)) {
        update(&mut self.pending);
    }

    /// Whether this replica stays a non-leader under the same leader and epoch. ISR changes do not
    /// concern a follower.
    pub(super) fn is_unchanged_non_leader(&self, leadership: &Leadership) -> bool {
        let is_leader = matches!(leadership, Leadership::Here { .. });
        !is_leader && self.leadership.as_ref() == Some(leadership)
    }

    /// Applies a leader change. Returns false if there is no machine; the change is then applied
    /// when the log is opened.
    ///
    /// A leader that lost records which its followers may have must not lead again in that epoch.
    /// Two different records would get the same offset and epoch (ADR 0014).
    pub(super) fn apply_leadership<I: Io>(&mut self, io: &I, leadership: Leadership) -> bool {
        let input = match leadership {
            Leadership::Here { epoch, .. } if self.fenced_epoch >= Some(epoch) => {
                self.is_fenced = true;
                self.outbox.placing.mark_dirty(&self.name);
                Leadership::Nowhere { epoch }.input()
            }
            _ => {
                self.is_fenced = false;
                leadership.input()
            }
        };
        match (&self.leadership, &leadership) {
            (_, Leadership::Here { .. }) => self.resigned_at = None,
            (Some(Leadership::Here { members, .. }), _) if members.len() > 1 => {
                self.resigned_at = Some(io.now().monotonic);
            }
            _ => {}
        }
        self.leadership = Some(leadership);
        self.step(io, input)
    }

    /// Stops leading in the current epoch, after the controller was asked to elect another replica.
    pub(super) fn resign<I: Io>(&mut self, io: &I) {
        if let Some(leadership @ Leadership::Here { epoch, members, .. }) = &self.leadership
            && members.len() > 1
        {
            self.fenced_epoch = Some(*epoch);
            self.apply_leadership(io, leadership.clone());
        }
    }

    /// Whether the point at which crash recovery can start has advanced since the last call.
    pub(super) fn has_new_anchor(&mut self) -> bool {
        let anchor = self.machine.as_ref().and_then(Partition::recovery_anchor);
        std::mem::replace(&mut self.anchor, anchor) < anchor
    }

    /// The leader epoch, if this replica is not the leader.
    fn non_leader_epoch(&self) -> Option<i32> {
        match self.leadership {
            Some(Leadership::Elsewhere { epoch, .. } | Leadership::Nowhere { epoch }) => {
                Some(epoch)
            }
            _ => None,
        }
    }

    /// The error to return while there is no machine.
    pub(super) fn offline_error(&self) -> QueryError {
        match self.non_leader_epoch() {
            _ if self.deleted => QueryError::Gone,
            // The log is being reopened for a truncation.
            Some(leader_epoch) => QueryError::NotLeader { leader_epoch },
            None => QueryError::Offline,
        }
    }

    pub(super) fn delete(&mut self) {
        self.deleted = true;
        self.end();
    }

    /// Stops the partition: drops the queued effects and fails all waiting callers.
    pub(super) fn end(&mut self) {
        self.ended = true;
        self.machine = None;
        self.effects.clear();
        self.waiting.clear();
        self.pause_request = None;
    }
}
