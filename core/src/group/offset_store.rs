//! The committed offsets of a shard's groups, whatever their protocol. It is a fold over the log.
//!
//! A transactional offset is pending until its producer's marker. Of two offsets for one partition
//! the later record wins, regardless of the order of the markers, as it does after compaction.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use ottla_wire::{Str, Uuid};
use serde::{Deserialize, Serialize};

use super::{
    records::StoredOffset,
    request::{FetchedOffset, FetchedTopic, GroupError, OffsetFetch, TopicName},
};

/// One group's offsets, by topic and partition.
pub(super) type GroupOffsets = BTreeMap<Str, BTreeMap<i32, StoredOffset>>;

/// A group, topic and partition.
pub(super) type OffsetKey = (Str, Str, i32);

static NO_OFFSETS: GroupOffsets = BTreeMap::new();

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct OffsetStore {
    committed: BTreeMap<Str, GroupOffsets>,
    /// The offsets of open transactions that follow the committed one in the log, in that order,
    /// each with its producer id.
    pending: BTreeMap<OffsetKey, Vec<(i64, StoredOffset)>>,
    /// The keys that each open transaction has written.
    transactions: BTreeMap<i64, BTreeSet<OffsetKey>>,
}

impl OffsetStore {
    pub(super) fn of(&self, group: &str) -> &GroupOffsets {
        self.committed.get(group).unwrap_or(&NO_OFFSETS)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Str, &GroupOffsets)> {
        self.committed.iter()
    }

    /// The topics and partitions that open transactions may change for a group.
    pub(super) fn pending_of<'a>(&'a self, group: &'a Str) -> impl Iterator<Item = (&'a Str, i32)> {
        let keys = self
            .pending
            .range((group.clone(), Str::new(), i32::MIN)..)
            .map(|(key, _)| key);
        keys.take_while(move |(id, ..)| id == group)
            .map(|(_, topic, partition)| (topic, *partition))
    }

    pub(super) fn all_pending(&self) -> impl Iterator<Item = (&OffsetKey, &StoredOffset)> {
        self.pending
            .iter()
            .flat_map(|(key, all)| all.iter().map(move |(_, stored)| (key, stored)))
    }

    pub(super) fn is_pending(&self, group: &Str, topic: &Str, partition: i32) -> bool {
        !self.pending.is_empty()
            && self
                .pending
                .contains_key(&(group.clone(), topic.clone(), partition))
    }

    /// Whether the group has an offset, committed or pending.
    pub(super) fn has_any(&self, group: &Str) -> bool {
        self.committed.contains_key(group) || self.pending_of(group).next().is_some()
    }

    pub(super) fn fetch(&self, request: &OffsetFetch) -> Vec<FetchedTopic> {
        // A group that is being deleted keeps its offsets until their tombstones are durable.
        let group = self.of(&request.group_id);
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
            request.require_stable && self.is_pending(&request.group_id, topic, partition);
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

    /// Applies a record outside a transaction. `None` is a tombstone.
    pub(super) fn apply(&mut self, key: OffsetKey, stored: Option<StoredOffset>) {
        self.pending.remove(&key);
        match stored {
            Some(stored) => self.put(key, stored),
            None => self.remove(&key),
        }
    }

    /// Applies a record of this producer's transaction.
    pub(super) fn apply_pending(&mut self, producer_id: i64, key: OffsetKey, stored: StoredOffset) {
        let pending = self.pending.entry(key.clone()).or_default();
        pending.retain(|(id, _)| *id != producer_id);
        pending.push((producer_id, stored));
        self.transactions
            .entry(producer_id)
            .or_default()
            .insert(key);
    }

    /// Applies a marker. Returns the groups that the transaction has written to.
    pub(super) fn end_transaction(&mut self, producer_id: i64, committed: bool) -> BTreeSet<Str> {
        let keys = self.transactions.remove(&producer_id).unwrap_or_default();
        let groups = keys.iter().map(|(group, ..)| group.clone()).collect();
        for key in keys {
            let mut pending = self.pending.remove(&key).unwrap_or_default();
            if let Some(at) = pending.iter().position(|(id, _)| *id == producer_id) {
                let (_, stored) = pending.remove(at);
                if committed {
                    pending.drain(..at);
                    self.put(key.clone(), stored);
                }
            }
            if !pending.is_empty() {
                self.pending.insert(key, pending);
            }
        }
        groups
    }

    fn put(&mut self, (group, topic, partition): OffsetKey, stored: StoredOffset) {
        let topics = self.committed.entry(group).or_default();
        topics.entry(topic).or_default().insert(partition, stored);
    }

    fn remove(&mut self, (group, topic, partition): &OffsetKey) {
        let Some(topics) = self.committed.get_mut(group) else {
            return;
        };
        if topics
            .get_mut(topic)
            .is_some_and(|it| it.remove(partition).is_some() && it.is_empty())
        {
            topics.remove(topic);
        }
        if topics.is_empty() {
            self.committed.remove(group);
        }
    }
}
