//! JoinGroup handling for new, returning and static members.

use alloc::vec::Vec;

use bytes::Bytes;
use ottla_wire::Str;
use serde::{Deserialize, Serialize};

use super::{ClassicGroup, GroupState, Rebalancer};
use crate::{
    group::{
        Client, Ticket,
        appends::Completion,
        member::{Member, detached, new_id},
        monitoring::Reason,
        request::{GroupError, JoinGroup, JoinResult, Protocol, Response},
        shard::{fail_waiting_requests, millis},
    },
    limits::GROUP_NEW_MEMBER_JOIN_TIMEOUT,
};

/// The replacement of a static member in a stable group (KIP-345), retained until its record is
/// durable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::group) struct Replacement {
    pub(in crate::group) group: Str,
    instance: Str,
    old_id: Str,
    new_id: Str,
    generation: i32,
    /// The leader before the replacement. Clients without KIP-814 receive this id, so that a
    /// returning leader does not compute a new assignment.
    old_leader: Str,
    old_protocols: Vec<Protocol>,
    old_rebalance_timeout_ms: i32,
    old_session_timeout_ms: i32,
    can_skip_assignment: bool,
}

/// A successful JoinGroup result for the current generation, without the member list.
fn current_generation(group: &ClassicGroup, member_id: &Str) -> JoinResult {
    JoinResult {
        error: None,
        generation_id: group.generation,
        protocol_type: group.protocol_type.clone(),
        protocol_name: group.protocol_name.clone(),
        leader: group.leader_or_empty(),
        skip_assignment: false,
        member_id: member_id.clone(),
        members: Vec::new(),
    }
}

impl Rebalancer<'_> {
    /// Handles a JoinGroup. `checked` is the result of the checks that need no group.
    pub(in crate::group) fn join(
        &mut self,
        ticket: Ticket,
        client: &Client,
        request: &JoinGroup,
        checked: Result<(), GroupError>,
    ) {
        match checked.and_then(|()| self.admit(request)) {
            Ok(()) if request.member_id.is_empty() => self.join_as_new(ticket, client, request),
            Ok(()) => self.rejoin(ticket, client, request),
            Err(error) => {
                let member_id = match error {
                    GroupError::GroupMaxSizeReached => Str::new(),
                    _ => request.member_id.clone(),
                };
                self.reject_join(ticket, member_id, error);
                // The member may have been removed, and the rebalance need not wait for it.
                self.maybe_complete_join();
            }
        }
    }

    pub(super) fn reject_join(&mut self, ticket: Ticket, member_id: Str, error: GroupError) {
        let result = JoinResult::rejected(member_id, error);
        self.reply(ticket, Response::Join(result));
    }

    fn admit(&mut self, request: &JoinGroup) -> Result<(), GroupError> {
        let group = &mut *self.group;
        if group.is(GroupState::Dead) {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        if !has_capacity(group, &request.member_id, self.config.max_size) {
            // A member of an oversized group is removed when it rejoins.
            if let Some(member) = group.remove(&request.member_id) {
                self.cancel_session(&member.id);
            }
            return Err(GroupError::GroupMaxSizeReached);
        }
        if !group.supports(&request.protocol_type, &request.protocols) {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        Ok(())
    }

    fn join_as_new(&mut self, ticket: Ticket, client: &Client, request: &JoinGroup) {
        let (group, now) = (&mut *self.group, self.now);
        let Some(instance) = &request.group_instance_id else {
            let member_id = new_id(&client.id, request.new_member_uuid, now.wall);
            if !request.requires_member_id {
                return self.add_member(ticket, client, &member_id, request);
            }
            // The client must rejoin with this id (KIP-394). If it disconnects first, only the id
            // remains, and only until the session timeout.
            group.pending_join.insert(member_id.clone());
            let timeout = millis(request.session_timeout_ms);
            self.timers.set_session(now, self.id, &member_id, timeout);
            return self.reject_join(ticket, member_id, GroupError::MemberIdRequired);
        };
        let member_id = new_id(instance, request.new_member_uuid, now.wall);
        match group.static_member_id(instance).cloned() {
            Some(old) if group.joined_on_newer_connection(&old, client.connected) => {
                self.reject_join(ticket, Str::new(), GroupError::NetworkException);
            }
            Some(old) => self.replace_static(ticket, client, (&old, &member_id), request),
            None => self.add_member(ticket, client, &member_id, request),
        }
    }

    fn rejoin(&mut self, ticket: Ticket, client: &Client, request: &JoinGroup) {
        let (group, member_id) = (&*self.group, request.member_id.detach());
        if group.pending_join.contains(&member_id) && request.group_instance_id.is_none() {
            return self.add_member(ticket, client, &member_id, request);
        }
        if let Err(error) = group.validate_member(&member_id, request.group_instance_id.as_ref()) {
            return self.reject_join(ticket, member_id, error);
        }
        let member = group.member(&member_id);
        let unchanged = member.is_some_and(|it| it.matches(&request.protocols));
        let is_leader = group.is_leader(&member_id);
        match group.state {
            // The member may have missed the JoinGroup response, so send it again.
            GroupState::CompletingRebalance if unchanged => {
                self.send_generation(ticket, &member_id)
            }
            // A leader rejoins a stable group to trigger a rebalance, for example after a topic
            // gained partitions. An unchanged follower only needs the current generation.
            GroupState::Stable if unchanged && !is_leader => {
                self.send_generation(ticket, &member_id)
            }
            GroupState::Empty | GroupState::Dead => {
                self.reject_join(ticket, member_id, GroupError::UnknownMemberId);
            }
            _ => {
                self.await_join(ticket, &member_id, request);
                let reason = match unchanged {
                    true => Reason::LeaderRejoined,
                    false => Reason::SubscriptionChanged,
                };
                self.rebalance_or_complete(&reason.of(&member_id));
            }
        }
    }

    /// Responds to a JoinGroup with the current generation. Only the leader gets the member list.
    pub(super) fn send_generation(&mut self, ticket: Ticket, member_id: &Str) {
        let mut reply = current_generation(self.group, member_id);
        if self.group.is_leader(member_id) {
            reply.members = self.group.joined_members();
        }
        self.reply(ticket, Response::Join(reply));
    }

    /// Updates a member from its JoinGroup, and parks the request. An earlier one has been
    /// abandoned by its client, and fails.
    fn await_join(&mut self, ticket: Ticket, member_id: &Str, request: &JoinGroup) {
        self.group.update(
            member_id,
            detached(&request.protocols),
            request.rebalance_timeout_ms,
            request.session_timeout_ms,
        );
        let member = self.group.member_mut(member_id);
        if let Some(earlier) = member.and_then(|it| it.awaiting_join.replace(ticket)) {
            self.reject_join(earlier, member_id.clone(), GroupError::RebalanceInProgress);
        }
    }

    pub(super) fn take_join(&mut self, member_id: &Str) -> Option<Ticket> {
        self.group.member_mut(member_id)?.awaiting_join.take()
    }

    fn add_member(
        &mut self,
        ticket: Ticket,
        client: &Client,
        member_id: &Str,
        request: &JoinGroup,
    ) {
        let member = Member {
            id: member_id.clone(),
            group_instance_id: request.group_instance_id.as_ref().map(Str::detach),
            client_id: client.id.detach(),
            client_host: client.host.detach(),
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            session_timeout_ms: request.session_timeout_ms,
            protocols: detached(&request.protocols),
            assignment: Bytes::new(),
            awaiting_join: Some(ticket),
            awaiting_sync: None,
            is_new: true,
            may_lack_id: false,
            connected: Some(client.connected),
        };
        self.group.new_member_added |= self.group.is_in_initial_delay();
        self.group.add(member, &request.protocol_type);
        // The member cannot heartbeat before the response, and a disconnect is not detected while
        // the request waits. It therefore gets a long but bounded timeout.
        self.timers
            .set_session(self.now, self.id, member_id, GROUP_NEW_MEMBER_JOIN_TIMEOUT);
        self.rebalance_or_complete(&Reason::MemberJoined.of(member_id));
    }

    fn replace_static(
        &mut self,
        ticket: Ticket,
        client: &Client,
        (old_id, new_id): (&Str, &Str),
        request: &JoinGroup,
    ) {
        let old_leader = self.group.leader_or_empty();
        let Some(replaced) = self.group.replace_static(old_id, new_id) else {
            return;
        };
        fail_waiting_requests(&replaced, GroupError::FencedInstanceId, self.out);
        if let Some(member) = self.group.member_mut(new_id) {
            member.connected = Some(client.connected);
        }
        self.await_join(ticket, new_id, request);
        self.cancel_session(old_id);
        self.renew_session(new_id);
        let group = &*self.group;
        let keeps_protocol =
            group.protocol_name.is_some() && group.select_protocol() == group.protocol_name;
        match group.state {
            GroupState::Stable if keeps_protocol => {
                let replacement = Replacement {
                    group: self.id.clone(),
                    instance: replaced.group_instance_id.unwrap_or_default(),
                    old_id: old_id.clone(),
                    new_id: new_id.clone(),
                    generation: group.generation,
                    old_leader,
                    old_protocols: replaced.protocols,
                    old_rebalance_timeout_ms: replaced.rebalance_timeout_ms,
                    old_session_timeout_ms: replaced.session_timeout_ms,
                    can_skip_assignment: request.can_skip_assignment,
                };
                self.append(&|m| m.assignment.clone(), Completion::Replaced(replacement));
            }
            // The leader may already have the old member id, and the new id would then get no
            // assignment.
            GroupState::CompletingRebalance | GroupState::Stable => {
                self.prepare_rebalance(&Reason::StaticMemberReturned.of(new_id));
            }
            _ => self.maybe_complete_join(),
        }
    }

    /// Handles a static member replacement that is not durable within the session timeout. This
    /// broker may be partitioned from the cluster, so the client must rediscover the coordinator.
    pub(super) fn on_replacement_timeout(&mut self, member_id: &Str) {
        if let Some(ticket) = self.take_join(member_id) {
            self.reject_join(ticket, Str::new(), GroupError::CoordinatorNotAvailable);
        }
        // The member is removed unless it returns within another session timeout.
        self.renew_session(member_id);
    }

    /// Completes a static member replacement whose append succeeded or failed.
    pub(super) fn complete_replacement(
        &mut self,
        replacement: Replacement,
        error: Option<GroupError>,
    ) {
        let (old_id, new_id) = (&replacement.old_id, &replacement.new_id);
        // A rebalance that started meanwhile sends the response.
        if !self.group.is(GroupState::Stable) || self.group.generation != replacement.generation {
            return;
        }
        let Some(ticket) = self.take_join(new_id) else {
            return;
        };
        let group = &mut *self.group;
        let mut reply = current_generation(group, new_id);
        if error.is_some() || !replacement.can_skip_assignment {
            reply.leader = replacement.old_leader;
        } else if group.is_leader(new_id) {
            // A returning leader gets the member list, but keeps the existing assignment (KIP-814).
            (reply.skip_assignment, reply.members) = (true, group.joined_members());
        }
        if error.is_some() {
            (reply.error, reply.member_id) = (error, Str::new());
            group.update(
                new_id,
                replacement.old_protocols,
                replacement.old_rebalance_timeout_ms,
                replacement.old_session_timeout_ms,
            );
            group.replace_static(new_id, old_id);
            debug_assert_eq!(group.static_member_id(&replacement.instance), Some(old_id));
            self.cancel_session(new_id);
            self.renew_session(old_id);
        } else {
            self.renew_session(new_id);
        }
        self.reply(ticket, Response::Join(reply));
    }
}

/// Whether `group.max.size` allows the join. A rebalance counts only the members that have
/// rejoined, so an oversized group rejects the last to arrive, even if they were members before.
fn has_capacity(group: &ClassicGroup, member_id: &str, max_size: usize) -> bool {
    match group.state() {
        GroupState::Empty | GroupState::Dead => true,
        GroupState::PreparingRebalance => {
            group
                .member(member_id)
                .is_some_and(|m| m.awaiting_join.is_some())
                || group.awaiting_join_count() < max_size
        }
        GroupState::CompletingRebalance | GroupState::Stable => {
            group.has_member(member_id) || group.member_count() < max_size
        }
    }
}
