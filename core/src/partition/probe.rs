//! The abstract state of a [`Partition`]; see [`crate::probe`].

use super::{Condition, Input, Partition};
use crate::{
    probe::{Machine, State, input_kinds},
    replication::{Policy, Role},
};

input_kinds!(Input {
    Append Produce Changed ChangeFailed Synced SyncFailed Await Cancel Lead Follow Detach
    LeaderAnswered Configure ReplicaFetched IsrAnswered DeleteRecords Timer Close Cleaner Transaction
    Remote FollowerParked FollowerResumed FollowerEligibility
});

pub(crate) static MACHINE: Machine = Machine {
    name: "partition",
    facets: &[
        &[
            "leader",
            "follower",
            "leaderless",
            "metadata-leader",
            "metadata-follower",
        ],
        &[
            "isr-full",
            "isr-shrunk",
            "isr-at-minimum",
            "isr-below-minimum",
        ],
        &["isr-change-pending", "swapping"],
        &["committed", "uncommitted", "unsynced", "offline", "closing"],
    ],
    inputs: INPUTS,
};

impl Partition {
    pub(super) fn abstract_state(&self) -> State {
        let role = match (
            self.replication.role(),
            self.config.policy == Policy::Majority,
        ) {
            (Role::Unattached, _) => "leaderless",
            (Role::Leader { .. }, false) => "leader",
            (Role::Leader { .. }, true) => "metadata-leader",
            (Role::Follower { .. }, false) => "follower",
            (Role::Follower { .. }, true) => "metadata-follower",
        };
        let replicas = self.replication.replicas().len().max(1);
        let minimum = self.config.min_insync_replicas.min(replicas);
        let isr = match self.isr.members.len().max(1) {
            _ if role != "leader" => "",
            size if size >= replicas => "isr-full",
            size if size > minimum => "isr-shrunk",
            size if size == minimum => "isr-at-minimum",
            _ => "isr-below-minimum",
        };
        let change = if self.has_pending_isr_change() {
            "isr-change-pending"
        } else if self.swap.is_some() {
            "swapping"
        } else {
            ""
        };
        let log_end = self.log.log_end();
        let log = match self.condition {
            Condition::Offline => "offline",
            Condition::Closing { .. } | Condition::Closed => "closing",
            Condition::Online if self.durable_end() < log_end => "unsynced",
            Condition::Online if self.replication.high_watermark() < log_end => "uncommitted",
            Condition::Online => "committed",
        };
        [role, isr, change, log]
    }
}
