//! The driver of [`LeadershipCheck`], and its link to the task that confirms the broker's lease.

use std::sync::Arc;

use ottla_core::{
    partition::{
        QueryError,
        leadership::{Confirmed, LeadershipCheck, Verdict},
    },
    time::Instant,
};
use ottla_io::Io;
use tokio::sync::watch;

use super::{PartitionHandle, Storage};

/// No controller fences a standalone node.
const FOREVER: Instant = Instant(u64::MAX);

/// What the checks of all partitions share.
#[derive(Default)]
pub(crate) struct LeaseConfirmation {
    /// The start of the latest check that has waited. Each poll marks it as changed.
    pub(crate) needed_at: watch::Sender<Instant>,
    /// The result of the last successful round.
    pub(crate) until: watch::Sender<Instant>,
}

impl LeaseConfirmation {
    async fn wait_beyond(&self, began: Instant) {
        self.needed_at.send_modify(|at| *at = began.max(*at));
        let _ = self.until.subscribe().wait_for(|it| began < *it).await;
    }
}

impl<I: Io> Storage<I> {
    /// Makes every later check need a confirmation. A broker calls this before it registers.
    pub(crate) fn require_lease_confirmation(&self) -> Arc<LeaseConfirmation> {
        Arc::clone(self.shared.confirmation.get_or_init(Arc::default))
    }
}

impl<I: Io> PartitionHandle<I> {
    /// Waits until it is certain that no other replica has become leader. A stale leader would
    /// report an end offset below records that the new leader has acknowledged.
    /// `is_leased` says whether the broker's lease is valid.
    pub async fn confirm_leadership(&self, is_leased: bool) -> Result<(), QueryError> {
        self.check_leadership(is_leased, None).await.map(|_| ())
    }

    /// Drives a [`LeadershipCheck`].
    pub(crate) async fn check_leadership(
        &self,
        is_leased: bool,
        epoch: Option<i32>,
    ) -> Result<Confirmed, QueryError> {
        let io = &self.hosted.io;
        let confirmation = self
            .storage
            .upgrade()
            .map(|it| it.confirmation.get().cloned());
        let confirmation = confirmation.ok_or(QueryError::Offline)?;
        let began = io.now().monotonic;
        let mut check = LeadershipCheck::new(began, is_leased && !self.is_lease_suspended(), epoch);
        let mut now = began;
        loop {
            let verdict = {
                let until = confirmation
                    .as_ref()
                    .map_or(FOREVER, |it| *it.until.borrow());
                let state = self.hosted.state();
                let offline = || state.replica.offline_error();
                check.poll(now, until, state.partition().ok_or_else(offline))?
            };
            // A parked follower reports no fetches. A lease usually makes them unnecessary.
            if let Verdict::Retry(after) = verdict
                && (!check.is_leased() || now.since(began) >= after)
            {
                self.resume(None);
            }
            match (verdict, &confirmation) {
                (Verdict::Confirmed(proof), _) => return Ok(proof),
                (Verdict::Retry(after), Some(confirmation)) if check.is_leased() => {
                    Box::pin(io.timeout(after, confirmation.wait_beyond(began))).await;
                }
                (Verdict::Retry(after), _) => io.sleep(after).await,
            }
            now = io.now().monotonic;
        }
    }
}
