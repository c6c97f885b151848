//! The check that a leader has not been deposed, for results that would be stale if it had.
//!
//! The lease covers a check if it was valid when the check began, and every poll has found the
//! replica leading in the same epoch with no ISR change pending, or reopening its log as leader.
//! The first row that matches applies.
//!
//! | condition | result |
//! | --- | --- |
//! | the lease covers the check, and is confirmed beyond the time when that began | confirmed |
//! | the lease does not cover it, and the replica is offline, deleted or not the leader | that error |
//! | the ISR has `min.insync.replicas`, and every follower, also outside the ISR, has sent a fetch since the check began | confirmed |
//! | [`LOG_END_SYNC_TIMEOUT`] has passed | [`QueryError::EndUnknown`] |
//! | otherwise | retry |
//!
//! A check for a given leader epoch fails instead of confirming, if the replica no longer leads in
//! that epoch. Without an epoch, the read itself must check the replica's role.

use super::{Isolation, OffsetSpec, Partition, QueryError};
use crate::{
    limits::LOG_END_SYNC_TIMEOUT,
    time::{Duration, Instant},
};

/// How often a leader checks whether its followers have confirmed its leadership.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Proof that the replica had missed no election when a [`LeadershipCheck`] began.
#[derive(Debug)]
pub struct Confirmed(());

/// A result that is stale if its leader has been deposed.
#[derive(Debug)]
pub struct Unconfirmed<T>(T);

impl<T> Unconfirmed<T> {
    /// Withholds `result`.
    pub fn new(result: T) -> Self {
        Self(result)
    }

    /// The result. The check must have begun after the request arrived.
    pub fn release(self, _: Confirmed) -> T {
        self.0
    }

    /// The result, for a request whose stale response does no harm.
    pub fn allow_stale(self) -> T {
        self.0
    }

    /// The result if it reports a committed write, which a deposed leader cannot achieve.
    pub fn release_if_committed(self, is_committed: impl FnOnce(&T) -> bool) -> Result<T, Self> {
        match is_committed(&self.0) {
            true => Ok(self.0),
            false => Err(self),
        }
    }
}

/// The result of [`LeadershipCheck::poll`].
#[derive(Debug)]
pub enum Verdict {
    /// The check has succeeded.
    Confirmed(Confirmed),
    /// Poll again after this time.
    Retry(Duration),
}

/// One request's check of one partition.
#[derive(Debug)]
pub struct LeadershipCheck {
    began: Instant,
    is_leased: bool,
    epoch: Option<i32>,
    /// The leader epoch at the first poll of an open log.
    first_epoch: Option<i32>,
}

impl LeadershipCheck {
    /// `is_leased` says whether the broker's lease covers this replica now. Only the leader's own
    /// ISR change, or a fencing that the lease's confirmation excludes, can then move leadership.
    #[must_use]
    pub fn new(began: Instant, is_leased: bool, epoch: Option<i32>) -> Self {
        Self {
            began,
            is_leased,
            epoch,
            first_epoch: None,
        }
    }

    /// Whether a confirmation of the lease would complete this check.
    #[must_use]
    pub fn is_leased(&self) -> bool {
        self.is_leased
    }

    /// Applies the module's table to the partition, or to the reason why its log is not open.
    /// `confirmed_until` is the result of the lease's last confirmation, read before the partition.
    pub fn poll(
        &mut self,
        now: Instant,
        confirmed_until: Instant,
        partition: Result<&Partition, QueryError>,
    ) -> Result<Verdict, QueryError> {
        let is_changing_isr = partition.and_then(|it| {
            // A broker that was fenced gets a confirmation again once it knows its successors.
            let epoch = *self.first_epoch.get_or_insert(it.replication().epoch());
            it.check_readable(Some(epoch))?;
            Ok(it.has_pending_isr_change())
        });
        self.is_leased &= matches!(is_changing_isr, Ok(false) | Err(QueryError::Offline));
        let by_followers = partition.and_then(|it| it.is_leadership_confirmed_since(self.began));
        let is_confirmed = match self.is_leased {
            true => self.began < confirmed_until || by_followers == Ok(true),
            false => by_followers?,
        };
        if !is_confirmed {
            return match now < self.began.after(LOG_END_SYNC_TIMEOUT) {
                true => Ok(Verdict::Retry(RETRY_INTERVAL)),
                false => Err(QueryError::EndUnknown),
            };
        }
        if let (Ok(partition), Some(_)) = (partition, self.epoch) {
            partition.check_readable(self.epoch)?;
        }
        Ok(Verdict::Confirmed(Confirmed(())))
    }
}

/// Whether a deposed leader's result for this lookup could miss acknowledged records.
#[must_use]
pub fn lookup_needs_check(spec: OffsetSpec, isolation: Isolation) -> bool {
    isolation.needs_leader() && !spec.is_start()
}
