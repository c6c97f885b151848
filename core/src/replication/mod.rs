//! Replication state: the role, the leader epoch and the high watermark.
//!
//! One state machine serves the metadata quorum (KIP-595: a majority commits) and data partitions
//! (KIP-101, KIP-966: the whole ISR commits). Only the [`Policy`] differs. It tracks each replica's
//! *durable* end offset, so records below the high watermark survive a simultaneous power loss on
//! all nodes. It holds no log and sends no messages: the caller reports end offsets and reads the
//! high watermark.
//!
//! A partition with one replica is an ISR of one.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{marks, time::Instant};

#[cfg(test)]
mod tests;
mod throttle;

pub use throttle::Throttle;

/// Which replicas must hold a record durably before it is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// A majority of the voters, which must also hold the first record of the current epoch. A
    /// leader may not commit records of older epochs by counting replicas alone (Raft, figure 8).
    Majority,
    /// Every ISR member. A follower that has not caught up for `lag_max` should leave the ISR.
    InSyncSet {
        /// `replica.lag.time.max.ms`.
        lag_max: Duration,
    },
}

/// A node's role in the current epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// No leader is known.
    Unattached,
    /// This node is the leader.
    Leader {
        /// The log end offset when it became leader, where its epoch starts.
        epoch_start: i64,
    },
    /// This node replicates the leader's log.
    Follower {
        /// The leader's node id.
        leader: i32,
    },
}

/// The leader's view of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The node's id.
    pub id: i32,
    /// The replica's durable end offset. `None` until it fetches in this epoch.
    pub durable_end: Option<i64>,
    /// The log start offset in its last fetch.
    pub log_start: i64,
    /// The broker epoch in its last fetch, or -1 if that had none.
    pub broker_epoch: i64,
    /// Whether it counts towards the high watermark: it is a voter or in the maximal ISR.
    pub counts: bool,
    /// The last time at which it is known to have reached the leader's log end offset.
    pub caught_up_at: Instant,
    /// The time of its last fetch, and the leader's log end offset at that time.
    last_fetch: (Instant, i64),
    /// A lower bound on when it sent its latest fetch.
    fetch_sent_after: Instant,
    /// Its fetch offset, while it is copying the log from its start.
    copy_offset: Option<i64>,
    /// Whether it counts as caught up without fetching; see [`crate::partition::parking`].
    is_parked: bool,
    /// Whether its broker was active at its last fetch.
    is_eligible: bool,
}

impl Replica {
    /// A replica that has not fetched in this epoch.
    fn new(id: i32, counts: bool, now: Instant) -> Self {
        Self {
            id,
            durable_end: None,
            log_start: 0,
            broker_epoch: -1,
            counts,
            caught_up_at: now,
            last_fetch: (now, i64::MAX),
            fetch_sent_after: Instant::default(),
            copy_offset: None,
            is_parked: false,
            is_eligible: true,
        }
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.is_parked
    }

    /// Whether the controller would admit it to the ISR, as far as the leader knows.
    #[must_use]
    pub fn is_eligible(&self) -> bool {
        self.is_eligible
    }
}

/// An invalid role change. Epochs never decrease, and each has at most one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransitionError {
    /// The epoch is older than the current one.
    #[error("epoch {got} is older than {current}")]
    OldEpoch {
        /// The current epoch.
        current: i32,
        /// The requested epoch.
        got: i32,
    },
    /// This epoch already has another leader.
    #[error("epoch {epoch} already has a different leader")]
    OtherLeader {
        /// The requested epoch, which is also the current one.
        epoch: i32,
    },
}

/// The replication state of one log on one node.
///
/// | from \ to | Unattached | Follower(l) | Leader |
/// | --- | --- | --- | --- |
/// | Unattached(e) | e' >= e | e' >= e | e' >= e |
/// | Follower(e, l) | e' > e | e' > e, or e' = e and the same l | e' > e |
/// | Leader(e) | e' >= e | e' > e | e' >= e |
///
/// Re-entering `Leader` in the same epoch only updates the replica set. The high watermark never
/// decreases, unless a follower that lost its copy truncates below it.
#[derive(Clone, Debug)]
pub struct Replication {
    me: i32,
    epoch: i32,
    role: Role,
    policy: Policy,
    /// Sorted by id. Includes `me` on a leader, and is empty in other roles.
    replicas: Vec<Replica>,
    high_watermark: i64,
    /// The last high watermark received from a leader. Records replicated from that leader below it
    /// are in every later leader's log.
    leader_high_watermark: i64,
    /// Stops the high watermark from advancing while the ISR is below `min.insync.replicas`, or
    /// the log is offline.
    frozen: bool,
}

impl Replication {
    /// Starts unattached, from the persisted `epoch` and `high_watermark`.
    #[must_use]
    pub fn new(me: i32, policy: Policy, epoch: i32, high_watermark: i64) -> Self {
        Self {
            me,
            epoch,
            role: Role::Unattached,
            policy,
            replicas: Vec::new(),
            high_watermark,
            leader_high_watermark: 0,
            frozen: false,
        }
    }

    /// This node's id.
    #[must_use]
    pub fn me(&self) -> i32 {
        self.me
    }

    /// The current leader epoch.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.epoch
    }

    /// This node's role in the current epoch.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// Whether this node is the leader of the current epoch.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader { .. })
    }

    /// The offset below which all records are committed.
    #[must_use]
    pub fn high_watermark(&self) -> i64 {
        self.high_watermark
    }

    /// False on a new leader until its high watermark reaches the start of its epoch. Until then
    /// the high watermark may be lower than one that the previous leader reported.
    #[must_use]
    pub fn is_high_watermark_known(&self) -> bool {
        match self.role {
            Role::Leader { epoch_start } => self.high_watermark >= epoch_start,
            _ => true,
        }
    }

    /// How far `log_end` is behind the leader's high watermark. Zero on the leader.
    #[must_use]
    pub fn lag(&self, log_end: i64) -> i64 {
        match self.is_leader() {
            true => 0,
            false => (self.leader_high_watermark - log_end).max(0),
        }
    }

    /// The high watermark to report to consumers. A new leader reports at least the start of its
    /// epoch. With a lower value a consumer would wrongly conclude that it has reached the end, and
    /// with an error it could not wait for records.
    #[must_use]
    pub fn reported_high_watermark(&self) -> i64 {
        match self.role {
            Role::Leader { epoch_start } => self.high_watermark.max(epoch_start),
            _ => self.high_watermark,
        }
    }

    /// The number of voters, or the size of the maximal ISR.
    #[must_use]
    pub fn in_sync(&self) -> usize {
        self.replicas.iter().filter(|r| r.counts).count()
    }

    /// All replicas, sorted by id. Empty unless this node is the leader.
    #[must_use]
    pub fn replicas(&self) -> &[Replica] {
        &self.replicas
    }

    /// Whether every other counted replica sent a fetch in this epoch after `then`, which proves
    /// that none of them led a later epoch at that time.
    ///
    /// The send time matters: if this node stalled, a fetch processed after `then` may be much
    /// older. The result is false below `min.insync.replicas`, because a replica outside the ISR
    /// may be elected.
    #[must_use]
    pub fn is_leadership_confirmed_since(&self, then: Instant) -> bool {
        !self.frozen && self.not_heard_since(then).all(|r| !r.counts)
    }

    /// The other replicas that have sent no fetch in this epoch after `then`.
    pub(crate) fn not_heard_since(&self, then: Instant) -> impl Iterator<Item = &Replica> {
        let is_heard = move |r: &Replica| r.durable_end.is_some() && r.fetch_sent_after > then;
        let others = self.replicas.iter().filter(|r| r.id != self.me);
        others.filter(move |r| !is_heard(r))
    }

    /// Makes this node the leader of `epoch`. `members` lists all replicas, each with whether it
    /// counts towards the high watermark; this node is added if missing. `durable_end` and
    /// `log_end` describe the local log.
    pub fn lead(
        &mut self,
        now: Instant,
        epoch: i32,
        members: &[(i32, bool)],
        durable_end: i64,
        log_end: i64,
    ) -> Result<(), TransitionError> {
        self.check_transition(epoch, |role| {
            matches!(role, Role::Leader { .. } | Role::Unattached)
        })?;
        let known = if self.is_leader() && epoch == self.epoch {
            core::mem::take(&mut self.replicas)
        } else {
            self.role = Role::Leader {
                epoch_start: log_end,
            };
            Vec::new()
        };
        self.epoch = epoch;
        self.replicas = members
            .iter()
            .map(|&(id, counts)| match known.iter().find(|r| r.id == id) {
                Some(&replica) => Replica {
                    counts,
                    // A replica outside the ISR must fetch again to show that it is alive.
                    durable_end: replica.durable_end.filter(|_| counts),
                    ..replica
                },
                None => Replica::new(id, counts, now),
            })
            .collect();
        let me = self.me;
        if !self.replicas.iter().any(|r| r.id == me) {
            self.replicas.push(Replica::new(me, true, now));
        }
        self.replicas.sort_by_key(|r| r.id);
        self.replicas.dedup_by_key(|r| r.id);
        self.on_durable_end(now, me, durable_end, log_end);
        Ok(())
    }

    /// Makes this node a follower of `leader` in `epoch`.
    pub fn follow(&mut self, epoch: i32, leader: i32) -> Result<(), TransitionError> {
        self.check_transition(epoch, |role| match role {
            Role::Unattached => true,
            Role::Follower { leader: current } => current == leader,
            Role::Leader { .. } => false,
        })?;
        self.epoch = epoch;
        self.role = Role::Follower { leader };
        self.replicas.clear();
        Ok(())
    }

    /// Forgets the leader: `epoch` has none yet, or this node resigned.
    pub fn detach(&mut self, epoch: i32) -> Result<(), TransitionError> {
        self.check_transition(epoch, |role| !matches!(role, Role::Follower { .. }))?;
        self.epoch = epoch;
        self.role = Role::Unattached;
        self.replicas.clear();
        Ok(())
    }

    /// Records that `replica` is durable below `end`. On a follower, its own progress raises the
    /// high watermark towards the leader's. Returns the high watermark if it advanced.
    pub fn on_durable_end(
        &mut self,
        now: Instant,
        replica: i32,
        end: i64,
        leader_log_end: i64,
    ) -> Option<i64> {
        if !self.is_leader() {
            let committed = self.leader_high_watermark.min(end);
            return (replica == self.me).then(|| self.raise_high_watermark(committed))?;
        }
        let replica = self.replicas.iter_mut().find(|r| r.id == replica)?;
        replica.durable_end = Some(replica.durable_end.map_or(end, |known| known.max(end)));
        if end >= leader_log_end {
            replica.caught_up_at = now;
        } else if end >= replica.last_fetch.1 {
            // Under load a follower never reaches the current log end, so compare with the log end
            // at its previous fetch.
            replica.caught_up_at = replica.caught_up_at.max(replica.last_fetch.0);
        }
        replica.last_fetch = (now, leader_log_end);
        self.advance()
    }

    /// Records the log start offset and broker epoch of a fetch that was sent after `sent_after`.
    pub fn on_replica_fetch(
        &mut self,
        replica: i32,
        log_start: i64,
        broker_epoch: i64,
        sent_after: Instant,
    ) {
        if let Some(replica) = self.replicas.iter_mut().find(|r| r.id == replica) {
            replica.fetch_sent_after = replica.fetch_sent_after.max(sent_after);
            replica.is_parked = false;
            if broker_epoch > replica.broker_epoch {
                // The broker restarted and may have lost records.
                replica.durable_end = None;
            }
            (replica.log_start, replica.broker_epoch) = (log_start, broker_epoch);
        }
    }

    pub(crate) fn set_eligible(&mut self, replica: i32, is_eligible: bool) {
        if let Some(replica) = self.replicas.iter_mut().find(|r| r.id == replica) {
            replica.is_eligible = is_eligible;
        }
    }

    /// Suspends the lag limit of a follower at the log end, until it fetches or is resumed.
    pub(crate) fn park(&mut self, replica: i32) {
        if let Some(replica) = self.replicas.iter_mut().find(|r| r.id == replica) {
            marks::FOLLOWER_PARKED.reach();
            replica.is_parked = true;
        }
    }

    /// Ends [`Replication::park`]. The follower was at the log end until `last_fetch`. A fetch of
    /// its own may have ended it already.
    pub(crate) fn resume(&mut self, replica: i32, last_fetch: Instant) {
        if let Some(replica) = self.replicas.iter_mut().find(|r| r.id == replica) {
            replica.is_parked = false;
            replica.caught_up_at = replica.caught_up_at.max(last_fetch);
        }
    }

    /// Records a follower's fetch offset, after [`Replication::on_replica_fetch`]. A copy starts
    /// with an empty log, and ends when that has records and reaches the high watermark.
    pub(crate) fn on_copy_progress(&mut self, replica: i32, offset: i64) {
        if let Some(replica) = self.replicas.iter_mut().find(|r| r.id == replica) {
            let continues = replica.copy_offset.is_some() && offset < self.high_watermark;
            replica.copy_offset = (continues || offset <= replica.log_start).then_some(offset);
        }
    }

    /// The lowest offset that a follower which is copying the log still needs. It may have fetched
    /// a record that a later tombstone deletes, so the cleaner keeps the tombstones from here on.
    #[must_use]
    pub fn lowest_copy_offset(&self) -> i64 {
        let offsets = self
            .replicas
            .iter()
            .filter_map(|replica| replica.copy_offset);
        offsets.min().unwrap_or(i64::MAX)
    }

    /// Adds `members` to the replicas that count towards the high watermark.
    pub fn expand_maximal_isr(&mut self, members: &[i32]) {
        let joining = self.replicas.iter_mut().filter(|r| members.contains(&r.id));
        joining.for_each(|replica| replica.counts = true);
    }

    /// Makes exactly `members` count towards the high watermark. The next
    /// [`Replication::freeze_high_watermark`] recomputes it.
    pub fn set_maximal_isr(&mut self, members: &[i32]) {
        for replica in &mut self.replicas {
            replica.counts = members.contains(&replica.id);
        }
    }

    /// Forgets the end offsets of replicas outside the ISR. One of them may be down, so each must
    /// fetch again before it can join.
    pub fn reset_out_of_sync_replicas(&mut self) {
        let outside = self.replicas.iter_mut().filter(|r| !r.counts);
        outside.for_each(|replica| replica.durable_end = None);
    }

    /// Freezes or unfreezes the high watermark. Returns the high watermark if it advanced.
    pub fn freeze_high_watermark(&mut self, frozen: bool) -> Option<i64> {
        self.frozen = frozen;
        self.advance()
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.frozen
    }

    /// When the next ISR follower will exceed `replica.lag.time.max.ms` unless it catches up.
    #[must_use]
    pub fn next_lag_deadline(&self) -> Option<Instant> {
        let Policy::InSyncSet { lag_max } = self.policy else {
            return None;
        };
        let others = self.replicas.iter().filter(|r| r.counts && r.id != self.me);
        let fetching = others.filter(|r| !r.is_parked);
        fetching.map(|r| r.caught_up_at.after(lag_max)).min()
    }

    /// Whether followers adopt the leader's log start offset. Metadata replicas do not: each trims
    /// its log by its own snapshots (KIP-630).
    #[must_use]
    pub fn shares_log_start(&self) -> bool {
        self.policy != Policy::Majority
    }

    /// Whether every replica that could be the next leader has deleted the records below
    /// `log_start`.
    #[must_use]
    pub fn all_start_at(&self, log_start: i64) -> bool {
        let mut others = self.replicas.iter().filter(|r| r.counts && r.id != self.me);
        // Below `min.insync.replicas`, a replica outside the ISR may be elected.
        !self.shares_log_start()
            || !self.frozen && others.all(|replica| replica.log_start >= log_start)
    }

    /// Whether a replica may join the ISR. It must have reached both the high watermark and the
    /// start of this epoch (KIP-966), and have deleted the records below the leader's `log_start`.
    #[must_use]
    pub fn has_caught_up(&self, replica: i32, log_start: i64) -> bool {
        let Role::Leader { epoch_start } = self.role else {
            return false;
        };
        let needed = self.high_watermark.max(epoch_start);
        let mut found = self.replicas.iter().filter(|r| r.id == replica);
        found.any(|r| r.log_start >= log_start && r.durable_end.is_some_and(|end| end >= needed))
    }

    /// Handles the leader's high watermark on a follower whose log is a prefix of the leader's. The
    /// local high watermark never passes `durable_end`. Returns it if it advanced.
    pub fn on_leader_high_watermark(
        &mut self,
        high_watermark: i64,
        durable_end: i64,
    ) -> Option<i64> {
        if self.is_leader() {
            return None;
        }
        self.leader_high_watermark = high_watermark;
        self.raise_high_watermark(high_watermark.min(durable_end))
    }

    /// Raises the high watermark to at least `log_start`, since everything below that is committed.
    pub fn on_log_start(&mut self, log_start: i64) {
        self.high_watermark = self.high_watermark.max(log_start);
    }

    /// Handles a truncation of the local log to `end`. Followers' records beyond `end` stop
    /// counting.
    pub fn truncated(&mut self, end: i64) {
        if self.is_leader() && end < self.high_watermark {
            marks::HIGH_WATERMARK_FELL.reach();
        }
        self.high_watermark = self.high_watermark.min(end);
        if let Role::Leader { epoch_start } = &mut self.role {
            *epoch_start = end.min(*epoch_start);
        }
        for replica in &mut self.replicas {
            replica.durable_end = replica.durable_end.map(|known| known.min(end));
        }
    }

    /// The ISR followers that exceed `replica.lag.time.max.ms`.
    pub fn lagging(&self, now: Instant) -> impl Iterator<Item = i32> + '_ {
        let counting = self.replicas.iter().filter(|r| r.counts);
        let counting = counting.map(|r| r.id);
        counting.filter(move |id| self.lags(now, *id))
    }

    /// Whether `replica` is a follower that exceeds `replica.lag.time.max.ms`.
    #[must_use]
    pub fn lags(&self, now: Instant, replica: i32) -> bool {
        let Policy::InSyncSet { lag_max } = self.policy else {
            return false;
        };
        let mut found = self.replicas.iter().filter(|r| r.id == replica);
        replica != self.me && found.any(|r| !r.is_parked && now.since(r.caught_up_at) >= lag_max)
    }

    fn check_transition(
        &self,
        epoch: i32,
        same_epoch: impl FnOnce(Role) -> bool,
    ) -> Result<(), TransitionError> {
        if epoch < self.epoch {
            Err(TransitionError::OldEpoch {
                current: self.epoch,
                got: epoch,
            })
        } else if epoch == self.epoch && !same_epoch(self.role) {
            Err(TransitionError::OtherLeader { epoch })
        } else {
            Ok(())
        }
    }

    fn advance(&mut self) -> Option<i64> {
        let Role::Leader { epoch_start } = self.role else {
            return None;
        };
        if self.frozen {
            return None;
        }
        // A replica that has not fetched counts as empty.
        let mut ends: Vec<i64> = self
            .replicas
            .iter()
            .filter(|r| r.counts)
            .map(|r| r.durable_end.unwrap_or(0))
            .collect();
        ends.sort_unstable();
        let committed = match self.policy {
            // In ascending order, the offsets from this index on form a majority.
            Policy::Majority => {
                let committed = *ends.get(ends.len().saturating_sub(1) / 2)?;
                (committed > epoch_start).then_some(committed)?
            }
            Policy::InSyncSet { .. } => *ends.first()?,
        };
        self.raise_high_watermark(committed)
    }

    fn raise_high_watermark(&mut self, committed: i64) -> Option<i64> {
        (committed > self.high_watermark).then(|| {
            self.high_watermark = committed;
            committed
        })
    }
}
