//! Changes of a group's type. The group keeps its offsets.
//!
//! | from | to | when |
//! | --- | --- | --- |
//! | classic, empty | consumer, streams | a member of that type joins |
//! | classic, with consumers | consumer | a member of that type joins (online upgrade) |
//! | consumer, streams; empty | classic | a classic member joins |
//! | consumer | classic | only classic members remain, all reconciled (online downgrade) |

use alloc::{collections::BTreeSet, vec::Vec};

use ottla_wire::{
    Str,
    group::{ConsumerProtocolAssignment, ConsumerProtocolSubscription},
};

use super::{
    GroupType, Key, ModernGroup, Reconciler, Rejection, Topics,
    classic_members::{decode_embedded, encode_assignment, listed_by_name, owned_partitions},
    member::{ClassicProfile, Current, Member, MemberState, Profile, Subscription},
    request::reject,
    state::Context,
    tasks::{Task, Tasks},
};
use crate::{
    group::{
        self, GroupError, GroupState,
        classic::{CONSUMER, ClassicGroup, Rebalancer},
        groups::{Group, Membership},
        monitoring::Reason,
        records::group_value,
        shard::fail_waiting_requests,
        stale_commits::LastCommits,
        timer::TimerKey,
    },
    marks,
};

impl Group {
    /// The modern group that would replace this classic one.
    pub(super) fn successor(
        &self,
        id: &Str,
        kind: GroupType,
        context: &Context<'_>,
    ) -> Result<ModernGroup, Rejection> {
        let obstacle = match self.classic() {
            Some(classic) if classic.is(GroupState::Dead) => {
                return Err(GroupError::CoordinatorNotAvailable.into());
            }
            Some(classic) if classic.member_count() == 0 && kind != GroupType::Share => {
                return Ok(ModernGroup::new(kind));
            }
            Some(classic) if kind == GroupType::Consumer => match () {
                () if !context.settings.allows_upgrade => "online upgrade is disabled",
                () if !classic.uses_consumer_protocol() => {
                    "the group does not use the consumer embedded protocol"
                }
                () if classic.member_count() > context.settings.max_size[kind as usize] => {
                    "the group size exceeds the consumer group maximum size"
                }
                () => match upgrade(classic, context.topics) {
                    Some(group) => return Ok(group),
                    None => {
                        "an unsupported custom assignor is in use. Please refer to the documentation \
                         or switch to a default assignor before re-attempting the upgrade"
                    }
                },
            },
            _ => reject!(
                GroupIdNotFound,
                "Group {id} is not a {} group.",
                kind.name()
            ),
        };
        reject!(
            GroupIdNotFound,
            "Cannot upgrade classic group {id} to consumer group because {obstacle}."
        )
    }

    /// Replaces the membership. All records of the previous one get tombstones.
    fn replace(&mut self, membership: Membership) -> Membership {
        if let Some(modern) = self.modern_mut() {
            modern.changed.extend(modern.parts());
        }
        self.collect_changes();
        (self.record, self.last_commits) = (None, LastCommits::default());
        core::mem::replace(&mut self.membership, membership)
    }
}

/// `None` if a member's metadata does not parse, or its assignment has user data.
fn upgrade(classic: &ClassicGroup, topics: &Topics) -> Option<ModernGroup> {
    let (mut group, epoch) = (ModernGroup::new(GroupType::Consumer), classic.generation);
    (group.epoch, group.assignment_epoch) = (epoch.max(1), epoch.max(1));
    let (mut taken, mut claims) = (BTreeSet::<Task>::new(), Vec::new());
    for member in classic.members() {
        let subscription: ConsumerProtocolSubscription =
            decode_embedded(&member.protocols.first()?.metadata)?;
        let assignment: ConsumerProtocolAssignment = match member.assignment.is_empty() {
            true => ConsumerProtocolAssignment::default(),
            false => decode_embedded(&member.assignment)?,
        };
        // librdkafka echoes the data of the subscription, which its members do not read.
        let is_echo = classic.protocol_name.as_deref() == Some("cooperative-sticky");
        if assignment
            .user_data
            .is_some_and(|it| !it.is_empty() && !is_echo)
        {
            return None;
        }
        let assigned = listed_by_name(
            assignment
                .assigned_partitions
                .iter()
                .map(|it| (&it.topic, &it.partitions)),
            topics,
        );
        let target: Tasks = assigned
            .tasks()
            .filter(|task| taken.insert(task.clone()))
            .collect();
        let upgraded = Member {
            profile: Profile {
                instance_id: member.group_instance_id.clone(),
                rack_id: subscription.rack_id.clone().filter(|it| !it.is_empty()),
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                subscription: Subscription {
                    topics: group.intern(&subscription.topics),
                    ..Subscription::default()
                },
                classic: Some(ClassicProfile {
                    session_timeout_ms: member.session_timeout_ms,
                    protocols: member.protocols.clone(),
                }),
                ..Profile::default()
            },
            current: Current {
                epoch,
                previous_epoch: epoch,
                assigned: target.iter().map(|task| (task.clone(), epoch)).collect(),
                ..Current::default()
            },
            target,
            ..Member::default()
        };
        group.members.insert(member.id.clone(), upgraded);
        claims.push(subscription);
    }
    // A cooperative member may still be revoking what it owned when it joined.
    for (member, subscription) in group.members.values_mut().zip(&claims) {
        let owned = owned_partitions(subscription, topics);
        for task in owned.tasks().filter(|task| taken.insert(task.clone())) {
            member.current.revoking.insert(task, epoch);
            member.current.state = MemberState::Unrevoked;
        }
    }
    Some(group)
}

fn downgrade(group: &ModernGroup, context: &Context<'_>) -> ClassicGroup {
    let members = group.members.iter().filter_map(|(id, member)| {
        let (profile, classic) = (&member.profile, member.profile.classic.as_ref()?);
        Some(group::member::Member {
            id: id.clone(),
            group_instance_id: profile.instance_id.clone(),
            client_id: profile.client_id.clone(),
            client_host: profile.client_host.clone(),
            rebalance_timeout_ms: profile.rebalance_timeout_ms,
            session_timeout_ms: classic.session_timeout_ms,
            protocols: classic.protocols.clone(),
            assignment: encode_assignment(member, context.topics),
            awaiting_join: None,
            awaiting_sync: None,
            is_new: false,
            may_lack_id: false,
            connected: None,
        })
    });
    let (members, leader): (Vec<_>, _) = (members.collect(), group.members.keys().next().cloned());
    let restore = |protocol| {
        let (since, protocol_type) = (Some(context.now.wall), Some(CONSUMER.into()));
        ClassicGroup::restored(
            group.assignment_epoch,
            protocol_type,
            protocol,
            leader.clone(),
            since,
            members.clone(),
        )
    };
    restore(restore(None).select_protocol())
}

impl Reconciler<'_> {
    /// Makes a modern group the group of this id.
    pub(super) fn install(&mut self, id: &Str, mut modern: ModernGroup) {
        let (id, existed) = (id.detach(), self.groups.contains_key(id));
        modern.changed.extend(
            modern
                .parts()
                .into_iter()
                .filter(|part| modern.has(part))
                .collect::<Vec<_>>(),
        );
        let group = self.groups.get_or_create(id.clone(), self.now);
        group
            .writes
            .unwritten
            .extend(existed.then_some(Key::Classic));
        if let Membership::Classic(classic) = group.replace(Membership::Modern(modern.into())) {
            for member in classic.members() {
                marks::GROUP_UPGRADED.reach();
                fail_waiting_requests(member, GroupError::RebalanceInProgress, self.out);
            }
        }
        self.timers.cancel(&TimerKey::Join(id.clone()));
        self.timers.cancel(&TimerKey::PendingSync(id.clone()));
        self.renew_sessions(&id);
    }

    /// Replaces an empty modern group with an empty classic one, which has only the offsets.
    pub(in crate::group) fn retire(&mut self, id: &Str) {
        if let Some(group) = self.groups.get_mut(id) {
            group.replace(Membership::Classic(ClassicGroup::new(self.now.wall).into()));
            self.flush(id);
        }
    }

    /// Members of a classic group share one generation, so each must have reached the assignment
    /// epoch, and must not be between its JoinGroup and its SyncGroup.
    pub(super) fn maybe_downgrade(&mut self, id: &Str, context: &Context<'_>) {
        let Some(group) = self.groups.get_mut(id) else {
            return;
        };
        let is_ready = |modern: &&ModernGroup| {
            let is_idle = |it: &Member| {
                it.is_classic()
                    && it.is_reconciled_to(modern.assignment_epoch)
                    && it.rebalance_deadline.is_none()
            };
            context.settings.allows_downgrade
                && (1..=self.config.max_size).contains(&modern.members.len())
                && modern.members.values().all(is_idle)
        };
        let Some(classic) = group
            .modern()
            .filter(is_ready)
            .map(|it| downgrade(it, context))
        else {
            return;
        };
        marks::GROUP_DOWNGRADED.reach();
        let record = group_value(&classic, |member| member.assignment.clone()).ok();
        group.replace(Membership::Classic(classic.into()));
        group.record = record;
        let id = id.detach();
        self.flush(&id);
        let shared = (self.config, &mut *self.timers, &mut *self.appends);
        if let Some(mut classic) = Rebalancer::new((self.groups, &id), shared, self.now, self.out) {
            classic.prepare_rebalance(&Reason::Downgraded.into());
        }
    }
}
