//! What one step of a classic group can reach: that group, the timers and the log.

use alloc::{vec, vec::Vec};

use bytes::Bytes;
use ottla_wire::Str;

use super::ClassicGroup;
use crate::{
    group::{
        AppendFailure, GroupConfig, GroupError, Output, Response, Ticket,
        appends::{Appends, Change, Completion},
        groups::{Groups, Membership},
        member::Member,
        monitoring::Rebalances,
        records::group_value,
        timer::{TimerKey, Timers},
    },
    time::Now,
};

/// Runs the classic protocol on one group, for one step of its shard.
pub(in crate::group) struct Rebalancer<'a> {
    pub(super) id: &'a Str,
    pub(super) group: &'a mut ClassicGroup,
    pub(super) rebalances: &'a mut Rebalances,
    pub(super) config: &'a GroupConfig,
    pub(super) timers: &'a mut Timers,
    pub(super) appends: &'a mut Appends,
    pub(super) now: Now,
    pub(super) out: &'a mut Vec<Output>,
}

impl<'a> Rebalancer<'a> {
    /// `None` if there is no such classic group.
    pub(in crate::group) fn new(
        (groups, id): (&'a mut Groups, &Str),
        (config, timers, appends): (&'a GroupConfig, &'a mut Timers, &'a mut Appends),
        now: Now,
        out: &'a mut Vec<Output>,
    ) -> Option<Self> {
        // Timers and appends keep the map's key, because `id` may refer to a request's buffer.
        let (id, entry) = groups.get_key_value_mut(id)?;
        let Membership::Classic(group) = &mut entry.membership else {
            return None;
        };
        Some(Self {
            id,
            group,
            rebalances: &mut entry.rebalances,
            config,
            timers,
            appends,
            now,
            out,
        })
    }

    pub(super) fn reply(&mut self, ticket: Ticket, response: Response) {
        self.out.push(Output::Reply { ticket, response });
    }

    pub(super) fn renew_session(&mut self, member_id: &Str) {
        if let Some(member) = self.group.member(member_id) {
            member.renew_session(self.now, self.id, self.timers);
        }
    }

    pub(super) fn cancel_session(&mut self, member_id: &Str) {
        let key = TimerKey::Session(self.id.clone(), member_id.clone());
        self.timers.cancel(&key);
    }

    /// Appends the group's current membership with the given assignments.
    pub(super) fn append(&mut self, assignment: &dyn Fn(&Member) -> Bytes, completion: Completion) {
        let too_large = Some(AppendFailure::TooLarge.into());
        let Ok(value) = group_value(self.group, assignment) else {
            return self.on_appended(completion, too_large);
        };
        let (group, value) = (self.id.clone(), Some(value));
        let changes = vec![Change::Group { group, value }];
        if let Some(rejected) = self.appends.start((None, changes), completion, self.out) {
            self.on_appended(rejected.completion, too_large);
        }
    }

    /// Continues after an append of the group's membership.
    pub(in crate::group) fn on_appended(
        &mut self,
        completion: Completion,
        error: Option<GroupError>,
    ) {
        match completion {
            Completion::Assigned {
                generation,
                assignment,
                ..
            } => match error {
                None => self.assigned(generation, assignment),
                Some(error) => self.assignment_failed(generation, error),
            },
            Completion::Replaced(replacement) => self.complete_replacement(replacement, error),
            _ => {}
        }
    }
}
