//! Leader election for the metadata quorum (KRaft: KIP-595, KIP-853, KIP-996).
//!
//! [`Election`] handles only votes, epochs and leaders. The partition owns the log and the high
//! watermark ([`Replication`](crate::replication::Replication) with
//! [`Policy::Majority`](crate::replication::Policy::Majority)). The driver sends the requests,
//! persists [`ElectionState`], and makes the `__cluster_metadata` partition a leader or a follower.
//!
//! One rule prevents two leaders in an epoch: an output that depends on a vote or a new epoch is
//! held until that state is durable. A node that restarts after a crash therefore knows every vote
//! that it has sent. ADR 0013 has the rest of the argument.
//!
//! | role | entered when | left when |
//! | --- | --- | --- |
//! | `Unattached` | the node starts; a newer epoch has no known leader; the leader resigns | a leader is discovered, or the election timeout expires |
//! | `Follower` | the epoch's leader is discovered | the fetch timeout expires, or the leader is unreachable |
//! | `Prospective` | the previous role times out | a majority grants the pre-vote, or a leader is discovered |
//! | `Candidate` | a majority grants the pre-vote; a new epoch starts | a majority votes for it, the election times out, or another node wins |
//! | `Leader` | a majority votes for it | a majority stops fetching, a newer epoch is discovered, or it resigns |
//!
//! A `Prospective` does not disrupt the quorum: a voter with a live leader rejects its pre-vote,
//! and the epoch is not bumped. An observer is only ever `Unattached` or `Follower`, unless its
//! removal from the voter set may be uncommitted ([`Input::Voters`]).
//!
//! A voter that started with an empty log ([`ElectionState::is_newcomer`]) may have had its
//! disk replaced. It neither votes for nor leads with a log that may lack its lost records
//! (`empty_voter.rs`).
//!
//! [`Membership`] decides which voter set is in effect, [`voter_changes`] changes it on the leader,
//! and [`AutoJoin`] maintains a controller's own entry.

mod auto_join;
#[doc(hidden)]
pub mod continuity;
pub mod device;
mod empty_voter;
#[doc(hidden)]
pub mod first_election;
mod history;
mod invariants;
#[doc(hidden)]
pub mod lineage;
mod membership;
pub(crate) mod probe;
mod request;
#[doc(hidden)]
pub mod start;
#[cfg(test)]
mod tests;
mod types;
pub mod voter_changes;
mod voter_set;

use alloc::{collections::VecDeque, vec::Vec};

use serde::{Deserialize, Serialize};

pub use self::auto_join::{AutoJoin, OwnChange};
use self::empty_voter::EmptyVoter;
pub use self::history::VoterHistory;
pub use self::membership::{Membership, ReplicaProgress};
pub use self::types::{
    ElectionResponse, ElectionState, Input, LogEnd, Output, ReplicaKey, Request, StateId, Timing,
};
pub use self::voter_set::{VoterChange, VoterSet};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::quorum::*;
use crate::{
    controller::Seed,
    marks,
    time::{Duration, Instant},
};

/// The node's role in its current epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Role {
    Unattached,
    /// `has_fetched`: whether a fetch has succeeded since the leader was discovered or last lost.
    Follower {
        has_fetched: bool,
    },
    /// The voters that have granted the pre-vote.
    Prospective {
        granted: Vec<ReplicaKey>,
    },
    /// The voters that have granted and rejected the vote.
    Candidate {
        granted: Vec<ReplicaKey>,
        rejected: Vec<ReplicaKey>,
    },
    /// `fetched` has each voter's last fetch time, or `None` before its first fetch in this epoch.
    Leader {
        since: Instant,
        fetched: Vec<(ReplicaKey, Option<Instant>)>,
        /// When this leader last asked the other voters to take over.
        yielded: Option<Instant>,
    },
}

/// The election state machine of one node.
///
/// The driver passes one input at a time. It performs every [`Output::Persist`] in order and
/// reports it with [`Input::Persisted`], which releases the outputs that depend on it. If
/// persisting fails, the node must stop.
#[derive(Debug, Serialize, Deserialize)]
pub struct Election {
    me: ReplicaKey,
    voters: Vec<ReplicaKey>,
    /// See [`Input::Voters`].
    is_leaving: bool,
    timing: Timing,
    rng: Seed,
    state: ElectionState,
    role: Role,
    /// When the current role times out.
    deadline: Option<Instant>,
    /// Whether this node has already broken a tie with a concurrent `Prospective` in this epoch. It
    /// does so only once, because its requests may not reach the other node.
    tie_broken: bool,
    /// Fetch responses are ignored until this time, because the leader has sent EndQuorumEpoch.
    ignore_leader_until: Option<Instant>,
    empty_voter: EmptyVoter,
    /// Set by [`Input::Resign`]: the node starts no elections.
    stopped: bool,
    /// The last state handed to the driver to persist. `durable` is the last one it has confirmed.
    last_state_id: StateId,
    durable: StateId,
    /// Outputs that wait until a state is durable, oldest first.
    held: VecDeque<(StateId, Output)>,
}

impl Election {
    /// Creates the machine at start-up. `state` is the content of `quorum-state`.
    #[must_use]
    pub fn new(
        now: Instant,
        me: ReplicaKey,
        voters: Vec<ReplicaKey>,
        state: ElectionState,
        timing: Timing,
        rng: Seed,
    ) -> Self {
        let mut election = Self {
            me,
            voters,
            is_leaving: false,
            timing,
            rng,
            state,
            role: Role::Unattached,
            deadline: None,
            tie_broken: false,
            ignore_leader_until: None,
            empty_voter: EmptyVoter::default(),
            stopped: false,
            last_state_id: StateId(0),
            durable: StateId(0),
            held: VecDeque::new(),
        };
        // A sole voter starts its election immediately.
        let wait = match election.voters[..] {
            [only] if only == me => Duration::ZERO,
            _ => election.with_jitter(timing.election),
        };
        election.set_timeout(now, wait);
        election
    }

    /// Delays the first election. Call it before the first input.
    #[doc(hidden)]
    pub fn postpone(&mut self, delay: Duration) {
        self.deadline = self.deadline.map(|deadline| deadline.after(delay));
    }

    /// The current epoch, vote and leader. They may not be durable yet.
    #[must_use]
    pub fn state(&self) -> ElectionState {
        self.state
    }

    /// Whether this node has won the current epoch and not resigned.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    /// The voters that have stopped fetching from this leader. The driver repeats BeginQuorumEpoch
    /// to them, because a voter that has lost its log may know no other controller.
    #[doc(hidden)]
    #[must_use]
    pub fn silent_voters(&self, now: Instant) -> Vec<ReplicaKey> {
        let Role::Leader { fetched, .. } = &self.role else {
            return Vec::new();
        };
        let is_old = |at| now.since(at) > self.timing.fetch / 2;
        let silent = fetched.iter().filter(|(_, last)| last.is_some_and(is_old));
        silent.map(|(voter, _)| *voter).collect()
    }

    /// When the driver must next pass [`Input::Timer`].
    #[must_use]
    pub fn next_timer(&self) -> Option<Instant> {
        self.deadline
    }

    /// Handles one input and appends the resulting outputs to `out`. `log` is the end of the local
    /// log.
    pub fn step(&mut self, now: Instant, log: LogEnd, input: Input, out: &mut Vec<Output>) {
        let before = self.state;
        let sampled = crate::probe::ENABLED.then(|| (self.abstract_state(), probe::kind(&input)));
        self.handle(now, log, input, out);
        if let Some(sampled) = sampled {
            probe::MACHINE.report(sampled, self.abstract_state());
        }
        if cfg!(debug_assertions) {
            self.assert_invariants(before);
        }
    }

    fn handle(&mut self, now: Instant, log: LogEnd, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Asked { from, request } => {
                let answer = self.on_request(now, log, &request, out);
                let candidate = match request {
                    Request::Vote { log, pre_vote, .. } if answer.accepted && !pre_vote => {
                        Some(log)
                    }
                    _ => None,
                };
                let reply = Output::Reply {
                    to: from,
                    answer,
                    candidate,
                };
                self.push(reply, out);
            }
            Input::Answered {
                voter,
                request,
                answer,
            } => self.on_response(now, log, voter, &request, answer, out),
            Input::Persisted { id } => {
                self.durable = self.durable.max(id);
                while let Some((_, output)) = self.held.pop_front_if(|(needs, _)| *needs <= id) {
                    out.push(output);
                }
            }
            Input::HeardOf { epoch, leader } => self.on_leader_discovered(now, epoch, leader, out),
            Input::LeaderAnswered {
                epoch,
                settled: high_watermark,
            } => {
                self.on_fetch_response(now, epoch);
                self.maybe_finish_catch_up(epoch, log, high_watermark, out);
            }
            Input::LeaderLost { epoch } => self.on_leader_lost(now, epoch),
            Input::Fetched { by } => self.on_fetch(now, by),
            Input::Voters {
                me,
                voters,
                is_leaving,
            } => self.set_voters(now, me, voters, is_leaving),
            Input::Yield { successors } => self.yield_leadership(now, successors, out),
            Input::Resign { successors } => self.resign(now, successors, out),
            Input::Timer => {
                if self.deadline.is_some_and(|deadline| deadline <= now) {
                    self.on_timeout(now, log, out);
                }
            }
        }
    }

    fn is_voter(&self) -> bool {
        self.voters.contains(&self.me)
    }

    /// A voter that is being removed may still become leader, but its own vote does not count (Raft
    /// thesis, 4.2.2).
    fn may_become_candidate(&self) -> bool {
        self.is_voter() || self.is_leaving
    }

    fn other_voters(&self) -> impl Iterator<Item = ReplicaKey> + use<> {
        let me = self.me;
        let voters = self.voters.clone().into_iter();
        voters.filter(move |voter| *voter != me)
    }

    fn is_majority(&self, count: usize) -> bool {
        count > self.voters.len() / 2
    }

    /// Whether this node's own vote is a majority.
    fn is_sole_voter(&self) -> bool {
        self.is_majority(usize::from(self.is_voter()))
    }

    /// A random duration between `time` and twice `time`, so that nodes start elections at
    /// different times.
    fn with_jitter(&mut self, time: Duration) -> Duration {
        time + self.random_up_to(time)
    }

    fn random_up_to(&mut self, time: Duration) -> Duration {
        let micros = usize::try_from(time.as_micros()).unwrap_or(usize::MAX);
        Duration::from_micros(self.rng.below(micros) as u64)
    }

    /// Sets the role's timeout. A node that cannot start an election has none.
    fn set_timeout(&mut self, now: Instant, time: Duration) {
        let is_electable = self.may_become_candidate() && !self.stopped;
        self.deadline = is_electable.then(|| now.after(time));
    }

    /// Emits an output, or holds it until the current state is durable.
    fn push(&mut self, output: Output, out: &mut Vec<Output>) {
        if self.last_state_id > self.durable {
            self.held.push_back((self.last_state_id, output));
        } else {
            out.push(output);
        }
    }

    fn set_state(&mut self, state: ElectionState, out: &mut Vec<Output>) {
        if state == self.state {
            return;
        }
        self.tie_broken &= state.epoch == self.state.epoch;
        self.state = state;
        self.last_state_id.0 += 1;
        let id = self.last_state_id;
        out.push(Output::Persist { id, state });
    }

    /// Moves to a newer epoch whose leader is unknown.
    fn enter_epoch(&mut self, now: Instant, epoch: i32, out: &mut Vec<Output>) {
        if self.is_leader() {
            // Stepping down does not have to wait for the new state to be durable.
            let epoch = self.state.epoch;
            self.push(Output::Detach { epoch }, out);
        }
        let state = ElectionState {
            epoch,
            voted: None,
            leader: None,
            ..self.state
        };
        self.set_state(state, out);
        self.become_unattached(now, out);
    }

    fn become_unattached(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.role = Role::Unattached;
        let epoch = self.state.epoch;
        self.push(Output::Detach { epoch }, out);
        let wait = self.with_jitter(self.timing.election);
        self.set_timeout(now, wait);
    }

    fn on_leader_discovered(
        &mut self,
        now: Instant,
        epoch: i32,
        leader: Option<i32>,
        out: &mut Vec<Output>,
    ) {
        if epoch < self.state.epoch {
            return;
        }
        if epoch > self.state.epoch {
            self.enter_epoch(now, epoch, out);
        }
        // A peer that names this node as leader has stale information.
        let Some(leader) = leader.filter(|leader| *leader != self.me.id) else {
            return;
        };
        match (self.state.leader, &self.role) {
            (_, Role::Leader { .. }) => {
                marks::TWO_LEADERS.reach();
                tracing::error!(
                    epoch,
                    leader,
                    "another node claims to be leader of the epoch that this node leads"
                );
            }
            (Some(known), _) if known != leader => {
                marks::TWO_LEADERS.reach();
                tracing::error!(
                    epoch,
                    leader,
                    known,
                    "two different leaders reported for the same epoch"
                );
            }
            (_, Role::Follower { .. }) => {}
            _ => self.become_follower(now, leader, out),
        }
    }

    fn become_follower(&mut self, now: Instant, leader: i32, out: &mut Vec<Output>) {
        let state = ElectionState {
            leader: Some(leader),
            ..self.state
        };
        self.set_state(state, out);
        self.role = Role::Follower { has_fetched: false };
        self.ignore_leader_until = None;
        self.empty_voter.on_new_leader();
        let epoch = state.epoch;
        self.push(Output::Follow { epoch, leader }, out);
        let wait = self.timing.fetch + self.random_up_to(self.timing.fetch / 4);
        self.set_timeout(now, wait);
    }

    fn on_fetch_response(&mut self, now: Instant, epoch: i32) {
        // A `Prospective` whose leader responds again goes back to following it.
        let can_follow = matches!(self.role, Role::Follower { .. } | Role::Prospective { .. });
        let can_follow = can_follow && self.ignore_leader_until.is_none_or(|until| until <= now);
        if can_follow && epoch == self.state.epoch && self.state.leader.is_some() {
            self.role = Role::Follower { has_fetched: true };
            let wait = self.timing.fetch + self.random_up_to(self.timing.fetch / 4);
            self.set_timeout(now, wait);
        }
    }

    fn on_leader_lost(&mut self, now: Instant, epoch: i32) {
        if epoch == self.state.epoch
            && let Role::Follower { has_fetched } = &mut self.role
        {
            *has_fetched = false;
            let soon = self.random_up_to(self.timing.lost);
            let deadline = self.deadline.map(|deadline| deadline.min(now.after(soon)));
            self.deadline = deadline;
        }
    }

    fn on_fetch(&mut self, now: Instant, by: ReplicaKey) {
        if let Role::Leader { fetched, .. } = &mut self.role
            && let Some((_, last)) = fetched.iter_mut().find(|(voter, _)| *voter == by)
        {
            *last = Some(now);
        }
    }

    fn set_voters(
        &mut self,
        now: Instant,
        me: ReplicaKey,
        voters: Vec<ReplicaKey>,
        is_leaving: bool,
    ) {
        let (was_voter, was_electable) = (self.is_voter(), self.may_become_candidate());
        // Votes from replicas outside the new voter set are not counted.
        (self.me, self.voters, self.is_leaving) = (me, voters, is_leaving);
        self.stopped &= was_voter || !self.is_voter();
        let other_voters: Vec<_> = self.other_voters().collect();
        if let Role::Leader { fetched, .. } = &mut self.role {
            // A new voter gets a full timeout for its first fetch.
            fetched.retain(|(voter, _)| other_voters.contains(voter));
            for voter in other_voters {
                if fetched.iter().all(|(known, _)| *known != voter) {
                    fetched.push((voter, Some(now)));
                }
            }
            self.deadline = Some(now);
        } else if was_electable != self.may_become_candidate() {
            let wait = self.with_jitter(self.timing.election);
            self.set_timeout(now, wait);
        }
    }

    /// Steps down, and starts no election until this node is added to the voter set again.
    fn resign(&mut self, now: Instant, successors: Vec<ReplicaKey>, out: &mut Vec<Output>) {
        self.stopped = true;
        if self.is_leader() {
            self.step_down(now, successors, out);
        }
        if !matches!(self.role, Role::Follower { .. }) {
            // Votes that are still in flight are ignored.
            self.role = Role::Unattached;
        }
        self.deadline = None;
    }

    /// Asks the other voters to take over. This node stays leader meanwhile, since they may be
    /// unable to.
    fn yield_leadership(
        &mut self,
        now: Instant,
        successors: Vec<ReplicaKey>,
        out: &mut Vec<Output>,
    ) {
        if let Role::Leader { yielded, .. } = &mut self.role
            && yielded.is_none_or(|last| now.since(last) >= self.timing.fetch)
        {
            *yielded = Some(now);
            self.send_end_epoch(&successors, out);
        }
    }

    fn step_down(&mut self, now: Instant, successors: Vec<ReplicaKey>, out: &mut Vec<Output>) {
        self.send_end_epoch(&successors, out);
        self.become_unattached(now, out);
    }

    fn send_end_epoch(&mut self, successors: &[ReplicaKey], out: &mut Vec<Output>) {
        let (epoch, leader) = (self.state.epoch, self.me.id);
        for to in self.other_voters() {
            let successors = successors.to_vec();
            let request = Request::EndEpoch {
                epoch,
                leader,
                successors,
            };
            self.push(Output::Send { to, request }, out);
        }
    }

    fn on_timeout(&mut self, now: Instant, log: LogEnd, out: &mut Vec<Output>) {
        if self.is_leader() {
            // Check quorum: without fetches from a majority, another leader may have been elected.
            return match self
                .is_majority(self.active_follower_count(now) + usize::from(self.is_voter()))
            {
                true => self.send_begin_epoch(now, out),
                false => self.step_down(now, Vec::new(), out),
            };
        }
        self.role = Role::Prospective {
            granted: alloc::vec![self.me],
        };
        let wait = self.with_jitter(self.timing.election / 2);
        self.set_timeout(now, wait);
        if self.is_sole_voter() {
            self.become_candidate(now, log, out);
        } else {
            self.request_votes(log, true, out);
        }
    }

    /// The number of other voters that have recently fetched from this leader.
    fn active_follower_count(&self, now: Instant) -> usize {
        let Role::Leader { since, fetched, .. } = &self.role else {
            return 0;
        };
        let check_quorum_timeout = self.timing.fetch * 3 / 2;
        let recent =
            |last: &Option<Instant>| now.since(last.unwrap_or(*since)) <= check_quorum_timeout;
        fetched.iter().filter(|(_, last)| recent(last)).count()
    }

    fn request_votes(&mut self, log: LogEnd, pre_vote: bool, out: &mut Vec<Output>) {
        let (epoch, candidate) = (self.state.epoch, self.me);
        for to in self.other_voters() {
            let request = Request::Vote {
                epoch,
                candidate,
                log,
                pre_vote,
            };
            self.push(Output::Send { to, request }, out);
        }
    }

    /// Starts a new epoch and votes for this node.
    fn become_candidate(&mut self, now: Instant, log: LogEnd, out: &mut Vec<Output>) {
        if !self.covers_lost_records(log) {
            return;
        }
        let Some(epoch) = self.state.epoch.checked_add(1) else {
            return;
        };
        let state = ElectionState {
            epoch,
            voted: Some(self.me),
            leader: None,
            is_newcomer: false,
        };
        self.set_state(state, out);
        self.push(Output::Detach { epoch }, out);
        self.role = Role::Candidate {
            granted: alloc::vec![self.me],
            rejected: Vec::new(),
        };
        let wait = self.with_jitter(self.timing.election / 2);
        self.set_timeout(now, wait);
        if self.is_sole_voter() {
            self.become_leader(now, out);
        } else {
            self.request_votes(log, false, out);
        }
    }

    fn become_leader(&mut self, now: Instant, out: &mut Vec<Output>) {
        let state = ElectionState {
            leader: Some(self.me.id),
            ..self.state
        };
        self.set_state(state, out);
        self.role = Role::Leader {
            since: now,
            fetched: self.other_voters().map(|voter| (voter, None)).collect(),
            yielded: None,
        };
        let epoch = state.epoch;
        self.push(Output::Lead { epoch }, out);
        self.send_begin_epoch(now, out);
    }

    /// Sends BeginQuorumEpoch to the voters that have not fetched in this epoch.
    fn send_begin_epoch(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Role::Leader { fetched, .. } = &self.role else {
            return;
        };
        let unacknowledged = fetched.iter().filter(|(_, last)| last.is_none());
        let unacknowledged: Vec<_> = unacknowledged.map(|(voter, _)| *voter).collect();
        let (epoch, leader) = (self.state.epoch, self.me.id);
        for to in unacknowledged {
            let request = Request::BeginEpoch { epoch, leader };
            self.push(Output::Send { to, request }, out);
        }
        // A sole voter needs no check-quorum timer.
        let alone = self.other_voters().next().is_none();
        self.deadline = (!alone).then(|| now.after(self.timing.fetch / 4));
    }
}
