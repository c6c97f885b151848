//! Decides which committed offsets are deleted. These functions change no state.
//!
//! Expiry follows KIP-211. An offset is retained while the group has members and subscribes to the
//! topic. Otherwise it expires `offsets.retention.minutes` after the group became empty. If that
//! time is unknown or the group has no membership, the commit time is used.

use alloc::{collections::BTreeSet, vec::Vec};

use ottla_wire::{Str, Uuid};

use super::{
    GroupState,
    appends::{Appends, Change},
    groups::{Group, Membership},
    offset_store::OffsetStore,
    records::StoredOffset,
    request::{GroupError, OffsetDelete, TopicName, TopicResults},
    server_assigned::GroupType,
};
use crate::{
    limits::GROUP_UNKNOWN_TOPIC_AGE,
    time::{Duration, Timestamp},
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

/// Collects the tombstones of an OffsetDelete, and returns its results.
pub(super) fn requested(
    store: &OffsetStore,
    (id, group): (&Str, &Group),
    request: &OffsetDelete,
    changes: &mut Vec<Change>,
) -> Result<Vec<TopicResults>, GroupError> {
    match &group.membership {
        Membership::Modern(it) if it.kind == GroupType::Share => {
            return Err(GroupError::GroupIdNotFound);
        }
        Membership::Classic(it) if it.is(GroupState::Dead) => {
            return Err(GroupError::GroupIdNotFound);
        }
        // The subscriptions of other protocol types are unknown.
        Membership::Classic(it) if !it.is(GroupState::Empty) && !it.uses_consumer_protocol() => {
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
            let stored = store
                .of(id)
                .get(topic)
                .is_some_and(|o| o.contains_key(partition));
            // An offset that is still in flight is deleted too.
            if stored || group.has_offsets_in_flight() || store.is_pending(id, topic, *partition) {
                changes.push(Change::tombstone(id, &name, *partition));
            }
        }
    }
    Ok(results)
}

/// Collects tombstones for a group's expired offsets. Returns true if no offset remains.
pub(super) fn expired(
    store: &OffsetStore,
    (id, group): (&Str, &Group),
    (now, retention): (Timestamp, Duration),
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
            _ => return !store.has_any(id),
        },
    };
    let retention = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
    let mut all = store.pending_of(id).next().is_none();
    let is_subscribed = group.subscription();
    for (topic, partitions) in store.of(id) {
        let subscribed = is_subscribed(topic);
        for (partition, stored) in partitions {
            // A commit to an empty group restarts that offset's retention.
            let since = since_empty.map_or(stored.committed, |empty| empty.max(stored.committed));
            let is_expired = match stored.expires {
                Some(expires) => now >= expires,
                None => now.0.saturating_sub(since.0) >= retention,
            };
            if is_expired && !subscribed && !store.is_pending(id, topic, *partition) {
                changes.push(Change::tombstone(id, topic, *partition));
            } else {
                all = false;
            }
        }
    }
    all
}

/// All of a group's offsets, including offsets in flight and in open transactions.
pub(super) fn of_group(store: &OffsetStore, appends: &Appends, id: &Str) -> Vec<Change> {
    let durable = store.of(id).iter().flat_map(|(topic, partitions)| {
        partitions
            .keys()
            .map(move |partition| (topic.clone(), *partition))
    });
    let in_flight = appends.changes().filter_map(|change| match change {
        Change::Offset {
            group,
            topic,
            partition,
            stored: Some(_),
        } if group == id => Some((topic.clone(), *partition)),
        _ => None,
    });
    let open = store
        .pending_of(id)
        .map(|(topic, partition)| (topic.clone(), partition));
    let all: BTreeSet<_> = durable.chain(in_flight).chain(open).collect();
    all.iter()
        .map(|(topic, partition)| Change::tombstone(id, topic, *partition))
        .collect()
}

/// The offsets of deleted topics, including offsets in flight and in open transactions.
pub(super) fn of_topics(
    store: &OffsetStore,
    appends: &Appends,
    topics: &[(Str, Uuid)],
) -> Vec<Change> {
    let is_deleted = |topic: &Str, stored: &StoredOffset| {
        topics
            .iter()
            .any(|(name, id)| name == topic && stored.fits(*id))
    };
    let mut changes: BTreeSet<(Str, Str, i32)> = BTreeSet::new();
    for (id, offsets) in store.iter() {
        for (topic, topic_id) in topics {
            let partitions = offsets.get(topic).into_iter().flatten();
            let is_deleted = partitions.filter(|(_, stored)| stored.fits(*topic_id));
            changes
                .extend(is_deleted.map(|(partition, _)| (id.clone(), topic.clone(), *partition)));
        }
    }
    let pending = store
        .all_pending()
        .filter(|((_, topic, _), stored)| is_deleted(topic, stored));
    changes.extend(pending.map(|(key, _)| key.clone()));
    // Oldest first, because the last commit may be for a re-created topic of the same name.
    for change in appends.changes() {
        let Change::Offset {
            group,
            topic,
            partition,
            stored: Some(stored),
        } = change
        else {
            continue;
        };
        let key = (group.clone(), topic.clone(), *partition);
        match is_deleted(topic, stored) {
            true => changes.insert(key),
            false => changes.remove(&key),
        };
    }
    let keys = changes.iter();
    keys.map(|(group, topic, partition)| Change::tombstone(group, topic, *partition))
        .collect()
}

/// The offsets of topics that were deleted while these groups had no coordinator. Topic
/// ids are never reused. An offset without an id is kept, because it may belong to the current
/// topic of that name. A recent offset is kept too, because the previous coordinator may have
/// had newer metadata.
pub(super) fn of_unknown_topics(
    store: &OffsetStore,
    known: &BTreeSet<Uuid>,
    as_of: Timestamp,
) -> Vec<Change> {
    let oldest = as_of.0 - GROUP_UNKNOWN_TOPIC_AGE.as_millis() as i64;
    let mut changes = Vec::new();
    for (id, offsets) in store.iter() {
        for (topic, partitions) in offsets {
            for (partition, stored) in partitions {
                if stored.topic_id != Uuid::ZERO
                    && !known.contains(&stored.topic_id)
                    && stored.committed.0 < oldest
                {
                    changes.push(Change::tombstone(id, topic, *partition));
                }
            }
        }
    }
    changes
}
