//! A partition's machine behind its mutex, and those who wait for its answers.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ottla_core::{
    limits::READERS_FOLLOWED_MAX,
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
    folders::METADATA_TOPIC,
    home::Hold,
    lanes::Place,
    recovery::Known,
    wishes::{FULL_DISK_PATIENCE, READS_TRIED, Unfit, Wanted, Wishes},
};

/// One partition, shared by its handles and its task.
pub(super) struct Cell<I: Io> {
    pub(super) name: TopicPartition,
    pub(super) topic: Identity,
    pub(super) io: I,
    /// Where its files are: see [`Cell::place`].
    pub(super) home: Mutex<Arc<Place<I>>>,
    pub(super) node_id: i32,
    state: Mutex<State>,
    /// Rung when the task has something to look at.
    pub(super) bell: Notify,
}

/// What a partition's folder says of its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Identity {
    /// Its id.
    Topic(Uuid),
    /// Nothing: the folder was not finished.
    Unsaid,
    /// Something that cannot be read.
    Unreadable,
}

impl Identity {
    pub(super) fn id(self) -> Option<Uuid> {
        match self {
            Self::Topic(id) => Some(id),
            Self::Unsaid | Self::Unreadable => None,
        }
    }
}

/// Where to cut a log that was never opened: what it has is what it has.
pub(super) const NOTHING_IS_CUT: i64 = i64::MAX;

/// What the mutex guards.
pub(super) struct State {
    /// None while the partition cannot be used: damaged, or being opened anew.
    pub(super) machine: Option<Partition>,
    /// Asked for and not begun.
    pub(super) effects: VecDeque<(EffectId, Effect)>,
    /// When the task will look at the machine's timer by itself.
    pub(super) wakes_at: Option<Instant>,
    /// The machine gave its files up and wants to be opened anew, its log cut to end here; or there is
    /// none yet because the disk failed ([`NOTHING_IS_CUT`]).
    pub(super) reopen: Option<i64>,
    /// Its files are to stay as they are for a moment.
    pub(super) hold: Option<Hold>,
    /// No more inputs are taken and the task ends.
    pub(super) ended: bool,
    /// It ended because the partition was deleted.
    pub(super) deleted: bool,
    /// What leadership and configuration are to be when it is opened anew.
    pub(super) leadership: Option<Leadership>,
    pub(super) config: PartitionConfig,
    /// Whether that is the topic's: until the metadata is known it is the broker's.
    pub(super) configured: bool,
    known: Known,
    /// Where its log starts as far as that is written down.
    pub(super) start_written: i64,
    /// The highest recovery point that may be written down.
    pub(super) synced_written: i64,
    name: TopicPartition,
    /// What it wants of other nodes, and where it says so.
    wanted: Wanted,
    wishes: Arc<Wishes>,
    /// The last epoch under which it led others and lost records.
    lost_under: Option<i32>,
    /// That is still so: nobody was elected since.
    has_lost: bool,
    /// It could not be opened anew when that was last tried.
    is_broken: bool,
    /// There were records that counted when its files were given up: should it be empty now, they are lost.
    pub(super) had_records: bool,
    /// Its folder was made since the node started.
    pub(super) is_new: bool,
    /// There was no room for records behind this offset then, and nothing was written there since.
    full: Option<(i64, Instant)>,
    /// From this offset on it could not be read: so often, since then.
    unreadable: Option<(i64, u32, Instant)>,
    /// See [`State::has_new_anchor`].
    anchor: Option<i64>,
    /// Where those who read on begin: offset, segment and position, the last used at the end.
    followed: VecDeque<(i64, i64, u64)>,
    /// How often the files were given up. What was planned before that says nothing of where batches lie now.
    pub(super) reopenings: u64,
    waiting: BTreeMap<Ticket, oneshot::Sender<Answer>>,
    next_ticket: u64,
    outputs: Vec<Output>,
    /// When this replica last stopped leading a replicated partition. `None` while it leads.
    pub(super) resigned_at: Option<Instant>,
}

/// Who leads a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// This node.
    Here {
        /// The leader's epoch.
        epoch: i32,
        /// The version of what is said of the replicas.
        version: i32,
        /// All replicas, and whether each is in sync; none: this node alone.
        members: Vec<(i32, bool)>,
    },
    /// Another one.
    Elsewhere {
        /// The leader's epoch.
        epoch: i32,
        /// Who.
        leader: i32,
    },
    /// Nobody.
    Nowhere {
        /// The epoch that has no leader.
        epoch: i32,
    },
}

impl Leadership {
    /// This node leads, and holds the only replica.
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

impl<I: Io> Cell<I> {
    pub(super) fn new(
        name: TopicPartition,
        topic: Identity,
        place: Place<I>,
        machine: Option<Partition>,
        config: PartitionConfig,
        known: Known,
        node_id: i32,
    ) -> Arc<Self> {
        let state = State {
            anchor: machine.as_ref().and_then(Partition::recovery_anchor),
            machine,
            effects: VecDeque::new(),
            wakes_at: None,
            reopen: None,
            hold: None,
            ended: false,
            deleted: false,
            leadership: None,
            config,
            configured: false,
            start_written: known.log_start,
            synced_written: known.recovery_point,
            known,
            name: name.clone(),
            wanted: Wanted::default(),
            wishes: Arc::clone(&place.wishes),
            lost_under: None,
            has_lost: false,
            is_broken: false,
            had_records: false,
            is_new: false,
            full: None,
            unreadable: None,
            followed: VecDeque::new(),
            reopenings: 0,
            waiting: BTreeMap::new(),
            next_ticket: 1,
            outputs: Vec::new(),
            resigned_at: None,
        };
        Arc::new(Self {
            name,
            topic,
            io: place.io.clone(),
            home: Mutex::new(Arc::new(place)),
            node_id,
            state: Mutex::new(state),
            bell: Notify::new(),
        })
    }

    /// Whether it is a partition of that topic. The metadata log was one before it had an id.
    pub(super) fn is_of(&self, topic_id: Uuid) -> bool {
        self.topic == Identity::Topic(topic_id) || self.name.topic.as_ref() == METADATA_TOPIC
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives the machine an input that nobody waits for. False if there is no machine.
    pub(super) fn tell(&self, input: Input) -> bool {
        let told = self.state().step(&self.io, input);
        if told {
            self.bell.notify_one();
        }
        told
    }

    /// Gives the machine an input, in the order of the calls, and a way to wait for the answer.
    /// Without a machine the way is closed.
    pub(super) fn ask(
        &self,
        input: impl FnOnce(Ticket) -> Input,
    ) -> (Ticket, oneshot::Receiver<Answer>) {
        self.request_locked(&mut self.state(), input)
    }

    /// Like [`Cell::ask`], for a client's append. A follower that is being reopened for a
    /// truncation replies `NotLeader`, so that the client looks for the leader.
    pub(super) fn request_client_append(
        &self,
        input: impl FnOnce(Ticket) -> Input,
    ) -> oneshot::Receiver<Answer> {
        let mut state = self.state();
        if state.machine.is_none()
            && let Some(leader_epoch) = state.follows_under()
        {
            let (sender, answer) = oneshot::channel();
            let error = AppendError::NotLeader { leader_epoch };
            let _ = sender.send(Answer::Appended(Err(error)));
            return answer;
        }
        self.request_locked(&mut state, input).1
    }

    fn request_locked(
        &self,
        state: &mut State,
        input: impl FnOnce(Ticket) -> Input,
    ) -> (Ticket, oneshot::Receiver<Answer>) {
        let (sender, answer) = oneshot::channel();
        let ticket = Ticket(state.next_ticket);
        state.next_ticket += 1;
        if state.machine.is_some() {
            state.waiting.insert(ticket, sender);
            state.step(&self.io, input(ticket));
            if state.wants_task() {
                self.bell.notify_one();
            }
        }
        (ticket, answer)
    }

    /// Why an append has no answer.
    pub(super) fn why_not_appended(&self) -> AppendError {
        match self.state().deleted {
            true => AppendError::Gone,
            // The partition is damaged.
            false => AppendError::Storage,
        }
    }

    /// Somebody waits no more.
    pub(super) fn cancel(&self, ticket: Ticket) {
        let mut state = self.state();
        if state.waiting.remove(&ticket).is_some() {
            state.step(&self.io, Input::Cancel { ticket });
        }
    }
}

impl State {
    /// Steps the machine. Answers go out at once: what they promise has been reported done.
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
                    self.wanted.fetch = fetch;
                    self.wishes.copying.note(&self.name);
                }
                Output::AlterIsr(change) => {
                    self.wanted.isr = Some(change);
                    self.wishes.copying.note(&self.name);
                }
                Output::Reopen { cut_to } => {
                    self.followed.clear();
                    self.reopenings += 1;
                    self.effects.clear();
                    self.reopen = Some(cut_to);
                    self.had_records |= cut_to > 0;
                    self.wanted = Wanted::default();
                    if let Some(Leadership::Here { epoch, members, .. }) = &self.leadership
                        && members.len() > 1
                    {
                        self.lost_under = Some(*epoch);
                    }
                }
            }
        }
        true
    }

    /// Whether the partition's task has something to do that it does not know of.
    fn wants_task(&self) -> bool {
        let timer = self.machine.as_ref().and_then(Partition::next_timer);
        let sooner = |due| self.wakes_at.is_none_or(|known| due < known);
        !self.effects.is_empty()
            || self.machine.as_ref().is_some_and(Partition::is_closed)
            || timer.is_some_and(|(due, _)| sooner(due))
    }

    /// Remembers where a reader goes on who was given everything below `offset`.
    pub(super) fn follow(&mut self, offset: i64, segment: i64, position: u64) {
        if self.followed.len() == READERS_FOLLOWED_MAX {
            self.followed.pop_front();
        }
        self.followed.push_back((offset, segment, position));
    }

    /// Where the batch that begins at `offset` lies in a segment, if somebody was led there.
    pub(super) fn followed(&mut self, offset: i64, segment: i64) -> Option<u64> {
        let is_there = |place: &(i64, i64, u64)| (place.0, place.1) == (offset, segment);
        let at = self.followed.iter().position(is_there)?;
        self.followed.remove(at).map(|(.., position)| position)
    }

    /// Works by the topic's configuration from now on.
    pub(super) fn configure<I: Io>(&mut self, io: &I, config: PartitionConfig) {
        self.config = config.clone();
        self.configured = true;
        self.step(io, Input::Configure(Box::new(config)));
    }

    /// Where the partition stands, or stood when it was last known.
    pub(super) fn known(&mut self) -> Known {
        if let Some(machine) = &self.machine {
            let offsets = machine.offsets();
            self.known = Known {
                recovery_point: machine.recovery_point(),
                log_start: offsets.log_start,
                high_watermark: offsets.high_watermark,
                retention_due: machine.retention_due(),
                ..Known::default()
            };
        }
        if let Some(cut_to) = self.reopen {
            // What comes there instead is not synced yet.
            self.known.recovery_point = self.known.recovery_point.min(cut_to);
        }
        self.known
    }

    /// What it wants of other nodes now.
    pub(super) fn wanted(&self) -> Wanted {
        self.wanted.clone()
    }

    /// Why it cannot lead others, or follow, if it cannot. After a while it is tried whether a full disk has room again, unless it is
    /// known to take no records (`is_short`): each time costs the metadata some of the little that is left.
    pub(super) fn unfit(&self, now: Instant, is_short: bool) -> Option<Unfit> {
        let is_damaged = self.machine.is_none() && self.reopen.is_none();
        let is_full =
            |&(_, since): &(i64, Instant)| is_short || now.since(since) < FULL_DISK_PATIENCE;
        let is_unreadable = |&(_, times, since): &(i64, u32, Instant)| {
            times >= READS_TRIED && now.since(since) < FULL_DISK_PATIENCE
        };
        let reasons = [
            (self.is_broken || is_damaged, Unfit::Broken),
            (self.has_lost, Unfit::HasLost),
            (self.full.as_ref().is_some_and(is_full), Unfit::Full),
            (
                self.unreadable.as_ref().is_some_and(is_unreadable),
                Unfit::Unreadable,
            ),
        ];
        let mut reasons = reasons.into_iter();
        reasons.find(|(is_so, _)| *is_so).map(|(_, reason)| reason)
    }

    /// It was tried to open it anew.
    pub(super) fn opened_anew(&mut self, is_open: bool) {
        if std::mem::replace(&mut self.is_broken, !is_open) == is_open {
            self.wishes.placing.note(&self.name);
        }
    }

    /// The disk failed when it was read from `offset` on. True if that was not so lately: whoever reads there asks again and
    /// again.
    pub(super) fn found_unreadable(&mut self, offset: i64, now: Instant) -> bool {
        let known = self.unreadable.as_mut();
        let known = known.filter(|(_, _, since)| now.since(*since) < FULL_DISK_PATIENCE);
        let Some((place, times, _)) = known else {
            self.unreadable = Some((offset, 1, now));
            return true;
        };
        if *place == offset {
            *times += 1;
            if *times == READS_TRIED {
                self.wishes.placing.note(&self.name);
            }
        }
        false
    }

    /// There was no room for records.
    pub(super) fn found_full(&mut self, now: Instant) {
        let end = self.machine.as_ref().map(|it| it.log().written_end());
        self.full = end.map(|end| (end, now));
        self.wishes.placing.note(&self.name);
    }

    /// Something was written: records, if the log has become longer.
    pub(super) fn was_written(&mut self) {
        let written = self.machine.as_ref().map(|it| it.log().written_end());
        if self.full.take_if(|(end, _)| written > Some(*end)).is_some() {
            self.wishes.placing.note(&self.name);
        }
    }

    /// Its files are on another disk, where this is written down of them.
    pub(super) fn has_moved(&mut self, written: Known) {
        self.start_written = written.log_start;
        self.synced_written = written.recovery_point;
        (self.full, self.unreadable) = (None, None);
        self.wishes.placing.note(&self.name);
    }

    /// Something that it wanted is there.
    pub(super) fn fulfil(&mut self, wanted: impl FnOnce(&mut Wanted)) {
        wanted(&mut self.wanted);
    }

    /// Whether another node, or nobody, leads as before: a follower is not disturbed by news of the others.
    pub(super) fn leads_elsewhere(&self, leadership: &Leadership) -> bool {
        let is_here = matches!(leadership, Leadership::Here { .. });
        !is_here && self.leadership.as_ref() == Some(leadership)
    }

    /// Takes its part in the partition's replication. False if there is no machine yet: it takes it when there is.
    ///
    /// One that led others and lost records that they may have does not lead them under that epoch any more: two records
    /// would bear one offset and one epoch (ADR 0014).
    pub(super) fn take_part<I: Io>(&mut self, io: &I, leadership: Leadership) -> bool {
        let input = match leadership {
            Leadership::Here { epoch, .. } if self.lost_under >= Some(epoch) => {
                self.has_lost = true;
                self.wishes.placing.note(&self.name);
                Leadership::Nowhere { epoch }.input()
            }
            _ => {
                self.has_lost = false;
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

    /// Leads others no more under the epoch in which it does: the controller has been told that they are to lead.
    pub(super) fn give_up_lead<I: Io>(&mut self, io: &I) {
        if let Some(leadership @ Leadership::Here { epoch, members, .. }) = &self.leadership
            && members.len() > 1
        {
            self.lost_under = Some(*epoch);
            self.take_part(io, leadership.clone());
        }
    }

    /// Whether a check after a crash could begin later than it could when this was last asked.
    pub(super) fn has_new_anchor(&mut self) -> bool {
        let anchor = self.machine.as_ref().and_then(Partition::recovery_anchor);
        std::mem::replace(&mut self.anchor, anchor) < anchor
    }

    /// The epoch under which another node leads, or nobody.
    fn follows_under(&self) -> Option<i32> {
        match self.leadership {
            Some(Leadership::Elsewhere { epoch, .. } | Leadership::Nowhere { epoch }) => {
                Some(epoch)
            }
            _ => None,
        }
    }

    /// Why there is no machine.
    pub(super) fn why_unusable(&self) -> QueryError {
        match self.follows_under() {
            _ if self.deleted => QueryError::Gone,
            // Its files are opened anew, as they are to be cut.
            Some(leader_epoch) => QueryError::NotLeader { leader_epoch },
            None => QueryError::Offline,
        }
    }

    /// Ends the partition because it is deleted.
    pub(super) fn delete(&mut self) {
        self.deleted = true;
        self.end();
    }

    /// Ends the partition: nothing more is performed, and whoever waits learns that it is gone.
    pub(super) fn end(&mut self) {
        self.ended = true;
        self.machine = None;
        self.effects.clear();
        self.waiting.clear();
        self.hold = None;
    }
}
