//! The pending fetches of the partitions that follow one leader.

use std::{collections::BTreeMap, mem, time::Duration};

use ottla_core::{
    limits::REPLICA_ERROR_BACKOFF_MIN,
    partition::{ReplicaFetch, TopicPartition},
};

use super::fetcher::SESSION;

pub(super) type Fetches = BTreeMap<TopicPartition, ReplicaFetch>;

/// Tracks which connection is to send each partition's fetch.
#[derive(Default)]
pub(super) struct FetchQueue {
    /// Fetches that no connection has sent yet.
    pub(super) new: Fetches,
    /// Fetches that the session repeats until the leader returns data.
    pub(super) in_session: Fetches,
    /// Fetches that join the session with its next request. Other connections send them until then.
    pub(super) idle: Fetches,
    /// The last back-off of each partition that the leader rejected.
    backoffs: BTreeMap<TopicPartition, Duration>,
}

impl FetchQueue {
    /// Removes and returns the fetches for a connection's next request.
    pub(super) fn take(&mut self, connection: u32) -> Fetches {
        let mut fetches = mem::take(&mut self.new);
        if connection == SESSION {
            let session = mem::take(&mut self.in_session).into_iter();
            for (name, fetch) in session.chain(mem::take(&mut self.idle)) {
                // Keep a newer fetch if there is one.
                fetches.entry(name).or_insert(fetch);
            }
        }
        fetches
    }

    /// Requeues the fetches that still equal `pending`. Retries return in any order, and a stale
    /// fetch could otherwise displace the current one, which would then never be sent.
    pub(super) fn requeue(
        &mut self,
        fetches: impl IntoIterator<Item = (TopicPartition, ReplicaFetch)>,
        pending: impl Fn(&TopicPartition) -> Option<ReplicaFetch>,
    ) {
        let fetches = fetches.into_iter();
        let current = fetches.filter(|(name, fetch)| pending(name).as_ref() == Some(fetch));
        self.new.extend(current);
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

    pub(super) fn reset_backoff(&mut self, name: &TopicPartition) {
        self.backoffs.remove(name);
    }

    pub(super) fn forget(&mut self, name: &TopicPartition) {
        self.new.remove(name);
        self.in_session.remove(name);
        self.idle.remove(name);
        self.backoffs.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requeued_fetch_of_an_old_epoch_does_not_displace_the_current_fetch() {
        let name = TopicPartition::new("events", 1);
        let fetch = |epoch, offset| ReplicaFetch {
            leader: 1,
            epoch,
            offset,
            last_epoch: Some(0),
            log_start: 0,
            high_watermark: 0,
        };
        let (rejected, lost) = (fetch(1, 138), fetch(3, 140));
        let mut queue = FetchQueue::default();
        // The connection fails during the back-off of a rejected fetch, so both are requeued.
        for again in [rejected, lost] {
            queue.requeue([(name.clone(), again)], |_| Some(lost));
        }
        assert_eq!(queue.take(SESSION), Fetches::from([(name, lost)]));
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
        queue.reset_backoff(&old);
        let backoff = queue.next_backoff([&old].into_iter(), Duration::MAX);
        assert_eq!(backoff, Some(REPLICA_ERROR_BACKOFF_MIN));
    }
}
