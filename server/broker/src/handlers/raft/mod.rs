//! The KRaft quorum: elections, snapshots and voter changes. Fetch is in `records`.

pub mod add_raft_voter;
pub mod begin_quorum_epoch;
pub mod describe_quorum;
mod election;
pub mod end_quorum_epoch;
pub mod fetch_snapshot;
pub mod remove_raft_voter;
pub mod update_raft_voter;
pub mod vote;
mod voter_changes;
