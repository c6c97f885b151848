//! The groups of a shard, whatever their protocol.

use alloc::{boxed::Box, collections::BTreeMap};
use core::ops::Deref;

use bytes::Bytes;
use ottla_wire::Str;
use serde::{Deserialize, Serialize};

use super::{
    appends::Change,
    classic::ClassicGroup,
    monitoring::Rebalances,
    server_assigned::{ModernGroup, WriteQueue},
    stale_commits::LastCommits,
};
use crate::time::{Now, Timestamp};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Membership {
    Classic(Box<ClassicGroup>),
    Modern(Box<ModernGroup>),
}

/// A group. Its offsets are in the `OffsetStore`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Group {
    pub(super) membership: Membership,
    /// The records of a modern membership, current or earlier, that must be written.
    pub(super) writes: WriteQueue,
    /// The members' last commits, durable or not.
    pub(super) last_commits: LastCommits,
    /// The latest classic group record: durable, or part of a downgrade. `None` if there is none.
    #[serde(with = "crate::group::redact::group_value")]
    pub(super) record: Option<Bytes>,
    /// The number of pending appends that change the offsets.
    pending_writes: usize,
    pub(super) rebalances: Rebalances,
}

impl Group {
    fn new(now: Timestamp) -> Self {
        Self {
            membership: Membership::Classic(ClassicGroup::new(now).into()),
            writes: WriteQueue::default(),
            last_commits: LastCommits::default(),
            record: None,
            pending_writes: 0,
            rebalances: Rebalances::default(),
        }
    }

    pub(super) fn classic(&self) -> Option<&ClassicGroup> {
        match &self.membership {
            Membership::Classic(group) => Some(group),
            Membership::Modern(_) => None,
        }
    }

    pub(super) fn classic_mut(&mut self) -> Option<&mut ClassicGroup> {
        match &mut self.membership {
            Membership::Classic(group) => Some(group),
            Membership::Modern(_) => None,
        }
    }

    pub(super) fn modern(&self) -> Option<&ModernGroup> {
        match &self.membership {
            Membership::Classic(_) => None,
            Membership::Modern(group) => Some(group),
        }
    }

    pub(super) fn modern_mut(&mut self) -> Option<&mut ModernGroup> {
        match &mut self.membership {
            Membership::Classic(_) => None,
            Membership::Modern(group) => Some(group),
        }
    }

    /// The generation, or the group epoch.
    pub(super) fn generation(&self) -> i32 {
        match &self.membership {
            Membership::Classic(group) => group.generation,
            Membership::Modern(group) => group.epoch,
        }
    }

    /// Whether the group is classic, and has neither a member nor a pending one.
    pub(super) fn is_empty_classic(&self) -> bool {
        self.classic().is_some_and(ClassicGroup::is_vacant)
    }

    pub(super) fn has_offsets_in_flight(&self) -> bool {
        self.pending_writes > 0
    }

    /// Whether the group has no state besides its offsets.
    pub(super) fn is_unused(&self) -> bool {
        self.is_empty_classic()
            && self.writes.is_idle()
            && self.record.is_none()
            && self.pending_writes == 0
    }
}

/// The groups by id. It dereferences to a read-only map.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Groups(BTreeMap<Str, Group>);

impl Deref for Groups {
    type Target = BTreeMap<Str, Group>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Groups {
    /// A new group is classic and empty.
    pub(super) fn get_or_create(&mut self, id: Str, now: Now) -> &mut Group {
        self.0.entry(id).or_insert_with(|| Group::new(now.wall))
    }

    pub(super) fn get_mut(&mut self, id: &Str) -> Option<&mut Group> {
        self.0.get_mut(id)
    }

    pub(super) fn get_key_value_mut(&mut self, id: &Str) -> Option<(&Str, &mut Group)> {
        self.0.range_mut::<Str, _>(id..=id).next()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Str, &mut Group)> {
        self.0.iter_mut()
    }

    pub(super) fn remove(&mut self, id: &Str) {
        self.0.remove(id);
    }

    /// Adds `by` to `pending_writes` of each group whose offsets the changes affect.
    pub(super) fn count_writes(&mut self, changes: &[Change], by: isize) {
        let mut last: Option<&Str> = None;
        for change in changes
            .iter()
            .filter(|c| matches!(c, Change::Offset { .. }))
        {
            if last == Some(change.group()) {
                continue;
            }
            last = Some(change.group());
            if let Some(group) = self.get_mut(change.group()) {
                group.pending_writes = group.pending_writes.saturating_add_signed(by);
            }
        }
    }
}
