//! One member of a modern group.

use alloc::{collections::BTreeSet, sync::Arc, vec::Vec};

use ottla_wire::Str;
use serde::{Deserialize, Serialize};

use super::tasks::{Held, Task, Tasks};
use crate::{group::request::Protocol, time::Instant};

/// The epoch with which a member joins.
pub(super) const JOIN_EPOCH: i32 = 0;
/// The epoch with which a member leaves.
pub(super) const LEAVE_EPOCH: i32 = -1;
/// The epoch of a static member that has left for a restart. It keeps its assignment.
pub(super) const PAUSE_EPOCH: i32 = -2;

/// What a member has said about itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Profile {
    pub(super) instance_id: Option<Str>,
    pub(super) rack_id: Option<Str>,
    pub(super) client_id: Str,
    pub(super) client_host: Str,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) subscription: Subscription,
    /// Set if the member speaks the classic protocol.
    pub(super) classic: Option<ClassicProfile>,
    pub(super) process: Process,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Subscription {
    /// Members with equal sets share one allocation.
    pub(super) topics: Arc<BTreeSet<Str>>,
    pub(super) regex: Option<Str>,
    pub(super) assignor: Option<Str>,
}

impl Subscription {
    /// Equal for members that share their set of topics and have the same expression.
    pub(super) fn identity(&self) -> (*const BTreeSet<Str>, &Option<Str>) {
        (Arc::as_ptr(&self.topics), &self.regex)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ClassicProfile {
    pub(super) session_timeout_ms: i32,
    pub(super) protocols: Vec<Protocol>,
}

/// The Streams instance that a member is a thread of.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) id: Str,
    pub(super) topology_epoch: i32,
    /// The host and port for interactive queries.
    pub(super) endpoint: Option<(Str, u16)>,
    pub(super) tags: Vec<(Str, Str)>,
}

/// How far a member is from its target. See `reconcile`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum MemberState {
    #[default]
    Stable,
    Unrevoked,
    Unreleased,
}

/// A member's current assignment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Current {
    pub(super) epoch: i32,
    /// The epoch that the member still has if it missed the last response.
    pub(super) previous_epoch: i32,
    pub(super) state: MemberState,
    pub(super) assigned: Held,
    pub(super) revoking: Held,
}

impl Current {
    /// The assigned tasks and those that the member has yet to revoke, in order.
    pub(super) fn held(&self) -> BTreeSet<&Task> {
        self.assigned.keys().chain(self.revoking.keys()).collect()
    }

    pub(super) fn holds(&self, task: &Task) -> bool {
        self.assigned.contains_key(task) || self.revoking.contains_key(task)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) profile: Profile,
    pub(super) current: Current,
    pub(super) target: Tasks,
    /// The accept time of the member's newest connection. `None` until its first heartbeat to this
    /// coordinator.
    pub(super) connected: Option<Instant>,
    /// When the member is fenced unless it has revoked its tasks, or has rejoined and synced.
    pub(super) rebalance_deadline: Option<Instant>,
}

impl Member {
    pub(super) fn is_reconciled_to(&self, epoch: i32) -> bool {
        self.current.state == MemberState::Stable && self.current.epoch == epoch
    }

    pub(super) fn is_classic(&self) -> bool {
        self.profile.classic.is_some()
    }
}

/// Copies an optional field out of the request's buffer, if the request has it.
pub(super) fn update(field: &mut Option<Str>, value: Option<&Str>) {
    if value.is_some() && field.as_ref() != value {
        *field = value.map(Str::detach);
    }
}
