//! The state of a follower's fetches. `follower.rs` decides what their responses do to the log.

use alloc::vec::Vec;

use super::{Output, ReplicaFetch};
use crate::{
    limits::REPLICA_FETCH_BACKOFF,
    replication::Role,
    time::{Instant, Now},
};

#[derive(Debug, Default)]
pub(super) struct FetchLoop {
    state: State,
    /// The leader epoch in which this follower is copying the log from its start.
    copy_epoch: Option<i32>,
    /// Whether that copy has reached the leader's high watermark.
    has_copied_committed: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    NotFollowing,
    /// The next fetch is sent as soon as the whole log is durable.
    AwaitingSync,
    InFlight(ReplicaFetch),
    /// The last response could not be applied. The follower retries at this instant.
    BackingOff(Instant),
}

impl FetchLoop {
    pub(super) fn awaits_sync(&self) -> bool {
        matches!(self.state, State::AwaitingSync)
    }

    pub(super) fn in_flight(&self) -> Option<ReplicaFetch> {
        match self.state {
            State::InFlight(fetch) => Some(fetch),
            _ => None,
        }
    }

    pub(super) fn retry_due(&self) -> Option<Instant> {
        match self.state {
            State::BackingOff(due) => Some(due),
            _ => None,
        }
    }

    /// Asks for a new fetch. A response to the previous one is stale from now on.
    pub(super) fn restart(&mut self) {
        self.state = State::AwaitingSync;
    }

    pub(super) fn send(&mut self, fetch: ReplicaFetch, out: &mut Vec<Output>) {
        debug_assert_eq!(self.state, State::AwaitingSync);
        self.state = State::InFlight(fetch);
        out.push(Output::Fetch(Some(fetch)));
    }

    /// Delays a follower's next fetch.
    pub(super) fn back_off(&mut self, now: Now) {
        if self.state != State::NotFollowing {
            self.state = State::BackingOff(now.monotonic.after(REPLICA_FETCH_BACKOFF));
        }
    }

    /// Also cancels the fetch in flight.
    pub(super) fn stop(&mut self, out: &mut Vec<Output>) {
        if let State::InFlight(_) = core::mem::take(&mut self.state) {
            out.push(Output::Fetch(None));
        }
    }

    /// Whether `fetch` starts or continues a copy of one leader's log from its start.
    pub(super) fn track_copy(&mut self, fetch: &ReplicaFetch) -> bool {
        if fetch.offset <= fetch.log_start {
            (self.copy_epoch, self.has_copied_committed) = (Some(fetch.epoch), false);
        }
        self.copy_epoch == Some(fetch.epoch)
    }

    pub(super) fn on_high_watermark_reached(&mut self) {
        self.has_copied_committed = true;
    }

    /// Ends the copy if it has reached the leader's high watermark.
    pub(super) fn maybe_end_copy(&mut self) {
        self.copy_epoch.take_if(|_| self.has_copied_committed);
    }

    /// Only a follower fetches, and only from its current leader.
    pub(super) fn assert_invariants(&self, role: Role, epoch: i32) {
        let is_valid = match (role, self.in_flight()) {
            (Role::Follower { leader }, Some(it)) => (it.leader, it.epoch) == (leader, epoch),
            (Role::Follower { .. }, None) => true,
            _ => self.state == State::NotFollowing,
        };
        assert!(is_valid, "{role:?} in epoch {epoch} has {self:?}");
    }
}
