//! OffsetCommit, OffsetFetch, OffsetDelete and offset expiry.
//!
//! An offset becomes visible only when its record is durable, so a consumer never resumes from an
//! offset that a crash can roll back. An OffsetFetch waits for earlier commits.
//!
//! Expiry follows KIP-211. An offset is retained while the group has members and subscribes to the
//! topic. Otherwise it expires `offsets.retention.minutes` after the group became empty. If that
//! time is unknown or the group has no membership, the commit time is used.

use alloc::vec::Vec;

use ottla_wire::{Str, Uuid};

use super::{
    Client, Output, Ticket,
    classic::GroupState,
    modern::GroupType,
    offset_store::GroupOffsets,
    records::StoredOffset,
    request::{
        CommitTopic, FetchedOffset, FetchedTopic, GroupError, OffsetCommit, OffsetDelete,
        OffsetFetch, Response, TopicName, TopicResults,
    },
    shard::{Group, GroupShard, Membership},
    stale_commits::LastCommit,
    timer::{TimerKey, TimerReason},
    writes::{Change, Completion},
};
use crate::{
    limits::GROUP_STRING_BYTES_MAX,
    time::{Duration, Instant, Now, Timestamp},
};

impl Group {
    /// Tells whether the group subscribes to a topic. The members are read only once.
    fn subscription(&self) -> impl Fn(&Str) -> bool {
        let in_use = self.modern().and_then(|it| it.topics_in_use());
        move |topic| match &self.membership {
            Membership::Classic(group) => group.is_subscribed(topic),
            Membership::Modern(_) => in_use.as_ref().is_none_or(|it| it.contains(topic)),
        }
    }
}

impl GroupShard {
    pub(super) fn offset_commit(
        &mut self,
        now: Now,
        ticket: Ticket,
        client: &Client,
        request: &OffsetCommit,
        out: &mut Vec<Output>,
    ) {
        let id = request.group_id.detach();
        let valid = self.validate_commit(now, &id, request);
        if let Err(error) = valid.and_then(|()| self.check_not_stale(&id, client, request)) {
            self.remove_if_unused(&id);
            let response = Response::OffsetCommit(Err(error));
            return out.push(Output::Reply { ticket, response });
        }
        let mut changes = Vec::new();
        let results = request
            .topics
            .iter()
            .map(|topic| {
                self.commit_topic(now, &id, topic, request.retention_time_ms, &mut changes)
            })
            .collect();
        let response = Response::OffsetCommit(Ok(results));
        if changes.is_empty() {
            self.remove_if_unused(&id);
            return out.push(Output::Reply { ticket, response });
        }
        self.record_last_commits(now, client.connected, request.generation_id, &changes);
        // A single batch makes the commit atomic.
        self.count_writes(&changes, 1);
        self.append(now, changes, Completion::Reply(ticket, response), out);
    }

    fn validate_commit(
        &mut self,
        now: Now,
        id: &Str,
        request: &OffsetCommit,
    ) -> Result<(), GroupError> {
        if !self.groups.contains_key(id) {
            if request.generation_id >= 0 {
                return Err(if request.knows_group_id_not_found {
                    GroupError::GroupIdNotFound
                } else {
                    GroupError::IllegalGeneration
                });
            }
            // The first commit creates a group without members.
            self.groups.insert(id.clone(), Group::new(now.wall));
        }
        let group = match &self
            .groups
            .get(id)
            .ok_or(GroupError::GroupIdNotFound)?
            .membership
        {
            Membership::Classic(group) => group,
            Membership::Modern(group) => return group.validate_commit(request, false),
        };
        group.validate_offset_commit(
            &request.member_id,
            request.group_instance_id.as_ref(),
            request.generation_id,
        )?;
        // A commit counts as a heartbeat.
        if matches!(
            group.state(),
            GroupState::Stable | GroupState::PreparingRebalance
        ) && let Some(member) = group.member(&request.member_id).map(|m| m.id.clone())
        {
            self.renew_session(now, id, &member);
        }
        Ok(())
    }

    /// Rejects a commit that was delayed in the network (see `stale_commits`).
    fn check_not_stale(
        &self,
        id: &Str,
        client: &Client,
        request: &OffsetCommit,
    ) -> Result<(), GroupError> {
        let is_stale = |group: &Group| {
            group
                .last_commits
                .is_stale(request, client.connected, self.offsets.of(id))
        };
        match self.groups.get(id).is_some_and(is_stale) {
            true => Err(GroupError::NetworkException),
            false => Ok(()),
        }
    }

    fn record_last_commits(
        &mut self,
        now: Now,
        connection: Instant,
        generation: i32,
        changes: &[Change],
    ) {
        for change in changes {
            if let Change::Offset {
                group,
                topic,
                partition,
                stored: Some(stored),
            } = change
                && let Some(group) = self.groups.get_mut(group)
            {
                let last = LastCommit {
                    offset: stored.offset,
                    generation,
                    at: now.monotonic,
                    connection,
                };
                group.last_commits.record(topic, *partition, last);
            }
        }
    }

    pub(super) fn commit_topic(
        &self,
        now: Now,
        id: &Str,
        topic: &CommitTopic,
        retention_time_ms: i64,
        changes: &mut Vec<Change>,
    ) -> TopicResults {
        let name = topic.topic.name.detach();
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for commit in &topic.partitions {
            if self.is_too_long(commit.metadata.as_ref()) {
                partitions.push((commit.partition, Some(GroupError::OffsetMetadataTooLarge)));
                continue;
            }
            partitions.push((commit.partition, None));
            changes.push(Change::Offset {
                group: id.clone(),
                topic: name.clone(),
                partition: commit.partition,
                stored: Some(StoredOffset::new(
                    commit,
                    topic.topic.id,
                    now.wall,
                    retention_time_ms,
                )),
            });
        }
        TopicResults {
            topic: topic.topic.clone(),
            partitions,
        }
    }

    /// Kafka counts UTF-16 code units here, despite the setting's name. Metadata that does not fit
    /// a record is rejected regardless of the setting.
    fn is_too_long(&self, metadata: Option<&Str>) -> bool {
        let max = self.config.offset_metadata_max_bytes;
        metadata.is_some_and(|m| {
            m.len() > GROUP_STRING_BYTES_MAX || (m.len() > max && m.encode_utf16().count() > max)
        })
    }

    /// Parks an OffsetFetch on the last pending write to the group's offsets. Returns the request
    /// if there is no such write.
    pub(super) fn await_writes(
        &mut self,
        ticket: Ticket,
        request: OffsetFetch,
    ) -> Option<OffsetFetch> {
        let group = &request.group_id;
        if self.groups.get(group).is_none_or(|g| g.pending_writes == 0) {
            return Some(request);
        }
        let last = self.newest_writes().find(|write| {
            let mut changes = write.changes.iter();
            changes.any(|c| matches!(c, Change::Offset { .. }) && c.group() == group)
        });
        match last {
            Some(write) => {
                write.waiting_fetches.push((ticket, request));
                None
            }
            None => Some(request),
        }
    }

    pub(super) fn complete_fetches(
        &self,
        waiting_fetches: Vec<(Ticket, OffsetFetch)>,
        out: &mut Vec<Output>,
    ) {
        for (ticket, request) in waiting_fetches {
            let response = Response::OffsetFetch(self.offset_fetch(&request));
            out.push(Output::Reply { ticket, response });
        }
    }

    pub(super) fn offset_fetch(
        &self,
        request: &OffsetFetch,
    ) -> Result<Vec<FetchedTopic>, GroupError> {
        match self.groups.get(&request.group_id).and_then(Group::modern) {
            // As in Kafka, a share group looks like a group without offsets.
            Some(group) if group.kind != GroupType::Share => {
                group.validate_fetch(request.member.as_ref())?
            }
            _ => {}
        }
        Ok(self.fetch_offsets(request))
    }

    fn fetch_offsets(&self, request: &OffsetFetch) -> Vec<FetchedTopic> {
        // A group that is being deleted keeps its offsets until their tombstones are durable.
        let group = self.offsets.of(&request.group_id);
        let Some(topics) = &request.topics else {
            return self.fetch_all(group, request);
        };
        topics
            .iter()
            .map(|(topic, partitions)| {
                let offsets = group.get(&topic.name);
                let fetched = partitions.iter().map(|partition| {
                    let stored = offsets
                        .and_then(|o| o.get(partition))
                        .filter(|stored| stored.fits(topic.id));
                    self.fetched(request, &topic.name, *partition, stored)
                });
                FetchedTopic {
                    topic: topic.clone(),
                    partitions: fetched.collect(),
                }
            })
            .collect()
    }

    fn fetch_all(&self, group: &GroupOffsets, request: &OffsetFetch) -> Vec<FetchedTopic> {
        group
            .iter()
            .map(|(topic, partitions)| FetchedTopic {
                topic: TopicName {
                    name: topic.clone(),
                    id: Uuid::ZERO,
                },
                partitions: partitions
                    .iter()
                    .map(|(partition, stored)| {
                        self.fetched(request, topic, *partition, Some(stored))
                    })
                    .collect(),
            })
            .collect()
    }

    fn fetched(
        &self,
        request: &OffsetFetch,
        topic: &Str,
        partition: i32,
        stored: Option<&StoredOffset>,
    ) -> FetchedOffset {
        let unstable =
            request.require_stable && self.offsets.is_pending(&request.group_id, topic, partition);
        match stored.filter(|_| !unstable) {
            Some(stored) => FetchedOffset {
                partition,
                offset: stored.offset,
                leader_epoch: stored.leader_epoch,
                metadata: stored.metadata.clone(),
                topic_id: stored.topic_id,
                error: None,
            },
            None => FetchedOffset {
                partition,
                offset: -1,
                leader_epoch: -1,
                metadata: Str::new(),
                topic_id: Uuid::ZERO,
                error: unstable.then_some(GroupError::UnstableOffsetCommit),
            },
        }
    }

    pub(super) fn offset_delete(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: &OffsetDelete,
        out: &mut Vec<Output>,
    ) {
        let mut changes = Vec::new();
        let result = self.delete_offsets(request, &mut changes);
        let response = Response::OffsetDelete(result);
        if changes.is_empty() {
            return out.push(Output::Reply { ticket, response });
        }
        self.append_in_parts(now, changes, Completion::Reply(ticket, response), out);
    }

    fn delete_offsets(
        &self,
        request: &OffsetDelete,
        changes: &mut Vec<Change>,
    ) -> Result<Vec<TopicResults>, GroupError> {
        if request.group_id.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }
        let (id, group) = self
            .groups
            .get_key_value(&request.group_id)
            .ok_or(GroupError::GroupIdNotFound)?;
        match &group.membership {
            Membership::Modern(it) if it.kind == GroupType::Share => {
                return Err(GroupError::GroupIdNotFound);
            }
            Membership::Classic(it) if it.is(GroupState::Dead) => {
                return Err(GroupError::GroupIdNotFound);
            }
            // The subscriptions of other protocol types are unknown.
            Membership::Classic(it)
                if !it.is(GroupState::Empty) && !it.uses_consumer_protocol() =>
            {
                return Err(GroupError::NonEmptyGroup);
            }
            _ => {}
        }
        let mut results = Vec::with_capacity(request.topics.len());
        let is_subscribed = group.subscription();
        for (topic, partitions) in &request.topics {
            let subscribed = is_subscribed(topic);
            let error = subscribed.then_some(GroupError::GroupSubscribedToTopic);
            results.push(TopicResults {
                topic: TopicName {
                    name: topic.clone(),
                    id: Uuid::ZERO,
                },
                partitions: partitions
                    .iter()
                    .map(|partition| (*partition, error))
                    .collect(),
            });
            if subscribed {
                continue;
            }
            let name = topic.detach();
            for partition in partitions {
                let stored = self
                    .offsets
                    .of(id)
                    .get(topic)
                    .is_some_and(|o| o.contains_key(partition));
                // An offset that is still in flight is deleted too.
                if stored
                    || group.pending_writes > 0
                    || self.offsets.is_pending(id, topic, *partition)
                {
                    changes.push(Change::Offset {
                        group: id.clone(),
                        topic: name.clone(),
                        partition: *partition,
                        stored: None,
                    });
                }
            }
        }
        Ok(results)
    }

    pub(super) fn schedule_offset_expiry(&mut self, now: Now) {
        let after = self
            .config
            .offsets_retention_check_interval
            .max(Duration::from_millis(1));
        self.set_timer(
            now,
            TimerKey::OffsetExpiry,
            TimerReason::OffsetExpiry,
            after,
        );
    }

    /// Writes tombstones for expired offsets, and for empty groups without remaining offsets.
    pub(super) fn expire_offsets(&mut self, now: Now, out: &mut Vec<Output>) {
        self.schedule_offset_expiry(now);
        let (mut changes, mut unused) = (Vec::new(), Vec::new());
        for (id, group) in &self.groups {
            // A commit in flight may supersede the durable offset, so wait for the next check.
            if group.pending_writes > 0 {
                continue;
            }
            let all = self.collect_expired(now.wall, id, group, &mut changes);
            if all
                && group
                    .modern()
                    .is_some_and(|it| it.is_empty() && it.kind != GroupType::Share)
            {
                unused.push(id.clone());
            }
            if all && group.is_empty_classic() && group.record.is_some() {
                changes.push(Change::Group {
                    group: id.clone(),
                    value: None,
                });
            }
        }
        if !changes.is_empty() {
            self.append_in_parts(now, changes, Completion::Nothing, out);
        }
        unused.iter().for_each(|id| self.retire(now, id, out));
    }

    /// Collects tombstones for a group's expired offsets. Returns true if no offset remains.
    fn collect_expired(
        &self,
        now: Timestamp,
        id: &Str,
        group: &Group,
        changes: &mut Vec<Change>,
    ) -> bool {
        let since_empty = match &group.membership {
            Membership::Modern(modern) => modern.empty_since.filter(|_| modern.is_empty()),
            Membership::Classic(classic) => match (&classic.protocol_type, classic.state()) {
                (None, GroupState::Empty | GroupState::Dead) => None,
                (Some(_), GroupState::Empty) => classic.state_since,
                (Some(_), GroupState::Stable)
                    if classic.uses_consumer_protocol() && classic.subscribed.is_some() =>
                {
                    None
                }
                _ => return !self.offsets.has_any(id),
            },
        };
        let retention =
            i64::try_from(self.config.offsets_retention.as_millis()).unwrap_or(i64::MAX);
        let mut all = self.offsets.pending_of(id).next().is_none();
        let is_subscribed = group.subscription();
        for (topic, partitions) in self.offsets.of(id) {
            let subscribed = is_subscribed(topic);
            for (partition, stored) in partitions {
                // A commit to an empty group restarts that offset's retention.
                let since =
                    since_empty.map_or(stored.committed, |empty| empty.max(stored.committed));
                let is_expired = match stored.expires {
                    Some(expires) => now >= expires,
                    None => now.0.saturating_sub(since.0) >= retention,
                };
                if is_expired && !subscribed && !self.offsets.is_pending(id, topic, *partition) {
                    changes.push(Change::Offset {
                        group: id.clone(),
                        topic: topic.clone(),
                        partition: *partition,
                        stored: None,
                    });
                } else {
                    all = false;
                }
            }
        }
        all
    }
}
