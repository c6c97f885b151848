//! How a controller keeps its own entry in a dynamic voter set current (KIP-853, KIP-1186).

use core::time::Duration;

use ottla_wire::messages::describe_quorum_response::PartitionData;

use super::{ReplicaKey, VoterSet};

/// The change that a controller requests for its own node id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnChange {
    /// Add this replica.
    Add,
    /// Remove the voter of this node's old disk, if [`AutoJoin::is_inactive`] confirms it.
    RemoveOldDisk(ReplicaKey),
    /// Replace this voter's endpoint.
    UpdateEndpoint,
}

/// Chooses a controller's next request.
///
/// | entry with this node id | `controller.quorum.auto.join.enable` | request |
/// | --- | --- | --- |
/// | the voter set is static or still unknown | any | none |
/// | this directory id, another endpoint | any | `UpdateEndpoint` |
/// | another directory id | true | `RemoveOldDisk` |
/// | none | true | `Add` |
#[derive(Debug)]
pub struct AutoJoin {
    me: ReplicaKey,
    is_enabled: bool,
    /// The epoch and the leader's clock at its first DescribeQuorum response. That time stands in
    /// for the last fetch of a voter that has not fetched from this leader.
    first_described: (i32, i64),
}

impl AutoJoin {
    /// `is_enabled` is `controller.quorum.auto.join.enable`.
    #[must_use]
    pub fn new(me: ReplicaKey, is_enabled: bool) -> Self {
        Self {
            me,
            is_enabled,
            first_described: (0, 0),
        }
    }

    /// The change to request now, if any. `has_moved` is true if the entry with this node id has
    /// another endpoint than the advertised one.
    #[must_use]
    pub fn next_change(&self, voters: &VoterSet, has_moved: bool) -> Option<OwnChange> {
        if voters.record().is_none() || voters.keys().is_empty() {
            return None;
        }
        match voters.find(self.me.id) {
            Some(voter) if voter == self.me => has_moved.then_some(OwnChange::UpdateEndpoint),
            Some(voter) => self.is_enabled.then_some(OwnChange::RemoveOldDisk(voter)),
            None => self.is_enabled.then_some(OwnChange::Add),
        }
    }

    /// Whether `voter` has not fetched for longer than `timeout`, according to the leader's
    /// DescribeQuorum response. If it still fetches, it is another node with this node's id.
    pub fn is_inactive(
        &mut self,
        voter: ReplicaKey,
        quorum: &PartitionData,
        timeout: Duration,
    ) -> bool {
        let voters = quorum.current_voters.iter();
        // The leader reports its current time as its own last fetch time.
        let now = voters.clone().map(|it| it.last_fetch_timestamp).max();
        let now = now.unwrap_or(-1);
        if self.first_described.0 != quorum.leader_epoch {
            self.first_described = (quorum.leader_epoch, now);
        }
        let last_fetch = voters
            .filter(|it| (it.replica_id, it.replica_directory_id) == (voter.id, voter.directory_id))
            .map(|it| it.last_fetch_timestamp)
            .find(|at| *at >= 0);
        let idle_ms = now.saturating_sub(last_fetch.unwrap_or(self.first_described.1));
        Duration::from_millis(idle_ms.unsigned_abs()) > timeout
    }
}
