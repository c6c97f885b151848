//! Members of the classic protocol in a consumer group, during an online migration.
//!
//! The coordinator acts as their leader. A JoinGroup is a heartbeat with the owned partitions, the
//! generation is the member epoch, and REBALANCE_IN_PROGRESS asks for the next JoinGroup.

use alloc::{collections::BTreeSet, vec::Vec};

use bytes::Bytes;
use ottla_wire::{
    Decoder, Message, Str,
    group::{
        ConsumerProtocolAssignment, ConsumerProtocolSubscription,
        consumer_protocol_assignment::TopicPartition,
    },
};

use super::{
    GroupType, ModernGroup, Reconciler, Topics,
    heartbeat::Accepted,
    member::{ClassicProfile, Member, MemberState, Profile, Subscription},
    state::Context,
    tasks::{Listed, Role, Source, by_source},
};
use crate::{
    coordinator::versioned,
    group::{
        GroupError, Request, Response,
        classic::CONSUMER,
        groups::Group,
        member::{detached, new_id},
        monitoring::Reason,
        request::{Assignment, JoinGroup, JoinResult, MemberIdentity, SyncGroup},
        shard::millis,
    },
};

/// Decodes a subscription or an assignment. A later version only appends fields.
pub(super) fn decode_embedded<M: Message>(bytes: &Bytes) -> Option<M> {
    let mut decoder = Decoder::new(bytes.clone());
    let version = decoder.i16().ok()?;
    M::decode(&mut decoder, version.min(M::MAX_VERSION)).ok()
}

/// The partitions of the existing topics among `named`.
pub(super) fn listed_by_name<'a>(
    named: impl Iterator<Item = (&'a Str, &'a Vec<i32>)>,
    topics: &Topics,
) -> Listed<'a> {
    let existing = named.filter_map(|(name, partitions)| {
        Some((
            Role::Active,
            Source::Topic(topics.get(name)?.0),
            &partitions[..],
        ))
    });
    Listed(existing.collect())
}

pub(super) fn owned_partitions<'a>(
    subscription: &'a ConsumerProtocolSubscription,
    topics: &Topics,
) -> Listed<'a> {
    listed_by_name(
        subscription
            .owned_partitions
            .iter()
            .map(|it| (&it.topic, &it.partitions)),
        topics,
    )
}

/// A member's assignment, in the version of its subscription.
pub(super) fn encode_assignment(member: &Member, topics: &Topics) -> Bytes {
    let metadata = member
        .profile
        .classic
        .as_ref()
        .and_then(|it| it.protocols.first());
    let version = metadata.and_then(|it| Decoder::new(it.metadata.clone()).i16().ok());
    let assigned = by_source(member.current.assigned.keys(), Role::Active).into_iter();
    let named = assigned.filter_map(|(source, partitions)| {
        Some(TopicPartition {
            topic: topics.name(source.topic_id())?.clone(),
            partitions,
        })
    });
    let assignment = ConsumerProtocolAssignment {
        assigned_partitions: named.collect(),
        user_data: None,
    };
    // A topic's name always fits.
    versioned(
        &assignment,
        version
            .unwrap_or(0)
            .clamp(0, ConsumerProtocolAssignment::MAX_VERSION),
    )
    .unwrap_or_default()
}

impl Reconciler<'_> {
    /// Handles JoinGroup, SyncGroup, Heartbeat or LeaveGroup for a modern group. Returns `None` if
    /// the group was empty and has become a classic one.
    pub(super) fn classic_request(
        &mut self,
        id: &Str,
        request: &Request,
        context: &Context<'_>,
    ) -> Option<Response> {
        let allowed = self.config.min_session_timeout..=self.config.max_session_timeout;
        let group = self.groups.get_mut(id).and_then(Group::modern_mut)?;
        let (member_id, result) = match request {
            Request::Join(join) if !allowed.contains(&millis(join.session_timeout_ms)) => {
                return Some(request.error_response(GroupError::InvalidSessionTimeout));
            }
            Request::Join(join) if group.is_empty() && group.kind != GroupType::Share => {
                if !join.member_id.is_empty() {
                    return Some(request.error_response(GroupError::UnknownMemberId));
                }
                if join.protocol_type.is_empty() || join.protocols.is_empty() {
                    return Some(request.error_response(GroupError::InconsistentGroupProtocol));
                }
                self.retire(id);
                return None;
            }
            Request::Join(_)
                if group.kind != GroupType::Consumer || !context.settings.allows_migration() =>
            {
                return Some(request.error_response(GroupError::InconsistentGroupProtocol));
            }
            _ if group.kind != GroupType::Consumer => {
                return Some(request.error_response(GroupError::UnknownMemberId));
            }
            Request::Join(join) => match group.classic_join(join, context) {
                Ok(result) => (result.member_id.clone(), Ok(Response::Join(result))),
                Err(error) => {
                    return Some(Response::Join(JoinResult::rejected(Str::default(), error)));
                }
            },
            Request::Sync(sync) => (
                sync.member_id.clone(),
                group
                    .classic_sync(sync, context)
                    .map(|it| Response::Sync(Ok(it))),
            ),
            Request::Heartbeat(it) => {
                let result = group.classic_heartbeat(
                    (
                        &it.member_id,
                        it.group_instance_id.as_ref(),
                        it.generation_id,
                    ),
                    context,
                );
                (
                    it.member_id.clone(),
                    result.map(|()| Response::Heartbeat(Ok(()))),
                )
            }
            Request::Leave(leave) => return Some(group.classic_leave_all(&leave.members, context)),
            _ => return None,
        };
        if matches!(result, Ok(_) | Err(GroupError::RebalanceInProgress)) {
            self.set_member_timers(id, &member_id);
        }
        Some(result.unwrap_or_else(|error| request.error_response(error)))
    }
}

impl ModernGroup {
    /// The id under which the sender of a JoinGroup is known, if it is.
    fn identify_classic(
        &self,
        request: &JoinGroup,
        context: &Context<'_>,
    ) -> Result<Option<Str>, GroupError> {
        let id = &request.member_id;
        let known = match &request.group_instance_id {
            None => self.members.get_key_value(id),
            Some(instance) => match self.static_member(instance, id) {
                None if !id.is_empty() => return Err(GroupError::UnknownMemberId),
                Some((holder, _)) if !id.is_empty() && holder != id => {
                    return Err(GroupError::FencedInstanceId);
                }
                known => known,
            },
        };
        let is_common = |name: &Str| {
            let mut others = self
                .members
                .values()
                .filter_map(|it| it.profile.classic.as_ref());
            others.all(|it| it.protocols.iter().any(|protocol| protocol.name == *name))
        };
        match known {
            None if self.is_full(context.settings) => Err(GroupError::GroupMaxSizeReached),
            Some((_, member)) if member.connected > Some(context.client.connected) => {
                Err(GroupError::NetworkException)
            }
            _ if request.protocol_type != CONSUMER
                || !request.protocols.iter().any(|it| is_common(&it.name)) =>
            {
                Err(GroupError::InconsistentGroupProtocol)
            }
            known => Ok(known.map(|(id, _)| id.clone())),
        }
    }

    fn classic_join(
        &mut self,
        request: &JoinGroup,
        context: &Context<'_>,
    ) -> Result<JoinResult, GroupError> {
        let known_as = self.identify_classic(request, context)?;
        let protocols = detached(&request.protocols);
        let preferred = protocols
            .first()
            .cloned()
            .ok_or(GroupError::InconsistentGroupProtocol)?;
        let mut id = request.member_id.detach();
        if id.is_empty() {
            let prefix = request
                .group_instance_id
                .as_ref()
                .unwrap_or(&context.client.id);
            id = new_id(prefix, request.new_member_uuid, context.now.wall);
            if request.requires_member_id && request.group_instance_id.is_none() {
                return Ok(JoinResult::rejected(id, GroupError::MemberIdRequired));
            }
        }
        let subscription: ConsumerProtocolSubscription =
            decode_embedded(&preferred.metadata).ok_or(GroupError::InconsistentGroupProtocol)?;
        let profile = Profile {
            instance_id: request.group_instance_id.as_ref().map(Str::detach),
            rack_id: subscription.rack_id.clone().filter(|it| !it.is_empty()),
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            subscription: Subscription {
                topics: self.intern(&subscription.topics),
                ..Subscription::default()
            },
            classic: Some(ClassicProfile {
                session_timeout_ms: request.session_timeout_ms,
                protocols,
            }),
            ..Profile::default()
        };
        let has_changed = self.update_member(&id, Accepted { known_as, profile }, context);
        self.refresh(context, has_changed);
        let owned = owned_partitions(&subscription, context.topics);
        self.reconcile(&id, (self.epoch_of(&id), Some(&owned)), context.topics);
        if let Some(member) = self.members.get_mut(&id) {
            member.connected = Some(context.client.connected);
            member.rebalance_deadline = Some(
                context
                    .now
                    .monotonic
                    .after(millis(request.rebalance_timeout_ms)),
            );
        }
        Ok(JoinResult {
            generation_id: self.epoch_of(&id),
            protocol_type: Some(CONSUMER.into()),
            protocol_name: Some(preferred.name),
            member_id: id,
            ..JoinResult::default()
        })
    }

    fn classic_member(
        &self,
        (id, instance, generation): (&Str, Option<&Str>, i32),
    ) -> Result<&Member, GroupError> {
        let known = match instance {
            Some(instance) => self.static_member(instance, id),
            None => self.members.get_key_value(id),
        };
        match known {
            Some((holder, _)) if holder != id => Err(GroupError::FencedInstanceId),
            Some((_, member)) if member.is_classic() => (member.current.epoch == generation)
                .then_some(member)
                .ok_or(GroupError::IllegalGeneration),
            _ => Err(GroupError::UnknownMemberId),
        }
    }

    fn classic_sync(
        &mut self,
        request: &SyncGroup,
        context: &Context<'_>,
    ) -> Result<Assignment, GroupError> {
        let id = &request.member_id;
        let member = self.classic_member((
            id,
            request.group_instance_id.as_ref(),
            request.generation_id,
        ))?;
        let preferred = member
            .profile
            .classic
            .as_ref()
            .and_then(|it| it.protocols.first());
        let protocol_name = preferred.map(|it| it.name.clone());
        if request
            .protocol_type
            .as_ref()
            .is_some_and(|it| it != CONSUMER)
            || request.protocol_name.is_some() && request.protocol_name != protocol_name
        {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        // An Unrevoked member needs this response to learn what it must revoke.
        if member.current.epoch < self.assignment_epoch
            && member.current.state != MemberState::Unrevoked
        {
            return self.require_rejoin(id, context);
        }
        let assignment = encode_assignment(member, context.topics);
        self.members
            .get_mut(id)
            .into_iter()
            .for_each(|it| it.rebalance_deadline = None);
        Ok(Assignment {
            protocol_type: Some(CONSUMER.into()),
            protocol_name,
            assignment,
        })
    }

    fn classic_heartbeat(
        &mut self,
        sender: (&Str, Option<&Str>, i32),
        context: &Context<'_>,
    ) -> Result<(), GroupError> {
        self.classic_member(sender)?;
        self.refresh(context, false);
        let (id, member) = (sender.0, self.classic_member(sender)?);
        let mut missing = member
            .target
            .iter()
            .filter(|task| !member.current.assigned.contains_key(task));
        let must_rejoin = match member.current.state {
            _ if member.current.epoch < self.assignment_epoch => true,
            MemberState::Stable => false,
            MemberState::Unrevoked => true,
            MemberState::Unreleased => {
                !missing.any(|task| self.is_held_by_another(id, member, task))
            }
        };
        if must_rejoin {
            self.require_rejoin(id, context)
        } else {
            Ok(())
        }
    }

    fn require_rejoin<T>(&mut self, id: &Str, context: &Context<'_>) -> Result<T, GroupError> {
        if let Some(member) = self.members.get_mut(id) {
            let timeout = millis(member.profile.rebalance_timeout_ms);
            member
                .rebalance_deadline
                .get_or_insert(context.now.monotonic.after(timeout));
        }
        Err(GroupError::RebalanceInProgress)
    }

    fn classic_leave_all(&mut self, leaving: &[MemberIdentity], context: &Context<'_>) -> Response {
        // Finding a static member takes a scan, so unknown ones are rejected first.
        let members = self.members.values();
        let instances: BTreeSet<Str> = members
            .filter_map(|it| it.profile.instance_id.clone())
            .collect();
        let results = leaving.iter().map(|it| match &it.group_instance_id {
            Some(id) if !instances.contains(id) => (it.clone(), Err(GroupError::UnknownMemberId)),
            _ => (it.clone(), self.classic_leave(it, context)),
        });
        Response::Leave(Ok(results.collect()))
    }

    /// An admin client removes a member of either protocol with LeaveGroup too.
    fn classic_leave(
        &mut self,
        identity: &MemberIdentity,
        context: &Context<'_>,
    ) -> Result<(), GroupError> {
        let id = &identity.member_id;
        let known = match &identity.group_instance_id {
            Some(instance) => self.static_member(instance, id),
            None => self.members.get_key_value(id),
        };
        let holder = known.ok_or(GroupError::UnknownMemberId)?.0.clone();
        if !id.is_empty() && holder != *id {
            return Err(GroupError::FencedInstanceId);
        }
        self.remove_member(&holder, Reason::MemberLeft, context.now);
        Ok(())
    }
}
