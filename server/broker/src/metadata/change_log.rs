//! Logs and counts metadata changes. Beyond a rate, changes of one kind share a summary line.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ottla_core::{
    limits::{LOGGED_CHANGES_MAX, LOGGED_CHANGES_WINDOW},
    time::Instant,
};
use ottla_io::Io;

use super::changes::{Change, Changes, PartitionChange};

/// How long a summary collects changes before it is logged.
const SUMMARY_DELAY: Duration = Duration::from_millis(500);

/// Changes of the partitions that this broker leads afterwards. Each is counted on one broker.
#[derive(Debug, Default)]
pub(crate) struct PartitionCounts {
    pub(crate) isr_shrinks: AtomicU64,
    pub(crate) isr_expands: AtomicU64,
    pub(crate) elections: AtomicU64,
    pub(crate) unclean_elections: AtomicU64,
}

impl PartitionCounts {
    fn add(&self, change: &PartitionChange) {
        for (count, applies) in [
            (&self.isr_shrinks, change.shrinks_isr()),
            (&self.isr_expands, change.expands_isr()),
            (&self.elections, change.changes_leader()),
            (&self.unclean_elections, change.is_unclean()),
        ] {
            count.fetch_add(applies.into(), Ordering::Relaxed);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ChangeLog {
    pub(crate) counts: PartitionCounts,
    /// By message.
    budgets: Mutex<BTreeMap<&'static str, Budget>>,
}

#[derive(Debug, Default)]
struct Budget {
    window_end: Instant,
    logged: usize,
    /// The changes that wait for a summary.
    unlogged: u64,
}

impl Budget {
    /// Whether a change gets a line of its own.
    fn admit(&mut self, now: Instant) -> bool {
        if now >= self.window_end {
            (self.window_end, self.logged) = (now.after(LOGGED_CHANGES_WINDOW), 0);
        }
        let is_admitted = self.logged < LOGGED_CHANGES_MAX;
        self.logged += usize::from(is_admitted);
        self.unlogged += u64::from(!is_admitted);
        is_admitted
    }
}

impl ChangeLog {
    pub(super) fn report<I: Io>(self: &Arc<Self>, io: &I, node_id: i32, changes: Changes) {
        for change in changes.0 {
            if let Change::Partition(change) = &change
                && change.leader == node_id
            {
                self.counts.add(change);
            }
            let message = change.message();
            let mut budgets = self.budgets();
            let budget = budgets.entry(message).or_default();
            if budget.admit(io.now().monotonic) {
                change.log();
            } else if budget.unlogged == 1 {
                let (this, delay) = (Arc::clone(self), io.sleep(SUMMARY_DELAY));
                let summary = async move {
                    delay.await;
                    this.summarize(message);
                };
                io.spawn_detached("change-summary", Box::pin(summary));
            }
        }
    }

    fn summarize(&self, change: &'static str) {
        let count = std::mem::take(&mut self.budgets().entry(change).or_default().unlogged);
        tracing::info!(
            change,
            count,
            "more changes of one kind, not logged individually"
        );
    }

    fn budgets(&self) -> MutexGuard<'_, BTreeMap<&'static str, Budget>> {
        self.budgets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_window_admits_a_limited_number_of_lines() {
        let mut budget = Budget::default();
        for now in [Instant(0), Instant(0).after(LOGGED_CHANGES_WINDOW)] {
            assert_eq!(
                (0..5000).filter(|_| budget.admit(now)).count(),
                LOGGED_CHANGES_MAX
            );
        }
        assert_eq!(budget.unlogged, 2 * (5000 - LOGGED_CHANGES_MAX as u64));
    }
}
