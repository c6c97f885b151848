//! Who may commit and fetch the offsets of a modern group, and which offsets are in use.

use ottla_wire::Str;

use super::{
    GroupType, ModernGroup,
    member::Member,
    tasks::{Role, Source, Task},
    topology::inputs,
};
use crate::{
    group::request::{GroupError, OffsetCommit, TopicName},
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
            request.topics.iter().all(|topic| {
                let source = self.source_of(&topic.topic);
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
        Err(if is_transactional {
            GroupError::IllegalGeneration
        } else {
            stale_epoch(member)
        })
    }

    fn source_of(&self, topic: &TopicName) -> Source {
        let mut subtopologies = self.streams.subtopologies().iter();
        match subtopologies.find(|it| inputs(it).any(|name| *name == topic.name)) {
            Some(subtopology) => Source::Subtopology(subtopology.subtopology_id.clone()),
            None => Source::Topic(topic.id),
        }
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

    /// Whether a member may consume the topic. An unresolved expression may match any topic.
    pub(in crate::group) fn is_subscribed(&self, topic: &str) -> bool {
        let mut subscriptions = self.members.values().map(|it| &it.profile.subscription);
        let is_unresolved = |regex: &Str| !self.regexes.contains_key(regex);
        subscriptions
            .any(|it| self.subscribes(it, topic) || it.regex.as_ref().is_some_and(is_unresolved))
            || !self.is_empty() && self.streams.topics().any(|name| name == topic)
    }
}

fn stale_epoch(member: &Member) -> GroupError {
    if member.is_classic() {
        GroupError::IllegalGeneration
    } else {
        GroupError::StaleMemberEpoch
    }
}
