//! Parked followers: the leader spends nothing on a partition in which nothing happens.
//!
//! A fetch session (KIP-227) repeats each of its entries with every request. If the leader's
//! response to an entry cannot change until the partition does, the entry is parked: requests skip
//! it, and the follower has no lag deadline. The session stands in for both.
//!
//! | the follower | event | result |
//! | --- | --- | --- |
//! | is served | a response omits it, and [`Partition::may_park`] | `FollowerParked` |
//! | is parked | [`Partition::stays_parked`] fails after a step | `FollowerResumed` |
//! | is parked | its session changes or removes the entry | `FollowerResumed` |
//! | is parked | its session is silent for [`silence_max`] | `FollowerResumed` |
//! | is parked | a leadership check needs a new fetch | `FollowerResumed` |
//!
//! A resumed follower was caught up at its session's last request, so it leaves the ISR at the same
//! time as one that was never parked. A parked entry advances no offset and confirms no leadership.

use core::time::Duration;

use super::{ConfigPool, FetchQuery, FetchingReplica, Partition};
use crate::replication::{Policy, Replica};

/// An entry of a follower's fetch session, and the offsets that the session last returned for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionEntry {
    /// The follower.
    pub replica: FetchingReplica,
    /// Its fetch.
    pub query: FetchQuery,
    /// The last high watermark that it was sent.
    pub high_watermark: i64,
    /// The last log start offset that it was sent.
    pub log_start: i64,
}

/// How long a session may send no request before its followers are resumed. `lag_max` is
/// `replica.lag.time.max.ms`.
#[must_use]
pub fn silence_max(lag_max: Duration) -> Duration {
    lag_max / 2
}

impl Partition {
    /// Whether the entry may be parked.
    #[must_use]
    pub fn may_park(&self, entry: &SessionEntry) -> bool {
        self.idle_follower(entry).is_some_and(|it| !it.is_parked())
    }

    /// Whether a parked entry still needs no response.
    #[must_use]
    pub fn stays_parked(&self, entry: &SessionEntry) -> bool {
        self.idle_follower(entry).is_some_and(Replica::is_parked)
    }

    pub(crate) fn share_config(&mut self, pool: &mut ConfigPool) {
        pool.share(&mut self.config);
    }

    pub(crate) fn free_buffers(&mut self) {
        self.effects.shrink_to_fit();
        self.waiters.free_buffers();
    }

    /// The entry's follower, if it is in the ISR and has all that this leader could send it.
    fn idle_follower(&self, entry: &SessionEntry) -> Option<&Replica> {
        let fetched = self.fetch_for_replica(&entry.query, entry.replica).ok()?;
        let (offsets, end) = (fetched.offsets, entry.query.offset);
        let is_idle = self.config.policy != Policy::Majority
            && !self.has_pending_isr_change()
            && fetched.diverging.is_none()
            && offsets.log_end == end
            && offsets.high_watermark == end
            && offsets.high_watermark == entry.high_watermark
            && offsets.log_start == entry.log_start
            && offsets.log_start <= entry.replica.log_start;
        let mut replicas = self.replication.replicas().iter();
        let follower = replicas.find(|it| it.id == entry.replica.id)?;
        (is_idle && follower.counts && follower.durable_end == Some(end)).then_some(follower)
    }
}
