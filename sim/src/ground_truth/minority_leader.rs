//! Invariant: a majority of the voters has durably voted for the quorum leader in its own epoch
//! (Raft). Otherwise a second leader is possible, although it takes rare timing to get one.

use std::collections::BTreeSet;

use ottla::quorum::{METADATA_PARTITION_DIR, QUORUM_STATE};
use ottla_core::quorum::ElectionState;

use super::{Cluster, Server};
use crate::{
    comparisons,
    event::{NodeId, election_state},
};

pub(super) const NAME: &str = "minority_leader";
pub(super) const PROMISE: &str =
    "The quorum leader was elected by a majority of durable votes of its own epoch.";

/// What the nodes have written to `quorum-state`.
#[derive(Default)]
pub(super) struct Votes {
    /// The epoch, the candidate and the voter.
    cast: BTreeSet<(i32, i32, i32)>,
    checked_epochs: BTreeSet<i32>,
}

impl Votes {
    pub(super) fn last_epoch_of(&self, voter: i32) -> Option<i32> {
        self.cast.iter().rfind(|it| it.2 == voter).map(|it| it.0)
    }

    /// A node persists its leadership before it acts on it, so that write triggers the check.
    pub(super) fn on_written(&mut self, cluster: &mut Cluster, node: NodeId, state: ElectionState) {
        let (Some(id), epoch) = (cluster.id_of(node), state.epoch) else {
            return;
        };
        self.cast
            .extend(state.voted.map(|voted| (epoch, voted.id, id)));
        if state.leader != Some(id) || !self.checked_epochs.insert(epoch) {
            return;
        }
        let broker = cluster.server(id).and_then(Server::running);
        let Some(voters) = broker.and_then(|it| Some(it.metadata.raft.quorum()?.voters())) else {
            return;
        };
        let voters: Vec<i32> = voters.iter().map(|voter| voter.key.id).collect();
        let has_voted = |voter: &i32| {
            let is_durable = |server| is_durable(server, epoch);
            *voter == id
                || self.cast.contains(&(epoch, id, *voter))
                    && cluster.server(*voter).is_some_and(is_durable)
        };
        let votes: Vec<i32> = voters.iter().copied().filter(has_voted).collect();
        comparisons::count(NAME);
        if votes.len() * 2 <= voters.len() {
            let detail = format!(
                "node {id} is leader in epoch {epoch} with the durable votes of {votes:?}; the voters are {voters:?}"
            );
            cluster.report(NAME, id, detail);
        }
    }
}

/// Whether the voter cannot vote again in `epoch` after a power loss.
pub(super) fn is_durable(voter: &Server, epoch: i32) -> bool {
    let file = voter
        .node
        .disk()
        .durable_file(METADATA_PARTITION_DIR, QUORUM_STATE);
    let has_decided = |state: ElectionState| {
        state.epoch > epoch
            || state.epoch == epoch && (state.voted.is_some() || state.leader.is_some())
    };
    voter.wipe.is_some_and(|it| it.voted_in >= Some(epoch))
        || file
            .and_then(|file| election_state(&file))
            .is_some_and(has_decided)
}
