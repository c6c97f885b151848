//! Rebalances: how they start, complete and time out, and how members are removed.

use alloc::vec::Vec;

use bytes::Bytes;
use ottla_wire::Str;

use super::{GroupState, Rebalancer};
use crate::{
    group::{
        admin::CLASSIC_TYPE,
        appends::Completion,
        monitoring::{Cause, Reason},
        request::{GroupError, LeaveGroup, MemberIdentity, MemberResult, Response},
        shard::millis,
        timer::{TimerKey, TimerReason},
    },
    marks,
    time::Duration,
};

impl Rebalancer<'_> {
    /// Starts a full session timeout for every loaded member.
    pub(in crate::group) fn on_loaded(&mut self) {
        for loaded in &self.group.member_ids() {
            self.renew_session(loaded);
        }
        if self.group.member_count() > self.config.max_size {
            // Excess members are rejected when they rejoin, after a chance to commit.
            self.prepare_rebalance(&Reason::TooManyMembers.into());
        }
    }

    /// Starts a rebalance after a membership change, or tries to complete the one in progress.
    pub(super) fn rebalance_or_complete(&mut self, cause: &Cause) {
        if self.group.state.may_become(GroupState::PreparingRebalance) {
            self.prepare_rebalance(cause);
        } else {
            self.maybe_complete_join();
        }
    }

    pub(in crate::group) fn prepare_rebalance(&mut self, cause: &Cause) {
        let (before, now) = (self.group.state, self.now.wall);
        let generation = self.group.generation.saturating_add(1);
        let summary = (CLASSIC_TYPE, generation, self.group.member_count());
        self.rebalances.report(now, self.id, summary, cause);
        if before == GroupState::CompletingRebalance {
            // Fail the waiting SyncGroups, because this generation will get no assignment.
            self.group.set_assignment(|_| Bytes::new());
            self.complete_syncs(Err(GroupError::RebalanceInProgress));
        }
        self.group.pending_sync.clear();
        self.group.assigning = None;
        self.group.transition(GroupState::PreparingRebalance, now);
        self.timers.cancel(&TimerKey::PendingSync(self.id.clone()));
        if before == GroupState::Empty {
            // The first members of a group rarely join simultaneously.
            let delay = self.config.initial_rebalance_delay;
            let remaining = millis(self.group.rebalance_timeout_ms()).saturating_sub(delay);
            self.set_initial_delay(delay, remaining);
        } else if self.group.has_all_joined() {
            self.complete_join();
        } else {
            self.await_members(TimerKey::Join, TimerReason::RebalanceTimeout);
        }
    }

    /// Sets a timer to the rebalance timeout.
    fn await_members(&mut self, key: fn(Str) -> TimerKey, reason: TimerReason) {
        let timeout = millis(self.group.rebalance_timeout_ms());
        let at = self.now.monotonic.after(timeout);
        self.timers.set(key(self.id.clone()), reason, at);
    }

    fn set_initial_delay(&mut self, delay: Duration, remaining: Duration) {
        self.group.new_member_added = false;
        self.group.initial_delay = (delay, remaining);
        let key = TimerKey::Join(self.id.clone());
        let at = self.now.monotonic.after(delay);
        self.timers.set(key, TimerReason::InitialDelay, at);
    }

    /// Ends a wait for JoinGroup or SyncGroup requests. The initial delay is extended if members
    /// joined during it, up to the rebalance timeout in total.
    pub(in crate::group) fn on_timer(&mut self, reason: TimerReason) {
        let (delay, remaining) = self.group.initial_delay;
        match reason {
            TimerReason::PendingSync => self.pending_sync_expired(),
            TimerReason::InitialDelay
                if self.group.new_member_added && remaining > Duration::ZERO =>
            {
                let next = self.config.initial_rebalance_delay.min(remaining);
                self.set_initial_delay(next, remaining.saturating_sub(delay));
            }
            _ => self.complete_join(),
        }
    }

    /// Ends the join phase if all members have joined, unless the group is in its initial delay.
    pub(super) fn maybe_complete_join(&mut self) {
        if !self.group.is_in_initial_delay() {
            self.complete_join_if_all_joined();
        }
    }

    fn complete_join_if_all_joined(&mut self) {
        if self.group.is(GroupState::PreparingRebalance) && self.group.has_all_joined() {
            self.complete_join();
        }
    }

    /// Ends the join phase and removes the dynamic members that have not rejoined. Static members
    /// stay until their session timeout.
    fn complete_join(&mut self) {
        self.timers.cancel(&TimerKey::Join(self.id.clone()));
        if !self.group.is(GroupState::PreparingRebalance) {
            return;
        }
        let members = self.group.members();
        let missing = members.filter(|m| m.awaiting_join.is_none() && !m.is_static());
        let missing: Vec<Str> = missing.map(|m| m.id.clone()).collect();
        for member in &missing {
            marks::GROUP_MEMBER_LEFT_BEHIND.reach();
            self.group.remove(member);
            self.cancel_session(member);
        }
        if !self.group.elect_joined_leader() && self.group.member_count() > 0 {
            // Only static members remain and none has rejoined. Wait until one does, or their
            // sessions expire.
            return self.await_members(TimerKey::Join, TimerReason::RebalanceTimeout);
        }
        self.group.init_next_generation(self.now.wall);
        if self.group.is(GroupState::Empty) {
            // Losing this record is harmless: the previous generation is loaded as stable and its
            // members time out.
            return self.append(&|_| Bytes::new(), Completion::Nothing);
        }
        for member in self.group.members.values_mut() {
            member.is_new = false;
        }
        for member_id in self.group.member_ids() {
            if let Some(ticket) = self.take_join(&member_id) {
                self.send_generation(ticket, &member_id);
            }
            self.renew_session(&member_id);
            self.group.pending_sync.insert(member_id);
        }
        self.await_members(TimerKey::PendingSync, TimerReason::PendingSync);
    }

    /// Returns true if the member was only pending. The group may then be unused.
    pub(in crate::group) fn session_expired(&mut self, member_id: &Str) -> bool {
        if self.group.pending_join.remove(member_id) {
            self.complete_join_if_all_joined();
            return true;
        }
        match self.group.member(member_id) {
            Some(member) if !member.has_satisfied_heartbeat() => {
                marks::GROUP_SESSION_EXPIRED.reach();
                self.remove_member(member_id);
                if self.group.is_past_join_phase() {
                    self.prepare_rebalance(&Reason::SessionTimeout.of(member_id));
                } else if self.group.is(GroupState::PreparingRebalance) {
                    marks::GROUP_SESSION_EXPIRED_IN_REBALANCE.reach();
                    self.complete_join_if_all_joined();
                }
            }
            // In a stable group, only a static member replacement can be waiting, for its append.
            Some(_) if self.group.is(GroupState::Stable) => self.on_replacement_timeout(member_id),
            _ => {}
        }
        false
    }

    /// Removes a member and fails its waiting requests.
    fn remove_member(&mut self, member_id: &Str) {
        self.cancel_session(member_id);
        let Some(member) = self.group.remove(member_id) else {
            return;
        };
        if let Some(ticket) = member.awaiting_join {
            self.reject_join(ticket, Str::new(), GroupError::UnknownMemberId);
        }
        if let Some(ticket) = member.awaiting_sync {
            self.reply(ticket, Response::Sync(Err(GroupError::UnknownMemberId)));
        }
    }

    /// Removes the members that did not send SyncGroup in time.
    fn pending_sync_expired(&mut self) {
        let missing: Vec<Str> = self.group.pending_sync.iter().cloned().collect();
        if let Some(first) = missing.first().filter(|_| self.group.is_past_join_phase()) {
            missing.iter().for_each(|it| self.remove_member(it));
            self.prepare_rebalance(&Reason::SyncTimeout.of(first));
        }
    }

    pub(in crate::group) fn leave(
        &mut self,
        request: &LeaveGroup,
    ) -> Result<Vec<MemberResult>, GroupError> {
        if self.group.is(GroupState::Dead) {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let members = request.members.iter();
        let results: Vec<_> = members.map(|it| (it.clone(), self.leave_one(it))).collect();
        match results.iter().find(|(_, result)| result.is_ok()) {
            Some((left, _)) if self.group.is_past_join_phase() => {
                let instance = left.group_instance_id.as_ref();
                let member = instance.filter(|_| left.member_id.is_empty());
                self.prepare_rebalance(&Reason::MemberLeft.of(member.unwrap_or(&left.member_id)));
            }
            Some(_) => self.maybe_complete_join(),
            None => {}
        }
        Ok(results)
    }

    fn leave_one(&mut self, identity: &MemberIdentity) -> Result<(), GroupError> {
        let (member_id, instance) = (&identity.member_id, identity.group_instance_id.as_ref());
        if member_id.is_empty() {
            let holder = instance.and_then(|it| self.group.static_member_id(it).cloned());
            self.remove_member(&holder.ok_or(GroupError::UnknownMemberId)?);
        } else if self.group.pending_join.remove(member_id) {
            self.cancel_session(member_id);
        } else {
            self.group.validate_member(member_id, instance)?;
            self.remove_member(member_id);
        }
        Ok(())
    }
}
