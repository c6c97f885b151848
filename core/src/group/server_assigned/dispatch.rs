//! Routes the shard's requests and timers to modern groups.

use alloc::{boxed::Box, sync::Arc, vec::Vec};

use ottla_wire::{Str, Uuid};

use super::{
    GroupType, ModernGroup, Rejection, Reply, Request, ShareAdmin, Topics, consumer,
    member::JOIN_EPOCH, request::reject, share, state::Context, streams,
};
use crate::{
    group::{
        self, Client, Output, Response, Ticket, TimerReason,
        monitoring::Reason,
        shard::{Group, GroupShard, millis},
        timer::TimerKey,
    },
    limits::GROUP_STRING_BYTES_MAX,
    marks,
    time::Now,
};

impl GroupShard {
    /// Handles a request of a modern protocol, or one of the classic protocol for a modern group.
    /// Returns any other request.
    pub(in crate::group) fn try_modern(
        &mut self,
        now: Now,
        (ticket, client, request): (Ticket, &Client, group::Request),
        topics: &Topics,
        out: &mut Vec<Output>,
    ) -> Option<group::Request> {
        use group::Request::{Heartbeat, Join, Leave, Modern, Sync};
        let is_modern = |id: &Str| self.groups.get(id).and_then(Group::modern).is_some();
        let id = match &request {
            Modern(request) => request.group_id(),
            Join(request) if is_modern(&request.group_id) => &request.group_id,
            Sync(request) if is_modern(&request.group_id) => &request.group_id,
            Heartbeat(request) if is_modern(&request.group_id) => &request.group_id,
            Leave(request) if is_modern(&request.group_id) => &request.group_id,
            _ => return Some(request),
        };
        let settings = Arc::clone(&self.settings);
        let context = &Context {
            now,
            client,
            topics,
            settings: &settings,
            options: settings.of(id),
        };
        let response = match &request {
            Modern(request) => {
                Response::Modern(self.modern_request(request, context, out).map(Box::new))
            }
            _ => match self.classic_request(id, &request, context, out) {
                Some(response) => response,
                None => return Some(request),
            },
        };
        self.maybe_downgrade(id, context, out);
        let is_read =
            matches!(&request, Modern(request) if matches!(**request, Request::Describe(..)));
        if is_read || matches!(response, Response::Modern(Err(_))) {
            out.push(Output::Reply { ticket, response });
            self.flush(now, id, out);
        } else {
            self.respond_when_committed(now, id, (ticket, response), out);
        }
        None
    }

    fn modern_request(
        &mut self,
        request: &Request,
        context: &Context<'_>,
        out: &mut Vec<Output>,
    ) -> Result<Reply, Rejection> {
        let id = request.group_id();
        let (member_id, reply) = match request {
            Request::ConsumerHeartbeat(request, matched) => {
                let heartbeat = consumer::parse(request, context.settings)?;
                let wanted = (id, GroupType::Consumer, heartbeat.epoch == JOIN_EPOCH);
                let step = |group: &mut ModernGroup| {
                    group.consumer_heartbeat((request, &heartbeat), matched.as_ref(), context)
                };
                (
                    heartbeat.member_id,
                    self.with_group(wanted, context, out, step)?,
                )
            }
            Request::ShareHeartbeat(request) => {
                let heartbeat = share::parse(request)?;
                let wanted = (id, GroupType::Share, heartbeat.epoch == JOIN_EPOCH);
                let step =
                    |group: &mut ModernGroup| group.share_heartbeat(request, &heartbeat, context);
                (
                    heartbeat.member_id,
                    self.with_group(wanted, context, out, step)?,
                )
            }
            Request::StreamsHeartbeat(request) => {
                let (heartbeat, topology) = streams::parse(request)?;
                let wanted = (id, GroupType::Streams, heartbeat.epoch == JOIN_EPOCH);
                let step = |group: &mut ModernGroup| {
                    group.streams_heartbeat((request, &heartbeat), topology, context)
                };
                (
                    heartbeat.member_id,
                    self.with_group(wanted, context, out, step)?,
                )
            }
            _ if id.is_empty() || id.len() > GROUP_STRING_BYTES_MAX => {
                reject!(InvalidGroupId, "The group id is empty or too long.")
            }
            Request::Describe(_, kind) => {
                return self.with_group((id, *kind, false), context, out, |group| {
                    Ok(group.describe(id, context))
                });
            }
            Request::Share(_, step) => {
                let wanted = (
                    id,
                    GroupType::Share,
                    matches!(step, ShareAdmin::Initialize(_)),
                );
                return self.with_group(wanted, context, out, |group| {
                    group.share_admin(step, context)
                });
            }
        };
        self.set_member_timers(context.now, id, member_id);
        Ok(reply)
    }

    /// Runs a step on the group of this id and type. If allowed, a new group replaces a missing or
    /// classic one, but only when the step succeeds.
    fn with_group(
        &mut self,
        (id, kind, may_create): (&Str, GroupType, bool),
        context: &Context<'_>,
        out: &mut Vec<Output>,
        step: impl FnOnce(&mut ModernGroup) -> Result<Reply, Rejection>,
    ) -> Result<Reply, Rejection> {
        let mut created = match self.groups.get_mut(id) {
            None if may_create => ModernGroup::new(kind),
            None => reject!(GroupIdNotFound, "Group {id} not found."),
            Some(group) => match (group.modern_mut(), may_create) {
                (Some(group), _) if group.kind == kind => return step(group),
                (None, true) => group.successor(id, kind, context)?,
                _ => reject!(
                    GroupIdNotFound,
                    "Group {id} is not a {} group.",
                    kind.name()
                ),
            },
        };
        let reply = step(&mut created)?;
        self.install(context.now, id, created, out);
        Ok(reply)
    }

    /// Restarts a member's session and sets its rebalance timeout, or cancels both if it is gone.
    pub(super) fn set_member_timers(&mut self, now: Now, id: &Str, member_id: &Str) {
        let found = self.groups.get_key_value(id).and_then(|(id, group)| {
            let group = group.modern()?;
            Some((id, group, group.members.get_key_value(member_id)?))
        });
        let Some((id, group, (member_id, member))) = found else {
            self.timers
                .cancel(&TimerKey::Session(id.clone(), member_id.clone()));
            return self
                .timers
                .cancel(&TimerKey::Revocation(id.clone(), member_id.clone()));
        };
        let timeout = match &member.profile.classic {
            Some(classic) => millis(classic.session_timeout_ms),
            None => group.timing(self.settings.of(id)).session_timeout,
        };
        self.timers.set_session(now, id, member_id, timeout);
        let revocation = TimerKey::Revocation(id.clone(), member_id.clone());
        match member.rebalance_deadline {
            Some(at) => self
                .timers
                .set(revocation, TimerReason::RebalanceTimeout, at),
            None => self.timers.cancel(&revocation),
        }
    }

    /// Gives every member a full session timeout.
    pub(in crate::group) fn renew_modern_sessions(&mut self, now: Now, id: &Str) {
        let group = self.groups.get(id).and_then(Group::modern);
        let members: Vec<Str> = group
            .into_iter()
            .flat_map(|it| it.members.keys())
            .cloned()
            .collect();
        members
            .iter()
            .for_each(|member| self.set_member_timers(now, id, member));
    }

    /// Removes a member whose session or rebalance timeout has expired.
    pub(in crate::group) fn fence_member(
        &mut self,
        now: Now,
        (id, member_id): (&Str, &Str),
        reason: TimerReason,
        out: &mut Vec<Output>,
    ) {
        let Some(group) = self.groups.get_mut(id).and_then(Group::modern_mut) else {
            return;
        };
        if group.members.contains_key(member_id) {
            let (timeout, reason) = match reason {
                TimerReason::Session => ("session", Reason::SessionTimeout),
                _ => ("rebalance", Reason::RebalanceTimeout),
            };
            marks::GROUP_MEMBER_FENCED.reach();
            tracing::info!(group = ?&**id, member = ?&**member_id, timeout, "removed a member of a {} group after a timeout", group.kind.name());
            group.remove_member(member_id, reason, now);
            self.set_member_timers(now, id, member_id);
            self.flush(now, id, out);
        }
    }

    pub(in crate::group) fn forget_share_topics(
        &mut self,
        now: Now,
        deleted: &[(Str, Uuid)],
        out: &mut Vec<Output>,
    ) {
        let mut changed = Vec::new();
        for (id, group) in &mut self.groups {
            if let Some(group) = group.modern_mut().filter(|it| it.has_share_state()) {
                group.forget_topics(deleted);
                changed.push(id.clone());
            }
        }
        changed.iter().for_each(|id| self.flush(now, id, out));
    }
}
