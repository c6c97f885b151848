//! The abstract state of a [`GroupShard`]; see [`crate::probe`].

use super::{GroupShard, GroupState, Input, Request, groups::Group, shard::Phase};
use crate::probe::{Machine, State, input_kinds};

input_kinds!(Input {
    Committed AppendFailed Loaded LoadedMarker TransactionEnded KnownTopics LoadDone Unload
    TopicsDeleted Config Settings BatchBytesMax AssignmentLate Timer Verified
} Input::Request { request, .. } => request: Request {
    Join Sync Heartbeat Leave OffsetCommit OffsetFetch OffsetDelete Describe List Delete TxnOffsetCommit Marker
    Modern
});

pub(crate) static MACHINE: Machine = Machine {
    name: "group",
    facets: &[
        &["loading", "active", "unloaded"],
        &[
            "preparing-rebalance",
            "completing-rebalance",
            "stable",
            "assigning",
            "reconciling",
        ],
        &["assignment-pending"],
        &["uncommitted"],
    ],
    inputs: INPUTS,
};

impl GroupShard {
    /// Reports the first classic group with members, or else the first modern one that rebalances.
    pub(super) fn abstract_state(&self) -> State {
        let phase = match self.phase() {
            Phase::Loading => "loading",
            Phase::Active => "active",
            Phase::Unloaded => "unloaded",
        };
        let groups = || self.groups().values().filter_map(Group::classic);
        let state = groups().find_map(|group| match group.state() {
            GroupState::PreparingRebalance => Some("preparing-rebalance"),
            GroupState::CompletingRebalance => Some("completing-rebalance"),
            GroupState::Stable => Some("stable"),
            GroupState::Empty | GroupState::Dead => None,
        });
        let mut modern = self.groups().values().filter_map(Group::modern);
        let state = state.or_else(|| {
            modern.find_map(|group| match group.state_name() {
                "Assigning" => Some("assigning"),
                "Reconciling" => Some("reconciling"),
                _ => None,
            })
        });
        let is_assigning = groups().any(|group| group.is_assigning());
        let assignment = if is_assigning {
            "assignment-pending"
        } else {
            ""
        };
        let log = if self.appends().is_empty() {
            ""
        } else {
            "uncommitted"
        };
        [phase, state.unwrap_or(""), assignment, log]
    }
}
