//! Decides when the objects of a deleted topic are deleted, and when the ledger forgets it.
//!
//! | the topic was deleted | its objects are deleted |
//! | --- | --- |
//! | under a provisional claim | not before a take-over |
//! | before the last take-over | after the delay |
//! | otherwise | at once |

use alloc::{collections::BTreeMap, vec::Vec};

use ottla_wire::Uuid;

use super::ledger::Ledger;
use crate::time::{Duration, Instant};

/// The request timeouts for which a deleted topic's directory must stay empty before the ledger
/// forgets it, because an upload may still be in flight.
const QUIET_TIMEOUTS: u32 = 20;

/// What the responsible broker has observed of the deleted topics.
#[derive(Debug, Default)]
pub struct DeletedTopics {
    due: BTreeMap<Uuid, Instant>,
    empty_since: BTreeMap<Uuid, Instant>,
}

impl DeletedTopics {
    /// The topics whose objects the store's owner deletes now.
    pub fn due(&mut self, now: Instant, ledger: Ledger<'_>, delay: Duration) -> Vec<Uuid> {
        let (mut topics, claim) = (ledger.deleted_topics(), ledger.claim());
        topics.retain(|_| !claim.is_provisional() && !claim.is_take_over_requested());
        self.due.retain(|topic, _| topics.contains(topic));
        self.empty_since.retain(|topic, _| topics.contains(topic));
        topics.retain(|topic| {
            ledger.has_owned(*topic) || now >= *self.due.entry(*topic).or_insert(now.after(delay))
        });
        Vec::from_iter(topics)
    }

    /// Handles a listing that started at `now`. Returns whether the topic will get no more objects.
    pub fn on_listed(
        &mut self,
        now: Instant,
        topic: Uuid,
        is_empty: bool,
        timeout: Duration,
    ) -> bool {
        if !is_empty {
            self.empty_since.remove(&topic);
        }
        is_empty
            && now.since(*self.empty_since.entry(topic).or_insert(now)) >= QUIET_TIMEOUTS * timeout
    }
}
