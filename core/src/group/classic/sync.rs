//! SyncGroup and Heartbeat handling.

use alloc::collections::BTreeMap;

use bytes::Bytes;
use ottla_wire::Str;

use super::{ClassicGroup, GroupState, Rebalancer};
use crate::group::{
    Ticket,
    appends::Completion,
    monitoring::Reason,
    request::{Assignment, GroupError, Heartbeat, Response, SyncGroup},
};

impl ClassicGroup {
    fn validate_sender(
        &self,
        member_id: &str,
        instance: Option<&Str>,
        generation: i32,
    ) -> Result<(), GroupError> {
        if self.is(GroupState::Dead) {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        self.validate_member(member_id, instance)?;
        if generation != self.generation {
            return Err(GroupError::IllegalGeneration);
        }
        Ok(())
    }

    fn assignment_of(&self, member_id: &str) -> Result<Assignment, GroupError> {
        let member = self.member(member_id).ok_or(GroupError::UnknownMemberId)?;
        Ok(Assignment {
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol_name.clone(),
            assignment: member.assignment.clone(),
        })
    }

    fn awaits_assignment(&self, generation: i32) -> bool {
        self.is(GroupState::CompletingRebalance) && self.generation == generation
    }
}

impl Rebalancer<'_> {
    /// Returns the assignment, or `None` if the member must wait until the leader's is durable.
    pub(in crate::group) fn sync(
        &mut self,
        ticket: Ticket,
        request: &SyncGroup,
    ) -> Result<Option<Assignment>, GroupError> {
        let (group, member_id) = (&mut *self.group, &request.member_id);
        let instance = request.group_instance_id.as_ref();
        group.validate_sender(member_id, instance, request.generation_id)?;
        let differ = |a: &Option<Str>, b: &Option<Str>| a.is_some() && b.is_some() && a != b;
        if differ(&request.protocol_type, &group.protocol_type)
            || differ(&request.protocol_name, &group.protocol_name)
        {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        match group.state {
            GroupState::Empty | GroupState::Dead => Err(GroupError::UnknownMemberId),
            GroupState::PreparingRebalance => Err(GroupError::RebalanceInProgress),
            GroupState::CompletingRebalance => {
                group.pending_sync.remove(member_id);
                let member = group.member_mut(member_id);
                if let Some(earlier) = member.and_then(|it| it.awaiting_sync.replace(ticket)) {
                    // The client abandoned the earlier request and is retrying.
                    let error = GroupError::RebalanceInProgress;
                    self.reply(earlier, Response::Sync(Err(error)));
                }
                if self.group.is_leader(member_id) {
                    self.assign(request);
                }
                Ok(None)
            }
            GroupState::Stable => {
                group.pending_sync.remove(member_id);
                group.assignment_of(member_id).map(Some)
            }
        }
    }

    /// Writes the leader's assignment. Members that it omits get an empty one.
    fn assign(&mut self, request: &SyncGroup) {
        let generation = self.group.generation;
        if self.group.assigning.replace(generation) == Some(generation) {
            // The leader is retrying while its first assignment is in flight. The first one
            // applies.
            return;
        }
        let empty = self.group.members().map(|m| (m.id.clone(), Bytes::new()));
        let mut assignment: BTreeMap<Str, Bytes> = empty.collect();
        for (member, bytes) in &request.assignments {
            if let Some(slot) = assignment.get_mut(member) {
                *slot = Bytes::copy_from_slice(bytes);
            }
        }
        let written = assignment.clone();
        let completion = Completion::Assigned {
            group: self.id.clone(),
            generation,
            assignment,
        };
        self.append(
            &|m| written.get(&m.id).cloned().unwrap_or_default(),
            completion,
        );
    }

    /// Distributes an assignment that became durable, if the group still waits for it.
    pub(super) fn assigned(&mut self, generation: i32, mut assignment: BTreeMap<Str, Bytes>) {
        let group = &mut *self.group;
        if group.awaits_assignment(generation) {
            group.assigning = None;
            group.set_assignment(|member| assignment.remove(member).unwrap_or_default());
            group.transition(GroupState::Stable, self.now.wall);
            self.complete_syncs(Ok(()));
        }
    }

    /// Handles an assignment whose append timed out. This broker may be partitioned from the
    /// cluster, and the leader is already rediscovering the coordinator, so the waiting members
    /// must do the same. If the append is only slow, they return and keep waiting.
    pub(in crate::group) fn on_assignment_timeout(&mut self, generation: i32) {
        let group = &*self.group;
        if group.is(GroupState::CompletingRebalance) && group.assigning == Some(generation) {
            self.complete_syncs(Err(GroupError::CoordinatorNotAvailable));
        }
    }

    /// Starts a rebalance after the assignment's append failed.
    pub(super) fn assignment_failed(&mut self, generation: i32, error: GroupError) {
        if self.group.awaits_assignment(generation) {
            self.complete_syncs(Err(error));
            self.prepare_rebalance(&Reason::WriteFailed.into());
        }
    }

    /// Completes the waiting SyncGroups, each with its member's assignment. Restarts those members'
    /// sessions, because they sent no heartbeats while waiting.
    pub(super) fn complete_syncs(&mut self, result: Result<(), GroupError>) {
        for member_id in &self.group.member_ids() {
            let member = self.group.member_mut(member_id);
            if let Some(ticket) = member.and_then(|it| it.awaiting_sync.take()) {
                let result = result.and_then(|()| self.group.assignment_of(member_id));
                self.reply(ticket, Response::Sync(result));
                self.renew_session(member_id);
            }
        }
    }

    pub(in crate::group) fn heartbeat(&mut self, request: &Heartbeat) -> Result<(), GroupError> {
        let instance = request.group_instance_id.as_ref();
        self.group
            .validate_sender(&request.member_id, instance, request.generation_id)?;
        if self.group.is(GroupState::Empty) {
            return Err(GroupError::UnknownMemberId);
        }
        self.renew_session(&request.member_id);
        if self.group.is(GroupState::PreparingRebalance) {
            return Err(GroupError::RebalanceInProgress);
        }
        Ok(())
    }
}
