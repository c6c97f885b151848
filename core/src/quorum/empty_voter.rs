//! Voting rules for a voter that started with an empty log. It keeps its identity in a static
//! quorum, and in a dynamic one if it keeps its directory id. The same rules apply to a voter on a
//! copy of its log ([`super::start`]).
//!
//! A committed record is on a majority of the voters, and a new leader has it because one of them
//! voted for that leader. This breaks if a voter returns with an empty disk and its old id: every
//! candidate's log is at least as long as an empty one. Such a voter cannot be distinguished from a
//! new one, so it decides from the Vote requests that it receives:
//! * If all known logs are empty, the cluster is new. A voter that takes part in the first election
//!   becomes a normal voter.
//! * If it knows the logs of all other voters, the longest of them is safe to vote for.
//! * Otherwise it waits for the missing voters, which may have more records, or for a leader to
//!   replicate from.

use alloc::{collections::BTreeMap, vec::Vec};

use serde::{Deserialize, Serialize};

use super::{Election, ElectionState, LogEnd, Output, ReplicaKey};

/// The observations of an empty voter since start-up.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct EmptyVoter {
    /// The log end in each voter's last Vote request, by node id.
    logs: BTreeMap<i32, LogEnd>,
    /// The high watermark in the current leader's first fetch response.
    high_watermark: Option<i64>,
}

impl EmptyVoter {
    pub(super) fn on_new_leader(&mut self) {
        self.high_watermark = None;
    }
}

impl Election {
    /// Whether this controller must send a pre-vote to a peer in `epoch` that has no leader. It may
    /// be a voter that has lost the voter set with its log, and that peer may be waiting for it.
    #[doc(hidden)]
    #[must_use]
    pub fn must_report_log(&self, epoch: i32) -> bool {
        self.voters.is_empty() && epoch > 0
    }

    /// Records a candidate's log end, if this node is an empty voter.
    pub(super) fn record_candidate_log(&mut self, candidate: ReplicaKey, log: LogEnd) {
        // An empty log in another directory says nothing about the voter's own, which may return.
        let is_own = |voter: &ReplicaKey| {
            *voter == candidate || voter.directory_id.is_zero() || log != LogEnd::default()
        };
        let is_voter = self
            .voters
            .iter()
            .any(|it| it.id == candidate.id && is_own(it));
        if !self.state.is_newcomer || !is_voter {
            return;
        }
        let before = self.empty_voter.logs.insert(candidate.id, log);
        if before.is_none() && !self.covers_lost_records(log) {
            let mut missing = Vec::from_iter(self.other_voters().map(|it| it.id));
            missing.retain(|id| !self.empty_voter.logs.contains_key(id));
            tracing::warn!(
                candidate = candidate.id,
                ?missing,
                "this controller started with an empty, restored or untrusted metadata log; it will not vote until all controllers are reachable or a leader is elected. If one will not return, see `ottla storage mark --help`"
            );
        }
    }

    /// Whether `log` contains every record that this node may have lost, as far as it can
    /// determine.
    pub(super) fn covers_lost_records(&self, log: LogEnd) -> bool {
        let logs = &self.empty_voter.logs;
        let is_longest = logs.values().all(|known| *known <= log);
        // A dynamic quorum's other voters are unknown until their records are replicated.
        let are_all_known = self.other_voters().next().is_some()
            && self
                .other_voters()
                .all(|voter| logs.contains_key(&voter.id));
        let is_empty = log == LogEnd::default();
        !self.state.is_newcomer || is_longest && (are_all_known || is_empty)
    }

    /// Handles a fetch response. An empty voter becomes a normal voter once it has replicated up to
    /// the leader's first reported high watermark.
    pub(super) fn maybe_finish_catch_up(
        &mut self,
        epoch: i32,
        log: LogEnd,
        high_watermark: Option<i64>,
        out: &mut Vec<Output>,
    ) {
        let Some(high_watermark) = high_watermark else {
            return;
        };
        if !self.state.is_newcomer || epoch != self.state.epoch {
            return;
        }
        let high_watermark = *self
            .empty_voter
            .high_watermark
            .get_or_insert(high_watermark);
        // A leader's high watermark may lag its predecessor's until it commits a record of its own
        // epoch.
        if log.epoch == epoch && log.offset >= high_watermark {
            self.empty_voter = EmptyVoter::default();
            let is_newcomer = false;
            self.set_state(
                ElectionState {
                    is_newcomer,
                    ..self.state
                },
                out,
            );
        }
    }
}
