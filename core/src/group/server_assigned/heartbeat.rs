//! What the three heartbeat APIs have in common: who the sender is, and whether its epoch is valid.
//!
//! Every check precedes the first change, so a rejected heartbeat changes nothing.

use ottla_wire::Str;

use super::{
    GroupType, ModernGroup, Rejection,
    member::{Current, JOIN_EPOCH, LEAVE_EPOCH, Member, MemberState, PAUSE_EPOCH, Profile, update},
    records::Part,
    request::reject,
    state::Context,
    tasks::{Held, Listed},
};
use crate::{
    group::{monitoring::Reason, shard::millis},
    limits::GROUP_STRING_BYTES_MAX,
    marks,
};

/// The common fields of a heartbeat. `None` and -1 mean unchanged.
pub(super) struct Heartbeat<'a> {
    pub(super) group_id: &'a Str,
    pub(super) member_id: &'a Str,
    pub(super) epoch: i32,
    pub(super) instance_id: Option<&'a Str>,
    pub(super) rack_id: Option<&'a Str>,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) owned: Option<Listed<'a>>,
}

impl Heartbeat<'_> {
    /// Checks what does not depend on the group.
    pub(super) fn validate(&self, kind: GroupType) -> Result<(), Rejection> {
        let fields = [
            ("MemberId", Some(self.member_id)),
            ("GroupId", Some(self.group_id)),
            ("InstanceId", self.instance_id),
            ("RackId", self.rack_id),
        ];
        for (name, value) in fields {
            if value.is_some_and(|value| value.trim().is_empty()) {
                reject!(InvalidRequest, "{name} can't be empty.");
            }
            if value.is_some_and(|value| value.len() > GROUP_STRING_BYTES_MAX) {
                reject!(
                    InvalidRequest,
                    "{name} has more than {GROUP_STRING_BYTES_MAX} bytes."
                );
            }
        }
        match (self.epoch, kind) {
            (..PAUSE_EPOCH, _) | (PAUSE_EPOCH, GroupType::Share) => {
                reject!(InvalidRequest, "MemberEpoch is invalid.")
            }
            (PAUSE_EPOCH, _) if self.instance_id.is_none() => {
                reject!(InvalidRequest, "InstanceId can't be null.")
            }
            (JOIN_EPOCH, GroupType::Consumer | GroupType::Streams)
                if self.rebalance_timeout_ms == -1 =>
            {
                reject!(
                    InvalidRequest,
                    "RebalanceTimeoutMs must be provided in first request."
                )
            }
            (JOIN_EPOCH, _) if self.owned.as_ref().is_none_or(|it| !it.0.is_empty()) => {
                reject!(
                    InvalidRequest,
                    "The owned assignment must be empty when (re-)joining."
                )
            }
            _ => Ok(()),
        }
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.epoch < JOIN_EPOCH
    }
}

/// A heartbeat that has passed the checks.
pub(super) struct Accepted {
    /// The sender's member id in the group. It differs from the request's if a static member
    /// returns, and is `None` for a new member.
    pub(super) known_as: Option<Str>,
    /// The member's profile, updated from the request.
    pub(super) profile: Profile,
}

impl ModernGroup {
    /// Identifies the sender of a heartbeat, and checks its epoch.
    pub(super) fn accept(
        &self,
        heartbeat: &Heartbeat<'_>,
        context: &Context<'_>,
    ) -> Result<Accepted, Rejection> {
        let known = self.identify(heartbeat)?;
        match known {
            None if heartbeat.epoch != JOIN_EPOCH => {
                reject!(
                    UnknownMemberId,
                    "Member {} is not a member of group {}.",
                    heartbeat.member_id,
                    heartbeat.group_id
                )
            }
            None if self.is_full(context.settings) => {
                reject!(
                    GroupMaxSizeReached,
                    "The {} group has reached its maximum capacity of {} members.",
                    self.kind.name(),
                    context.settings.max_size[self.kind as usize]
                )
            }
            None => {}
            // Such a heartbeat was delayed in the network. It could release a task that the member
            // has taken since.
            Some((_, member)) if member.connected > Some(context.client.connected) => {
                reject!(
                    NetworkException,
                    "The member has sent a heartbeat on a newer connection."
                )
            }
            Some((_, member)) => check_epoch(&member.current, heartbeat, self.kind)?,
        }
        let mut profile = known
            .map(|(_, member)| member.profile.clone())
            .unwrap_or_default();
        update(&mut profile.instance_id, heartbeat.instance_id);
        update(&mut profile.rack_id, heartbeat.rack_id);
        if heartbeat.rebalance_timeout_ms != -1 {
            profile.rebalance_timeout_ms = heartbeat.rebalance_timeout_ms;
        }
        profile.classic = None;
        Ok(Accepted {
            known_as: known.map(|(id, _)| id.clone()),
            profile,
        })
    }

    fn identify(&self, heartbeat: &Heartbeat<'_>) -> Result<Option<(&Str, &Member)>, Rejection> {
        let (id, is_joining) = (heartbeat.member_id, heartbeat.epoch == JOIN_EPOCH);
        let Some(instance) = heartbeat.instance_id else {
            return Ok(self.members.get_key_value(id));
        };
        match self.static_member(instance, id) {
            None if is_joining => Ok(self.members.get_key_value(id)),
            None => reject!(UnknownMemberId, "Instance id {instance} is unknown."),
            Some((holder, member)) if holder == id => Ok(Some((holder, member))),
            Some(_) if !is_joining || self.members.contains_key(id) => {
                reject!(
                    FencedInstanceId,
                    "Another member has the instance id {instance}."
                )
            }
            Some((holder, member))
                if member.current.epoch != PAUSE_EPOCH && !member.is_classic() =>
            {
                reject!(
                    UnreleasedInstanceId,
                    "Instance id {instance} is in use by member {holder}."
                )
            }
            replaced => Ok(replaced),
        }
    }

    /// Applies an accepted heartbeat. `has_changed` raises the group epoch. Returns whether the
    /// response must have the assignment.
    pub(super) fn apply(
        &mut self,
        heartbeat: &Heartbeat<'_>,
        accepted: Accepted,
        has_changed: bool,
        context: &Context<'_>,
    ) -> bool {
        let id = heartbeat.member_id;
        if heartbeat.is_leaving() {
            self.leave(heartbeat, context);
            return false;
        }
        // The member joins, or has missed the response with its assignment.
        let is_outdated = heartbeat.epoch != self.epoch_of(id);
        let has_changed = self.update_member(id, accepted, context) | has_changed;
        self.refresh(context, has_changed);
        let is_behind = self
            .members
            .get(id)
            .is_some_and(|it| !it.is_reconciled_to(self.assignment_epoch));
        let report = (heartbeat.epoch, heartbeat.owned.as_ref());
        // A share member loses a deleted topic without waiting for the next assignment.
        let is_pending = self.kind == GroupType::Share && self.assignment_epoch < self.epoch;
        let is_new =
            (has_changed || is_behind || is_pending) && self.reconcile(id, report, context.topics);
        if is_new {
            self.streams.on_endpoints_changed();
        }
        let Some(member) = self.members.get_mut(id) else {
            return false;
        };
        let (current, timeout) = (&member.current, millis(member.profile.rebalance_timeout_ms));
        let deadline = member
            .rebalance_deadline
            .unwrap_or(context.now.monotonic.after(timeout));
        member.rebalance_deadline = (current.state == MemberState::Unrevoked).then_some(deadline);
        member.connected = Some(context.client.connected);
        let differs =
            |owned: &Listed<'_>| self.kind != GroupType::Share && !owned.equals(&current.assigned);
        is_new
            || is_outdated
            || heartbeat.epoch == JOIN_EPOCH
            || heartbeat.owned.as_ref().is_some_and(differs)
    }

    /// Stores the sender's profile, under its new id if it is a returning static member. Returns
    /// whether an input of the assignor has changed.
    pub(super) fn update_member(
        &mut self,
        id: &Str,
        accepted: Accepted,
        context: &Context<'_>,
    ) -> bool {
        let Accepted {
            known_as,
            mut profile,
        } = accepted;
        let client = context.client;
        if (&profile.client_id, &profile.client_host) != (&client.id, &client.host) {
            (profile.client_id, profile.client_host) = (client.id.detach(), client.host.detach());
        }
        let is_paused = |id: &Str| {
            self.members
                .get(id)
                .is_some_and(|it| it.current.epoch == PAUSE_EPOCH)
        };
        if known_as
            .as_ref()
            .is_none_or(|known| known != id || is_paused(id))
        {
            let previous = known_as
                .as_ref()
                .and_then(|known| self.set_member(known, None));
            let mut member = previous.unwrap_or_default();
            (member.current.epoch, member.current.previous_epoch) = (JOIN_EPOCH, JOIN_EPOCH);
            self.set_member(id, Some(member));
        }
        let Some(member) = self.members.get_mut(id) else {
            return false;
        };
        let has_changed = known_as.is_none()
            || member.profile.subscription != profile.subscription
            || member.profile.process != profile.process;
        if has_changed {
            let reason = match known_as {
                None => Reason::MemberJoined,
                Some(_) => Reason::SubscriptionChanged,
            };
            self.rebalance.get_or_insert(reason.of(id));
        }
        if member.profile != profile {
            member.profile = profile;
            self.changed.insert(Part::Member(id.detach()));
            self.streams.on_endpoints_changed();
            self.drop_unused_regexes();
        }
        has_changed
    }

    fn leave(&mut self, heartbeat: &Heartbeat<'_>, context: &Context<'_>) {
        let id = heartbeat.member_id;
        match self.members.get_mut(id) {
            Some(member) if heartbeat.epoch != LEAVE_EPOCH => {
                let current = &mut member.current;
                (current.previous_epoch, current.epoch) = (current.epoch, PAUSE_EPOCH);
                (current.revoking, member.rebalance_deadline) = (Held::new(), None);
                self.changed.insert(Part::Current(id.detach()));
            }
            _ => self.remove_member(id, Reason::MemberLeft, context.now),
        }
    }

    /// The epoch for the response to a heartbeat.
    pub(super) fn epoch_of(&self, id: &Str) -> i32 {
        self.members
            .get(id)
            .map_or(LEAVE_EPOCH, |member| member.current.epoch)
    }

    pub(super) fn heartbeat_interval_ms(
        &self,
        heartbeat: &Heartbeat<'_>,
        context: &Context<'_>,
    ) -> i32 {
        let interval = self.timing(context.options).heartbeat_interval;
        if heartbeat.is_leaving() {
            0
        } else {
            interval.as_millis() as i32
        }
    }
}

fn check_epoch(
    current: &Current,
    heartbeat: &Heartbeat<'_>,
    kind: GroupType,
) -> Result<(), Rejection> {
    let (sent, known) = (heartbeat.epoch, current.epoch);
    if sent <= JOIN_EPOCH || sent == known {
        return Ok(());
    }
    let owns_subset = heartbeat
        .owned
        .as_ref()
        .is_some_and(|it| it.tasks().all(|task| current.holds(&task)));
    if sent < known && sent == current.previous_epoch && owns_subset {
        marks::GROUP_PREVIOUS_EPOCH_ACCEPTED.reach();
        return Ok(());
    }
    let relation = if sent > known { "greater" } else { "smaller" };
    reject!(
        FencedMemberEpoch,
        "The {} group member has a {relation} member epoch ({sent}) than the one known by the group coordinator ({known}). The member must abandon all its partitions and rejoin.",
        kind.name()
    )
}
