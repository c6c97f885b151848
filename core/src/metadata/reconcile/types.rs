//! The inputs and outputs of reconciliation.

use alloc::vec::Vec;

use ottla_wire::Uuid;

use crate::{
    log::ownership::may_belong_to,
    partition::{PartitionConfig, TopicPartition},
};

/// A replica that exists on this broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredReplica {
    /// Storage hosts the replica.
    Open {
        /// The topic id in the partition directory, or zero if it has none that is credible.
        topic_id: Uuid,
    },
    /// The replica is in an offline log directory, or in two log directories. Its topic id is
    /// unknown.
    Offline,
}

impl StoredReplica {
    /// Only an assigned replica gets the benefit of the doubt, because any other one is deleted.
    pub(super) fn counts_as(self, id: Uuid, is_assigned: bool) -> bool {
        match self {
            Self::Open { topic_id } if !is_assigned => topic_id == id,
            Self::Open { topic_id } => may_belong_to(id, Some(topic_id).filter(|it| !it.is_zero())),
            Self::Offline => true,
        }
    }
}

/// The changes to the local replicas. The driver completes each field before it starts the next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// At startup, the replicas that were assigned to this broker before, each with its log
    /// directory. Storage must not recreate one that may be in an offline directory.
    pub expected: Vec<(TopicPartition, Option<Uuid>)>,
    /// Deletions and renames, which may run concurrently. They come first, because a recreated
    /// topic needs the old partition directories gone.
    pub removals: Vec<Action>,
    /// Role and configuration changes of open replicas. Leader changes must not wait for the disk
    /// I/O of `creations`.
    pub updates: Vec<Action>,
    /// Replicas that are not open yet, which may be opened concurrently.
    pub creations: Vec<Action>,
}

impl Plan {
    /// Renames replicas instead of deleting them. For a broker that has skipped metadata records:
    /// the image of a restored controller also lacks topics and replicas.
    #[doc(hidden)]
    pub fn keep_records(&mut self) {
        for action in &mut self.removals {
            if let Action::Delete { name } | Action::Retire { name } = action {
                *action = Action::RenameAsStray { name: name.clone() };
            }
        }
    }

    /// Whether there is any removal, update or creation.
    #[must_use]
    pub fn has_actions(&self) -> bool {
        !(self.removals.is_empty() && self.updates.is_empty() && self.creations.is_empty())
    }
}

/// One change to a local replica. Only `Open` has an effect if the replica does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Create the replica unless it exists, and apply its role and configuration.
    Open {
        /// The partition.
        name: TopicPartition,
        /// The id of its topic.
        topic_id: Uuid,
        /// This broker's role.
        role: Role,
        /// The effective configuration.
        config: PartitionConfig,
        /// The log directory that the controller has on record; `None` on a standalone node.
        directory: Option<Uuid>,
    },
    /// Delete the replica with its records.
    Delete {
        /// The partition.
        name: TopicPartition,
    },
    /// Close a replica that was reassigned, and delete it once its leader has confirmed its
    /// committed records ([`super::retirement`]).
    Retire {
        /// The partition.
        name: TopicPartition,
    },
    /// Close a replica that belongs to no current topic, and rename its directory as stray.
    RenameAsStray {
        /// The partition.
        name: TopicPartition,
    },
    /// Change the replica's configuration.
    Configure {
        /// The partition.
        name: TopicPartition,
        /// The effective configuration.
        config: PartitionConfig,
    },
}

/// The role that the image gives to this broker's replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// The leader, without followers.
    SoleLeader {
        /// The leader epoch.
        epoch: i32,
    },
    /// The leader of a replicated partition.
    Leader {
        /// The leader epoch.
        epoch: i32,
        /// The partition epoch.
        partition_epoch: i32,
        /// All replicas, each with whether it is in the ISR.
        replicas: Vec<(i32, bool)>,
    },
    /// A follower.
    Follower {
        /// The leader epoch.
        epoch: i32,
        /// The leader's node id.
        leader: i32,
    },
    /// A replica of a partition that has no leader.
    Leaderless {
        /// The leader epoch.
        epoch: i32,
    },
}
