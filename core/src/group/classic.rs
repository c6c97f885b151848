//! The state and membership of a classic group.
//!
//! A [`Rebalancer`] applies requests and timeouts to this state. The protocol is the one that Kafka
//! clients have used since 0.9, with static members (KIP-345) and required member ids (KIP-394).

mod join;
mod rebalance;
mod rebalancer;
mod sync;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use bytes::Bytes;
use ottla_wire::Str;
use serde::{Deserialize, Serialize};

pub(super) use self::{join::Replacement, rebalancer::Rebalancer};
use super::{
    member::{Member, is_newer},
    request::{GroupError, JoinedMember, Protocol},
    subscription::subscribed_topics,
    timer::Timers,
};
use crate::{
    marks,
    time::{Duration, Instant, Now, Timestamp},
};

/// The protocol type of consumers. The broker parses member metadata only for this type.
pub(super) const CONSUMER: &str = "consumer";

/// The state of a classic group. The table shows what causes each transition.
///
/// | from \ to           | Empty | Preparing | Completing | Stable | Dead |
/// |---------------------|-------|-----------|------------|--------|------|
/// | Empty               |       | a member joins | | | deleted, expired |
/// | PreparingRebalance  | all members left | | the join phase ends | | |
/// | CompletingRebalance | | a member joins, leaves or fails | | the assignment is durable | |
/// | Stable              | | a member joins, leaves or fails | | | |
/// | Dead                | the deletion failed | | | | |
///
/// A group is Dead while its tombstone is in flight. It is removed once the tombstone is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GroupState {
    /// No members; there may be offsets.
    Empty,
    /// Members are joining.
    PreparingRebalance,
    /// The join phase is complete, and the group waits for the leader's assignment.
    CompletingRebalance,
    /// The assignment is durable and available to every member.
    Stable,
    /// Being deleted.
    Dead,
}

impl GroupState {
    /// The name that DescribeGroups and ListGroups return.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
        }
    }

    /// Whether the transition to `next` is valid.
    #[must_use]
    pub const fn may_become(self, next: Self) -> bool {
        use GroupState::{CompletingRebalance, Dead, Empty, PreparingRebalance, Stable};
        matches!(
            (self, next),
            (Empty, PreparingRebalance | Dead)
                | (PreparingRebalance, Empty | CompletingRebalance)
                | (CompletingRebalance, PreparingRebalance | Stable)
                | (Stable, PreparingRebalance)
                | (Dead, Empty)
        )
    }
}

/// A classic group without its offsets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ClassicGroup {
    state: GroupState,
    previous: GroupState,
    /// When the state was entered. `None` if loaded from a record version without that field.
    pub(super) state_since: Option<Timestamp>,
    /// `None` for a group that only stores offsets.
    pub(super) protocol_type: Option<Str>,
    pub(super) protocol_name: Option<Str>,
    pub(super) generation: i32,
    pub(super) leader: Option<Str>,
    members: BTreeMap<Str, Member>,
    /// Member id by `group.instance.id`.
    static_members: BTreeMap<Str, Str>,
    /// Member ids returned with MEMBER_ID_REQUIRED and not yet used to join (KIP-394).
    pending_join: BTreeSet<Str>,
    /// Members of this generation that have not sent SyncGroup.
    pending_sync: BTreeSet<Str>,
    /// The number of members that support each protocol.
    supported: BTreeMap<Str, usize>,
    /// The topics that the members subscribe to, or `None` if unknown.
    pub(super) subscribed: Option<BTreeSet<Str>>,
    /// Whether a member joined during the initial delay, which extends the delay.
    new_member_added: bool,
    /// The current initial rebalance delay, and the time remaining for extensions.
    initial_delay: (Duration, Duration),
    /// The generation whose assignment is being written.
    assigning: Option<i32>,
}

impl ClassicGroup {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            state: GroupState::Empty,
            previous: GroupState::Dead,
            state_since: Some(now),
            protocol_type: None,
            protocol_name: None,
            generation: 0,
            leader: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending_join: BTreeSet::new(),
            pending_sync: BTreeSet::new(),
            supported: BTreeMap::new(),
            subscribed: None,
            new_member_added: false,
            initial_delay: (Duration::ZERO, Duration::ZERO),
            assigning: None,
        }
    }

    /// Builds a group from its log record. It is Stable if it has members.
    pub(super) fn restored(
        generation: i32,
        protocol_type: Option<Str>,
        protocol_name: Option<Str>,
        leader: Option<Str>,
        state_since: Option<Timestamp>,
        members: Vec<Member>,
    ) -> Self {
        let mut group = Self::new(Timestamp::NONE);
        for member in members {
            group.index(&member);
            group.members.insert(member.id.clone(), member);
        }
        group.state = if group.members.is_empty() {
            GroupState::Empty
        } else {
            GroupState::Stable
        };
        group.state_since = state_since;
        group.generation = generation;
        group.protocol_type = protocol_type;
        group.protocol_name = protocol_name;
        group.leader = leader;
        group.subscribed = group.compute_subscribed();
        group
    }

    pub(super) fn state(&self) -> GroupState {
        self.state
    }

    fn is_in_initial_delay(&self) -> bool {
        self.is(GroupState::PreparingRebalance) && self.previous == GroupState::Empty
    }

    fn is_past_join_phase(&self) -> bool {
        self.is(GroupState::CompletingRebalance) || self.is(GroupState::Stable)
    }

    /// Whether the group has neither a member nor a pending one, and is not being deleted.
    pub(super) fn is_vacant(&self) -> bool {
        self.is(GroupState::Empty) && self.pending_join.is_empty()
    }

    pub(super) fn is_assigning(&self) -> bool {
        self.assigning.is_some()
    }

    /// Restarts the sessions after the broker has stalled. New members do not heartbeat yet, and
    /// keep their join timeout.
    pub(super) fn on_pause(&mut self, now: Now, id: &Str, timers: &mut Timers) {
        for member in self.members.values_mut().filter(|it| !it.is_new) {
            member.renew_session(now, id, timers);
            member.may_lack_id = true;
        }
    }

    pub(super) fn is(&self, state: GroupState) -> bool {
        self.state == state
    }

    fn transition(&mut self, next: GroupState, now: Timestamp) {
        debug_assert!(self.state.may_become(next), "{:?} -> {next:?}", self.state);
        self.previous = self.state;
        self.state = next;
        self.state_since = Some(now);
    }

    pub(super) fn start_deletion(&mut self, now: Timestamp) {
        self.pending_join.clear();
        self.transition(GroupState::Dead, now);
    }

    /// Restores the group after a failed deletion.
    pub(super) fn revive(&mut self, since: Option<Timestamp>) {
        debug_assert!(self.is(GroupState::Dead));
        self.state = GroupState::Empty;
        self.previous = GroupState::Dead;
        self.state_since = since;
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub(super) fn member_ids(&self) -> Vec<Str> {
        self.members.keys().cloned().collect()
    }

    pub(super) fn member_count(&self) -> usize {
        self.members.len()
    }

    fn has_member(&self, id: &str) -> bool {
        self.members.contains_key(id)
    }

    pub(super) fn member(&self, id: &str) -> Option<&Member> {
        self.members.get(id)
    }

    fn member_mut(&mut self, id: &str) -> Option<&mut Member> {
        self.members.get_mut(id)
    }

    fn static_member_id(&self, instance: &str) -> Option<&Str> {
        self.static_members.get(instance)
    }

    pub(super) fn is_leader(&self, id: &str) -> bool {
        self.leader.as_ref().is_some_and(|leader| *leader == *id)
    }

    fn leader_or_empty(&self) -> Str {
        self.leader.clone().unwrap_or_default()
    }

    pub(super) fn uses_consumer_protocol(&self) -> bool {
        self.protocol_type
            .as_ref()
            .is_some_and(|kind| *kind == *CONSUMER)
    }

    fn awaiting_join_count(&self) -> usize {
        self.members
            .values()
            .filter(|m| m.awaiting_join.is_some())
            .count()
    }

    fn has_all_joined(&self) -> bool {
        self.pending_join.is_empty() && self.members.values().all(|m| m.awaiting_join.is_some())
    }

    /// The largest rebalance timeout of any member. At least 1 ms, because a timeout of zero would
    /// refire immediately for as long as the group waits.
    pub(super) fn rebalance_timeout_ms(&self) -> i32 {
        self.members
            .values()
            .map(|m| m.rebalance_timeout_ms)
            .max()
            .unwrap_or(0)
            .max(1)
    }

    /// Adds a member. The caller has checked that its protocols are supported and its ids are
    /// unused.
    fn add(&mut self, member: Member, protocol_type: &Str) {
        if self.members.is_empty() {
            self.protocol_type = Some(protocol_type.detach());
        }
        if self.leader.is_none() {
            self.leader = Some(member.id.clone());
        }
        self.pending_join.remove(&member.id);
        self.index(&member);
        self.members.insert(member.id.clone(), member);
    }

    /// Removes a member. If it was the leader, the first remaining member becomes leader.
    fn remove(&mut self, id: &str) -> Option<Member> {
        let removed = self.members.remove(id);
        if let Some(member) = &removed {
            self.unindex(member);
        }
        if self.is_leader(id) {
            self.leader = self.members.keys().next().cloned();
        }
        self.pending_join.remove(id);
        self.pending_sync.remove(id);
        removed
    }

    /// Whether the member joined on a connection accepted after `connected`. A JoinGroup on the
    /// older connection is then a delayed request from a previous instance, and must not fence its
    /// successor (KAFKA-20985).
    fn joined_on_newer_connection(&self, id: &str, connected: Instant) -> bool {
        let since = self.member(id).and_then(|member| member.connected);
        since.is_some_and(|since| since > connected)
    }

    /// Gives a static member a new member id. Returns the old member with its waiting requests.
    fn replace_static(&mut self, old: &str, new: &Str) -> Option<Member> {
        let replaced = self.members.remove(old)?;
        let mut member = replaced.clone();
        member.id = new.clone();
        member.awaiting_join = None;
        member.awaiting_sync = None;
        // The group already knows this instance, so its session timeout applies instead of the
        // new-member join timeout.
        member.is_new = false;
        member.may_lack_id = false;
        if let Some(instance) = &member.group_instance_id {
            self.static_members.insert(instance.clone(), new.clone());
        }
        self.members.insert(new.clone(), member);
        if self.is_leader(old) {
            self.leader = Some(new.clone());
        }
        self.pending_sync.remove(old);
        Some(replaced)
    }

    /// Updates a member from its JoinGroup request.
    fn update(
        &mut self,
        id: &str,
        protocols: Vec<Protocol>,
        rebalance_timeout_ms: i32,
        session_timeout_ms: i32,
    ) {
        let Some(mut member) = self.members.remove(id) else {
            return;
        };
        self.unindex(&member);
        member.protocols = protocols;
        member.rebalance_timeout_ms = rebalance_timeout_ms;
        member.session_timeout_ms = session_timeout_ms;
        self.index(&member);
        self.members.insert(member.id.clone(), member);
    }

    fn index(&mut self, member: &Member) {
        for protocol in &member.protocols {
            *self.supported.entry(protocol.name.clone()).or_default() += 1;
        }
        if let Some(instance) = &member.group_instance_id {
            self.static_members
                .insert(instance.clone(), member.id.clone());
        }
    }

    fn unindex(&mut self, member: &Member) {
        for protocol in &member.protocols {
            if let Some(count) = self.supported.get_mut(&protocol.name) {
                *count -= 1;
                if *count == 0 {
                    self.supported.remove(&protocol.name);
                }
            }
        }
        if let Some(instance) = &member.group_instance_id {
            self.static_members.remove(instance);
        }
    }

    /// Whether a member with these protocols is compatible with the group.
    fn supports(&self, protocol_type: &str, protocols: &[Protocol]) -> bool {
        if self.members.is_empty() {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        self.protocol_type
            .as_ref()
            .is_some_and(|kind| *kind == *protocol_type)
            && protocols.iter().any(|p| self.all_support(&p.name))
    }

    fn all_support(&self, protocol: &str) -> bool {
        self.supported.get(protocol) == Some(&self.members.len())
    }

    /// The protocol with the most votes among those that all members support. Ties go to the first
    /// by name.
    pub(super) fn select_protocol(&self) -> Option<Str> {
        let mut votes: BTreeMap<&Str, usize> = BTreeMap::new();
        for member in self.members.values() {
            if let Some(choice) = member.vote(|name| self.all_support(name)) {
                *votes.entry(choice).or_default() += 1;
            }
        }
        let most = votes.values().copied().max()?;
        votes
            .iter()
            .find(|(_, count)| **count == most)
            .map(|(name, _)| (*name).clone())
    }

    /// Ensures that the leader is a member that has rejoined. Returns false if no member has.
    fn elect_joined_leader(&mut self) -> bool {
        let leader = self.leader.as_ref().and_then(|id| self.members.get(id));
        if leader.is_some_and(|m| m.awaiting_join.is_some()) {
            return true;
        }
        match self.members.values().find(|m| m.awaiting_join.is_some()) {
            Some(joined) => {
                self.leader = Some(joined.id.clone());
                true
            }
            None => false,
        }
    }

    /// Starts the next generation with the current members.
    fn init_next_generation(&mut self, now: Timestamp) {
        // Wrap to 1, because a generation must not be negative.
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol_name = self.select_protocol();
        self.subscribed = self.compute_subscribed();
        let next = if self.members.is_empty() {
            GroupState::Empty
        } else {
            GroupState::CompletingRebalance
        };
        self.transition(next, now);
        self.pending_sync.clear();
    }

    fn compute_subscribed(&self) -> Option<BTreeSet<Str>> {
        if !self.uses_consumer_protocol() {
            return None;
        }
        if self.members.is_empty() {
            return Some(BTreeSet::new());
        }
        let protocol = self.protocol_name.as_ref()?;
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            topics.extend(subscribed_topics(&member.metadata(protocol))?);
        }
        Some(topics)
    }

    /// Whether the group subscribes to a topic. A consumer group with unknown subscriptions counts
    /// as subscribed to every topic.
    pub(super) fn is_subscribed(&self, topic: &str) -> bool {
        match &self.subscribed {
            Some(topics) => topics.contains(topic),
            None => self.uses_consumer_protocol(),
        }
    }

    /// The members with their metadata for the selected protocol.
    fn joined_members(&self) -> Vec<JoinedMember> {
        let protocol = self.protocol_name.clone().unwrap_or_default();
        self.members
            .values()
            .map(|m| JoinedMember {
                member_id: m.id.clone(),
                group_instance_id: m.group_instance_id.clone(),
                metadata: m.metadata(&protocol),
            })
            .collect()
    }

    /// Checks that the sender is a member and currently holds its instance id.
    ///
    /// A librdkafka static member resets its member id after a session timeout without responses.
    /// If the coordinator caused that, the member has not been replaced. UNKNOWN_MEMBER_ID makes it
    /// rejoin, whereas FENCED_INSTANCE_ID would be fatal (KIP-345).
    fn validate_member(&self, member_id: &str, instance: Option<&Str>) -> Result<(), GroupError> {
        if let Some(instance) = instance {
            let holder = self.static_members.get(instance);
            let holder = holder.ok_or(GroupError::UnknownMemberId)?;
            // A newer id may be a replacement that the previous coordinator did not persist.
            let may_be_same_instance = || {
                self.member(holder).is_some_and(|it| it.may_lack_id)
                    && (member_id.is_empty() || is_newer(member_id, holder))
            };
            if *holder != *member_id && !may_be_same_instance() {
                return Err(GroupError::FencedInstanceId);
            }
        }
        if self.has_member(member_id) {
            Ok(())
        } else {
            Err(GroupError::UnknownMemberId)
        }
    }

    /// Checks that the sender may commit offsets for the group.
    pub(super) fn validate_offset_commit(
        &self,
        member_id: &str,
        instance: Option<&Str>,
        generation: i32,
    ) -> Result<(), GroupError> {
        match self.state {
            GroupState::Dead => return Err(GroupError::CoordinatorNotAvailable),
            // The commit is from an admin tool, or from a consumer with manual assignment.
            GroupState::Empty if generation < 0 => return Ok(()),
            _ => {}
        }
        if generation >= 0 || !member_id.is_empty() || instance.is_some() {
            self.validate_member(member_id, instance)?;
            if generation != self.generation {
                marks::GROUP_COMMIT_FENCED.reach();
                return Err(GroupError::IllegalGeneration);
            }
        } else {
            return Err(GroupError::UnknownMemberId);
        }
        if self.is(GroupState::CompletingRebalance) {
            // The member knows the generation but not yet its assignment.
            return Err(GroupError::RebalanceInProgress);
        }
        Ok(())
    }

    fn set_assignment(&mut self, mut of: impl FnMut(&Str) -> Bytes) {
        for member in self.members.values_mut() {
            member.assignment = of(&member.id);
        }
    }
}
