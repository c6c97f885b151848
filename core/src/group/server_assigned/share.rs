//! ShareGroupHeartbeat, and the partitions for which a share group has state (KIP-932).
//!
//! A partition is initializing from before its share coordinator is contacted, and is assigned only
//! once it is initialized. A topic is deleting until the state of all its partitions is gone.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use ottla_wire::{
    Str, Uuid,
    messages::{
        ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
        share_group_heartbeat_response::{Assignment, TopicPartitions},
    },
};
use serde::{Deserialize, Serialize};

use super::{
    GroupType, ModernGroup, PartitionSets, Rejection, Reply, ShareAdmin, SharePartitions, Topics,
    consumer::check_topic_count,
    heartbeat::Heartbeat,
    member::JOIN_EPOCH,
    records::Part,
    request::reject,
    state::Context,
    tasks::{Listed, topic_list},
};
use crate::{
    group::{GroupError, monitoring::Reason},
    time::Instant,
};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ShareState {
    pub(super) initializing: PartitionSets,
    pub(super) initialized: PartitionSets,
    pub(super) deleting: BTreeMap<Uuid, Str>,
    /// No initialization starts before this time, because another operation may be in flight.
    busy_until: Instant,
}

impl ShareState {
    pub(super) fn is_empty(&self) -> bool {
        self.initializing.is_empty() && self.initialized.is_empty() && self.deleting.is_empty()
    }

    /// Marks the partitions that have no state as initializing. Returns whether there was one.
    fn begin(
        &mut self,
        (id, name): (Uuid, &Str),
        partitions: impl IntoIterator<Item = i32>,
    ) -> bool {
        let mut is_new = false;
        for partition in partitions {
            if !self
                .initialized
                .get(&id)
                .is_some_and(|(_, done)| done.contains(&partition))
            {
                let (_, pending) = self
                    .initializing
                    .entry(id)
                    .or_insert_with(|| (name.detach(), BTreeSet::new()));
                is_new |= pending.insert(partition);
                self.deleting.remove(&id);
            }
        }
        is_new
    }

    /// Returns whether a partition has become assignable.
    fn complete(&mut self, done: &PartitionSets) -> bool {
        let mut is_new = false;
        for (id, (_, partitions)) in done {
            let Some((name, pending)) = self.initializing.get_mut(id) else {
                continue;
            };
            for partition in partitions.iter().filter(|it| pending.remove(it)) {
                let (_, all) = self
                    .initialized
                    .entry(*id)
                    .or_insert_with(|| (name.clone(), BTreeSet::new()));
                is_new |= all.insert(*partition);
            }
        }
        self.initializing
            .retain(|_, (_, pending)| !pending.is_empty());
        is_new
    }

    /// Marks topics as deleting, and returns their partitions.
    fn begin_deletion(&mut self, ids: Option<&BTreeSet<Uuid>>, topics: &Topics) -> PartitionSets {
        let is_selected = |id: &Uuid| ids.is_none_or(|ids| ids.contains(id));
        for known in [&mut self.initializing, &mut self.initialized] {
            let selected = known.extract_if(.., |id, _| is_selected(id));
            self.deleting
                .extend(selected.map(|(id, (name, _))| (id, name)));
        }
        let selected = self.deleting.iter().filter(|(id, _)| is_selected(id));
        let with_partitions = selected.map(|(id, name)| {
            let topic = topics.get(name).filter(|(current, _)| current == id);
            (
                *id,
                (
                    name.clone(),
                    (0..topic.map_or(0, |(_, count)| count)).collect(),
                ),
            )
        });
        with_partitions.collect()
    }
}

/// Checks a request, and extracts its common fields.
pub(super) fn parse(request: &ShareGroupHeartbeatRequest) -> Result<Heartbeat<'_>, Rejection> {
    let heartbeat = Heartbeat {
        group_id: &request.group_id,
        member_id: &request.member_id,
        epoch: request.member_epoch,
        instance_id: None,
        rack_id: request.rack_id.as_ref(),
        rebalance_timeout_ms: -1,
        // A member has nothing to revoke.
        owned: Some(Listed::default()),
    };
    heartbeat.validate(GroupType::Share)?;
    let names = request.subscribed_topic_names.as_deref();
    if heartbeat.epoch == JOIN_EPOCH && names.is_none_or(<[Str]>::is_empty) {
        reject!(
            InvalidRequest,
            "SubscribedTopicNames must be set in first request."
        );
    }
    check_topic_count(names)?;
    Ok(heartbeat)
}

impl ModernGroup {
    pub(super) fn share_heartbeat(
        &mut self,
        request: &ShareGroupHeartbeatRequest,
        heartbeat: &Heartbeat<'_>,
        context: &Context<'_>,
    ) -> Result<Reply, Rejection> {
        let mut accepted = self.accept(heartbeat, context)?;
        if let Some(names) = &request.subscribed_topic_names {
            accepted.profile.subscription.topics = self.intern(names);
        }
        let has_assignment = self.apply(heartbeat, accepted, false, context)
            || request.subscribed_topic_names.is_some();
        let member = self
            .members
            .get(heartbeat.member_id)
            .filter(|_| has_assignment);
        let response = ShareGroupHeartbeatResponse {
            member_id: Some(heartbeat.member_id.clone()),
            member_epoch: self.epoch_of(heartbeat.member_id),
            heartbeat_interval_ms: self.heartbeat_interval_ms(heartbeat, context),
            assignment: member.map(|member| Assignment {
                topic_partitions: topic_list!(TopicPartitions, member.current.assigned.keys()),
                ..Assignment::default()
            }),
            ..ShareGroupHeartbeatResponse::default()
        };
        Ok(Reply::ShareHeartbeat(
            response,
            self.next_initialization(context),
        ))
    }

    pub(super) fn find_uninitialized_partitions(&mut self, topics: &Topics) {
        let names: Vec<Str> = self.subscribed_topics().into_iter().cloned().collect();
        for name in names {
            if let Some((id, count)) = topics.get(&name)
                && self.share.begin((id, &name), 0..count)
            {
                self.changed.insert(Part::SharePartitions);
            }
        }
    }

    fn next_initialization(&mut self, context: &Context<'_>) -> Option<SharePartitions> {
        if context.now.monotonic < self.share.busy_until || self.is_empty() {
            return None;
        }
        let mut topics = self.share.initializing.clone();
        topics.retain(|id, _| context.topics.name(*id).is_some());
        (!topics.is_empty()).then(|| {
            self.share.busy_until = context
                .now
                .monotonic
                .after(context.settings.initialize_retry_interval);
            SharePartitions {
                state_epoch: self.epoch,
                topics,
            }
        })
    }

    /// The response with an initialization may have failed, so the next heartbeat repeats it.
    pub(super) fn retry_initialization(&mut self) {
        if self.share.deleting.is_empty() {
            self.share.busy_until = Instant::default();
        }
    }

    pub(super) fn share_admin(
        &mut self,
        step: &ShareAdmin,
        context: &Context<'_>,
    ) -> Result<Reply, Rejection> {
        let (now, mut topics) = (context.now.monotonic, PartitionSets::new());
        match step {
            ShareAdmin::List => topics = self.share.initialized.clone(),
            ShareAdmin::Initialize(_) | ShareAdmin::Delete(_) if !self.is_empty() => {
                return Err(GroupError::NonEmptyGroup.into());
            }
            ShareAdmin::Initialize(requested) => {
                for (id, (name, partitions)) in requested {
                    self.share.begin((*id, name), partitions.iter().copied());
                }
                // The new state epoch fences a leader that still has the old state.
                self.bump_epoch(Reason::SharePartitionsInitialized.into());
                self.share.busy_until = now.after(context.settings.initialize_retry_interval);
            }
            ShareAdmin::Initialized(done) => {
                self.retry_initialization();
                // A pending assignment will have the new partitions.
                if self.share.complete(done) && self.assignment_epoch >= self.epoch {
                    self.bump_epoch(Reason::SharePartitionsInitialized.into());
                }
            }
            ShareAdmin::Delete(ids) => {
                topics = self.share.begin_deletion(ids.as_ref(), context.topics);
                self.share.busy_until = now.after(context.settings.initialize_retry_interval);
            }
            ShareAdmin::Deleted(ids) => {
                self.share.deleting.retain(|id, _| !ids.contains(id));
                self.share.busy_until = now;
            }
        }
        if *step != ShareAdmin::List {
            self.changed.insert(Part::SharePartitions);
        }
        Ok(Reply::Share(SharePartitions {
            state_epoch: self.epoch,
            topics,
        }))
    }

    /// Forgets deleted topics. The share coordinators delete their state themselves.
    pub(super) fn forget_topics(&mut self, deleted: &[(Str, Uuid)]) {
        for (_, id) in deleted {
            let share = &mut self.share;
            if share.initializing.remove(id).is_some()
                | share.initialized.remove(id).is_some()
                | share.deleting.remove(id).is_some()
            {
                self.changed.insert(Part::SharePartitions);
            }
        }
    }

    /// Whether deleting the group would orphan share state.
    pub(in crate::group) fn has_share_state(&self) -> bool {
        !self.share.is_empty()
    }
}
