//! Confirms the lease for the reads that are waiting, like Raft's read index.
//!
//! A broker can be fenced during its lease: its address refuses connections, or the controller that
//! renewed the lease was deposed. But a controller waits for [`BROKER_RECONNECT_GRACE`] after the
//! last heartbeat, and after its own election. A [`Round`] shows that neither precedes its start.
//!
//! | since the round began | [`Round::confirmed_until`] |
//! | --- | --- |
//! | this node has left the quorum epoch | nothing |
//! | no heartbeat was sent that renewed the lease | nothing |
//! | no majority of the voters has reported that epoch | nothing |
//! | otherwise | the round's start plus the grace period |
//!
//! The heartbeat's response counts as the quorum leader's report, and this node knows its own
//! epoch. A broker that knows no voters relies on the heartbeat alone.

use alloc::collections::BTreeSet;

use crate::{limits::BROKER_RECONNECT_GRACE, time::Instant};

/// One heartbeat, and one request for the epoch of each of the [`Round::awaited_voters`].
#[derive(Debug)]
pub struct Round {
    began: Instant,
    epoch: i32,
    unreported: BTreeSet<i32>,
    /// How many voters a majority can do without.
    minority: usize,
}

impl Round {
    /// The node `me` must have seen `leader` in `epoch` no earlier than `began`.
    #[must_use]
    pub fn new(
        began: Instant,
        me: i32,
        (leader, epoch): (i32, i32),
        mut voters: BTreeSet<i32>,
    ) -> Self {
        let minority = voters.len().saturating_sub(1) / 2;
        voters.retain(|id| ![me, leader].contains(id));
        Self {
            began,
            epoch,
            unreported: voters,
            minority,
        }
    }

    /// The voters to ask. There are none once a majority has reported.
    pub fn awaited_voters(&self) -> impl Iterator<Item = i32> {
        self.unreported
            .iter()
            .copied()
            .filter(|_| !self.has_majority())
    }

    /// Records the response to a request of this round.
    pub fn on_voter_epoch(&mut self, voter: i32, epoch: i32) {
        if epoch == self.epoch {
            self.unreported.remove(&voter);
        }
    }

    /// The time before which no controller fences this broker unasked. The arguments are the
    /// current [`lease_start`](super::Lifecycle::lease_start) and quorum epoch.
    #[must_use]
    pub fn confirmed_until(&self, lease_start: Option<Instant>, own_epoch: i32) -> Option<Instant> {
        let is_renewed = lease_start >= Some(self.began);
        (own_epoch == self.epoch && is_renewed && self.has_majority())
            .then(|| self.began.after(BROKER_RECONNECT_GRACE))
    }

    fn has_majority(&self) -> bool {
        self.unreported.len() <= self.minority
    }
}
