//! Brokers that recently failed to respond to this broker.
//!
//! A client whose connection breaks refreshes its metadata immediately, and some clients then wait
//! a second before the next refresh. Naming the dead broker as leader sends them back to it. Its
//! followers notice the failure before the metadata changes, because their connections break too.
//! They therefore report no leader, which makes every client retry after a short back-off.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use ottla_core::{limits::LEADER_SUSPICION_PERIOD, time::Instant};

/// The broker epoch and expiry time of each suspicion. A broker with a different epoch has
/// restarted and is not suspected.
#[derive(Debug, Default)]
pub(crate) struct SuspectedBrokers(Mutex<BTreeMap<i32, (i64, Instant)>>);

impl SuspectedBrokers {
    /// Suspects a broker that closed its connection or did not respond.
    pub(crate) fn insert(&self, now: Instant, id: i32, epoch: i64) {
        let mut suspected = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        suspected.insert(id, (epoch, now.after(LEADER_SUSPICION_PERIOD)));
    }

    /// Whether the broker is suspected in this epoch, so that its leaderships may be about to move.
    pub(crate) fn contains(&self, now: Instant, id: i32, epoch: i64) -> bool {
        let suspected = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = suspected.get(&id);
        found.is_some_and(|(suspected, until)| *suspected == epoch && now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspicion_expires_and_does_not_apply_to_a_new_broker_epoch() {
        let suspected = SuspectedBrokers::default();
        let (begun, soon) = (Instant(1), Instant(1).after(LEADER_SUSPICION_PERIOD / 2));
        suspected.insert(begun, 1, 7);
        assert!(suspected.contains(soon, 1, 7));
        assert!(!suspected.contains(soon, 2, 7));
        assert!(!suspected.contains(soon, 1, 8));
        assert!(!suspected.contains(begun.after(LEADER_SUSPICION_PERIOD), 1, 7));
    }
}
