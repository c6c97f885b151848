//! What operators see of groups: the reason for each rebalance, and each group's status.

use ottla_wire::{Str, Uuid};
use serde::{Deserialize, Serialize};

use super::{
    admin::CLASSIC_TYPE,
    groups::{Group, Membership},
    offset_store::GroupOffsets,
    shard::GroupShard,
};
use crate::time::Timestamp;

/// Why a group rebalances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Reason {
    MemberJoined,
    MemberLeft,
    SubscriptionChanged,
    LeaderRejoined,
    StaticMemberReturned,
    SessionTimeout,
    RebalanceTimeout,
    SyncTimeout,
    TopicsChanged,
    ConfigChanged,
    SharePartitionsInitialized,
    TooManyMembers,
    Downgraded,
    WriteFailed,
}

impl Reason {
    /// This reason, caused by a member.
    pub(super) fn of(self, member: &Str) -> Cause {
        Cause(self, Some(member.detach()))
    }

    pub(super) fn text(self) -> &'static str {
        match self {
            Self::MemberJoined => "a member joined",
            Self::MemberLeft => "a member left",
            Self::SubscriptionChanged => "a subscription or a member's metadata changed",
            Self::LeaderRejoined => "the group leader rejoined",
            Self::StaticMemberReturned => "a static member rejoined",
            Self::SessionTimeout => "a member's session timed out",
            Self::RebalanceTimeout => "a member exceeded its rebalance timeout",
            Self::SyncTimeout => "a member sent no SyncGroup request",
            Self::TopicsChanged => "a subscribed topic changed",
            Self::ConfigChanged => "the group's configuration changed",
            Self::SharePartitionsInitialized => "share partitions were initialized",
            Self::TooManyMembers => "the group exceeds group.max.size",
            Self::Downgraded => "the group was converted to the classic protocol",
            Self::WriteFailed => "the group's records could not be written",
        }
    }
}

/// The reason for a rebalance, and the member that caused it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Cause(pub(super) Reason, pub(super) Option<Str>);

impl From<Reason> for Cause {
    fn from(reason: Reason) -> Self {
        Self(reason, None)
    }
}

/// The rebalances that have started since the shard loaded or created a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Rebalances {
    count: u64,
    last: Option<(Timestamp, Cause)>,
}

impl Rebalances {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// When the last one started, and why.
    pub(super) fn last(&self) -> Option<&(Timestamp, Cause)> {
        self.last.as_ref()
    }

    /// Counts and logs the start of a rebalance that leads to the generation or epoch `next`.
    pub(super) fn report(
        &mut self,
        now: Timestamp,
        id: &str,
        (kind, next, members): (&str, i32, usize),
        cause: &Cause,
    ) {
        let Cause(reason, member) = cause;
        self.count += 1;
        self.last = Some((now, cause.clone()));
        let (generation, epoch) = match kind {
            CLASSIC_TYPE => (Some(next), None),
            _ => (None, Some(next)),
        };
        tracing::info!(
            group = id,
            "type" = kind,
            generation,
            epoch,
            members,
            reason = reason.text(),
            member = member.as_deref(),
            "rebalancing a group"
        );
    }
}

impl Group {
    /// The type, the state and the number of members.
    pub(super) fn summary(&self) -> (&'static str, &'static str, usize) {
        match &self.membership {
            Membership::Classic(it) => (CLASSIC_TYPE, it.state().name(), it.member_count()),
            Membership::Modern(it) => (it.kind.name(), it.state_name(), it.member_count()),
        }
    }
}

/// One group, as metrics report it.
#[derive(Clone, Copy, Debug)]
pub struct GroupStatus<'a> {
    /// The group id.
    pub id: &'a Str,
    /// `classic`, `consumer`, `share` or `streams`.
    pub kind: &'static str,
    /// The state that ListGroups returns.
    pub state: &'static str,
    /// The number of members.
    pub members: usize,
    /// The rebalances that have started since this coordinator loaded or created the group.
    pub rebalances: u64,
    offsets: &'a GroupOffsets,
}

impl<'a> GroupStatus<'a> {
    /// The committed offsets of each topic, as partition, offset and topic id (zero if unknown).
    pub fn committed(
        &self,
    ) -> impl Iterator<
        Item = (
            &'a Str,
            impl ExactSizeIterator<Item = (i32, i64, Uuid)> + use<'a>,
        ),
    > + use<'a> {
        self.offsets.iter().map(|(topic, partitions)| {
            let offsets = partitions.iter();
            (topic, offsets.map(|(at, it)| (*at, it.offset, it.topic_id)))
        })
    }
}

impl GroupShard {
    /// The type, state and member count of each group.
    pub fn census(&self) -> impl Iterator<Item = (&'static str, &'static str, usize)> {
        self.groups().values().map(Group::summary)
    }

    /// The status of each group. Empty while the shard loads, because its offsets are stale then.
    pub fn statuses(&self) -> impl Iterator<Item = GroupStatus<'_>> {
        let groups = self.groups().iter().filter(|_| self.is_active());
        groups.map(|(id, group)| {
            let (kind, state, members) = group.summary();
            GroupStatus {
                id,
                kind,
                state,
                members,
                rebalances: group.rebalances.count,
                offsets: self.offsets().of(id),
            }
        })
    }
}
