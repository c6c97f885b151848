//! The share coordinator: the share partitions of one partition of `__share_group_state`.
//!
//! Memory changes only by replay. A share partition has one append in flight, and its later
//! operations wait, so each is decided on the committed state.
//!
//! The topic is not compacted. The coordinator deletes what precedes the oldest snapshot that is
//! still needed, and writes idle snapshots again so that this point moves.

mod invariants;
pub(crate) mod probe;

use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};

use ottla_wire::{ErrorCode, Uuid};

use super::{
    ShareKey, StoredState,
    records::{self, Change},
};
use crate::{
    config::{Layers, Value},
    coordinator::{self, Append, AppendFailure, Coordinator, Entry},
    limits::{GROUP_STRING_BYTES_MAX, SHARE_WAITING_OPERATIONS_MAX},
    partition::Ticket,
    time::{Duration, Instant, Now, Timestamp},
};

type Input = coordinator::Input<StateShard>;
type Output = coordinator::Output<StateShard>;

/// The settings of the share coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardConfig {
    /// `share.coordinator.snapshot.update.records.per.snapshot`
    pub updates_per_snapshot: u64,
    /// `share.coordinator.state.topic.prune.interval.ms`
    pub prune_interval: Duration,
    /// `share.coordinator.cold.partition.snapshot.interval.ms`
    pub cold_snapshot_interval: Duration,
}

impl ShardConfig {
    /// Reads the effective values.
    #[must_use]
    pub fn from_layers(layers: &Layers<'_>) -> Self {
        let number = |key| match layers.broker_value(key) {
            Some(Value::Integer(value)) => value.unsigned_abs(),
            _ => 0,
        };
        Self {
            updates_per_snapshot: number("share.coordinator.snapshot.update.records.per.snapshot"),
            prune_interval: Duration::from_millis(number(
                "share.coordinator.state.topic.prune.interval.ms",
            )),
            cold_snapshot_interval: Duration::from_millis(number(
                "share.coordinator.cold.partition.snapshot.interval.ms",
            )),
        }
    }
}

/// A request for one share partition. The responses to the two reads have its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// InitializeShareGroupState. With a start offset of -1, or 0 in epoch 0, it keeps an existing
    /// state, because a group may repeat those requests after consumption has begun.
    Initialize {
        /// The group epoch.
        state_epoch: i32,
        /// -1 to leave the choice to the leader.
        start_offset: i64,
    },
    /// ReadShareGroupState by the leader in this epoch. It fences earlier leaders.
    Read(i32),
    /// WriteShareGroupState.
    Write(StoredState),
    /// DeleteShareGroupState.
    Delete,
    /// ReadShareGroupStateSummary. The response has no batches.
    Summary,
}

/// An input other than a request.
#[derive(Clone, Debug)]
pub enum Event {
    /// The state of these topics must be deleted.
    TopicsDeleted(Vec<Uuid>),
}

/// Delete the records before this offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prune(pub i64);

#[derive(Clone, Debug, Default)]
struct Stored {
    state: StoredState,
    snapshot_epoch: i32,
    snapshot_offset: i64,
    snapshot_at: Timestamp,
    updates: u64,
}

impl Stored {
    fn snapshot(&self, now: Now, state: StoredState) -> Change {
        Change::Snapshot(self.snapshot_epoch.wrapping_add(1), now.wall, state)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Loading,
    Active { next_prune: Instant },
    Unloaded,
}

/// An operation, with its ticket unless the shard has started it.
type Queued = (Option<Ticket>, Operation);

/// The share partitions of one partition of the state topic.
#[derive(Debug)]
pub struct StateShard {
    config: ShardConfig,
    phase: Phase,
    stored: BTreeMap<ShareKey, Stored>,
    /// The operations of each share partition with an append in flight. The first has caused it.
    queues: BTreeMap<ShareKey, VecDeque<Queued>>,
    writes: VecDeque<(ShareKey, Change)>,
    next_sequence: u64,
    /// The offset after the last replayed record.
    end_offset: i64,
    deleted_topics: Vec<Uuid>,
}

impl Coordinator for StateShard {
    type Request = (ShareKey, Operation);
    type Response = Result<StoredState, ErrorCode>;
    type Event = Event;
    type Action = Prune;

    fn on_input(&mut self, now: Now, input: Input, out: &mut Vec<Output>) {
        probe::MACHINE.observe((self, probe::kind(&input)), probe::state, |it| {
            it.handle(now, input, out)
        });
    }

    fn deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Active { next_prune } => Some(next_prune),
            Phase::Loading | Phase::Unloaded => None,
        }
    }
}

impl StateShard {
    /// An empty shard that is loading.
    #[must_use]
    pub fn new(config: ShardConfig) -> Self {
        Self {
            config,
            phase: Phase::Loading,
            stored: BTreeMap::new(),
            queues: BTreeMap::new(),
            writes: VecDeque::new(),
            next_sequence: 0,
            end_offset: 0,
            deleted_topics: Vec::new(),
        }
    }

    fn handle(&mut self, now: Now, input: Input, out: &mut Vec<Output>) {
        let next_prune = now.monotonic.after(self.config.prune_interval);
        match (input, self.phase) {
            (Input::Request(ticket, _), Phase::Loading) => out.push(Output::Reply(
                ticket,
                Err(ErrorCode::CoordinatorLoadInProgress),
            )),
            (Input::Request(ticket, _), Phase::Unloaded) => {
                out.push(Output::Reply(ticket, Err(ErrorCode::NotCoordinator)))
            }
            (Input::Request(ticket, (key, operation)), _) => {
                self.submit(now, key, (Some(ticket), operation), out)
            }
            (Input::Replayed(Entry::Record { record, offset, .. }), Phase::Loading) => {
                match records::parse(&record) {
                    Some((key, change)) => self.replay(key, change, offset),
                    None => {
                        tracing::warn!(offset, "skipped a share state record of an unknown format")
                    }
                }
            }
            (Input::LoadDone, Phase::Loading) => self.phase = Phase::Active { next_prune },
            (Input::Event(Event::TopicsDeleted(ids)), _) => self.deleted_topics.extend(ids),
            (Input::Appended(_, result), _) => self.on_appended(now, result, out),
            (Input::Timer, Phase::Active { next_prune: due }) if due <= now.monotonic => {
                self.phase = Phase::Active { next_prune };
                self.prune(now, out);
            }
            (Input::Unload, _) => self.unload(out),
            _ => {}
        }
        if !self.deleted_topics.is_empty() && self.deadline().is_some() {
            let ids = core::mem::take(&mut self.deleted_topics);
            let keys = self.stored.keys().filter(|key| ids.contains(&key.topic_id));
            for key in keys.cloned().collect::<Vec<_>>() {
                self.submit(now, key, (None, Operation::Delete), out);
            }
        }
        if cfg!(debug_assertions) {
            self.assert_invariants();
        }
    }

    fn replay(&mut self, key: ShareKey, change: Change, offset: i64) {
        self.end_offset = offset + 1;
        match change {
            Change::Snapshot(snapshot_epoch, snapshot_at, state) => {
                self.stored.insert(
                    key,
                    Stored {
                        state,
                        snapshot_epoch,
                        snapshot_offset: offset,
                        snapshot_at,
                        updates: 0,
                    },
                );
            }
            // The update's snapshot may have been pruned. A later snapshot or tombstone follows.
            Change::Update(_, change) => {
                let stored = self.stored.entry(key).or_insert_with(|| Stored {
                    snapshot_offset: offset,
                    ..Stored::default()
                });
                stored.state.merge(&change);
                stored.updates += 1;
            }
            Change::Tombstone => drop(self.stored.remove(&key)),
        }
    }

    /// Copies a key. The partitions of a group share its id, which may be long.
    fn intern(&self, key: &ShareKey) -> ShareKey {
        let neighbors = [
            self.stored.range(..key).next_back(),
            self.stored.range(key..).next(),
        ];
        let mut groups = neighbors.into_iter().flatten().map(|(it, _)| &it.group);
        let group = groups.find(|it| **it == key.group).cloned();
        ShareKey {
            group: group.unwrap_or_else(|| key.group.detach()),
            ..*key
        }
    }

    fn submit(&mut self, now: Now, key: ShareKey, queued: Queued, out: &mut Vec<Output>) {
        let error = match self.queues.get_mut(&key) {
            _ if key.group.is_empty()
                || key.group.len() > GROUP_STRING_BYTES_MAX
                || key.partition < 0 =>
            {
                ErrorCode::InvalidRequest
            }
            Some(queue) if queue.len() < SHARE_WAITING_OPERATIONS_MAX => {
                return queue.push_back(queued);
            }
            Some(_) => ErrorCode::CoordinatorNotAvailable,
            None => {
                return self.advance(now, self.intern(&key), [queued].into(), out);
            }
        };
        out.extend(queued.0.map(|ticket| Output::Reply(ticket, Err(error))));
    }

    /// Performs a share partition's operations up to the first that needs a record.
    fn advance(
        &mut self,
        now: Now,
        key: ShareKey,
        mut queue: VecDeque<Queued>,
        out: &mut Vec<Output>,
    ) {
        while let Some((ticket, operation)) = queue.front() {
            let response = match self.decide(now, &key, operation) {
                Ok(Some(change)) => {
                    self.queues.insert(key.clone(), queue);
                    return self.write(key, change, out);
                }
                Ok(None) => Ok(self.response(&key, operation)),
                Err(code) => Err(code),
            };
            out.extend(ticket.map(|ticket| Output::Reply(ticket, response)));
            queue.pop_front();
        }
    }

    /// The record that an operation needs.
    fn decide(
        &self,
        now: Now,
        key: &ShareKey,
        operation: &Operation,
    ) -> Result<Option<Change>, ErrorCode> {
        let stored = match (self.stored.get(key), operation) {
            (
                stored,
                &Operation::Initialize {
                    state_epoch,
                    start_offset,
                },
            ) => return initialize(now, stored, state_epoch, start_offset),
            (None, Operation::Read(_) | Operation::Write(_)) => {
                return Err(ErrorCode::InvalidRequest);
            }
            (None, _) => return Ok(None),
            (Some(stored), _) => stored,
        };
        let state = &stored.state;
        let change = match *operation {
            Operation::Initialize { .. } | Operation::Summary => return Ok(None),
            Operation::Delete => return Ok(Some(Change::Tombstone)),
            Operation::Read(epoch) if epoch < state.leader_epoch => {
                return Err(ErrorCode::FencedLeaderEpoch);
            }
            Operation::Read(epoch) if epoch == state.leader_epoch => return Ok(None),
            Operation::Read(leader_epoch) => StoredState {
                leader_epoch,
                batches: Vec::new(),
                ..*state
            },
            Operation::Write(ref change)
                if (0..state.leader_epoch).contains(&change.leader_epoch) =>
            {
                return Err(ErrorCode::FencedLeaderEpoch);
            }
            Operation::Write(ref change)
                if ![-1, state.state_epoch].contains(&change.state_epoch) =>
            {
                return Err(ErrorCode::FencedStateEpoch);
            }
            Operation::Write(ref change) => StoredState {
                leader_epoch: state.leader_epoch,
                start_offset: change.start_offset.max(state.start_offset),
                ..change.clone()
            },
        };
        if stored.updates < self.config.updates_per_snapshot {
            return Ok(Some(Change::Update(stored.snapshot_epoch, change)));
        }
        let mut state = state.clone();
        state.merge(&change);
        Ok(Some(stored.snapshot(now, state)))
    }

    fn response(&self, key: &ShareKey, operation: &Operation) -> StoredState {
        match (self.stored.get(key), operation) {
            (Some(stored), Operation::Read(_)) => stored.state.clone(),
            (Some(stored), Operation::Summary) => StoredState {
                batches: Vec::new(),
                ..stored.state
            },
            _ => StoredState::default(),
        }
    }

    fn write(&mut self, key: ShareKey, change: Change, out: &mut Vec<Output>) {
        // The group id fits, so this cannot fail. The log would reject an empty append.
        let records = records::encode(&key, &change).into_iter().collect();
        out.push(Output::Append(self.next_sequence, Append::Records(records)));
        self.next_sequence += 1;
        self.writes.push_back((key, change));
    }

    fn on_appended(&mut self, now: Now, result: Result<i64, AppendFailure>, out: &mut Vec<Output>) {
        // The log may have the record, so the state is unknown until the next load.
        if result == Err(AppendFailure::NotLeader) {
            return self.unload(out);
        }
        let Some((key, change)) = self.writes.pop_front() else {
            return;
        };
        let mut queue = self.queues.remove(&key).unwrap_or_default();
        if let Ok(offset) = result {
            self.replay(key.clone(), change, offset);
        }
        if let Some((Some(ticket), operation)) = queue.pop_front() {
            out.push(Output::Reply(
                ticket,
                match result {
                    Ok(_) => Ok(self.response(&key, &operation)),
                    Err(AppendFailure::TooLarge) => Err(ErrorCode::UnknownServerError),
                    Err(_) => Err(ErrorCode::CoordinatorNotAvailable),
                },
            ));
        }
        self.advance(now, key, queue, out);
    }

    fn prune(&mut self, now: Now, out: &mut Vec<Output>) {
        let needed = self
            .stored
            .values()
            .map(|it| it.snapshot_offset)
            .min()
            .unwrap_or(self.end_offset);
        out.push(Output::Action(Prune(needed)));
        // Without this condition an idle log would be rewritten for ever.
        if self.end_offset - needed <= 2 * self.stored.len() as i64 {
            return;
        }
        let oldest = now
            .wall
            .0
            .saturating_sub(self.config.cold_snapshot_interval.as_millis() as i64);
        let cold = self
            .stored
            .iter()
            .filter(|(key, it)| it.snapshot_at.0 <= oldest && !self.queues.contains_key(key));
        let snapshots: Vec<_> = cold
            .map(|(key, it)| (key.clone(), it.snapshot(now, it.state.clone())))
            .collect();
        for (key, snapshot) in snapshots {
            self.queues
                .insert(key.clone(), [(None, Operation::Summary)].into());
            self.write(key, snapshot, out);
        }
    }

    fn unload(&mut self, out: &mut Vec<Output>) {
        let unloaded = Self {
            phase: Phase::Unloaded,
            ..Self::new(self.config)
        };
        let queued = core::mem::replace(self, unloaded)
            .queues
            .into_values()
            .flatten();
        let tickets = queued.filter_map(|(ticket, _)| ticket);
        out.extend(tickets.map(|ticket| Output::Reply(ticket, Err(ErrorCode::NotCoordinator))));
    }
}

fn initialize(
    now: Now,
    stored: Option<&Stored>,
    state_epoch: i32,
    start_offset: i64,
) -> Result<Option<Change>, ErrorCode> {
    let (start_offset, complete_count) = if start_offset < 0 {
        (-1, -1)
    } else {
        (start_offset, 0)
    };
    let state = StoredState {
        state_epoch,
        start_offset,
        complete_count,
        ..StoredState::default()
    };
    match stored {
        None => Ok(Some(Change::Snapshot(0, now.wall, state))),
        Some(stored) if (0..stored.state.state_epoch).contains(&state_epoch) => {
            Err(ErrorCode::FencedStateEpoch)
        }
        Some(_) if start_offset < 0 || (state_epoch, start_offset) == (0, 0) => Ok(None),
        Some(stored) => {
            let (state_epoch, leader_epoch) = (
                state_epoch.max(stored.state.state_epoch),
                stored.state.leader_epoch,
            );
            Ok(Some(stored.snapshot(
                now,
                StoredState {
                    state_epoch,
                    leader_epoch,
                    ..state
                },
            )))
        }
    }
}
