//! Applies records to the state, during loading and when an append becomes durable.
//!
//! Offsets take the same path in both cases, but membership does not. An active shard's membership
//! is ahead of the log, because rebalances are not written. A group record then only shows
//! that the group needs a tombstone. During loading, the record replaces the group's membership.
//!
//! A log written by Kafka may hold transactional offsets. They stay pending until the producer's
//! marker, and then apply in record order: of two commits for one key, the later record wins,
//! regardless of the order of the markers.

use alloc::vec::Vec;

use bytes::Bytes;
use ottla_wire::{Str, Uuid};

use super::{
    Output, Record,
    classic::ClassicGroup,
    records::{Parsed, StoredOffset, parse},
    shard::{Group, GroupShard},
    writes::{Change, Completion},
};
use crate::{limits::GROUP_UNKNOWN_TOPIC_AGE, time::Now};

/// An offset whose transaction is open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PendingOffset {
    pub(super) group: Str,
    pub(super) topic: Str,
    pub(super) partition: i32,
    stored: StoredOffset,
    /// The log offset of the record.
    offset: i64,
}

impl PendingOffset {
    fn is(&self, group: &str, topic: &str, partition: i32) -> bool {
        self.partition == partition && self.group == *group && self.topic == *topic
    }
}

impl GroupShard {
    pub(super) fn replay(
        &mut self,
        now: Now,
        record: &Record,
        offset: i64,
        producer_id: Option<i64>,
    ) {
        match (parse(record), producer_id) {
            // Another broker may need the record, and the cleaner keeps it.
            (Parsed::Unknown, _) => {}
            (
                Parsed::Offset {
                    group,
                    topic,
                    partition,
                    stored: Some(stored),
                },
                Some(producer),
            ) => {
                self.groups
                    .entry(group.clone())
                    .or_insert_with(|| Group::new(now.wall));
                let pending = PendingOffset {
                    group,
                    topic,
                    partition,
                    stored,
                    offset,
                };
                self.open_transactions
                    .entry(producer)
                    .or_default()
                    .push(pending);
            }
            (
                Parsed::Offset {
                    group,
                    topic,
                    partition,
                    stored,
                },
                _,
            ) => {
                self.apply(
                    now,
                    Change::Offset {
                        group,
                        topic,
                        partition,
                        stored,
                    },
                );
            }
            (Parsed::Group { group, restored }, _) => {
                let value = record.value.as_ref().map(|v| Bytes::copy_from_slice(v));
                self.apply(
                    now,
                    Change::Group {
                        group: group.clone(),
                        value,
                    },
                );
                if let Some(entry) = self.groups.get_mut(&group) {
                    entry.classic = restored.unwrap_or_else(|| ClassicGroup::new(now.wall));
                }
            }
        }
    }

    /// Like [`Self::end_transaction`], for an active shard. Also removes groups that held only
    /// aborted offsets.
    pub(super) fn transaction_ended(&mut self, now: Now, producer_id: i64, committed: bool) {
        let open = self.open_transactions.get(&producer_id);
        let groups = open.into_iter().flatten().map(|it| it.group.clone());
        let groups: Vec<Str> = groups.collect();
        self.end_transaction(now, producer_id, committed);
        for group in &groups {
            self.remove_if_unused_outside_transactions(group);
        }
    }

    /// Applies or discards the offsets of a producer's open transaction.
    pub(super) fn end_transaction(&mut self, now: Now, producer_id: i64, committed: bool) {
        let Some(offsets) = self.open_transactions.remove(&producer_id) else {
            return;
        };
        if !committed {
            return;
        }
        for it in offsets {
            let later = |other: &PendingOffset| {
                other.is(&it.group, &it.topic, it.partition) && other.offset > it.offset
            };
            // A later transactional commit for the key stays pending. If it aborts, this one
            // remains.
            let still_open: Vec<(i64, PendingOffset)> = self
                .open_transactions
                .iter()
                .flat_map(|(producer, all)| all.iter().map(move |p| (*producer, p)))
                .filter(|(_, p)| later(p))
                .map(|(producer, p)| (producer, p.clone()))
                .collect();
            let (group, topic, partition) = (it.group, it.topic, it.partition);
            self.apply(
                now,
                Change::Offset {
                    group,
                    topic,
                    partition,
                    stored: Some(it.stored),
                },
            );
            for (producer, pending) in still_open {
                self.open_transactions
                    .entry(producer)
                    .or_default()
                    .push(pending);
            }
        }
    }

    /// Makes a durable change visible.
    pub(super) fn apply(&mut self, now: Now, change: Change) {
        match change {
            Change::Offset {
                group,
                topic,
                partition,
                stored,
            } => {
                // Pending transactional offsets for this key are earlier in the log, so they are
                // superseded.
                self.open_transactions.retain(|_, all| {
                    all.retain(|pending| !pending.is(&group, &topic, partition));
                    !all.is_empty()
                });
                match stored {
                    Some(stored) => self.put_offset(now, &group, topic, partition, stored),
                    None => self.remove_offset(&group, &topic, partition),
                }
            }
            Change::Group { group, value } => {
                if value.is_none() && !self.groups.contains_key(&group) {
                    return;
                }
                let entry = self
                    .groups
                    .entry(group)
                    .or_insert_with(|| Group::new(now.wall));
                entry.record = value;
            }
        }
    }

    fn put_offset(
        &mut self,
        now: Now,
        group: &Str,
        topic: Str,
        partition: i32,
        stored: StoredOffset,
    ) {
        let entry = self
            .groups
            .entry(group.clone())
            .or_insert_with(|| Group::new(now.wall));
        entry
            .offsets
            .entry(topic)
            .or_default()
            .insert(partition, stored);
    }

    fn remove_offset(&mut self, group: &Str, topic: &Str, partition: i32) {
        let Some(entry) = self.groups.get_mut(group) else {
            return;
        };
        // A newer commit may be in flight after the tombstone.
        if entry.pending_writes == 0 {
            entry.last_commits.forget(topic, partition);
        }
        let Some(partitions) = entry.offsets.get_mut(topic) else {
            return;
        };
        partitions.remove(&partition);
        if partitions.is_empty() {
            entry.offsets.remove(topic);
        }
    }

    pub(super) fn has_open_transaction(&self, group: &str, topic: &str, partition: i32) -> bool {
        self.open_transactions
            .values()
            .flatten()
            .any(|p| p.is(group, topic, partition))
    }

    /// Finishes loading, and starts a full session timeout for every member.
    pub(super) fn on_load_done(&mut self, now: Now, out: &mut Vec<Output>) {
        let ids: Vec<Str> = self.groups.keys().cloned().collect();
        for id in ids {
            self.remove_if_unused_outside_transactions(&id);
            let Some(group) = self.groups.get_mut(&id) else {
                continue;
            };
            group
                .last_commits
                .on_loaded(group.classic.generation, now.monotonic);
            let group = &group.classic;
            let members = group.member_ids();
            let too_many = group.member_count() > self.config.max_size;
            for member in &members {
                self.renew_session(now, &id, member);
            }
            if too_many {
                // Excess members are rejected when they rejoin, after a chance to commit.
                self.prepare_rebalance(now, &id, out);
            }
        }
        self.delete_offsets_of_unknown_topics(now, out);
        self.schedule_offset_expiry(now);
    }

    /// Deletes the offsets of topics that were deleted while these groups had no coordinator. Topic
    /// ids are never reused. An offset without an id is kept, because it may belong to the current
    /// topic of that name. A recent offset is kept too, because the previous coordinator may have
    /// had newer metadata.
    fn delete_offsets_of_unknown_topics(&mut self, now: Now, out: &mut Vec<Output>) {
        let Some((as_of, known)) = self.known_topics.take() else {
            return;
        };
        let oldest = as_of.0 - GROUP_UNKNOWN_TOPIC_AGE.as_millis() as i64;
        let mut changes = Vec::new();
        for (id, group) in &self.groups {
            for (topic, partitions) in &group.offsets {
                for (partition, stored) in partitions {
                    if stored.topic_id != Uuid::ZERO
                        && !known.contains(&stored.topic_id)
                        && stored.committed.0 < oldest
                    {
                        changes.push(Change::Offset {
                            group: id.clone(),
                            topic: topic.clone(),
                            partition: *partition,
                            stored: None,
                        });
                    }
                }
            }
        }
        if !changes.is_empty() {
            self.append_in_parts(now, changes, Completion::Nothing, out);
        }
    }

    fn remove_if_unused_outside_transactions(&mut self, id: &Str) {
        if !self
            .open_transactions
            .values()
            .flatten()
            .any(|p| p.group == *id)
        {
            self.remove_if_unused(id);
        }
    }
}
