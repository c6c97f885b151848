//! Routes the shard's requests to classic groups, and responds for groups that do not exist.

use alloc::vec::Vec;

use ottla_wire::Str;

use crate::{
    group::{
        Client, GroupError, Output, Response, Ticket,
        request::{Heartbeat, JoinGroup, JoinResult, LeaveGroup, MemberResult, SyncGroup},
        shard::{GroupShard, millis},
    },
    time::Now,
};

fn check_id(id: &Str) -> Result<(), GroupError> {
    match id.is_empty() {
        true => Err(GroupError::InvalidGroupId),
        false => Ok(()),
    }
}

impl GroupShard {
    pub(super) fn join(
        &mut self,
        now: Now,
        ticket: Ticket,
        client: &Client,
        request: &JoinGroup,
        out: &mut Vec<Output>,
    ) {
        let id = &request.group_id;
        let allowed = self.config.min_session_timeout..=self.config.max_session_timeout;
        let mut checked = check_id(id);
        if !allowed.contains(&millis(request.session_timeout_ms)) {
            checked = checked.and(Err(GroupError::InvalidSessionTimeout));
        }
        if checked.is_ok() && request.member_id.is_empty() && !self.groups.contains_key(id) {
            self.groups.get_or_create(id.detach(), now);
        }
        let found = self.with_classic(now, id, out, |it| it.join(ticket, client, request, checked));
        if found.is_none() {
            let error = checked.err().unwrap_or(GroupError::UnknownMemberId);
            let response = Response::Join(JoinResult::rejected(request.member_id.clone(), error));
            out.push(Output::Reply { ticket, response });
        }
        self.remove_if_unused(id);
    }

    pub(super) fn sync(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: &SyncGroup,
        out: &mut Vec<Output>,
    ) {
        let result = check_id(&request.group_id).and_then(|()| {
            self.with_classic(now, &request.group_id, out, |it| it.sync(ticket, request))
                .ok_or(GroupError::UnknownMemberId)?
        });
        let response = result.transpose().map(Response::Sync);
        out.extend(response.map(|response| Output::Reply { ticket, response }));
    }

    pub(super) fn heartbeat(
        &mut self,
        now: Now,
        request: &Heartbeat,
        out: &mut Vec<Output>,
    ) -> Result<(), GroupError> {
        check_id(&request.group_id)?;
        self.with_classic(now, &request.group_id, out, |it| it.heartbeat(request))
            .ok_or(GroupError::UnknownMemberId)?
    }

    pub(super) fn leave(
        &mut self,
        now: Now,
        request: &LeaveGroup,
        out: &mut Vec<Output>,
    ) -> Result<Vec<MemberResult>, GroupError> {
        check_id(&request.group_id)?;
        let result = self.with_classic(now, &request.group_id, out, |it| it.leave(request));
        self.remove_if_unused(&request.group_id);
        // An unknown group has an error for each member, as a known one has for unknown members.
        let members = request.members.iter();
        let unknown = members.map(|it| (it.clone(), Err(GroupError::UnknownMemberId)));
        result.unwrap_or_else(|| Ok(unknown.collect()))
    }
}
