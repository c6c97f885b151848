//! Detects mismatched quorum configuration. Each cause is logged once, on both the rejected and the
//! rejecting node.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::quorum::{LogEnd, Request};
use ottla_io::Io;
use ottla_wire::ErrorCode;

use super::Quorum;

/// The maximum number of unknown candidates to log. Their ids are untrusted input.
const UNKNOWN_CANDIDATES_MAX: usize = 100;

/// The mismatches that are already logged.
#[derive(Debug, Default)]
pub(super) struct Mismatches {
    /// Voters that reject this node's requests, with their error.
    rejected_by: BTreeMap<i32, ErrorCode>,
    /// Candidates that are not in the local voter set.
    unknown_candidates: BTreeSet<i32>,
    /// The voter set that elected the last leader, if it differs from the local one.
    mismatched_voters: Vec<i32>,
}

fn join_ids(ids: &[i32]) -> String {
    let ids: Vec<_> = ids.iter().map(i32::to_string).collect();
    ids.join(",")
}

impl<I: Io> Quorum<I> {
    /// Logs a voter's error code if it indicates a configuration mismatch.
    pub(super) fn log_rejection(&self, voter: i32, code: ErrorCode) {
        let why = match code {
            ErrorCode::InconsistentClusterId => {
                "it belongs to another cluster: compare cluster.id in the meta.properties of both"
            }
            ErrorCode::InvalidVoterKey => {
                "its directory id differs from the one in the voter set: its disk was replaced or belongs to another node"
            }
            _ => {
                self.state().mismatches.rejected_by.remove(&voter);
                return;
            }
        };
        let mut state = self.state();
        let rejected_by = &mut state.mismatches.rejected_by;
        // Other voters will return the same error, so log it once.
        let is_new = rejected_by.values().all(|known| *known != code);
        rejected_by.insert(voter, code);
        if is_new {
            tracing::error!(voter, "a controller rejects this node's requests: {why}");
        }
    }

    /// Compares the leader's voter set with the local one. All nodes of a static quorum must be
    /// configured with the same voters.
    pub(crate) fn check_leader_voters(&self, leader_voters: &[i32]) {
        let voters = self.voters();
        let mut own: Vec<i32> = voters.keys().iter().map(|key| key.id).collect();
        let mut leader_voters = leader_voters.to_vec();
        own.sort_unstable();
        leader_voters.sort_unstable();
        if voters.record().is_some() || leader_voters.is_empty() {
            return;
        }
        let differs = leader_voters != own;
        let before = {
            let mismatched_voters = if differs {
                leader_voters.clone()
            } else {
                Vec::new()
            };
            std::mem::replace(
                &mut self.state().mismatches.mismatched_voters,
                mismatched_voters,
            )
        };
        if differs && before != leader_voters {
            tracing::error!(
                local_voters = %join_ids(&own),
                leader_voters = %join_ids(&leader_voters),
                "controller.quorum.voters differs between this node and the quorum leader"
            );
        }
    }

    /// Whether a request names a leader that is not in the local `controller.quorum.voters`.
    pub(crate) fn names_unknown_leader(&self, request: &Request) -> bool {
        let (Request::BeginEpoch { leader, .. } | Request::EndEpoch { leader, .. }) = *request
        else {
            return false;
        };
        self.voters().set().excludes(leader)
    }

    /// Replaces a Vote from a candidate that is not in the local `controller.quorum.voters` with a
    /// pre-vote that must fail.
    ///
    /// The candidate gets no vote and cannot bump the epoch, but it learns the current leader.
    pub(super) fn neutralize_unknown_candidate(&self, request: &Request) -> Option<Request> {
        let Request::Vote { candidate, .. } = *request else {
            return None;
        };
        if !self.voters().set().excludes(candidate.id) {
            return None;
        }
        let mut state = self.state();
        let unknown_candidates = &mut state.mismatches.unknown_candidates;
        if unknown_candidates.len() < UNKNOWN_CANDIDATES_MAX
            && unknown_candidates.insert(candidate.id)
        {
            tracing::error!(
                node = candidate.id,
                "rejected a vote request from an unknown voter: controller.quorum.voters differs between the two nodes"
            );
        }
        // This log end is behind every real log, so the vote is denied.
        let log = LogEnd {
            epoch: -1,
            offset: -1,
        };
        Some(Request::Vote {
            epoch: state.election.state().epoch,
            candidate,
            log,
            pre_vote: true,
        })
    }
}
