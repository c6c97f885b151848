//! Divergence below the leader's log start offset.
//!
//! A leader forgets the epochs of the records that it deletes. If a follower's log ends at the
//! leader's log start offset in such an epoch, it may end with records that were never committed.
//! Their producer state must not stay: as leader, that replica would acknowledge their retries
//! without storing them.
//!
//! Deleted records were committed, so every replica that can be elected has the same ones. Only the
//! leader knows these replicas: a follower's metadata may be older than the deletion.
//!
//! | the follower | the leader's response | the follower then |
//! | --- | --- | --- |
//! | has no record below the start, or ends in a known epoch | as usual | continues |
//! | is in the maximal ISR or the ELR | as usual | keeps its producers |
//! | is in neither, and its log is committed | diverges below the start | adopts the start |
//! | is in neither | the same | truncates its log, then restarts it |
//!
//! The follower raises its log start offset last. After a crash, a higher one would make its
//! records look committed.

use alloc::vec::Vec;

use super::{
    EpochEnd, FetchQuery, Fetched, LeaderLog, Output, Partition, QueryError, ReplicaFetch,
};

/// The sender of a replica fetch.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchingReplica {
    /// Its node id.
    pub id: i32,
    /// Its log start offset.
    pub log_start: i64,
}

impl Partition {
    /// Like [`Self::fetch`], for a follower.
    #[doc(hidden)]
    pub fn fetch_for_replica(
        &self,
        query: &FetchQuery,
        replica: FetchingReplica,
    ) -> Result<Fetched, QueryError> {
        let mut fetched = self.fetch(query)?;
        let start = self.log.log_start();
        if query.offset == start
            && start > replica.log_start.max(0)
            && let Some(leader_epoch) = query.last_fetched_epoch
            && self
                .log
                .epochs()
                .entries()
                .iter()
                .all(|it| leader_epoch < it.epoch)
            && !self.can_be_elected(replica.id)
        {
            // The ELR of a later epoch lacks the member that was elected.
            if self.awaits_role() {
                return Err(self.not_leader());
            }
            let end = EpochEnd {
                leader_epoch,
                end_offset: start - 1,
            };
            (fetched.diverging, fetched.plan) = (fetched.diverging.or(Some(end)), None);
            // A follower that lost the records from here on needs to know that this log has them.
            fetched.offsets.high_watermark = self.replication.reported_high_watermark();
        }
        Ok(fetched)
    }

    /// An expansion that empties the ELR unfreezes the high watermark before its metadata arrives.
    /// A shrink takes effect only with its metadata, so a frozen leader knows the current ELR.
    fn can_be_elected(&self, id: i32) -> bool {
        let mut replicas = self.replication.replicas().iter();
        replicas.any(|it| it.id == id && it.counts)
            || self.replication.is_frozen() && self.config.eligible_leader_replicas.contains(&id)
    }

    /// Kafka's leaders report no divergence below their start, so their followers rely on metadata.
    pub(super) fn doubts_kafka_leader(
        &mut self,
        fetch: &ReplicaFetch,
        leader: &LeaderLog,
        out: &mut Vec<Output>,
    ) -> bool {
        self.config.consent.has_kafka_leader
            && self.log.log_end() == leader.log_start
            && fetch.last_epoch < Some(fetch.epoch)
            && self.on_deleted_prefix(leader.log_start, leader.log_start, out)
    }

    /// Handles a follower's divergence at or below `offset`, if the leader has deleted all that
    /// the logs may share. Returns false if the caller has to handle it.
    pub(super) fn on_deleted_prefix(
        &mut self,
        offset: i64,
        leader_start: i64,
        out: &mut Vec<Output>,
    ) -> bool {
        let (start, consent) = (self.log.log_start(), self.config.consent);
        let high_watermark = self.replication.high_watermark();
        let last_epoch = self
            .log
            .epochs()
            .epoch_for_offset(leader_start.saturating_sub(1));
        let is_committed = high_watermark >= leader_start
            && consent.unclean_epoch.max(consent.unseen_epoch) <= last_epoch;

        let is_doubted = offset < leader_start
            || offset == leader_start && consent.is_out_of_sync && !is_committed;
        if !is_doubted || start >= leader_start || !self.replication.shares_log_start() {
            return false;
        }
        let cleaned = self.log.cleaning_progress().first_dirty;
        if is_committed && self.log.log_end() == leader_start {
            self.on_leader_log_start(leader_start, out);
        } else if (cleaned..=offset.min(leader_start - 1)).contains(&high_watermark) {
            self.reopen(high_watermark, out);
        } else {
            self.reopen(offset.min(start), out);
        }
        true
    }
}
