//! Applies records to the state, during loading and when an append becomes durable.
//!
//! Offsets take the same path in both cases, but membership does not. An active shard's membership
//! is ahead of the log, because rebalances are not written. A group record then only shows
//! that the group needs a tombstone. During loading, the record replaces the group's membership.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    vec::Vec,
};

use bytes::Bytes;
use ottla_wire::{Str, Uuid};
use serde::{Deserialize, Serialize};

use crate::{
    group::{
        Input, Output, Record,
        appends::Change,
        classic::ClassicGroup,
        groups::Group,
        offset_store::OffsetKey,
        records::{Parsed, StoredOffset, parse},
        server_assigned::LoadedRecords,
        shard::{GroupShard, Phase},
        tombstones,
    },
    time::{Now, Timestamp},
};

/// What a loading shard defers until it has read its log. Empty in every other phase.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Load {
    /// The records of modern groups. The flight recorder omits the loading phase.
    #[serde(skip)]
    records: BTreeMap<Str, LoadedRecords>,
    /// The ids of all existing topics, and when they were listed.
    known_topics: Option<(Timestamp, Arc<BTreeSet<Uuid>>)>,
    deleted_topics: Vec<(Str, Uuid)>,
    /// Each producer id, and whether it committed. The marker may follow the loaded records.
    ended_transactions: Vec<(i64, bool)>,
}

impl GroupShard {
    /// Handles an input that only a loading shard accepts, or that such a shard defers.
    pub(super) fn on_load_input(&mut self, now: Now, input: Input, out: &mut Vec<Output>) {
        match input {
            _ if self.phase != Phase::Loading => {}
            Input::Loaded {
                record,
                producer_id,
                ..
            } => self.replay(now, &record, producer_id),
            Input::LoadedMarker {
                producer_id,
                committed,
            } => drop(self.offsets.end_transaction(producer_id, committed)),
            Input::TransactionEnded {
                producer_id,
                committed,
            } => self.load.ended_transactions.push((producer_id, committed)),
            Input::KnownTopics(topics) => self.load.known_topics = Some((now.wall, topics)),
            Input::TopicsDeleted(topics) => self.load.deleted_topics.extend(topics),
            Input::LoadDone => self.activate(now, out),
            _ => {}
        }
    }

    fn replay(&mut self, now: Now, record: &Record, producer_id: Option<i64>) {
        match parse(record) {
            // Another broker may need the record, and the cleaner keeps it.
            Parsed::Unknown => {}
            Parsed::Offset {
                group,
                topic,
                partition,
                stored,
            } => match (producer_id, stored) {
                (Some(producer), Some(stored)) => {
                    self.groups.get_or_create(group.clone(), now);
                    self.offsets
                        .apply_pending(producer, (group, topic, partition), stored);
                }
                (_, stored) => self.apply_offset(now, (group, topic, partition), stored),
            },
            Parsed::Modern(group, kind, part) => {
                let loaded = self.load.records.entry(group).or_default();
                loaded.insert(kind, part, record.value.as_ref());
            }
            Parsed::Group { group, restored } => {
                if let Some(loaded) = self.load.records.get_mut(&group) {
                    loaded.supersede();
                }
                let value = record.value.as_ref().map(|v| Bytes::copy_from_slice(v));
                self.apply(
                    now,
                    Change::Group {
                        group: group.clone(),
                        value,
                    },
                );
                if let Some(entry) = self.groups.get_mut(&group).and_then(Group::classic_mut) {
                    *entry = restored.unwrap_or_else(|| ClassicGroup::new(now.wall));
                }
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
            } => self.apply_offset(now, (group, topic, partition), stored),
            Change::Group { group, value } => {
                if value.is_none() && !self.groups.contains_key(&group) {
                    return;
                }
                self.groups.get_or_create(group, now).record = value;
            }
            Change::Modern { .. } => {}
        }
    }

    fn apply_offset(&mut self, now: Now, key: OffsetKey, stored: Option<StoredOffset>) {
        let (group, topic, partition) = key;
        if stored.is_some() {
            self.groups.get_or_create(group.clone(), now);
        } else if let Some(entry) = self.groups.get_mut(&group)
            && !entry.has_offsets_in_flight()
        {
            // Otherwise a newer commit may be in flight after the tombstone.
            entry.last_commits.forget(&topic, partition);
        }
        self.offsets.apply((group, topic, partition), stored);
    }

    /// Finishes loading, and applies what has happened meanwhile.
    fn activate(&mut self, now: Now, out: &mut Vec<Output>) {
        self.phase = Phase::Active;
        let load = core::mem::take(&mut self.load);
        for (producer_id, committed) in load.ended_transactions {
            self.end_transaction(producer_id, committed);
        }
        self.reconciler(now, out).install_loaded(load.records);
        let ids: Vec<Str> = self.groups.keys().cloned().collect();
        for id in ids {
            self.remove_if_unused(&id);
            if let Some(group) = self.groups.get_mut(&id) {
                let generation = group.generation();
                group.last_commits.on_loaded(generation, now.monotonic);
            }
            self.with_classic(now, &id, out, |it| it.on_loaded());
        }
        if let Some((as_of, known)) = load.known_topics {
            let changes = tombstones::of_unknown_topics(&self.offsets, &known, as_of);
            self.append_tombstones(now, changes, out);
        }
        self.schedule_offset_expiry(now);
        self.topics_deleted(now, &load.deleted_topics, out);
    }
}
