//! Whether the follower of a compacted log may keep its records when it meets a new leader.
//!
//! Leader epochs alone cannot tell. A leader that copied a compacted log may have too late a start
//! for an epoch. And an unclean election may lose a record for which only some replicas have
//! removed an earlier one (`docs/adr/0021-compaction.md`).
//!
//! | state | fetch offset | response | result |
//! | --- | --- | --- | --- |
//! | out of sync, with a log from before an unclean election | [`BEYOND_ANY_LOG`] | any | it copies the log again |
//! | `Unchecked` | the log end | starts an epoch of an earlier leader | `Doubted`; nothing is appended |
//! | `Unchecked` | the log end | other records | `Confirmed` |
//! | `Doubted` | the last record | has that record's batch | `Confirmed`; nothing is appended |
//! | `Doubted` | the last record | starts later | it copies the log again |
//!
//! The cleaner keeps the last batch that it covers. In the last row it has therefore covered a
//! committed record that the follower lacks, so the follower is in neither the ISR nor the ELR.

use alloc::vec::Vec;

use super::{Found, LeaderLog, Output, Partition, ReplicaFetch};
use crate::{batch, marks};

/// A leader responds to this fetch offset at once, and does not count it towards the ISR. The
/// follower thus keeps its log for as long as the leader is unreachable.
const BEYOND_ANY_LOG: i64 = 1 << 62;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rejoin {
    last_batch: LastBatch,
    /// The last leader epoch in which this follower fetched with an empty log.
    empty_in: Option<i32>,
}

/// Whether the leader's log has, or had, the follower's last batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LastBatch {
    #[default]
    Unchecked,
    Doubted,
    Confirmed,
}

impl Rejoin {
    pub(super) fn on_new_leader(&mut self) {
        self.last_batch = LastBatch::Unchecked;
    }
}

impl Partition {
    fn predates_unclean_election(&self) -> bool {
        let Some(unclean) = self.config.consent.out_of_sync_after else {
            return false;
        };
        let end = self.log.log_end();
        let last = self.log.epochs().epoch_for_offset(end - 1);
        self.config.log.compact
            && self.log.log_start() < end
            && unclean <= self.replication.epoch()
            && last.max(self.rejoin.empty_in) < Some(unclean)
    }

    /// The fetch offset, if the next fetch only checks the local log.
    pub(super) fn rejoin_offset(&self) -> Option<i64> {
        match self.rejoin.last_batch {
            _ if self.lost.is_some() => None,
            _ if self.predates_unclean_election() => Some(BEYOND_ANY_LOG),
            LastBatch::Doubted => Some(self.log.log_end() - 1),
            LastBatch::Unchecked | LastBatch::Confirmed => None,
        }
    }

    /// Applies the table above. Returns whether the follower goes on to apply the response.
    pub(super) fn check_rejoin(
        &mut self,
        to: &ReplicaFetch,
        leader: &LeaderLog,
        out: &mut Vec<Output>,
    ) -> bool {
        let end = self.log.log_end();
        if self.predates_unclean_election() {
            self.copy_again(leader.log_start, out);
            return false;
        }
        if end <= self.log.log_start() {
            self.rejoin.empty_in = Some(to.epoch);
        }
        let records = match &leader.found {
            Found::Records(records) if self.rejoin.last_batch != LastBatch::Confirmed => records,
            _ => return to.offset <= end,
        };
        if records.is_empty() {
            return to.offset == end;
        }
        // Legacy messages have no leader epoch.
        let first = batch::Split::new(records)
            .next()
            .and_then(Result::ok)
            .map(|it| it.1);
        let starts_earlier_epoch = first.zip(to.last_epoch).is_some_and(|(first, last)| {
            last < first.partition_leader_epoch && first.partition_leader_epoch < to.epoch
        });
        let shares_records = leader.log_start.max(self.log.log_start()) < end;
        let is_doubtful = self.config.log.compact && starts_earlier_epoch && shares_records;
        match self.rejoin.last_batch {
            LastBatch::Doubted if first.is_some_and(|it| it.base_offset >= end) => {
                self.copy_again(leader.log_start, out)
            }
            LastBatch::Unchecked if is_doubtful => self.rejoin.last_batch = LastBatch::Doubted,
            _ => self.rejoin.last_batch = LastBatch::Confirmed,
        }
        to.offset == end && !is_doubtful
    }

    /// Discards the local log, which may differ from the leader's compacted one.
    pub(super) fn copy_again(&mut self, log_start: i64, out: &mut Vec<Output>) {
        tracing::debug!(
            log_end = self.log.log_end(),
            "copying the leader's compacted log again"
        );
        marks::COMPACTED_LOG_COPIED_AGAIN.reach();
        self.truncate_fully_and_start_at(log_start, out);
    }
}
