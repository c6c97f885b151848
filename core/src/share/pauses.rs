//! Keeps brokers from redelivering the records of a crashed member at the same time.
//!
//! A member that crashes on one record loses those of all brokers. If the next member got them
//! together again, they would all reach the delivery limit. So each broker waits for a different
//! time. A good record is then acknowledged before the failing one comes, or misses that crash.
//!
//! | state of a share partition | input | next state |
//! | --- | --- | --- |
//! | any | a member loses records that have failed repeatedly | due |
//! | due | a fetch | paused, for a time that depends on the broker |
//! | paused | a fetch after that time | none |
//!
//! The state outlives the share partition, which is dropped with its last session.

use alloc::collections::BTreeMap;

use super::ShareKey;
use crate::time::{Duration, Instant};

/// Groups that never return leave their entries behind. Losing an entry skips one pause.
const PAUSES_MAX: usize = 10_000;

/// The difference between two brokers' pauses. It exceeds clients' `fetch.max.wait.ms`.
const STEP: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Pause {
    /// With the delivery count of the lost records.
    Due(i16),
    Until(Instant),
}

/// The pauses of one broker's share partitions.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Pauses(BTreeMap<ShareKey, Pause>);

impl Pauses {
    /// Records a result of [`SharePartition::take_lost`](super::SharePartition::take_lost).
    pub fn on_lost(&mut self, key: &ShareKey, deliveries: i16) {
        if self.0.len() >= PAUSES_MAX {
            self.0.clear();
        }
        self.0.insert(key.clone(), Pause::Due(deliveries));
    }

    /// The end of the pause, if a fetch must not acquire records now. `rank` is the broker's
    /// position among the cluster's brokers.
    pub fn on_fetch(&mut self, now: Instant, key: &ShareKey, rank: u32) -> Option<Instant> {
        let pause = self.0.get_mut(key)?;
        let until = match *pause {
            Pause::Until(until) => until,
            Pause::Due(deliveries) => {
                // The moduli are coprime: any two of 210 brokers differ in one of three attempts.
                let turns = 5 + u32::from(deliveries.unsigned_abs() % 3);
                now.after(STEP * (rank % turns))
            }
        };
        *pause = Pause::Until(until);
        if until <= now {
            self.0.remove(key);
        }
        (until > now).then_some(until)
    }
}
