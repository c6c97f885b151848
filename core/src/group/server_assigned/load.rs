//! Builds modern groups at the end of a load.
//!
//! Only the last value of each key counts. The result is therefore the same for every compaction
//! of the log, also for one that runs during the load (KAFKA-19862).
//!
//! A classic record supersedes the earlier records of its group. Release 0.1.0 wrote such records
//! without tombstones for a group that Kafka had left. Those tombstones are written after the load.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use bytes::Bytes;
use ottla_wire::Str;

use super::{
    GroupType, Key, ModernGroup, Reconciler,
    member::MemberState,
    records::Part,
    tasks::{Role, Task},
};
use crate::{
    group::{groups::Membership, shard::millis},
    time::Now,
};

/// The records of one group that a load has seen.
#[derive(Debug, Default)]
pub(in crate::group) struct LoadedRecords {
    kind: Option<GroupType>,
    values: BTreeMap<Part, Bytes>,
    /// Records that are still in the log, but belong to an earlier type of the group.
    superseded: BTreeSet<Key>,
}

impl LoadedRecords {
    pub(in crate::group) fn insert(&mut self, kind: GroupType, part: Part, value: Option<&Bytes>) {
        if value.is_some() && self.kind != Some(kind) {
            self.supersede();
            self.kind = Some(kind);
        }
        self.superseded.remove(&Key::Modern(kind, part.clone()));
        match value {
            Some(value) => drop(self.values.insert(part, Bytes::copy_from_slice(value))),
            None if self.kind == Some(kind) => drop(self.values.remove(&part)),
            None => {}
        }
    }

    pub(in crate::group) fn supersede(&mut self) {
        if let Some(kind) = self.kind.take() {
            let parts = core::mem::take(&mut self.values).into_keys();
            self.superseded
                .extend(parts.map(|part| Key::Modern(kind, part)));
        }
    }

    fn build(&self, id: &Str, now: Now) -> Option<ModernGroup> {
        let mut group = ModernGroup::new(self.kind.filter(|_| !self.values.is_empty())?);
        for (part, bytes) in &self.values {
            if group.restore(part, bytes).is_none() {
                tracing::warn!(group = ?&**id, "skipped a group record of an unknown format");
            }
        }
        group.changed.extend(
            self.values
                .contains_key(&Part::PartitionMetadata)
                .then_some(Part::PartitionMetadata),
        );
        for member in group.members.values_mut() {
            group.assignment_epoch = group.assignment_epoch.max(member.current.epoch);
            let deadline = now
                .monotonic
                .after(millis(member.profile.rebalance_timeout_ms));
            member.rebalance_deadline =
                (member.current.state == MemberState::Unrevoked).then_some(deadline);
        }
        group.epoch = group.epoch.max(group.assignment_epoch);
        group.undo_partial_handovers();
        Some(group)
    }
}

impl ModernGroup {
    /// A write of several batches may end between a task's new owner and its release. The new owner
    /// has had no response then, so it waits again.
    fn undo_partial_handovers(&mut self) {
        if self.kind == GroupType::Share {
            return;
        }
        let mut holders: Vec<(&Task, i32, &Str)> = Vec::new();
        for (id, member) in &self.members {
            let held = member
                .current
                .assigned
                .iter()
                .chain(&member.current.revoking);
            holders.extend(
                held.filter(|(task, _)| task.role == Role::Active)
                    .map(|(task, since)| (task, *since, id)),
            );
        }
        holders.sort_unstable();
        let later = holders.windows(2).filter(|pair| pair[0].0 == pair[1].0);
        let later: Vec<(Task, Str)> = later
            .map(|pair| (pair[1].0.clone(), pair[1].2.clone()))
            .collect();
        for (task, id) in later {
            if let Some(current) = self.members.get_mut(&id).map(|it| &mut it.current)
                && current.assigned.remove(&task).is_some()
            {
                if current.state == MemberState::Stable {
                    current.state = MemberState::Unreleased;
                }
                self.changed.insert(Part::Current(id));
            }
        }
    }
}

impl Reconciler<'_> {
    /// Installs the loaded modern groups, starts their timers, and repairs their records.
    pub(in crate::group) fn install_loaded(&mut self, records: BTreeMap<Str, LoadedRecords>) {
        for (id, loaded) in records {
            let built = loaded.build(&id, self.now);
            let group = self.groups.get_or_create(id.clone(), self.now);
            let is_ambiguous = !loaded.superseded.is_empty() || group.record.is_some();
            group.writes.unwritten = loaded.superseded;
            if let Some(mut modern) = built {
                if is_ambiguous {
                    group.writes.unwritten.insert(Key::Classic);
                    modern.changed.extend(modern.parts());
                }
                (group.record, group.membership) = (None, Membership::Modern(modern.into()));
            }
            self.renew_sessions(&id);
            self.flush(&id);
        }
    }
}
