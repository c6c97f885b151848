//! The follower role: replicating the leader's log (KIP-101, KIP-595).
//!
//! A follower fetches only when its whole log is durable. The fetch offset therefore reports its
//! durable end offset to the leader. Records that the leader receives during the follower's sync
//! arrive in the next response, as in group commit. The log does not change while a fetch is in
//! flight, so a response either matches the log or is stale.
//!
//! If the logs have diverged, the follower reopens and truncates its log, using the same path as
//! after a failed write. It truncates committed records only after an unclean election (`loss.rs`).
//!
//! If the leader has compacted records that the follower lacks, one of them may be a tombstone for
//! a key that the follower has. The follower then discards its log and copies the leader's
//! (`docs/adr/0021-compaction.md`). `rejoin.rs` and `slow_copy.rs` have the other reasons.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{Acks, AppendOptions, EpochEnd, Origin, Output, Partition, append::Records};
use crate::{
    batch, marks,
    replication::{Policy, Role},
    time::Now,
};

/// A follower's Fetch request for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaFetch {
    /// The leader's node id.
    pub leader: i32,
    /// The current leader epoch.
    pub epoch: i32,
    /// The follower's log end offset. Everything below it is durable.
    pub offset: i64,
    /// The leader epoch of the follower's last record, if any.
    pub last_epoch: Option<i32>,
    /// The follower's log start offset.
    pub log_start: i64,
    /// The follower's high watermark.
    pub high_watermark: i64,
}

/// The leader's response to a [`ReplicaFetch`].
#[derive(Clone, Debug)]
pub struct LeaderLog {
    /// The leader's log start offset.
    pub log_start: i64,
    /// The leader's high watermark.
    pub high_watermark: i64,
    /// The records, or the reason why there are none.
    pub found: Found,
}

/// The result of a follower's fetch.
#[derive(Clone, Debug)]
pub enum Found {
    /// The batches at the fetch offset. Empty if the follower has caught up.
    Records(Bytes),
    /// The logs diverge at the end of this epoch, or earlier.
    Parted(EpochEnd),
    /// `OFFSET_OUT_OF_RANGE`: the leader's log ends before the fetch offset or starts after it.
    OutOfRange {
        /// The leader's log end offset.
        log_end: i64,
    },
    /// This node has downloaded a snapshot that covers everything below the leader's `log_start`.
    Snapshot,
}

impl Partition {
    /// The fetch that awaits its response. This is the only record of it: [`Output::Fetch`] reports
    /// a change, and the driver reads the fetch here whenever it builds or retries a request.
    #[must_use]
    pub fn pending_fetch(&self) -> Option<ReplicaFetch> {
        self.fetch_loop.in_flight().filter(|_| self.is_online())
    }

    /// Starts or restarts the fetch loop.
    pub(super) fn start_following(&mut self, now: Now, out: &mut Vec<Output>) {
        self.rejoin.on_new_leader();
        self.fetch_loop.restart();
        if self.is_online() {
            self.maybe_sync(now, out);
        }
        self.maybe_fetch(out);
    }

    /// Sends the next fetch if the whole log is durable.
    pub(super) fn maybe_fetch(&mut self, out: &mut Vec<Output>) {
        let Role::Follower { leader } = self.replication.role() else {
            return;
        };
        // Report a changed log start offset promptly. Otherwise the leader would keep redirecting
        // consumers here for offsets that local retention has deleted.
        let start = self.log.log_start();
        let in_flight = self.fetch_loop.in_flight();
        if in_flight.is_some_and(|fetch| fetch.log_start != start) {
            self.fetch_loop.restart();
        }
        let offset = self.log.log_end();
        let is_durable = !self.durability.is_rolling_back() && self.durable_end() >= offset;
        if !self.fetch_loop.awaits_sync() || !is_durable || !self.is_online() {
            return;
        }
        if self.awaits_producer_state() {
            return;
        }
        let offset = self.lost.map_or(offset, |lost| lost.from.min(offset));
        let fetch = ReplicaFetch {
            leader,
            epoch: self.replication.epoch(),
            offset: self.rejoin_offset().unwrap_or(offset),
            last_epoch: self.log.epochs().epoch_for_offset(offset - 1),
            log_start: self.log.log_start(),
            high_watermark: self.replication.high_watermark(),
        };
        self.fetch_loop.send(fetch, out);
    }

    pub(super) fn on_fetch_response(
        &mut self,
        now: Now,
        to: &ReplicaFetch,
        leader: LeaderLog,
        out: &mut Vec<Output>,
    ) {
        if self.pending_fetch() != Some(*to) {
            return;
        }
        self.fetch_loop.restart();
        self.is_keeping_committed = false;
        if let Some(lost) = self.lost {
            return self.repair(now, lost, &leader, out);
        }
        if self.on_comparison(now, &leader, out)
            || !self.check_rejoin(now, to, &leader, out)
            || self.discards_slow_copy(now, to, &leader, out)
            || self.doubts_kafka_leader(to, &leader, out)
        {
            return self.maybe_fetch(out);
        }
        match leader.found {
            Found::Records(records) => {
                let high_watermark = leader.high_watermark;
                let (durable, replication) = (self.durable_end(), &mut self.replication);
                let advanced = replication.on_leader_high_watermark(high_watermark, durable);
                if advanced.is_some() {
                    self.on_high_watermark(out);
                }
                self.on_leader_log_start(leader.log_start, out);
                let records = up_to_epoch(&records, to.epoch);
                // A new leader's high watermark may be below what it has compacted. It compacts
                // nothing more there until the high watermark advances.
                if records.is_empty() || high_watermark > to.offset {
                    self.fetch_loop.maybe_end_copy();
                }
                let has_diverged = self.ends_within(&records);
                // After a reopen, a follower of a tiered topic gets its producer state.
                let must_reopen = self.swap.is_some() || self.config.remote.is_readable();
                if has_diverged && (leader.log_start < to.offset || must_reopen) {
                    // The leader has earlier records that this log lacks, as after an unclean
                    // election.
                    self.truncate_fully_and_start_at(leader.log_start, out);
                } else if !has_diverged && self.may_have_missed_tombstone(to, &records) {
                    self.copy_again(leader.log_start, out);
                } else if !records.is_empty() {
                    if has_diverged {
                        let end = self.log.log_end();
                        self.log.restart_at(end, now.wall, &mut self.effects);
                        self.push_effects(out);
                    }
                    self.append_as_follower(now, &records, out);
                }
                if self.log.log_end() >= high_watermark {
                    self.fetch_loop.on_high_watermark_reached();
                }
            }
            Found::Parted(end) => self.on_divergence(now, end, leader.log_start, out),
            Found::OutOfRange { .. } if leader.log_start > to.offset => {
                self.truncate_fully_and_start_at(leader.log_start, out);
            }
            Found::Snapshot => self.truncate_fully_and_start_at(leader.log_start, out),
            Found::OutOfRange { log_end } if self.keeps_committed(log_end, leader.log_start) => {
                self.fetch_loop.back_off(now)
            }
            Found::OutOfRange { log_end } => self.truncate_to(now, log_end, leader.log_start, out),
        }
        self.maybe_fetch(out);
    }

    /// Handles a leader whose log has other records, or none, after `end`.
    fn on_divergence(&mut self, now: Now, end: EpochEnd, log_start: i64, out: &mut Vec<Output>) {
        let own = self
            .log
            .epochs()
            .end_offset_for(end.leader_epoch, self.log.log_end());
        let own = own.map_or(self.log.log_start(), |own| own.end_offset);
        let offset = own.min(end.end_offset);
        // A leader that copied a compacted log does not know the epochs that were compacted away.
        let lacking = if self.config.log.compact {
            end.end_offset
        } else {
            offset
        };
        match self.keeps_committed(lacking, log_start) {
            true => self.fetch_loop.back_off(now),
            false => self.truncate_to(now, offset, log_start, out),
        }
    }

    /// Whether the local log ends inside the first batch of `records`. If so, the logs diverged,
    /// and the leader deleted its records there before the divergence could be detected. The whole
    /// local log is then unusable.
    fn ends_within(&self, records: &Bytes) -> bool {
        let first = batch::read_header(records);
        !self.log.is_empty() && first.is_some_and(|first| first.base_offset < self.log.log_end())
    }

    /// Whether `records` lack an offset, unless this follower is copying the log from its start.
    /// In that case it has only records that the same leader still had, and that leader keeps their
    /// tombstones ([`Replication::lowest_copy_offset`](crate::replication::Replication)).
    fn may_have_missed_tombstone(&mut self, fetch: &ReplicaFetch, records: &Bytes) -> bool {
        !self.fetch_loop.track_copy(fetch)
            && self.replication.shares_log_start()
            && is_compacted(records, fetch.offset)
    }

    fn append_as_follower(&mut self, now: Now, records: &Bytes, out: &mut Vec<Output>) {
        let options = AppendOptions {
            acks: Acks::None,
            origin: Origin::Replication,
            expected_leader_epoch: None,
        };
        match self.try_append(now, Records::Raw(records.clone()), &options, out) {
            // An empty log may receive a batch that starts below its end offset. That range is not
            // synced yet.
            Ok(appended) => self.durability.mark_unsynced_from(appended.base_offset),
            Err(error) => {
                let offset = self.log.log_end();
                tracing::error!(%error, offset, "cannot append the leader's records; retrying the fetch");
                self.fetch_loop.back_off(now);
            }
        }
    }

    pub(super) fn on_leader_log_start(&mut self, log_start: i64, out: &mut Vec<Output>) {
        if !self.replication.shares_log_start() {
            return;
        }
        let high_watermark = self.replication.high_watermark();
        // Records above the local high watermark are deleted after a later response.
        let moved = self.log.advance_log_start(
            log_start.min(high_watermark),
            high_watermark,
            &mut self.effects,
        );
        if moved == Ok(true) {
            self.push_effects(out);
        }
    }

    /// Discards the whole log and restarts it at `log_start`. The first batch may start below that.
    pub(super) fn truncate_fully_and_start_at(&mut self, log_start: i64, out: &mut Vec<Output>) {
        let start = self.log.log_start();
        if self.config.consent.is_out_of_sync
            && start < log_start
            && log_start <= self.log.log_end()
        {
            // The records go first (`deleted_prefix.rs`). The next fetch is out of range.
            return self.reopen(start, out);
        }
        self.log.force_log_start(log_start);
        self.reopen(0, out);
    }

    /// Truncates to `offset`, at or below which the logs diverge. `log_start` is the leader's.
    fn truncate_to(&mut self, now: Now, offset: i64, log_start: i64, out: &mut Vec<Output>) {
        if offset >= self.log.log_end() {
            // Nothing would be truncated, so an immediate retry would repeat the same fetch.
            self.fetch_loop.back_off(now);
            return;
        }
        if self.on_deleted_prefix(offset, log_start, out) {
            return;
        }
        if offset < self.replication.high_watermark() {
            tracing::error!(
                offset,
                "the leader's log diverges below the local high watermark"
            );
            if self.config.policy == Policy::Majority {
                // Nodes have applied these metadata records, and their state would contradict the
                // truncated log. Such a leader was elected from stale or empty disks. The operator
                // must decide which data is authoritative.
                marks::SETTLED_METADATA_CUT.reach();
                self.fetch_loop.back_off(now);
                return;
            }
        }
        // The cleaner may have removed records because of those that are now truncated.
        let cleaned = match self.config.log.compact {
            true => self.replication.high_watermark(),
            false => 0,
        };
        let cleaned = cleaned.max(self.log.cleaning_progress().first_dirty);
        // The leader has earlier records that this log lacks.
        let lacks_records = offset < self.log.log_start().max(cleaned);
        if lacks_records {
            self.truncate_fully_and_start_at(log_start, out);
            return;
        }
        self.reopen(offset, out);
    }
}

/// Drops batches from epochs after `epoch`. The former leader may have become a follower during a
/// slow read and returned the new leader's records, which do not continue this log (KAFKA-18723).
fn up_to_epoch(records: &Bytes, epoch: i32) -> Bytes {
    let mut end = 0;
    while let Some(header) = records.get(end..).and_then(batch::read_header) {
        if header.partition_leader_epoch > epoch {
            return records.slice(..end);
        }
        // The append rejects an invalid batch.
        let Some(size) = batch::size_of(&header) else {
            break;
        };
        end += size;
    }
    records.clone()
}

/// Whether a record from offset `next` on is missing in the batches. Legacy messages do not tell.
fn is_compacted(records: &Bytes, mut next: i64) -> bool {
    let mut batches = batch::Split::new(records).map_while(Result::ok);
    batches.any(|(_, header, _)| {
        let has_gap = header.base_offset > core::mem::replace(&mut next, header.next_offset());
        has_gap || header.records_count <= header.last_offset_delta
    })
}
