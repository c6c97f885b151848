//! Routes the shard's requests and timers to modern groups.

use alloc::{boxed::Box, vec::Vec};

use ottla_wire::{Str, Uuid};

use super::{
    GroupType, ModernGroup, Rejection, Reply, Request, Settings, ShareAdmin, Topics, consumer,
    member::JOIN_EPOCH, request::reject, share, state::Context, streams,
};
use crate::{
    group::{
        self, Client, GroupConfig, Output, Response, Ticket, TimerReason,
        appends::Appends,
        groups::{Group, Groups},
        monitoring::Reason,
        shard::millis,
        timer::{TimerKey, Timers},
    },
    limits::GROUP_STRING_BYTES_MAX,
    marks,
    time::Now,
};

/// Runs the server-assigned protocols for one step of a shard. It cannot reach the offsets.
pub(in crate::group) struct Reconciler<'a> {
    pub(super) groups: &'a mut Groups,
    settings: &'a Settings,
    pub(super) config: &'a GroupConfig,
    pub(super) timers: &'a mut Timers,
    pub(super) appends: &'a mut Appends,
    pub(super) now: Now,
    pub(super) out: &'a mut Vec<Output>,
}

impl<'a> Reconciler<'a> {
    pub(in crate::group) fn new(
        (groups, settings): (&'a mut Groups, &'a Settings),
        (config, timers, appends): (&'a GroupConfig, &'a mut Timers, &'a mut Appends),
        now: Now,
        out: &'a mut Vec<Output>,
    ) -> Self {
        Self {
            groups,
            settings,
            config,
            timers,
            appends,
            now,
            out,
        }
    }

    /// Handles a request of a modern protocol, or one of the classic protocol for a modern group.
    /// Returns any other request.
    pub(in crate::group) fn try_request(
        &mut self,
        (ticket, client, request): (Ticket, &Client, group::Request),
        topics: &Topics,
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
        let context = &Context {
            now: self.now,
            client,
            topics,
            settings: self.settings,
            options: self.settings.of(id),
        };
        let response = match &request {
            Modern(request) => {
                Response::Modern(self.modern_request(request, context).map(Box::new))
            }
            _ => match self.classic_request(id, &request, context) {
                Some(response) => response,
                None => return Some(request),
            },
        };
        self.maybe_downgrade(id, context);
        let is_read =
            matches!(&request, Modern(request) if matches!(**request, Request::Describe(..)));
        if is_read || matches!(response, Response::Modern(Err(_))) {
            self.out.push(Output::Reply { ticket, response });
            self.flush(id);
        } else {
            self.respond_when_committed(id, (ticket, response));
        }
        None
    }

    fn modern_request(
        &mut self,
        request: &Request,
        context: &Context<'_>,
    ) -> Result<Reply, Rejection> {
        let id = request.group_id();
        let (member_id, reply) = match request {
            Request::ConsumerHeartbeat(request, matched) => {
                let heartbeat = consumer::parse(request, context.settings)?;
                let wanted = (id, GroupType::Consumer, heartbeat.epoch == JOIN_EPOCH);
                let step = |group: &mut ModernGroup| {
                    group.consumer_heartbeat((request, &heartbeat), matched.as_ref(), context)
                };
                (heartbeat.member_id, self.with_group(wanted, context, step)?)
            }
            Request::ShareHeartbeat(request) => {
                let heartbeat = share::parse(request)?;
                let wanted = (id, GroupType::Share, heartbeat.epoch == JOIN_EPOCH);
                let step =
                    |group: &mut ModernGroup| group.share_heartbeat(request, &heartbeat, context);
                (heartbeat.member_id, self.with_group(wanted, context, step)?)
            }
            Request::StreamsHeartbeat(request) => {
                let (heartbeat, topology) = streams::parse(request)?;
                let wanted = (id, GroupType::Streams, heartbeat.epoch == JOIN_EPOCH);
                let step = |group: &mut ModernGroup| {
                    group.streams_heartbeat((request, &heartbeat), topology, context)
                };
                (heartbeat.member_id, self.with_group(wanted, context, step)?)
            }
            _ if id.is_empty() || id.len() > GROUP_STRING_BYTES_MAX => {
                reject!(InvalidGroupId, "The group id is empty or too long.")
            }
            Request::Describe(_, kind) => {
                return self.with_group((id, *kind, false), context, |group| {
                    Ok(group.describe(id, context))
                });
            }
            Request::Share(_, step) => {
                let wanted = (
                    id,
                    GroupType::Share,
                    matches!(step, ShareAdmin::Initialize(_)),
                );
                return self.with_group(wanted, context, |group| group.share_admin(step, context));
            }
        };
        self.set_member_timers(id, member_id);
        Ok(reply)
    }

    /// Runs a step on the group of this id and type. If allowed, a new group replaces a missing or
    /// classic one, but only when the step succeeds.
    fn with_group(
        &mut self,
        (id, kind, may_create): (&Str, GroupType, bool),
        context: &Context<'_>,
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
        self.install(id, created);
        Ok(reply)
    }

    /// Restarts a member's session and sets its rebalance timeout, or cancels both if it is gone.
    pub(super) fn set_member_timers(&mut self, id: &Str, member_id: &Str) {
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
        self.timers.set_session(self.now, id, member_id, timeout);
        let revocation = TimerKey::Revocation(id.clone(), member_id.clone());
        match member.rebalance_deadline {
            Some(at) => self
                .timers
                .set(revocation, TimerReason::RebalanceTimeout, at),
            None => self.timers.cancel(&revocation),
        }
    }

    /// Gives every member a full session timeout.
    pub(in crate::group) fn renew_sessions(&mut self, id: &Str) {
        let group = self.groups.get(id).and_then(Group::modern);
        let members: Vec<Str> = group
            .into_iter()
            .flat_map(|it| it.members.keys())
            .cloned()
            .collect();
        members
            .iter()
            .for_each(|member| self.set_member_timers(id, member));
    }

    /// Removes a member whose session or rebalance timeout has expired.
    pub(in crate::group) fn fence_member(
        &mut self,
        (id, member_id): (&Str, &Str),
        reason: TimerReason,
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
            group.remove_member(member_id, reason, self.now);
            self.set_member_timers(id, member_id);
            self.flush(id);
        }
    }

    pub(in crate::group) fn forget_share_topics(&mut self, deleted: &[(Str, Uuid)]) {
        let mut changed = Vec::new();
        for (id, group) in self.groups.iter_mut() {
            if let Some(group) = group.modern_mut().filter(|it| it.has_share_state()) {
                group.forget_topics(deleted);
                changed.push(id.clone());
            }
        }
        changed.iter().for_each(|id| self.flush(id));
    }
}
