//! ISR expansion and shrinking on the leader (KIP-497, KIP-903).
//!
//! The leader proposes one change at a time, against one partition epoch, and the controller
//! decides. While a change is pending, the high watermark follows the maximal ISR: the union of the
//! old and the proposed ISR. Every possible next leader then has all committed records, whatever
//! the outcome.

use alloc::vec::Vec;

use super::{Condition, Output, Partition};
use crate::{
    limits::ALTER_PARTITION_BACKOFF,
    replication::Policy,
    time::{Instant, Now},
};

/// An `AlterPartition` request for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrChange {
    /// The current leader epoch.
    pub epoch: i32,
    /// The partition epoch that the change applies to.
    pub version: i32,
    /// The proposed ISR, as broker ids with the broker epochs from their fetches. The epoch is -1
    /// for the leader and for a follower that sent none.
    pub isr: Vec<(i32, i64)>,
}

/// The controller's response to an [`IsrChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsrAnswer {
    /// The controller committed the change.
    Done {
        /// The new partition epoch.
        version: i32,
    },
    /// The controller rejected the change: a proposed member is fenced, shutting down or restarted.
    Refused,
    /// The partition had already changed. [`Input::Lead`](super::Input::Lead) or `Follow` will
    /// deliver the new state.
    Outdated,
}

/// The ISR committed by the controller, and the pending change.
#[derive(Debug, Default)]
pub(super) struct Isr {
    pub(super) version: i32,
    pub(super) members: Vec<i32>,
    proposed: Option<IsrChange>,
    /// After a rejection, the leader proposes nothing before this instant.
    backoff_until: Option<Instant>,
}

impl IsrChange {
    /// The meaning of a response without an error, which has this partition epoch and ISR.
    ///
    /// A change that completes a reassignment also removes replicas. A leader that adopted its own
    /// proposal would count those towards `min.insync.replicas`, and commit what the ELR lacks.
    #[doc(hidden)]
    #[must_use]
    pub fn accepted_as(&self, version: i32, isr: &[i32]) -> IsrAnswer {
        match isr.len() == self.isr.len() && self.isr.iter().all(|(id, _)| isr.contains(id)) {
            true => IsrAnswer::Done { version },
            false => IsrAnswer::Outdated,
        }
    }
}

impl Isr {
    pub(super) fn new(version: i32, members: Vec<i32>) -> Self {
        Self {
            version,
            members,
            ..Self::default()
        }
    }

    /// Whether an update with this partition epoch should be ignored: it is older, or it is the
    /// epoch that a pending change is based on.
    pub(super) fn is_known(&self, version: i32) -> bool {
        version < self.version || version == self.version && self.proposed.is_some()
    }
}

impl Partition {
    /// Proposes to add followers that have caught up and to remove lagging ones.
    pub(super) fn maybe_alter_isr(&mut self, now: Now, out: &mut Vec<Output>) {
        let in_backoff = self
            .isr
            .backoff_until
            .is_some_and(|until| until > now.monotonic);
        // The metadata quorum's voter set is managed elsewhere.
        let is_quorum = self.config.policy == Policy::Majority;
        let is_blocked = self.isr.proposed.is_some() || in_backoff || is_quorum;
        if is_blocked || !self.replication.is_leader() || self.condition != Condition::Online {
            return;
        }
        self.isr.backoff_until = None;
        let replication = &self.replication;
        let log_start = self.log.log_start();
        let lagging: Vec<i32> = replication.lagging(now.monotonic).collect();
        let replicas = replication.replicas().iter();
        // A follower at the high watermark may still lag the log end, and would be removed again
        // immediately.
        let joins = |id: i32| {
            !replication.lags(now.monotonic, id) && replication.has_caught_up(id, log_start)
        };
        let joining: Vec<i32> = replicas
            .filter(|replica| !replica.counts && replica.is_eligible() && joins(replica.id))
            .map(|replica| replica.id)
            .collect();
        if lagging.is_empty() && joining.is_empty() {
            return;
        }
        self.replication.expand_maximal_isr(&joining);
        let members = self.replication.replicas().iter();
        let members = members.filter(|replica| replica.counts && !lagging.contains(&replica.id));
        let change = IsrChange {
            epoch: self.replication.epoch(),
            version: self.isr.version,
            isr: members
                .map(|replica| (replica.id, replica.broker_epoch))
                .collect(),
        };
        self.isr.proposed = Some(change.clone());
        out.push(Output::AlterIsr(change));
    }

    /// Whether an `AlterPartition` is pending. If so, this leader may already be replaced: adding
    /// the last replica of a reassignment makes the controller move leadership immediately. The
    /// next metadata update resolves the question.
    #[must_use]
    pub fn has_pending_isr_change(&self) -> bool {
        self.isr.proposed.is_some()
    }

    /// On an online leader, returns the leader epoch, the partition epoch and the maximal ISR. The
    /// controller may have a newer partition epoch, but its ISR is a subset of these replicas.
    #[must_use]
    pub fn maximal_isr(&self) -> Option<(i32, i32, Vec<i32>)> {
        let replicas = self.replication.replicas().iter();
        let counted = replicas.filter(|replica| replica.counts);
        let known = (self.replication.epoch(), self.isr.version);
        let leads = self.is_online() && self.replication.is_leader();
        leads.then(|| {
            (
                known.0,
                known.1,
                counted.map(|replica| replica.id).collect(),
            )
        })
    }

    pub(super) fn on_alter_isr_response(
        &mut self,
        now: Now,
        to: &IsrChange,
        answer: IsrAnswer,
        out: &mut Vec<Output>,
    ) {
        if self.isr.proposed.as_ref() != Some(to) {
            return;
        }
        match answer {
            IsrAnswer::Done { version } => {
                let members: Vec<i32> = to.isr.iter().map(|(id, _)| *id).collect();
                let mut before = self.isr.members.iter();
                if version > self.isr.version && before.any(|id| !members.contains(id)) {
                    // The controller may be using a newer `min.insync.replicas`, under which the
                    // removed replica stays eligible for election. The metadata update for this
                    // change arrives after that configuration, so keep the maximal ISR until then.
                    return;
                }
                self.isr = Isr::new(version, members);
            }
            IsrAnswer::Refused => {
                self.isr.proposed = None;
                self.isr.backoff_until = Some(now.monotonic.after(ALTER_PARTITION_BACKOFF));
            }
            // The change may or may not be committed. Keep the maximal ISR until the metadata
            // update.
            IsrAnswer::Outdated => return,
        }
        self.replication.set_maximal_isr(&self.isr.members);
        if answer == IsrAnswer::Refused {
            // Otherwise the ineligible replica would be in every proposal and block the others.
            self.replication.reset_out_of_sync_replicas();
        }
        self.enforce_min_isr(out);
        self.maybe_alter_isr(now, out);
    }

    /// Freezes the high watermark while the ISR is smaller than `min.insync.replicas`. A replica
    /// that leaves the ISR in that state still has every committed record (KIP-966).
    ///
    /// The high watermark of an offline partition stays frozen under any ISR, because its offsets
    /// may include records that the reopen truncates.
    pub(super) fn enforce_min_isr(&mut self, out: &mut Vec<Output>) {
        let replicas = self.replication.replicas().len().max(1);
        let required = self.config.min_insync_replicas.min(replicas);
        let too_few = self.isr.members.len() < required;
        // An ELR member may have been elected before the minimum was lowered, so the new value does
        // not apply to an earlier epoch.
        let too_few = too_few || self.awaits_role() && self.replication.is_frozen();
        let frozen = too_few || self.check_online().is_err();
        if self.replication.freeze_high_watermark(frozen).is_some() {
            self.on_high_watermark(out);
        }
        self.waiters.complete_deletions(&self.replication, out);
    }

    /// When the back-off after a rejection ends, or else when the next follower exceeds the lag
    /// limit.
    pub(super) fn isr_due(&self) -> Option<Instant> {
        if self.isr.proposed.is_some() || !self.replication.is_leader() {
            return None;
        }
        self.isr
            .backoff_until
            .or_else(|| self.replication.next_lag_deadline())
    }
}
