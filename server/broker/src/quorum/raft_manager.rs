//! The metadata log and its voters, with or without a running quorum. A standalone node has no
//! controller listener: it is the only voter, and leads without an election.

use std::sync::Arc;

use ottla_core::{
    controller::RequestError,
    metadata::features::KRAFT,
    quorum::{VoterChange, voter_changes::Ack},
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Uuid, raft::VotersRecord};

use super::Quorum;
use crate::storage::PartitionHandle;

/// This node's replica of the metadata log.
pub struct RaftManager<I: Io> {
    log: PartitionHandle<I>,
    directory_id: Uuid,
    mode: Mode<I>,
}

enum Mode<I: Io> {
    Standalone {
        epoch: i32,
        /// `None` for a static quorum.
        voters: Option<Arc<VotersRecord>>,
    },
    Quorum(Quorum<I>),
}

impl<I: Io> RaftManager<I> {
    /// The log of a standalone node, which is its leader in `epoch`.
    pub(crate) fn standalone(
        log: PartitionHandle<I>,
        directory_id: Uuid,
        epoch: i32,
        voters: Option<VotersRecord>,
    ) -> Self {
        let voters = voters.map(Arc::new);
        let mode = Mode::Standalone { epoch, voters };
        Self {
            log,
            directory_id,
            mode,
        }
    }

    /// The log of a node in a multi-node cluster.
    pub(crate) fn of_quorum(quorum: Quorum<I>) -> Self {
        Self {
            log: quorum.shared.log.clone(),
            directory_id: quorum.settings().me.directory_id,
            mode: Mode::Quorum(quorum),
        }
    }

    /// The metadata quorum; `None` on a standalone node.
    #[must_use]
    pub fn quorum(&self) -> Option<&Quorum<I>> {
        match &self.mode {
            Mode::Quorum(quorum) => Some(quorum),
            Mode::Standalone { .. } => None,
        }
    }

    /// The highest quorum epoch that this node knows.
    #[must_use]
    pub fn leader_epoch(&self) -> i32 {
        match &self.mode {
            Mode::Quorum(quorum) => quorum.leader().borrow().epoch,
            Mode::Standalone { epoch, .. } => *epoch,
        }
    }

    /// The voter set of a dynamic quorum when the log ends at `log_end`.
    pub(crate) fn voters_at(&self, log_end: i64) -> Option<Arc<VotersRecord>> {
        match &self.mode {
            Mode::Quorum(quorum) => quorum.voters_at(log_end).record().cloned(),
            Mode::Standalone { voters, .. } => voters.clone(),
        }
    }

    /// The voters of a dynamic quorum; `None` for a static one.
    #[must_use]
    pub fn voters(&self) -> Option<Arc<VotersRecord>> {
        self.voters_at(i64::MAX)
    }

    /// The `kraft.version` level: 0 for a static quorum, and the highest supported level for a
    /// dynamic one (KIP-853).
    #[must_use]
    pub fn quorum_level(&self) -> i16 {
        self.voters().map_or(0, |_| KRAFT.supported.max)
    }

    /// The `__cluster_metadata-0` partition.
    #[must_use]
    pub fn log(&self) -> &PartitionHandle<I> {
        &self.log
    }

    /// The id of the log directory that holds the metadata log.
    #[must_use]
    pub fn directory_id(&self) -> Uuid {
        self.directory_id
    }

    /// Changes the voter set, if this node is the leader. Completes at the point that `ack`
    /// selects.
    pub(crate) async fn change_voters(
        &self,
        change: VoterChange,
        ack: Ack,
    ) -> Result<(), RequestError> {
        let quorum = self.quorum().ok_or(STANDALONE)?;
        quorum.change_voters(change, ack).await
    }
}

const STANDALONE: RequestError = RequestError {
    code: ErrorCode::UnsupportedVersion,
    message: "No other node can reach this controller. Give it a listener (controller.listener.names), and start it again.",
};
