//! Handling of Vote, BeginQuorumEpoch and EndQuorumEpoch requests and their responses.

use alloc::vec::Vec;

use super::{Election, ElectionResponse, ElectionState, LogEnd, Output, ReplicaKey, Request, Role};
use crate::{
    limits::EPOCH_JUMP_MAX,
    time::{Duration, Instant},
};

impl Election {
    pub(super) fn on_request(
        &mut self,
        now: Instant,
        log: LogEnd,
        request: &Request,
        out: &mut Vec<Output>,
    ) -> ElectionResponse {
        let epoch = request.epoch();
        if epoch.saturating_sub(self.state.epoch) > EPOCH_JUMP_MAX {
            // Accepting it could exhaust the epochs and prevent future elections.
            tracing::error!(
                epoch,
                known = self.state.epoch,
                "rejected a quorum request whose epoch is implausibly far ahead"
            );
            return self.response(now, false);
        }
        let is_new_epoch = epoch > self.state.epoch;
        if is_new_epoch {
            self.enter_epoch(now, epoch, out);
        }
        let accepted = epoch == self.state.epoch
            && match request {
                Request::Vote {
                    candidate,
                    log: candidate_log,
                    pre_vote,
                    ..
                } => {
                    self.record_candidate_log(*candidate, *candidate_log);
                    // The candidate's log must be at least as up to date, or it may lack committed
                    // records.
                    let is_up_to_date = *candidate_log >= log;
                    let is_up_to_date = is_up_to_date && self.covers_lost_records(*candidate_log);
                    match pre_vote {
                        true => {
                            is_up_to_date
                                && self.grants_pre_vote(now, *candidate, log, *candidate_log)
                        }
                        false => {
                            // An empty voter may have voted in an already known epoch before its
                            // disk was replaced.
                            let is_eligible =
                                is_up_to_date && (is_new_epoch || !self.state.is_newcomer);
                            self.vote(now, *candidate, *candidate_log, is_eligible, out)
                        }
                    }
                }
                Request::BeginEpoch { leader, .. } => {
                    self.on_leader_discovered(now, epoch, Some(*leader), out);
                    self.state.leader == Some(*leader)
                }
                Request::EndEpoch {
                    leader, successors, ..
                } => {
                    self.on_end_epoch(now, *leader, successors);
                    true
                }
            };
        self.response(now, accepted)
    }

    fn response(&self, now: Instant, accepted: bool) -> ElectionResponse {
        ElectionResponse {
            epoch: self.state.epoch,
            // Report only a leader that is known to be live.
            leader: match self.role {
                // A leader that has just asked the others to take over does not report itself.
                Role::Leader {
                    yielded: Some(at), ..
                } if now.since(at) < self.handover_period() => None,
                Role::Leader { .. } | Role::Follower { has_fetched: true } => self.state.leader,
                _ => None,
            },
            accepted,
        }
    }

    fn vote(
        &mut self,
        now: Instant,
        candidate: ReplicaKey,
        candidate_log: LogEnd,
        is_eligible: bool,
        out: &mut Vec<Output>,
    ) -> bool {
        let grants = self.state.voted.is_none() && self.state.leader.is_none() && is_eligible;
        if grants {
            let voted = Some(candidate);
            // A voter that takes part in a new cluster's first election has lost nothing.
            let is_newcomer = self.state.is_newcomer && candidate_log != LogEnd::default();
            self.set_state(
                ElectionState {
                    voted,
                    is_newcomer,
                    ..self.state
                },
                out,
            );
            self.role = Role::Unattached;
            let wait = self.with_jitter(self.timing.election);
            self.set_timeout(now, wait);
        }
        // The candidate retries if the response was lost.
        grants || self.state.voted == Some(candidate)
    }

    /// Whether to grant a pre-vote: this node has no live leader, and lets the candidate go first.
    fn grants_pre_vote(
        &mut self,
        now: Instant,
        candidate: ReplicaKey,
        log: LogEnd,
        candidate_log: LogEnd,
    ) -> bool {
        if matches!(self.role, Role::Prospective { .. }) && !self.tie_broken {
            // Two simultaneous candidates would split the vote.
            self.tie_broken = true;
            if (candidate_log, candidate) < (log, self.me) {
                return false;
            }
            self.role = Role::Unattached;
            let wait = self.with_jitter(self.timing.election / 2);
            self.set_timeout(now, wait);
        }
        match self.role {
            // This leader has asked the others to take over. Apache Kafka voters reject each
            // other's pre-votes as long as they can fetch from it.
            Role::Leader {
                yielded: Some(at), ..
            } if now.since(at) < self.handover_period() => {
                self.is_majority(self.active_follower_count(now))
            }
            Role::Leader { .. } | Role::Follower { has_fetched: true } => false,
            _ => true,
        }
    }

    /// How long the other voters have to elect a successor after EndQuorumEpoch.
    fn handover_period(&self) -> Duration {
        self.timing.fetch / 4
    }

    fn on_end_epoch(&mut self, now: Instant, leader: i32, successors: &[ReplicaKey]) {
        if self.state.leader != Some(leader) || !matches!(self.role, Role::Follower { .. }) {
            return;
        }
        self.role = Role::Follower { has_fetched: false };
        self.ignore_leader_until = Some(now.after(self.handover_period()));
        // The successors start elections in order, longest log first.
        let rank = successors.iter().position(|next| *next == self.me);
        let wait = match rank {
            Some(rank) => self.timing.lost * u32::try_from(rank).unwrap_or(u32::MAX),
            None => self.with_jitter(self.timing.lost),
        };
        self.set_timeout(now, wait);
    }

    pub(super) fn on_response(
        &mut self,
        now: Instant,
        log: LogEnd,
        voter: ReplicaKey,
        request: &Request,
        response: ElectionResponse,
        out: &mut Vec<Output>,
    ) {
        // A voter that grants the vote has abandoned its leader, but Apache Kafka still names that
        // leader in the response.
        let is_granted = response.accepted && matches!(request, Request::Vote { .. });
        let leader = response.leader.filter(|_| !is_granted);
        self.on_leader_discovered(now, response.epoch, leader, out);
        if request.epoch() != self.state.epoch {
            return;
        }
        let Request::Vote { pre_vote, .. } = request else {
            return;
        };
        let (granted, rejected) = match (&mut self.role, pre_vote) {
            (Role::Prospective { granted }, true) => (granted, None),
            (Role::Candidate { granted, rejected }, false) => (granted, Some(rejected)),
            _ => return,
        };
        let tally = match (response.accepted, rejected) {
            (true, _) => granted,
            (false, Some(rejected)) => rejected,
            (false, None) => return,
        };
        if !tally.contains(&voter) {
            tally.push(voter);
        }
        let count = tally
            .iter()
            .filter(|voter| self.voters.contains(voter))
            .count();
        match (self.is_majority(count), response.accepted) {
            (true, true) if *pre_vote => self.become_candidate(now, log, out),
            (true, true) => self.become_leader(now, out),
            // A majority has rejected this candidate.
            (true, false) => self.become_unattached(now, out),
            (false, _) => {}
        }
    }
}
