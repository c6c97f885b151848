//! The role that the metadata assigns to a replica, and the self-fencing that overrides it.

use alloc::vec::Vec;

use super::{Output, Replica};
use crate::{
    partition::Input,
    time::{Instant, Now},
};

/// The last [`Input::Lead`], [`Input::Follow`] or [`Input::Detach`].
#[derive(Debug)]
pub(super) enum Role {
    Leader {
        epoch: i32,
        partition_epoch: i32,
        members: Vec<(i32, bool)>,
    },
    /// A follower, or a replica of a partition that has no leader.
    NonLeader { epoch: i32, leader: Option<i32> },
}

impl Replica {
    /// Whether `input` leaves this replica a non-leader under the same leader and epoch. The
    /// machine ignores such an input, because ISR changes do not concern a follower.
    #[must_use]
    pub fn is_unchanged_non_leader(&self, input: &Input) -> bool {
        let next = match *input {
            Input::Follow { epoch, leader } => (epoch, Some(leader)),
            Input::Detach { epoch } => (epoch, None),
            _ => return false,
        };
        matches!(self.role, Some(Role::NonLeader { epoch, leader }) if (epoch, leader) == next)
    }

    /// The leader epoch, if the metadata does not name this replica as the leader.
    #[must_use]
    pub fn non_leader_epoch(&self) -> Option<i32> {
        match self.role {
            Some(Role::NonLeader { epoch, .. }) => Some(epoch),
            _ => None,
        }
    }

    /// When this replica last stopped leading a replicated partition. `None` while it leads.
    #[must_use]
    pub fn resigned_at(&self) -> Option<Instant> {
        self.resigned_at
    }

    pub(super) fn on_role_input(&mut self, now: Now, input: Input, out: &mut impl FnMut(Output)) {
        if self.is_unchanged_non_leader(&input) {
            return;
        }
        let non_leader = |epoch, leader| Role::NonLeader { epoch, leader };
        let role = match input {
            Input::Lead {
                epoch,
                version,
                members,
            } => Role::Leader {
                epoch,
                partition_epoch: version,
                members,
            },
            Input::Follow { epoch, leader } => non_leader(epoch, Some(leader)),
            Input::Detach { epoch } => non_leader(epoch, None),
            _ => return,
        };
        if matches!(role, Role::Leader { .. }) {
            self.resigned_at = None;
        } else if self.epoch_with_followers().is_some() {
            self.resigned_at = Some(now.monotonic);
        }
        self.role = Some(role);
        self.apply_role(now, out);
    }

    pub(super) fn resign(&mut self, now: Now, out: &mut impl FnMut(Output)) {
        if self.fence_current_epoch() {
            self.apply_role(now, out);
        }
    }

    /// Forbids this replica to lead in its current epoch. Returns false unless it leads followers.
    pub(super) fn fence_current_epoch(&mut self) -> bool {
        let epoch = self.epoch_with_followers();
        self.fenced_epoch = epoch.or(self.fenced_epoch);
        epoch.is_some()
    }

    /// Passes the role to the partition, if there is one. A leader that is fenced or has lost
    /// records detaches instead.
    pub(super) fn apply_role(&mut self, now: Now, out: &mut impl FnMut(Output)) {
        let Some(role) = &self.role else {
            return;
        };
        self.is_fenced =
            matches!(role, Role::Leader { epoch, .. } if self.fenced_epoch >= Some(*epoch));
        let input = match *role {
            Role::Leader { epoch, .. } if self.is_fenced || self.has_lost_records() => {
                out(Output::FaultChanged);
                Input::Detach { epoch }
            }
            Role::Leader {
                epoch,
                partition_epoch,
                ref members,
            } => Input::Lead {
                epoch,
                version: partition_epoch,
                members: members.clone(),
            },
            Role::NonLeader { epoch, leader } => match leader {
                Some(leader) => Input::Follow { epoch, leader },
                None => Input::Detach { epoch },
            },
        };
        self.step_partition(now, input, out);
    }

    /// The leader epoch, if this replica is the leader and there are other replicas.
    fn epoch_with_followers(&self) -> Option<i32> {
        match &self.role {
            Some(Role::Leader { epoch, members, .. }) if members.len() > 1 => Some(*epoch),
            _ => None,
        }
    }
}
