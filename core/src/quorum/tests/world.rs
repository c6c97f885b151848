//! A model quorum: nodes with logs, a lossy network, and disks that lose unsynced writes.

use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};

use ottla_wire::Uuid;

use super::super::*;
use crate::{
    log::epochs::{EndOffset, EpochEntry, LeaderEpochs},
    partition::Ticket,
    replication::{Policy, Replication},
};

pub(super) const TIMING: Timing = Timing {
    election: Duration::from_millis(1000),
    fetch: Duration::from_millis(2000),
    lost: Duration::from_millis(50),
};

/// A record: its epoch and a unique value.
type Record = (i32, u64);

#[derive(Clone, Debug)]
enum Message {
    Request(Request),
    Response(Request, ElectionResponse),
    Fetch {
        epoch: i32,
        offset: usize,
        last_epoch: i32,
    },
    Fetched(i32, Fetched),
    ConnectionRefused,
}

#[derive(Clone, Debug)]
enum Fetched {
    Records {
        offset: usize,
        records: Vec<Record>,
        high_watermark: i64,
    },
    /// Carries the fetcher's log end, so that the fetcher can ignore a response that is out of
    /// date.
    Diverging(LogEnd, EndOffset),
    NotLeader(Option<i32>),
}

/// The role that the election last assigned to the node's partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PartitionRole {
    Unattached,
    Lead,
    Follow(i32),
}

/// The state of a node without a `quorum-state` file.
const INITIAL_STATE: ElectionState = ElectionState {
    epoch: 0,
    voted: None,
    leader: None,
    is_newcomer: true,
};

pub(super) struct Node {
    pub(super) election: Election,
    pub(super) role: PartitionRole,
    pub(super) up: bool,
    pub(super) log: Vec<Record>,
    synced: usize,
    replication: Replication,
    writing: VecDeque<(StateId, ElectionState)>,
    written: ElectionState,
}

impl Node {
    fn end(&self) -> LogEnd {
        Self::end_at(&self.log)
    }

    /// The log end used for voting. Records after it may still be lost.
    fn durable_end(&self) -> LogEnd {
        Self::end_at(&self.log[..self.synced])
    }

    fn end_at(log: &[Record]) -> LogEnd {
        LogEnd {
            epoch: log.last().map_or(0, |last| last.0),
            offset: log.len() as i64,
        }
    }

    fn end_of(&self, epoch: i32) -> EndOffset {
        let starts = self.log.iter().zip(0..);
        let epochs = LeaderEpochs::new(starts.map(|((epoch, _), start_offset)| EpochEntry {
            epoch: *epoch,
            start_offset,
        }));
        let none = EndOffset {
            epoch: -1,
            end_offset: 0,
        };
        let end = epochs.end_offset_for(epoch, self.log.len() as i64);
        end.unwrap_or(none)
    }
}

pub(super) struct World {
    pub(super) now: Instant,
    pub(super) nodes: Vec<Node>,
    network: Vec<(usize, usize, Message)>,
    /// The sender and the request, indexed by ticket.
    requests: Vec<(usize, Request)>,
    rng: Seed,
    values: u64,
    /// The longest prefix that any node has committed. It must never change.
    pub(super) committed: Vec<Record>,
    /// The leader of each epoch.
    pub(super) leaders: BTreeMap<i32, usize>,
    /// Whether the network is reliable and delivers in order.
    pub(super) is_reliable: bool,
}

fn key(node: usize) -> ReplicaKey {
    ReplicaKey {
        id: node as i32,
        directory_id: Uuid::from_parts(1, node as u64),
    }
}

fn start(now: Instant, me: usize, count: usize, state: ElectionState, seed: u64) -> Election {
    let voters = (0..count).map(key).collect();
    Election::new(now, key(me), voters, state, TIMING, Seed([seed, seed]))
}

impl World {
    pub(super) fn new(count: usize, seed: u64) -> Self {
        let now = Instant(0);
        let nodes = (0..count).map(|me| Node {
            election: start(now, me, count, INITIAL_STATE, seed ^ me as u64),
            role: PartitionRole::Unattached,
            up: true,
            log: Vec::new(),
            synced: 0,
            replication: Replication::new(me as i32, Policy::Majority, 0, 0),
            writing: VecDeque::new(),
            written: INITIAL_STATE,
        });
        Self {
            now,
            nodes: nodes.collect(),
            network: Vec::new(),
            requests: Vec::new(),
            rng: Seed([seed, !seed]),
            values: 0,
            committed: Vec::new(),
            leaders: BTreeMap::new(),
            is_reliable: false,
        }
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.rng.below(end)
    }

    pub(super) fn input(&mut self, at: usize, input: Input) {
        let node = &mut self.nodes[at];
        if !node.up {
            return;
        }
        let mut out = Vec::new();
        let end = node.durable_end();
        node.election.step(self.now, end, input, &mut out);
        for output in out {
            self.perform(at, output);
        }
    }

    fn perform(&mut self, at: usize, output: Output) {
        let now = self.now;
        let count = self.nodes.len() as i32;
        let node = &mut self.nodes[at];
        match output {
            Output::Persist { id, state } => node.writing.push_back((id, state)),
            Output::Reply {
                to,
                mut answer,
                candidate,
            } => {
                answer.accepted &= candidate.is_none_or(|log| node.durable_end() <= log);
                let (sender, request) = self.requests[to.0 as usize].clone();
                let answer = Message::Response(request, answer);
                self.network.push((at, sender, answer));
            }
            Output::Send { to, request } => {
                self.network
                    .push((at, to.id as usize, Message::Request(request)));
            }
            Output::Lead { epoch } => {
                let before = self.leaders.insert(epoch, at);
                assert_eq!(before, None, "two leaders of epoch {epoch}");
                let has_all = node.log.starts_with(&self.committed);
                assert!(
                    has_all,
                    "the leader of epoch {epoch} lacks committed records"
                );
                assert_eq!(
                    node.written.epoch, epoch,
                    "became leader before its epoch was persisted"
                );
                node.role = PartitionRole::Lead;
                let members: Vec<_> = (0..count).map(|id| (id, true)).collect();
                let (synced, end) = (node.synced as i64, node.log.len() as i64);
                let led = node.replication.lead(now, epoch, &members, synced, end);
                led.unwrap();
                self.append(at);
            }
            Output::Follow { epoch, leader } => {
                node.role = PartitionRole::Follow(leader);
                node.replication.follow(epoch, leader).unwrap();
            }
            Output::Detach { epoch } => {
                node.role = PartitionRole::Unattached;
                // A `Detach` within the current epoch changes only the partition's role.
                if epoch > node.replication.epoch() {
                    node.replication.detach(epoch).unwrap();
                }
            }
        }
    }

    /// Appends one record if the node is leader.
    pub(super) fn append(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.up && node.role == PartitionRole::Lead {
            self.values += 1;
            node.log.push((node.replication.epoch(), self.values));
        }
    }

    /// Syncs the node's election state and log.
    pub(super) fn sync(&mut self, at: usize) {
        if !self.nodes[at].up {
            return;
        }
        self.write_state(at);
        self.sync_log(at);
    }

    /// Syncs only the node's log.
    pub(super) fn sync_log(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if !node.up {
            return;
        }
        node.synced = node.log.len();
        if node.role == PartitionRole::Lead {
            self.on_durable_end(at, at, self.nodes[at].synced);
        }
    }

    /// Syncs only the node's election state.
    pub(super) fn write_state(&mut self, at: usize) {
        while let Some((id, state)) = self.nodes[at].writing.pop_front() {
            self.nodes[at].written = state;
            self.input(at, Input::Persisted { id });
        }
    }

    fn on_durable_end(&mut self, leader: usize, replica: usize, end: usize) {
        let node = &mut self.nodes[leader];
        let log_end = node.log.len() as i64;
        let replication = &mut node.replication;
        if let Some(committed) =
            replication.on_durable_end(self.now, replica as i32, end as i64, log_end)
        {
            let committed = &node.log[..committed as usize];
            let known = self.committed.len().min(committed.len());
            assert_eq!(
                committed[..known],
                self.committed[..known],
                "conflicting commits"
            );
            if committed.len() > known {
                self.committed = committed.to_vec();
            }
        }
    }

    /// Sends a fetch to the node's leader, or to a random node if it has none.
    pub(super) fn fetch(&mut self, at: usize) {
        let count = self.nodes.len();
        let random_node = self.below(count);
        let node = &self.nodes[at];
        // The fetch offset must be durable (KIP-595).
        if !node.up || node.synced < node.log.len() || node.role == PartitionRole::Lead {
            return;
        }
        let to = match node.role {
            PartitionRole::Follow(leader) => leader as usize,
            _ => random_node,
        };
        let fetch = Message::Fetch {
            epoch: node.replication.epoch(),
            offset: node.log.len(),
            last_epoch: node.end().epoch,
        };
        if to != at {
            self.network.push((at, to, fetch));
        }
    }

    /// Whether no message is in flight.
    pub(super) fn is_network_idle(&self) -> bool {
        self.network.is_empty()
    }

    /// Drops the messages in flight from one node to another.
    pub(super) fn lose(&mut self, from: usize, to: usize) {
        self.network
            .retain(|message| (message.0, message.1) != (from, to));
    }

    /// Delivers, drops or duplicates one message.
    pub(super) fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = match self.is_reliable {
            true => 0,
            false => self.below(self.network.len()),
        };
        let (from, to, message) = match !self.is_reliable && self.below(20) == 0 {
            true => self.network[at].clone(),
            false => self.network.remove(at),
        };
        if !self.is_reliable && self.below(8) == 0 {
            return;
        }
        if self.nodes[to].up {
            self.arrive(from, to, message);
        } else if !matches!(message, Message::ConnectionRefused) {
            self.network.push((to, from, Message::ConnectionRefused));
        }
    }

    fn arrive(&mut self, from: usize, to: usize, message: Message) {
        match message {
            Message::Request(request) => {
                let ticket = Ticket(self.requests.len() as u64);
                self.requests.push((from, request.clone()));
                let from = ticket;
                self.input(to, Input::Asked { from, request });
            }
            Message::Response(request, answer) => {
                let voter = key(from);
                self.input(
                    to,
                    Input::Answered {
                        voter,
                        request,
                        answer,
                    },
                );
            }
            Message::Fetch {
                epoch,
                offset,
                last_epoch,
            } => self.on_fetch(to, from, epoch, offset, last_epoch),
            Message::Fetched(epoch, fetched) => self.on_fetch_response(to, from, epoch, fetched),
            Message::ConnectionRefused => {
                let node = &self.nodes[to];
                if node.role == PartitionRole::Follow(from as i32) {
                    let epoch = node.replication.epoch();
                    self.input(to, Input::LeaderLost { epoch });
                }
            }
        }
    }

    fn on_fetch(&mut self, at: usize, to: usize, epoch: i32, offset: usize, last_epoch: i32) {
        let node = &self.nodes[at];
        let current = node.replication.epoch();
        let fetched = if node.role != PartitionRole::Lead || epoch != current {
            let leader = match node.role {
                PartitionRole::Lead => Some(at as i32),
                PartitionRole::Follow(leader) => Some(leader),
                PartitionRole::Unattached => None,
            };
            Fetched::NotLeader(leader)
        } else {
            self.input(at, Input::Fetched { by: key(to) });
            let node = &self.nodes[at];
            let end = node.end_of(last_epoch);
            if offset > 0 && (end.epoch != last_epoch || end.end_offset < offset as i64) {
                let fetch_end = LogEnd {
                    epoch: last_epoch,
                    offset: offset as i64,
                };
                Fetched::Diverging(fetch_end, end)
            } else {
                self.on_durable_end(at, to, offset);
                let node = &self.nodes[at];
                Fetched::Records {
                    offset,
                    records: node.log[offset..].iter().take(3).copied().collect(),
                    high_watermark: node.replication.high_watermark(),
                }
            }
        };
        self.network
            .push((at, to, Message::Fetched(current, fetched)));
    }

    fn on_fetch_response(&mut self, at: usize, from: usize, epoch: i32, fetched: Fetched) {
        if let Fetched::NotLeader(leader) = fetched {
            let node = &self.nodes[at];
            if epoch == node.replication.epoch() && node.role == PartitionRole::Follow(from as i32)
            {
                self.input(at, Input::LeaderLost { epoch });
            }
            return self.input(at, Input::HeardOf { epoch, leader });
        }
        let node = &mut self.nodes[at];
        if epoch != node.replication.epoch() || node.role != PartitionRole::Follow(from as i32) {
            return;
        }
        let committed = match &fetched {
            Fetched::Records { high_watermark, .. } => Some(*high_watermark),
            _ => None,
        };
        match fetched {
            Fetched::Records {
                offset,
                records,
                high_watermark,
            } if offset == node.log.len() => {
                node.log.extend(records);
                node.replication
                    .on_leader_high_watermark(high_watermark, node.synced as i64);
            }
            Fetched::Diverging(fetch_end, end) if fetch_end == node.end() => {
                let own = node.end_of(end.epoch).end_offset.min(end.end_offset);
                let common = node.log.iter().zip(&self.committed);
                let common = common.take_while(|(here, committed)| here == committed);
                assert!(
                    common.count() as i64 <= own,
                    "committed records are truncated"
                );
                node.log.truncate(own as usize);
                node.synced = node.synced.min(node.log.len());
                node.replication.truncated(own);
            }
            _ => {}
        }
        self.input(
            at,
            Input::LeaderAnswered {
                epoch,
                settled: committed,
            },
        );
    }

    /// Simulates a power loss, which discards unsynced writes.
    pub(super) fn crash(&mut self, at: usize) {
        let write_completed = self.below(2);
        let node = &mut self.nodes[at];
        node.up = false;
        node.role = PartitionRole::Unattached;
        node.log.truncate(node.synced);
        // The file is replaced atomically, and a write may have completed without being confirmed.
        if let Some((_, state)) = node
            .writing
            .drain(..)
            .next()
            .filter(|_| write_completed == 1)
        {
            node.written = state;
        }
    }

    /// Gives a stopped node an empty disk. This takes long enough for messages in flight to be
    /// gone, and for a leader without a majority to resign.
    pub(super) fn replace_disk(&mut self, at: usize) {
        self.advance(Duration::from_secs(60));
        (0..self.nodes.len()).for_each(|at| self.write_state(at));
        self.network.clear();
        let node = &mut self.nodes[at];
        (node.log, node.synced, node.written) = (Vec::new(), 0, INITIAL_STATE);
    }

    /// Puts a crashed node's disk back to an earlier state, which the node recognises as a copy.
    pub(super) fn restore_disk(&mut self, at: usize, log: Vec<Record>, mut state: ElectionState) {
        self.replace_disk(at);
        state.is_newcomer = true;
        let node = &mut self.nodes[at];
        (node.synced, node.log, node.written) = (log.len(), log, state);
    }

    /// Fails a sync of the log but not of the election state. The log is reopened without its
    /// unsynced records. Leaders are skipped, since a leader would resign.
    pub(super) fn fail_sync(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.up && node.role != PartitionRole::Lead {
            node.log.truncate(node.synced);
            node.replication.truncated(node.synced as i64);
            self.write_state(at);
        }
    }

    pub(super) fn restart(&mut self, at: usize) {
        let (count, seed) = (self.nodes.len(), self.below(usize::MAX) as u64);
        let node = &mut self.nodes[at];
        if !node.up {
            node.up = true;
            node.election = start(self.now, at, count, node.written, seed);
            node.replication = Replication::new(at as i32, Policy::Majority, node.written.epoch, 0);
        }
    }

    /// Advances the clock and fires the expired timers.
    pub(super) fn advance(&mut self, time: Duration) {
        self.now = self.now.after(time);
        for at in 0..self.nodes.len() {
            let deadline = self.nodes[at].election.next_timer();
            if deadline.is_some_and(|deadline| deadline <= self.now) {
                self.input(at, Input::Timer);
            }
        }
    }

    /// Runs without faults for `time`.
    pub(super) fn run_without_faults(&mut self, time: Duration) {
        self.is_reliable = true;
        let end = self.now.after(time);
        while self.now < end {
            self.advance(Duration::from_millis(1));
            for at in 0..self.nodes.len() {
                self.sync(at);
                self.fetch(at);
            }
            for _ in 0..self.network.len() {
                self.deliver();
            }
        }
    }

    /// Whether all nodes follow one leader and have the same, fully committed log.
    pub(super) fn has_converged(&self) -> bool {
        let same = |node: &Node| node.log == self.committed;
        self.leader().is_some() && self.nodes.iter().all(same)
    }

    /// The leader, if all running nodes agree on one.
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |node: &Node| node.up && node.role == PartitionRole::Lead;
        let leader = self.nodes.iter().position(leads)?;
        let follows = |(at, node): (usize, &Node)| {
            !node.up || at == leader || node.role == PartitionRole::Follow(leader as i32)
        };
        let agreed = self.nodes.iter().enumerate().all(follows);
        agreed.then_some(leader)
    }
}
