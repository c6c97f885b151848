//! OffsetCommit, OffsetFetch, OffsetDelete, DeleteGroups and offset expiry.
//!
//! An offset becomes visible only when its record is durable, so a consumer never resumes from an
//! offset that a crash can roll back. An OffsetFetch waits for earlier commits.

use alloc::vec::Vec;

use ottla_wire::{Str, Uuid};

use crate::{
    group::{
        Client, GroupConfig, Output, Ticket,
        appends::{Change, Completion},
        classic::GroupState,
        groups::{Group, Membership},
        records::StoredOffset,
        request::{
            CommitTopic, FetchedTopic, GroupError, OffsetCommit, OffsetDelete, OffsetFetch,
            Response, TopicResults,
        },
        server_assigned::GroupType,
        shard::GroupShard,
        stale_commits::LastCommit,
        timer::{TimerKey, TimerReason},
        tombstones,
    },
    limits::GROUP_STRING_BYTES_MAX,
    time::{Duration, Instant, Now},
};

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
        let retention = request.retention_time_ms;
        let results = request
            .topics
            .iter()
            .map(|topic| commit_topic(&self.config, now, &id, topic, retention, &mut changes))
            .collect();
        let response = Response::OffsetCommit(Ok(results));
        if changes.is_empty() {
            self.remove_if_unused(&id);
            return out.push(Output::Reply { ticket, response });
        }
        self.record_last_commits(now, client.connected, request.generation_id, &changes);
        // A single batch makes the commit atomic.
        self.groups.count_writes(&changes, 1);
        self.append(now, changes, Completion::Reply(ticket, response), out);
    }

    fn validate_commit(
        &mut self,
        now: Now,
        id: &Str,
        request: &OffsetCommit,
    ) -> Result<(), GroupError> {
        if request.generation_id >= 0 && !self.groups.contains_key(id) {
            return Err(if request.knows_group_id_not_found {
                GroupError::GroupIdNotFound
            } else {
                GroupError::IllegalGeneration
            });
        }
        // The first commit creates a group without members.
        let group = match &self.groups.get_or_create(id.clone(), now).membership {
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
        ) && let Some(member) = group.member(&request.member_id)
        {
            member.renew_session(now, id, &mut self.timers);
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

    /// Parks an OffsetFetch on the last pending write to the group's offsets. Returns the request
    /// if there is no such write.
    pub(super) fn await_writes(
        &mut self,
        ticket: Ticket,
        request: OffsetFetch,
    ) -> Option<OffsetFetch> {
        let group = self.groups.get(&request.group_id);
        if !group.is_some_and(Group::has_offsets_in_flight) {
            return Some(request);
        }
        self.appends.park(ticket, request)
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
        Ok(self.offsets.fetch(request))
    }

    pub(super) fn offset_delete(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: &OffsetDelete,
        out: &mut Vec<Output>,
    ) {
        let mut changes = Vec::new();
        let result = match self.groups.get_key_value(&request.group_id) {
            _ if request.group_id.is_empty() => Err(GroupError::InvalidGroupId),
            Some(group) => tombstones::requested(&self.offsets, group, request, &mut changes),
            None => Err(GroupError::GroupIdNotFound),
        };
        let response = Response::OffsetDelete(result);
        if changes.is_empty() {
            return out.push(Output::Reply { ticket, response });
        }
        self.append_in_parts(now, changes, Completion::Reply(ticket, response), out);
    }

    pub(super) fn delete(&mut self, now: Now, ticket: Ticket, id: &Str, out: &mut Vec<Output>) {
        let reject = |error| Output::Reply {
            ticket,
            response: Response::Delete(Err(error)),
        };
        match self.groups.get(id).and_then(Group::modern) {
            Some(group) if !group.is_empty() || group.has_share_state() => {
                return out.push(reject(GroupError::NonEmptyGroup));
            }
            Some(_) => self.reconciler(now, out).retire(id),
            None => {}
        }
        let group = self.groups.get_mut(id).and_then(Group::classic_mut);
        let Some(group) = group.filter(|it| !it.is(GroupState::Dead)) else {
            return out.push(reject(GroupError::GroupIdNotFound));
        };
        if !group.is(GroupState::Empty) {
            return out.push(reject(GroupError::NonEmptyGroup));
        }
        let (id, since) = (id.detach(), group.state_since);
        let mut changes = tombstones::of_group(&self.offsets, &self.appends, &id);
        changes.push(Change::Group {
            group: id.clone(),
            value: None,
        });
        group.start_deletion(now.wall);
        let completion = Completion::Deleted {
            ticket: Some(ticket),
            group: id,
            since,
        };
        self.append_in_parts(now, changes, completion, out);
    }

    pub(super) fn topics_deleted(
        &mut self,
        now: Now,
        topics: &[(Str, Uuid)],
        out: &mut Vec<Output>,
    ) {
        self.reconciler(now, out).forget_share_topics(topics);
        let changes = tombstones::of_topics(&self.offsets, &self.appends, topics);
        self.append_tombstones(now, changes, out);
    }

    pub(super) fn append_tombstones(
        &mut self,
        now: Now,
        changes: Vec<Change>,
        out: &mut Vec<Output>,
    ) {
        if !changes.is_empty() {
            self.append_in_parts(now, changes, Completion::Nothing, out);
        }
    }

    pub(super) fn schedule_offset_expiry(&mut self, now: Now) {
        let after = self
            .config
            .offsets_retention_check_interval
            .max(Duration::from_millis(1));
        let at = now.monotonic.after(after);
        self.timers
            .set(TimerKey::OffsetExpiry, TimerReason::OffsetExpiry, at);
    }

    /// Writes tombstones for expired offsets, and for empty groups without remaining offsets.
    pub(in crate::group) fn expire_offsets(&mut self, now: Now, out: &mut Vec<Output>) {
        self.schedule_offset_expiry(now);
        let (mut changes, mut unused) = (Vec::new(), Vec::new());
        for (id, group) in self.groups.iter() {
            // A commit in flight may supersede the durable offset, so wait for the next check.
            if group.has_offsets_in_flight() {
                continue;
            }
            let limit = (now.wall, self.config.offsets_retention);
            let all = tombstones::expired(&self.offsets, (id, group), limit, &mut changes);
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
        self.append_tombstones(now, changes, out);
        unused
            .iter()
            .for_each(|id| self.reconciler(now, out).retire(id));
    }
}

pub(super) fn commit_topic(
    config: &GroupConfig,
    now: Now,
    id: &Str,
    topic: &CommitTopic,
    retention_time_ms: i64,
    changes: &mut Vec<Change>,
) -> TopicResults {
    let name = topic.topic.name.detach();
    let mut partitions = Vec::with_capacity(topic.partitions.len());
    for commit in &topic.partitions {
        if is_too_long(config, commit.metadata.as_ref()) {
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
fn is_too_long(config: &GroupConfig, metadata: Option<&Str>) -> bool {
    let max = config.offset_metadata_max_bytes;
    metadata.is_some_and(|m| {
        m.len() > GROUP_STRING_BYTES_MAX || (m.len() > max && m.encode_utf16().count() > max)
    })
}
