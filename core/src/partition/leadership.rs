//! The check that a leader has not been deposed, for results that would be stale if it had.
//!
//! The first row that matches applies.
//!
//! | poll | condition | result |
//! | --- | --- | --- |
//! | first | the lease is valid, and no ISR change is pending | confirmed |
//! | first | the lease is valid, and the leader's log is being reopened | confirmed |
//! | any | the replica is offline, deleted or not the leader | that error |
//! | any | the ISR has `min.insync.replicas`, and every follower in the maximal ISR has sent a fetch since the check began | confirmed |
//! | any | [`LOG_END_SYNC_TIMEOUT`] has passed | [`QueryError::EndUnknown`] |
//! | any | otherwise | retry |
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
}

impl LeadershipCheck {
    /// `is_leased` says whether the broker's lease covers this replica now. Only the leader's own
    /// ISR change can then move leadership.
    #[must_use]
    pub fn new(began: Instant, is_leased: bool, epoch: Option<i32>) -> Self {
        Self {
            began,
            is_leased,
            epoch,
        }
    }

    /// Applies the module's table to the partition, or to the reason why its log is not open.
    pub fn poll(
        &mut self,
        now: Instant,
        partition: Result<&Partition, QueryError>,
    ) -> Result<Verdict, QueryError> {
        let is_changing_isr = partition.map(Partition::has_pending_isr_change);
        let lease_holds = core::mem::take(&mut self.is_leased)
            && matches!(is_changing_isr, Ok(false) | Err(QueryError::Offline));
        if !lease_holds && !partition?.is_leadership_confirmed_since(self.began)? {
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
