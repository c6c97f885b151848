//! The state of a modern group, and the steps from a changed input to a new target assignment.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_wire::Str;
use serde::{Deserialize, Serialize};

use super::{
    GroupOptions, GroupType, Settings, Topics,
    member::{Member, Subscription},
    records::Part,
    settings::Timing,
    share::ShareState,
    streams::StreamsState,
};
use crate::{
    group::{
        Client,
        monitoring::{Cause, Reason},
    },
    time::{Instant, Now, Timestamp},
};

/// Everything outside the group that a request depends on.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) now: Now,
    pub(super) client: &'a Client,
    pub(super) topics: &'a Topics,
    pub(super) settings: &'a Settings,
    pub(super) options: &'a GroupOptions,
}

/// The topics that match a regular expression.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Resolved {
    pub(super) topics: BTreeSet<Str>,
    pub(super) timestamp: Timestamp,
    /// The version of [`Topics`] and the time of the last match. `None` after a load.
    pub(super) checked: Option<(u64, Instant)>,
}

/// A consumer, share or streams group, without its offsets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::group) struct ModernGroup {
    pub(in crate::group) kind: GroupType,
    pub(in crate::group) epoch: i32,
    /// The hash of the subscribed topics in this epoch (KIP-1101).
    pub(super) metadata_hash: i64,
    /// The version of [`Topics`] that the hash was last compared with.
    topics_version: Option<u64>,
    pub(super) assignment_epoch: i32,
    pub(super) assignment_timestamp: Timestamp,
    /// The earliest time for the next target assignment.
    pub(super) next_assignment: Instant,
    pub(super) members: BTreeMap<Str, Member>,
    /// When the last member left, unless that was before the load.
    pub(in crate::group) empty_since: Option<Timestamp>,
    pub(super) regexes: BTreeMap<Str, Resolved>,
    pub(super) share: ShareState,
    pub(super) streams: StreamsState,
    /// The records that the current step has changed.
    pub(super) changed: BTreeSet<Part>,
    /// Why the current step raises the group epoch, until the shard has reported it.
    pub(super) rebalance: Option<Cause>,
}

impl ModernGroup {
    /// An empty group. The epochs start at 1, so that no member is given the epoch of a join.
    pub(super) fn new(kind: GroupType) -> Self {
        Self {
            kind,
            epoch: 1,
            metadata_hash: 0,
            topics_version: None,
            assignment_epoch: 1,
            assignment_timestamp: Timestamp(0),
            next_assignment: Instant::default(),
            members: BTreeMap::new(),
            empty_since: None,
            regexes: BTreeMap::new(),
            share: ShareState::default(),
            streams: StreamsState::default(),
            changed: BTreeSet::new(),
            rebalance: None,
        }
    }

    pub(in crate::group) fn member_count(&self) -> usize {
        self.members.len()
    }

    /// The id, client id and host of each member.
    pub(in crate::group) fn clients(&self) -> impl Iterator<Item = (&Str, &Str, &Str)> {
        let members = self.members.iter();
        members.map(|(id, it)| (id, &it.profile.client_id, &it.profile.client_host))
    }

    /// The members that do not have their target assignment yet.
    pub(in crate::group) fn unreconciled(&self) -> impl Iterator<Item = &Str> {
        let members = self.members.iter();
        let members = members.filter(|(_, it)| !it.is_reconciled_to(self.assignment_epoch));
        members.map(|(id, _)| id)
    }

    pub(in crate::group) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The name that ListGroups and the describe APIs return.
    pub(in crate::group) fn state_name(&self) -> &'static str {
        let is_reconciled = |member: &Member| member.is_reconciled_to(self.assignment_epoch);
        match self.kind {
            _ if self.is_empty() => "Empty",
            GroupType::Share => "Stable",
            GroupType::Streams if !self.streams.is_ready => "NotReady",
            _ if self.assignment_epoch < self.epoch => "Assigning",
            _ if self.members.values().all(is_reconciled) => "Stable",
            _ => "Reconciling",
        }
    }

    pub(super) fn timing(&self, options: &GroupOptions) -> Timing {
        options.timing[self.kind as usize]
    }

    pub(super) fn is_full(&self, settings: &Settings) -> bool {
        self.members.len() >= settings.max_size[self.kind as usize]
    }

    /// The member with an instance id. It usually has the id `expected`.
    pub(super) fn static_member(
        &self,
        instance_id: &Str,
        expected: &str,
    ) -> Option<(&Str, &Member)> {
        let mut candidates = self
            .members
            .get_key_value(expected)
            .into_iter()
            .chain(&self.members);
        candidates.find(|(_, member)| member.profile.instance_id.as_ref() == Some(instance_id))
    }

    /// Copies topic names, or returns a member's equal set.
    pub(super) fn intern(&self, names: &[Str]) -> Arc<BTreeSet<Str>> {
        let names: BTreeSet<&Str> = names.iter().collect();
        let mut sets = self
            .members
            .values()
            .map(|member| &member.profile.subscription.topics);
        let equal =
            sets.find(|set| set.len() == names.len() && set.iter().eq(names.iter().copied()));
        equal
            .cloned()
            .unwrap_or_else(|| Arc::new(names.into_iter().map(Str::detach).collect()))
    }

    /// The topics of a subscription, possibly with duplicates.
    pub(super) fn topics_of<'a>(
        &'a self,
        subscription: &'a Subscription,
    ) -> impl Iterator<Item = &'a Str> {
        let resolved = subscription
            .regex
            .as_ref()
            .and_then(|regex| self.regexes.get(regex));
        subscription
            .topics
            .iter()
            .chain(resolved.into_iter().flat_map(|it| &it.topics))
    }

    pub(super) fn subscribes(&self, subscription: &Subscription, topic: &str) -> bool {
        let resolved = || {
            subscription
                .regex
                .as_ref()
                .and_then(|regex| self.regexes.get(regex))
        };
        subscription.topics.contains(topic)
            || resolved().is_some_and(|it| it.topics.contains(topic))
    }

    /// The topics that the target assignment depends on.
    pub(super) fn subscribed_topics(&self) -> BTreeSet<&Str> {
        let mut seen = BTreeSet::new();
        let all = self
            .members
            .values()
            .map(|member| &member.profile.subscription);
        let distinct = all.filter(|it| seen.insert(it.identity()));
        distinct
            .flat_map(|it| self.topics_of(it))
            .chain(self.streams.topics())
            .collect()
    }

    /// The first cause of a step is the one that is reported.
    pub(super) fn bump_epoch(&mut self, cause: Cause) {
        self.rebalance.get_or_insert(cause);
        self.epoch = self.epoch.saturating_add(1);
        self.changed.insert(Part::Epoch);
    }

    /// Raises the group epoch if an input of the assignor has changed, and computes the target
    /// assignment if it is due.
    pub(super) fn refresh(&mut self, context: &Context<'_>, mut has_changed: bool) {
        let mut reason = match has_changed {
            true => Reason::SubscriptionChanged,
            false => Reason::TopicsChanged,
        };
        if has_changed || self.topics_version != Some(context.topics.version) {
            self.topics_version = Some(context.topics.version);
            let hash = context.topics.hash(self.subscribed_topics());
            has_changed |= core::mem::replace(&mut self.metadata_hash, hash) != hash;
            match self.kind {
                GroupType::Consumer => {}
                GroupType::Share => self.find_uninitialized_partitions(context.topics),
                GroupType::Streams => has_changed |= self.streams.configure(context.topics),
            }
        }
        if self.kind == GroupType::Streams {
            let replicas = context.options.standby_replicas;
            if self.streams.standby_replicas.replace(replicas) != Some(replicas) {
                (has_changed, reason) = (true, Reason::ConfigChanged);
            }
        }
        if has_changed {
            self.bump_epoch(reason.into());
        }
        if self.assignment_epoch < self.epoch && context.now.monotonic >= self.next_assignment {
            self.assign(context);
        }
    }

    fn assign(&mut self, context: &Context<'_>) {
        let targets = self.compute_targets(context);
        for ((id, member), target) in self.members.iter_mut().zip(targets) {
            if member.target != target {
                member.target = target;
                self.changed.insert(Part::Target(id.clone()));
            }
        }
        self.assignment_epoch = self.epoch;
        self.assignment_timestamp = context.now.wall;
        self.next_assignment = context
            .now
            .monotonic
            .after(self.timing(context.options).assignment_interval);
        self.streams.is_delayed = false;
        self.changed.insert(Part::AssignmentEpoch);
    }

    /// Adds a member or takes it out, and marks its records as changed.
    pub(super) fn set_member(&mut self, id: &Str, member: Option<Member>) -> Option<Member> {
        self.changed.extend(Part::of_member(&id.detach()));
        match member {
            Some(member) => self.members.insert(id.detach(), member),
            None => self.members.remove(id),
        }
    }

    /// Removes a member, which releases its tasks at once.
    pub(super) fn remove_member(&mut self, id: &Str, reason: Reason, now: Now) {
        self.set_member(id, None);
        self.drop_unused_regexes();
        self.streams.on_endpoints_changed();
        self.bump_epoch(reason.of(id));
        self.topics_version = None;
        if self.is_empty() {
            self.empty_since = Some(now.wall);
            self.next_assignment = now.monotonic;
            self.streams.shutdown_requested_by = None;
        }
    }

    pub(super) fn drop_unused_regexes(&mut self) {
        if self.regexes.is_empty() {
            return;
        }
        let used = self
            .members
            .values()
            .filter_map(|it| it.profile.subscription.regex.as_ref());
        let used: BTreeSet<&Str> = used.collect();
        let unused = self
            .regexes
            .extract_if(.., |regex, _| !used.contains(regex));
        self.changed
            .extend(unused.map(|(regex, _)| Part::Regex(regex)));
    }
}
