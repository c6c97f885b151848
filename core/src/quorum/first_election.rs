//! The first election after a node starts prefers the longest log among the reachable voters.
//!
//! Raft lets any majority elect. If one voter is back on an older copy of its volume, it and a
//! lagging voter are a majority that lacks committed records. The third rejects their pre-votes,
//! and wins if they wait for its own request.
//!
//! | the other voters | a granted pre-vote |
//! | --- | --- |
//! | one has not responded yet | waits, for a quarter of the election timeout |
//! | one has rejected, or has fetched in a later epoch | is discarded, for three election timeouts after the first such grant |
//! | otherwise | counts |

use alloc::collections::BTreeSet;

use crate::time::{Duration, Instant};

/// The responses to this node's pre-votes, until it first leads or reaches a leader.
#[derive(Debug, Default)]
pub struct FirstElection {
    awaited: BTreeSet<i32>,
    rejecting: BTreeSet<i32>,
    first_discarded: Option<Instant>,
}

impl FirstElection {
    /// Records that a pre-vote request was sent.
    pub fn on_request(&mut self, voter: i32) {
        self.awaited.insert(voter);
    }

    /// Records a response, or that the request failed.
    pub fn on_outcome(&mut self, voter: i32, is_rejection: bool) {
        self.awaited.remove(&voter);
        match is_rejection {
            true => self.rejecting.insert(voter),
            false => self.rejecting.remove(&voter),
        };
    }

    /// Records a voter's fetch, and returns whether this node must enter its epoch. A restored
    /// voter may have forgotten its vote in that epoch, and would then elect a second leader.
    pub fn on_fetch(&mut self, voter: i32, epoch: i32, own_epoch: i32) -> bool {
        let is_later = epoch > own_epoch;
        self.rejecting.extend(is_later.then_some(voter));
        is_later
    }

    /// Whether a grant that `arrived` counts; `None` while it waits. `timeout` is the election's.
    pub fn counts(&mut self, now: Instant, arrived: Instant, timeout: Duration) -> Option<bool> {
        if !self.awaited.is_empty() && now.since(arrived) < timeout / 4 {
            return None;
        }
        // A voter starts its own election within two timeouts, unless it cannot.
        let is_overdue = |first: &mut Instant| now.since(*first) >= timeout * 3;
        Some(self.rejecting.is_empty() || is_overdue(self.first_discarded.get_or_insert(now)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fetch_in_a_later_epoch_counts_as_a_rejection(epoch in 0..5) {
            let mut first = FirstElection::default();
            prop_assert_eq!(first.on_fetch(1, epoch, 2), epoch > 2);
            let counts = first.counts(Instant(0), Instant(0), Duration::from_secs(1));
            prop_assert_eq!(counts, Some(epoch <= 2));
        }

        #[test]
        fn rejection_or_silence_delays_a_grant_but_never_for_ever(
            outcomes in prop::collection::vec(any::<Option<bool>>(), 0..4),
        ) {
            let mut first = FirstElection::default();
            for (voter, outcome) in (0..).zip(&outcomes) {
                first.on_request(voter);
                if let Some(is_rejection) = outcome {
                    first.on_outcome(voter, *is_rejection);
                }
            }
            let at = |millis| Instant(0).after(Duration::from_millis(millis));
            let mut counts = |millis| first.counts(at(millis), at(0), Duration::from_secs(1));
            prop_assert_eq!(counts(0).is_none(), outcomes.contains(&None));
            for millis in [250, 2999] {
                prop_assert_eq!(counts(millis), Some(!outcomes.contains(&Some(true))));
            }
            prop_assert_eq!(counts(3250), Some(true));
        }
    }
}
