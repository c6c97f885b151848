//! The abstract state of a [`GroupShard`]; see [`crate::probe`].

use super::{GroupShard, GroupState, Input, Request, shard::Phase};
use crate::probe::{Machine, State, input_kinds};

input_kinds!(Input {
    Committed AppendFailed Loaded LoadedMarker TransactionEnded KnownTopics LoadDone Unload
    TopicsDeleted Config BatchBytesMax AssignmentLate Timer Verified
} Input::Request { request, .. } => request: Request {
    Join Sync Heartbeat Leave OffsetCommit OffsetFetch OffsetDelete Describe List Delete TxnOffsetCommit Marker
});

pub(crate) static MACHINE: Machine = Machine {
    name: "group",
    facets: &[
        &["loading", "active", "unloaded"],
        &["preparing-rebalance", "completing-rebalance", "stable"],
        &["assignment-pending"],
        &["uncommitted"],
    ],
    inputs: INPUTS,
};

impl GroupShard {
    /// A simulated shard has at most one group with members, and that group's state is reported.
    pub(super) fn abstract_state(&self) -> State {
        let phase = match self.phase {
            Phase::Loading => "loading",
            Phase::Active => "active",
            Phase::Unloaded => "unloaded",
        };
        let groups = || self.groups.values().map(|group| &group.classic);
        let state = groups().find_map(|group| match group.state() {
            GroupState::PreparingRebalance => Some("preparing-rebalance"),
            GroupState::CompletingRebalance => Some("completing-rebalance"),
            GroupState::Stable => Some("stable"),
            GroupState::Empty | GroupState::Dead => None,
        });
        let is_assigning = groups().any(|group| group.assigning.is_some());
        let assignment = if is_assigning {
            "assignment-pending"
        } else {
            ""
        };
        let log = if self.pending.is_empty() {
            ""
        } else {
            "uncommitted"
        };
        [phase, state.unwrap_or(""), assignment, log]
    }
}
