//! Decides which connection sends each partition's pending fetch.
//!
//! The queue holds only names. The fetch itself is read from the partition when a request is built
//! ([`ottla_core::partition::Partition::pending_fetch`]), so a queued entry cannot be stale, and
//! queueing a partition once too often is harmless. The work for a request of the session follows
//! the entries that have changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use ottla_core::{
    limits::{REPLICA_ERROR_BACKOFF_MIN, REPLICA_FETCH_ENTRIES_MAX},
    partition::TopicPartition,
};

use crate::fetch_client::{PartitionFetch, SessionKey};

/// The partitions that follow one leader and wait for a connection.
#[derive(Default)]
pub(super) struct FetchQueue {
    /// Partitions for the first free connection.
    ready: BTreeSet<TopicPartition>,
    /// Partitions that join the session with its next request. Other connections serve them until
    /// then.
    idle: BTreeSet<TopicPartition>,
    /// Partitions that have received records, and have not been fetched since.
    active: BTreeSet<TopicPartition>,
    /// The session's entries. It repeats each until the fetch is no longer pending.
    in_session: BTreeMap<TopicPartition, PartitionFetch>,
    /// Entries whose fields may change although their fetch stays the same.
    to_refresh: BTreeSet<TopicPartition>,
    /// Entries that the session's next request removes.
    removed: BTreeSet<SessionKey>,
    /// The last back-off of each partition that the leader rejected.
    backoffs: BTreeMap<TopicPartition, Duration>,
}

/// The changes that a request makes to its session.
#[derive(Default)]
pub(super) struct Changes {
    /// The new and changed entries, sorted by name. Without a session, the whole request.
    pub(super) fetches: Vec<PartitionFetch>,
    pub(super) removed: Vec<SessionKey>,
}

impl FetchQueue {
    pub(super) fn push(&mut self, names: impl IntoIterator<Item = TopicPartition>) {
        self.ready.extend(names);
    }

    /// The next request of a connection without a session, if there is one. `pending` returns a
    /// partition's pending fetch if it is for this leader.
    pub(super) fn take(
        &mut self,
        pending: impl Fn(&TopicPartition) -> Option<PartitionFetch>,
    ) -> Option<Changes> {
        let mut fetches = Vec::new();
        while fetches.len() < REPLICA_FETCH_ENTRIES_MAX
            && let Some(name) = self.ready.pop_first()
        {
            let fetch = self.next_fetch(&name, &pending);
            fetches.extend(fetch.filter(|it| !self.is_in_session(it)));
        }
        (!fetches.is_empty()).then(|| Changes {
            fetches,
            removed: Vec::new(),
        })
    }

    /// The session's next request, unless the session would be empty. `ended` must have every
    /// partition whose fetch has not been pending at some time since `pending` returned it.
    pub(super) fn take_for_session(
        &mut self,
        mut ended: BTreeSet<TopicPartition>,
        pending: impl Fn(&TopicPartition) -> Option<PartitionFetch>,
    ) -> Option<Changes> {
        let mut fetches = BTreeMap::new();
        ended.append(&mut self.to_refresh);
        for name in ended {
            // A partition whose fetch has changed is queued again, so it leaves the session.
            match pending(&name).filter(|it| self.is_in_session(it)) {
                Some(same) => drop(fetches.insert(name, same)),
                None => self.remove_from_session(&name),
            }
        }
        let limit = fetches.len() + REPLICA_FETCH_ENTRIES_MAX;
        while fetches.len() < limit
            && let Some(name) = self.ready.pop_first().or_else(|| self.idle.pop_first())
        {
            self.idle.remove(&name);
            if let Some(fetch) = self.next_fetch(&name, &pending) {
                fetches.insert(name, fetch);
            }
        }
        for (name, entry) in &fetches {
            self.remove_from_session(name);
            self.removed.remove(&(name.clone(), entry.topic_id));
            self.in_session.insert(name.clone(), entry.clone());
            if !entry.awaits_high_watermark {
                self.to_refresh.insert(name.clone());
            }
        }
        (!self.in_session.is_empty()).then(|| Changes {
            fetches: fetches.into_values().collect(),
            removed: Vec::from_iter(mem::take(&mut self.removed)),
        })
    }

    fn next_fetch(
        &mut self,
        name: &TopicPartition,
        pending: impl Fn(&TopicPartition) -> Option<PartitionFetch>,
    ) -> Option<PartitionFetch> {
        let Some(fetch) = pending(name) else {
            self.forget(name);
            return None;
        };
        Some(PartitionFetch {
            awaits_high_watermark: !self.active.remove(name),
            ..fetch
        })
    }

    fn is_in_session(&self, entry: &PartitionFetch) -> bool {
        let sent = self.in_session.get(&entry.name);
        sent.is_some_and(|it| (it.topic_id, it.fetch) == (entry.topic_id, entry.fetch))
    }

    /// The entry for which the session's response has a result.
    pub(super) fn session_entry(&self, name: &TopicPartition) -> Option<&PartitionFetch> {
        self.in_session.get(name)
    }

    /// The session's response has no records for this partition, so its entry may stay.
    pub(super) fn on_empty_session_response(&mut self, name: &TopicPartition) {
        self.to_refresh.insert(name.clone());
    }

    /// The partition's next fetch is sent like a new one, even if it is identical.
    pub(super) fn remove_from_session(&mut self, name: &TopicPartition) {
        if let Some(entry) = self.in_session.remove(name) {
            self.removed.insert((entry.name, entry.topic_id));
        }
    }

    /// The session has ended. Returns its entries, which the caller queues again.
    pub(super) fn end_session(&mut self) -> Vec<PartitionFetch> {
        self.to_refresh.clear();
        self.removed.clear();
        mem::take(&mut self.in_session).into_values().collect()
    }

    /// Resets a partition's back-off after a response. A partition that `is_idle` moves into the
    /// session: the other connections are for active partitions, which are few if one broker leads
    /// many.
    pub(super) fn on_fetched(&mut self, name: &TopicPartition, is_idle: bool) {
        self.backoffs.remove(name);
        match is_idle {
            true => self.idle.insert(name.clone()),
            false => self.idle.remove(name),
        };
    }

    /// More records are likely to follow, so the partition's next fetch leaves the high watermark
    /// to their response. That saves one of two round trips.
    pub(super) fn expect_records(&mut self, name: &TopicPartition) {
        self.active.insert(name.clone());
    }

    /// The back-off before retrying these rejected partitions, or `None` if there are none. Each
    /// partition's back-off doubles up to `max`, and the shortest applies to all.
    pub(super) fn next_backoff<'a>(
        &mut self,
        names: impl Iterator<Item = &'a TopicPartition>,
        max: Duration,
    ) -> Option<Duration> {
        let backoffs = names.map(|name| {
            let last = self.backoffs.get(name);
            let backoff = last
                .map_or(REPLICA_ERROR_BACKOFF_MIN, |last| *last * 2)
                .min(max);
            self.backoffs.insert(name.clone(), backoff);
            backoff
        });
        backoffs.min()
    }

    /// Drops what is known of a partition whose fetch is no longer pending.
    pub(super) fn forget(&mut self, name: &TopicPartition) {
        self.active.remove(name);
        self.backoffs.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::partition::ReplicaFetch;
    use ottla_wire::Uuid;

    use super::*;

    fn pending(name: &TopicPartition, offsets: &[i64]) -> Option<PartitionFetch> {
        let offset = *offsets.get(name.partition as usize)?;
        Some(PartitionFetch {
            name: name.clone(),
            topic_id: Uuid::ZERO,
            fetch: ReplicaFetch {
                leader: 1,
                epoch: 0,
                offset,
                last_epoch: Some(0),
                log_start: 0,
                high_watermark: 0,
            },
            log_start: 0,
            empty_log_epoch: -1,
            awaits_high_watermark: true,
        })
    }

    /// The partitions and offsets that a request lists, while partition `i` is at `offsets[i]`.
    fn take(queue: &mut FetchQueue, is_session: bool, offsets: &[i64]) -> Vec<(i32, i64)> {
        let fetches = request(queue, is_session, offsets).fetches.into_iter();
        fetches
            .map(|it| (it.name.partition, it.fetch.offset))
            .collect()
    }

    fn request(queue: &mut FetchQueue, is_session: bool, offsets: &[i64]) -> Changes {
        let changes = match is_session {
            true => queue.take_for_session(BTreeSet::new(), |name| pending(name, offsets)),
            false => queue.take(|name| pending(name, offsets)),
        };
        changes.unwrap_or_default()
    }

    fn name(partition: i32) -> TopicPartition {
        TopicPartition::new("events", partition)
    }

    #[test]
    fn request_has_the_current_fetch_of_each_queued_partition_that_still_follows_the_leader() {
        let mut queue = FetchQueue::default();
        queue.push([name(2), name(1), name(1)]);
        assert_eq!(take(&mut queue, false, &[5, 140]), [(1, 140)]);
        assert_eq!(take(&mut queue, false, &[5, 140]), []);
    }

    #[test]
    fn session_repeats_a_fetch_until_it_changes_and_other_connections_do_not() {
        let mut queue = FetchQueue::default();
        queue.on_fetched(&name(0), true);
        assert_eq!(take(&mut queue, false, &[5, 7]), []);
        queue.push([name(1)]);
        assert_eq!(take(&mut queue, true, &[5, 7]), [(0, 5), (1, 7)]);
        queue.push([name(0), name(1)]);
        assert_eq!(take(&mut queue, false, &[5, 8]), [(1, 8)]);
        let ended = BTreeSet::from([name(1)]);
        let changes = queue.take_for_session(ended, |name| pending(name, &[5, 8]));
        let changes = changes.unwrap();
        assert!(changes.fetches.is_empty());
        assert_eq!(changes.removed, [(name(1), Uuid::ZERO)]);
        queue.remove_from_session(&name(0));
        queue.push([name(0)]);
        assert_eq!(take(&mut queue, false, &[5, 8]), [(0, 5)]);
        assert!(queue.take_for_session(BTreeSet::new(), |_| None).is_none());
    }

    #[test]
    fn request_of_an_idle_session_reads_no_partition() {
        let mut queue = FetchQueue::default();
        queue.push([name(0), name(1)]);
        assert_eq!(take(&mut queue, true, &[5, 7]).len(), 2);
        let changes = queue.take_for_session(BTreeSet::new(), |name| panic!("read {name}"));
        let changes = changes.unwrap();
        assert!(changes.fetches.is_empty() && changes.removed.is_empty());
        assert_eq!(queue.end_session().len(), 2);
    }

    #[test]
    fn partitions_beyond_the_limit_go_into_the_next_request() {
        let offsets = vec![0; REPLICA_FETCH_ENTRIES_MAX + 3];
        for is_session in [false, true] {
            let mut queue = FetchQueue::default();
            queue.push((0..).take(offsets.len()).map(name));
            let sizes = [(); 3].map(|()| take(&mut queue, is_session, &offsets).len());
            assert_eq!(sizes, [REPLICA_FETCH_ENTRIES_MAX, 3, 0]);
        }
    }

    #[test]
    fn only_the_first_fetch_after_records_leaves_the_high_watermark_to_the_next_records() {
        for is_session in [false, true] {
            let mut queue = FetchQueue::default();
            queue.expect_records(&name(1));
            for expected in [[true, false], [true, true]] {
                queue.push([name(0), name(1)]);
                let fetches = request(&mut queue, is_session, &[5, 7]).fetches;
                let awaits = fetches.iter().map(|it| it.awaits_high_watermark);
                assert_eq!(Vec::from_iter(awaits), expected);
            }
        }
    }

    #[test]
    fn backoff_of_a_rejected_partition_doubles_and_resets_on_success() {
        let (new, old) = (TopicPartition::new("new", 0), TopicPartition::new("old", 0));
        let mut queue = FetchQueue::default();
        let mut rejected = |names: &[&TopicPartition]| {
            let max = REPLICA_ERROR_BACKOFF_MIN * 5;
            let backoff = queue.next_backoff(names.iter().copied(), max)?;
            Some(backoff.as_millis() / REPLICA_ERROR_BACKOFF_MIN.as_millis())
        };
        let old_alone = [(); 4].map(|()| rejected(&[&old]));
        assert_eq!(old_alone, [1, 2, 4, 5].map(Some));
        assert_eq!(rejected(&[&old, &new]), Some(1));
        assert_eq!(rejected(&[]), None);
        queue.on_fetched(&old, false);
        let backoff = queue.next_backoff([&old].into_iter(), Duration::MAX);
        assert_eq!(backoff, Some(REPLICA_ERROR_BACKOFF_MIN));
    }
}
