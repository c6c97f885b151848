//! Decides which connection sends each partition's pending fetch.
//!
//! The queue holds only names. The fetch itself is read from the partition when a request is built
//! ([`ottla_core::partition::Partition::pending_fetch`]), so a queued entry cannot be stale, and
//! queueing a partition once too often is harmless.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use ottla_core::{
    limits::REPLICA_ERROR_BACKOFF_MIN,
    partition::{ReplicaFetch, TopicPartition},
};

use crate::fetch_client::PartitionFetch;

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
    /// The session's last request. The session repeats each entry until the leader responds to it.
    in_session: BTreeMap<TopicPartition, ReplicaFetch>,
    /// The last back-off of each partition that the leader rejected.
    backoffs: BTreeMap<TopicPartition, Duration>,
}

impl FetchQueue {
    pub(super) fn push(&mut self, names: impl IntoIterator<Item = TopicPartition>) {
        self.ready.extend(names);
    }

    /// The fetches for a connection's next request, sorted by name. `pending` returns a partition's
    /// pending fetch if it is for this leader.
    pub(super) fn take(
        &mut self,
        is_session: bool,
        pending: impl Fn(&TopicPartition) -> Option<PartitionFetch>,
    ) -> Vec<PartitionFetch> {
        let mut names = mem::take(&mut self.ready);
        if is_session {
            names.append(&mut self.idle);
        }
        let mut fetches = Vec::with_capacity(names.len());
        for name in &names {
            match pending(name) {
                Some(fetch) => fetches.push(PartitionFetch {
                    awaits_high_watermark: !self.active.remove(name),
                    ..fetch
                }),
                None => self.forget(name),
            }
        }
        if !is_session {
            fetches.retain(|entry| self.in_session.get(&entry.name) != Some(&entry.fetch));
            return fetches;
        }
        // A partition whose fetch has changed is queued again, so it leaves the session.
        let repeated = mem::take(&mut self.in_session).into_iter();
        let repeated = repeated.filter(|(name, _)| !names.contains(name));
        fetches.extend(
            repeated.filter_map(|(name, sent)| pending(&name).filter(|it| it.fetch == sent)),
        );
        fetches.sort_by(|a, b| a.name.cmp(&b.name));
        let sent = fetches
            .iter()
            .map(|entry| (entry.name.clone(), entry.fetch));
        self.in_session = sent.collect();
        fetches
    }

    /// The session's response covers this partition. Its next fetch may be identical, and must
    /// still be sent.
    pub(super) fn on_session_response(&mut self, name: &TopicPartition) {
        self.in_session.remove(name);
    }

    /// The session has ended. The caller queues its partitions again.
    pub(super) fn on_session_error(&mut self) {
        self.in_session.clear();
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

    /// Takes a request while partition `i` of `events` is at `offsets[i]`.
    fn take(queue: &mut FetchQueue, is_session: bool, offsets: &[i64]) -> Vec<(i32, i64)> {
        let fetches = queue
            .take(is_session, |name| pending(name, offsets))
            .into_iter();
        fetches
            .map(|it| (it.name.partition, it.fetch.offset))
            .collect()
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
        assert_eq!(take(&mut queue, true, &[5, 8]), [(0, 5)]);
        queue.on_session_response(&name(0));
        queue.push([name(0)]);
        assert_eq!(take(&mut queue, false, &[5, 8]), [(0, 5)]);
    }

    #[test]
    fn only_the_first_fetch_after_records_leaves_the_high_watermark_to_the_next_records() {
        for is_session in [false, true] {
            let mut queue = FetchQueue::default();
            queue.expect_records(&name(1));
            for expected in [[true, false], [true, true]] {
                queue.push([name(0), name(1)]);
                let fetches = queue.take(is_session, |name| pending(name, &[5, 7]));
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
