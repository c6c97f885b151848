//! Who may commit and fetch the offsets of a modern group, and which offsets are in use.

use alloc::collections::{BTreeMap, BTreeSet};

use ottla_wire::Str;

use super::{
    GroupType, ModernGroup,
    member::Member,
    tasks::{Role, Source, Task},
    topology::inputs,
};
use crate::{
    group::request::{GroupError, OffsetCommit},
    marks,
};

impl ModernGroup {
    /// A commit with an earlier epoch is valid if the member has held each of its partitions since
    /// that epoch (KIP-1251).
    pub(in crate::group) fn validate_commit(
        &self,
        request: &OffsetCommit,
        is_transactional: bool,
    ) -> Result<(), GroupError> {
        let epoch = request.generation_id;
        // Before KIP-447 a producer did not know the member.
        let is_anonymous =
            is_transactional && request.member_id.is_empty() && request.group_instance_id.is_none();
        if self.kind == GroupType::Share {
            return Err(GroupError::GroupIdNotFound);
        }
        if epoch < 0 && (self.is_empty() || is_anonymous) {
            return Ok(());
        }
        let member = self
            .members
            .get(&request.member_id)
            .ok_or(GroupError::UnknownMemberId)?;
        if !is_transactional && !member.is_classic() && !request.knows_group_id_not_found {
            return Err(GroupError::UnsupportedVersion);
        }
        let has_held_all = || {
            let readers = self.first_readers();
            request.topics.iter().all(|topic| {
                let source = match readers.get(&topic.topic.name) {
                    Some(&id) => Source::Subtopology(id.clone()),
                    None => Source::Topic(topic.topic.id),
                };
                topic.partitions.iter().all(|commit| {
                    let (task, current) = (
                        Task::new(Role::Active, &source, commit.partition),
                        &member.current,
                    );
                    let since = current.assigned.get(&task).or(current.revoking.get(&task));
                    since.is_some_and(|since| *since <= epoch)
                })
            })
        };
        if epoch >= 0
            && (epoch == member.current.epoch || epoch < member.current.epoch && has_held_all())
        {
            return Ok(());
        }
        marks::GROUP_COMMIT_FENCED.reach();
        Err(if is_transactional && !request.knows_group_id_not_found {
            GroupError::IllegalGeneration
        } else {
            stale_epoch(member)
        })
    }

    /// The id of the first subtopology that reads each topic.
    fn first_readers(&self) -> BTreeMap<&Str, &Str> {
        let mut readers = BTreeMap::new();
        for it in self.streams.subtopologies().iter().rev() {
            readers.extend(inputs(it).map(|name| (name, &it.subtopology_id)));
        }
        readers
    }

    /// Checks the member id and epoch of an OffsetFetch. An admin client sends none.
    pub(in crate::group) fn validate_fetch(
        &self,
        sender: Option<&(Str, i32)>,
    ) -> Result<(), GroupError> {
        let Some((id, epoch)) = sender else {
            return Ok(());
        };
        let member = self.members.get(id).ok_or(GroupError::UnknownMemberId)?;
        (member.current.epoch == *epoch)
            .then_some(())
            .ok_or(stale_epoch(member))
    }

    /// The topics whose offsets are in use. `None` stands for all, while a pattern is unresolved.
    pub(in crate::group) fn topics_in_use(&self) -> Option<BTreeSet<&Str>> {
        if self.is_empty() {
            return Some(BTreeSet::new());
        }
        let mut regexes = self
            .members
            .values()
            .flat_map(|it| &it.profile.subscription.regex);
        regexes
            .all(|it| self.regexes.contains_key(it))
            .then(|| self.subscribed_topics())
    }
}

fn stale_epoch(member: &Member) -> GroupError {
    if member.is_classic() {
        GroupError::IllegalGeneration
    } else {
        GroupError::StaleMemberEpoch
    }
}
