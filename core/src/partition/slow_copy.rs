//! Whether a copy of a Kafka leader's compacted log can have missed a tombstone.
//!
//! Kafka keeps a tombstone for `delete.retention.ms` after it has removed the key's values. A copy
//! that fetches a hole later than that may have a value without its tombstone.
//!
//! | the copy, when it is about to reach the high watermark | result |
//! | --- | --- |
//! | has fetched no late hole | it is kept |
//! | lacks as many offsets as the previous copy | it is kept: the leader has removed nothing since that one read it |
//! | any other | it is discarded, before the follower can join the ISR |
//!
//! The first late hole is recorded on disk, so a copy that a restart interrupts is discarded too.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{Found, LeaderLog, Output, Partition, ReplicaFetch};
use crate::{
    batch,
    time::{Duration, Instant, Now},
};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SlowCopy {
    /// When the first response arrived, while a copy from a Kafka leader is running.
    started: Option<Instant>,
    has_late_hole: bool,
    holes: Holes,
    discarded: Option<Holes>,
}

/// The number of offsets without a record in one leader's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Holes {
    epoch: i32,
    from: i64,
    count: i64,
}

impl Partition {
    /// Applies the table above to a response. Returns whether it discards the log.
    pub(super) fn discards_slow_copy(
        &mut self,
        now: Now,
        to: &ReplicaFetch,
        leader: &LeaderLog,
        out: &mut Vec<Output>,
    ) -> bool {
        let (copy, Found::Records(records)) = (&mut self.rejoin.copy, &leader.found) else {
            return false;
        };
        if to.offset <= to.log_start {
            copy.started = self
                .config
                .consent
                .has_kafka_leader
                .then_some(now.monotonic);
            copy.has_late_hole = false;
            copy.holes = Holes {
                epoch: to.epoch,
                from: to.offset,
                count: 0,
            };
        }
        let Some(started) = copy.started else {
            return false;
        };
        let (count, end) = count_holes(records, to.offset);
        // Kafka counts from the start of its cleaner's pass, so half of the time is a margin.
        let retention_ms = self.config.log.compaction.delete_retention_ms;
        let deadline = started.after(Duration::from_millis(retention_ms.unsigned_abs() / 2));
        copy.holes.count = copy.holes.count.saturating_add(count);
        let was_recorded = copy.has_late_hole;
        copy.has_late_hole |= count > 0 && now.monotonic > deadline;
        if end < leader.high_watermark {
            if copy.has_late_hole && !was_recorded {
                self.log.record_suspect(true, &mut self.effects);
                self.push_effects(out);
            }
            return false;
        }
        copy.started = None;
        // An unclean election may have made the incomplete copy the partition's log.
        let is_suspect = copy.has_late_hole && self.config.consent.is_out_of_sync;
        if !is_suspect || copy.discarded.replace(copy.holes) == Some(copy.holes) {
            self.keep_slow_copy(out);
            return false;
        }
        tracing::warn!(
            leader = to.leader,
            retention_ms,
            "copying a compacted log again, because its Kafka leader may have removed tombstones meanwhile; if this repeats, raise the topic's delete.retention.ms"
        );
        self.copy_again(leader.log_start, out);
        true
    }

    /// Ends the doubt about a copy, because it is proven complete or has been elected.
    pub(super) fn keep_slow_copy(&mut self, out: &mut Vec<Output>) {
        let is_recorded = self.rejoin.copy.has_late_hole || self.log.was_suspect();
        if is_recorded && self.is_online() {
            self.rejoin.copy = SlowCopy::default();
            self.log.record_suspect(false, &mut self.effects);
            self.push_effects(out);
        }
    }
}

/// The number of offsets from `from` on that have no record in the batches, and their end.
fn count_holes(records: &Bytes, from: i64) -> (i64, i64) {
    let batches = batch::Split::new(records).map_while(Result::ok);
    let (count, end) = batches.fold((0, from), |(count, _), (_, header, _)| {
        (
            count + i64::from(header.records_count),
            header.next_offset(),
        )
    });
    (end.saturating_sub(from).saturating_sub(count), end)
}
