//! Decides when the objects of a deleted topic are deleted, and when the ledger forgets it.
//!
//! | the topic was deleted | its objects are deleted |
//! | --- | --- |
//! | under a provisional claim | not before a take-over |
//! | before the last take-over | after the delay |
//! | otherwise | at once |
//!
//! A round checks the store's owner. It then visits the topics that were deleted before that check.
//!
//! | action | [`Outcome`] | next action |
//! | --- | --- | --- |
//! | the check | the cluster owns the store | `List` |
//! | the check | it has no objects there | `Forget` |
//! | `List` | objects | `Delete` |
//! | `List` | none, for the whole quiet period | `RemoveDirectory` |
//! | `RemoveDirectory` | `Done` | `Forget` |
//! | any | any other | the first of the next topic |

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

use ottla_wire::Uuid;

use super::{
    Stop,
    claim::{Access, Intent},
    ledger::Ledger,
};
use crate::{
    marks,
    time::{Duration, Instant},
};

/// The request timeouts for which a deleted topic's directory must stay empty before the ledger
/// forgets it, because an upload may still be in flight.
const QUIET_TIMEOUTS: u32 = 20;

/// What the driver does for a topic.
#[derive(Debug)]
pub enum Action {
    /// List its directory.
    List,
    /// Delete these objects of its directory.
    Delete(Vec<String>),
    /// Remove its empty directory, and its marker.
    RemoveDirectory,
    /// Remove it from the ledger.
    Forget,
}

/// The result of an [`Action`].
#[derive(Debug)]
pub enum Outcome {
    /// The names in the directory.
    Listed(Vec<String>),
    /// Any other action has succeeded.
    Done,
    /// The next round tries again.
    Failed,
}

/// An action that another one for the same topic may follow.
#[derive(Debug)]
enum Running {
    List { started: Instant },
    RemoveDirectory,
}

/// What the responsible broker has observed of the deleted topics.
#[derive(Debug, Default)]
pub struct DeletedTopics {
    due: BTreeMap<Uuid, Instant>,
    empty_since: BTreeMap<Uuid, Instant>,
    request_timeout: Duration,
    renewed: Instant,
    /// The topics that this round has yet to visit.
    round: BTreeSet<Uuid>,
    has_logs: bool,
    is_owned: bool,
    running: Option<(Uuid, Running)>,
}

impl DeletedTopics {
    /// The first renewal is a request timeout after `now`, so a copy lets its original renew first.
    #[must_use]
    pub fn new(now: Instant, request_timeout: Duration) -> Self {
        Self {
            request_timeout,
            renewed: now,
            ..Self::default()
        }
    }

    /// Returns how to check the store's owner, if a round has work.
    pub fn begin_round(&mut self, now: Instant, ledger: Ledger<'_>) -> Option<Intent> {
        (self.round, self.has_logs) = (ledger.deleted_topics(), ledger.has_logs());
        self.is_owned = false;
        if !self.has_logs && !ledger.claim().is_take_over_requested() && self.round.is_empty() {
            return None;
        }
        if now.since(self.renewed) < self.request_timeout {
            return Some(Intent::Read);
        }
        self.renewed = now;
        Some(Intent::Renew)
    }

    /// Takes the result of that check and the ledger after it. Returns the first action.
    ///
    /// # Errors
    /// If the cluster may not delete its objects. That ends the round.
    pub fn on_checked(
        &mut self,
        now: Instant,
        access: Access,
        ledger: Ledger<'_>,
        delay: Duration,
    ) -> Result<Option<(Uuid, Action)>, Stop> {
        self.is_owned = match access {
            Access::Refused(stop) if self.has_logs => return Err(stop),
            Access::Owned(claim) if claim.is_provisional() && !self.round.is_empty() => {
                return Err(Stop::CopiedCluster);
            }
            _ => access.claim().is_some(),
        };
        let due = self.due(now, ledger, delay);
        self.round.retain(|topic| due.contains(topic));
        Ok(self.next_topic(now))
    }

    /// Takes the result of an action, and returns the next one of the round.
    pub fn step(&mut self, now: Instant, outcome: Outcome) -> Option<(Uuid, Action)> {
        debug_assert!(self.is_owned || self.running.is_none());
        match (self.running.take(), outcome) {
            (Some((topic, Running::List { started })), Outcome::Listed(names)) => {
                if !names.is_empty() {
                    self.empty_since.remove(&topic);
                    marks::REMOTE_TOPIC_SWEPT.reach();
                    return Some((topic, Action::Delete(names)));
                }
                let quiet = started.since(*self.empty_since.entry(topic).or_insert(started));
                if quiet < QUIET_TIMEOUTS * self.request_timeout {
                    return self.next_topic(now);
                }
                self.running = Some((topic, Running::RemoveDirectory));
                Some((topic, Action::RemoveDirectory))
            }
            (Some((topic, Running::RemoveDirectory)), Outcome::Done) => {
                Some((topic, Action::Forget))
            }
            _ => self.next_topic(now),
        }
    }

    fn next_topic(&mut self, started: Instant) -> Option<(Uuid, Action)> {
        let topic = self.round.pop_first()?;
        if !self.is_owned {
            return Some((topic, Action::Forget));
        }
        self.running = Some((topic, Running::List { started }));
        Some((topic, Action::List))
    }

    /// The topics whose objects the store's owner deletes now.
    pub(in crate::log) fn due(
        &mut self,
        now: Instant,
        ledger: Ledger<'_>,
        delay: Duration,
    ) -> Vec<Uuid> {
        let (mut topics, claim) = (ledger.deleted_topics(), ledger.claim());
        topics.retain(|_| !claim.is_provisional() && !claim.is_take_over_requested());
        self.due.retain(|topic, _| topics.contains(topic));
        self.empty_since.retain(|topic, _| topics.contains(topic));
        topics.retain(|topic| {
            ledger.has_owned(*topic) || now >= *self.due.entry(*topic).or_insert(now.after(delay))
        });
        Vec::from_iter(topics)
    }
}
