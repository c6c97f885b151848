//! Retention, the log start offset, and clean shutdown.
//!
//! Retention deletes whole segments, oldest first, and only below the high watermark, so it never
//! deletes unreplicated records. Producer state expires independently of segments.

use alloc::{collections::BTreeSet, vec::Vec};

use super::{Effect, FileName, Log, Segment, append::Undo, roll};
use crate::{
    marks,
    time::{Duration, Timestamp},
};

/// The most segments deleted per call. Each deletion takes time, and writes wait for all of them.
const SEGMENTS_PER_ROUND: usize = 16;

/// Why the log start offset cannot advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogStartError {
    /// `OFFSET_OUT_OF_RANGE`: the offset is above the high watermark.
    #[error("offset {got} is above the high watermark {high_watermark}")]
    AboveHighWatermark {
        /// The requested log start offset.
        got: i64,
        /// The largest valid log start offset.
        high_watermark: i64,
    },
}

/// The result of one retention round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Retained {
    /// The number of segments deleted.
    pub segments: usize,
    /// The log bytes deleted.
    pub bytes: u64,
    /// Whether the active segment was rolled so that it can be deleted too.
    pub rolled: bool,
    /// Whether more segments are due for deletion in the next call.
    pub more: bool,
}

/// The retention of a log whose older segments are in tiered storage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalRetention {
    pub(crate) time: Option<Duration>,
    pub(crate) bytes: Option<u64>,
    /// A segment that ends after this offset does not expire.
    pub(crate) uploaded_end: i64,
}

impl Log {
    /// Deletes segments below `high_watermark` that exceed `retention.ms` or `retention.bytes`, or
    /// are below the log start offset. Advances the log start offset, which the driver checkpoints.
    ///
    /// An expired active segment is rolled first. A roll needs disk space, so it is completed or
    /// rolled back like an append ([`Log::written`]). The next call deletes the segment.
    pub fn retain(
        &mut self,
        now: Timestamp,
        high_watermark: i64,
        out: &mut Vec<Effect>,
    ) -> Retained {
        self.retain_locally(now, high_watermark, None, out)
    }

    /// Like [`Log::retain`]. `local` replaces the topic's retention.
    pub(crate) fn retain_locally(
        &mut self,
        now: Timestamp,
        high_watermark: i64,
        local: Option<LocalRetention>,
        out: &mut Vec<Effect>,
    ) -> Retained {
        // Keep the segment that a pending rollback would return to.
        let pinned_from = self.undo.front().map_or(i64::MAX, |undo| undo.active.base);
        let mut excess = self.excess_bytes(high_watermark, local);
        let mut count = 0;
        let mut bytes = 0;
        let (mut rolled, mut more) = (false, false);
        for (at, segment) in self.segments.iter().enumerate() {
            let next = self.segments.get(at + 1);
            let end = next.map_or(self.log_end, |next| next.base);
            let last = at + 1 == self.segments.len();
            let below_start = end <= self.log_start && !last;
            let oversize = excess.is_some_and(|excess| excess >= segment.size);
            let too_old = self.is_too_old(now, segment, next, local);
            // An expired active segment is rolled, so that it can be uploaded.
            let awaits_upload = local.is_some_and(|it| end > it.uploaded_end) && !last;
            let expired = below_start || (too_old || oversize) && !awaits_upload;
            // Only an empty active segment stops deletion. Kafka's cleaner leaves empty sealed
            // ones.
            let unused = last && segment.size == 0;
            if !expired || end > high_watermark || segment.base >= pinned_from || unused {
                break;
            }
            if count == SEGMENTS_PER_ROUND {
                more = true;
                break;
            }
            if last {
                // There is always an active segment.
                marks::ACTIVE_SEGMENT_TOO_OLD.reach();
                rolled = true;
                break;
            }
            match (below_start, too_old) {
                (true, _) => marks::SEGMENT_DELETED_BELOW_START.reach(),
                (_, true) => marks::SEGMENT_DELETED_BY_TIME.reach(),
                _ => marks::SEGMENT_DELETED_BY_SIZE.reach(),
            }
            // Every deletion reduces the excess size, whatever its reason.
            excess = excess.and_then(|excess| excess.checked_sub(segment.size));
            count += 1;
            bytes += segment.size;
        }
        if count > 0 || self.summaries_missing {
            // A summary without its segment would look like a loss.
            out.push(self.replace_summaries(&self.sealed_summaries()[count..]));
        }
        self.delete_oldest(count, out);
        self.delete_snapshots_within_sealed(out);
        if rolled {
            self.seal_active(now, out);
        }
        Retained {
            segments: count,
            bytes,
            rolled,
            more,
        }
    }

    /// Rolls at the log end offset, with an undo record.
    pub(crate) fn seal_active(&mut self, now: Timestamp, out: &mut Vec<Effect>) {
        let (end, active) = (self.log_end, self.active().savepoint());
        let summaries = self.summaries;
        let wrote_snapshot = self.roll(now, end, out);
        self.undo.push_back(Undo::of_roll(
            end,
            active,
            wrote_snapshot.then_some(end),
            summaries,
        ));
    }

    /// Advances the log start offset, for `DeleteRecords` or to follow the leader. Returns false if
    /// `offset` is not above the current one. The next [`Log::retain`] deletes the segments below
    /// it.
    ///
    /// # Errors
    /// If `offset` is above the high watermark.
    pub fn advance_log_start(
        &mut self,
        offset: i64,
        high_watermark: i64,
        out: &mut Vec<Effect>,
    ) -> Result<bool, LogStartError> {
        if offset > high_watermark {
            return Err(LogStartError::AboveHighWatermark {
                got: offset,
                high_watermark,
            });
        }
        if offset <= self.log_start {
            return Ok(false);
        }
        if self.segments.iter().all(|segment| segment.base != offset) {
            marks::LOG_START_WITHIN_BATCH.reach();
        }
        self.log_start = offset;
        self.producers.on_high_watermark(offset);
        if self.epochs.truncate_from_start(offset) {
            out.push(self.epochs_effect());
        }
        Ok(true)
    }

    /// Forgets producers that have been idle for `producer.id.expiration.ms`.
    pub fn expire_producers(&mut self, now: Timestamp) {
        self.producers
            .expire(now, self.config.producer_id_expiration);
    }

    /// Prepares a clean shutdown: completes the indexes, syncs everything and snapshots the
    /// producer state, so that the log reopens without a replay. All appends must be written. Later
    /// appends are allowed, but make the log unclean again.
    pub fn close(&mut self, out: &mut Vec<Effect>) {
        self.finish_indexes(out);
        out.extend(roll::sync_segment(self.active()));
        // An empty snapshot would hide that the log still has to get its producer state.
        let is_unknown = self.lacks_producer_state() && self.producers.iter().len() == 0;
        // As in Kafka, offset 0 gets none: no producer precedes it.
        if !self.snapshots.contains(&self.log_end) && !is_unknown && self.log_end > 0 {
            self.sync_txn_index_entry(out);
            self.push_snapshot(self.log_end, out);
        }
        match self.summaries_missing {
            true => out.push(self.replace_summaries(&self.sealed_summaries())),
            false => self.push_active_summary(out),
        }
        out.push(Effect::SyncDir);
    }

    /// Whether the log was created by this process, or opened after a clean shutdown.
    pub(crate) fn was_opened_clean(&self) -> bool {
        self.unclean_segment.is_none()
    }

    fn is_too_old(
        &self,
        now: Timestamp,
        segment: &Segment,
        next: Option<&Segment>,
        local: Option<LocalRetention>,
    ) -> bool {
        let retention = self.config.retention_ms.filter(|_| self.config.delete);
        let retention = local.map_or(retention, |it| it.time);
        // For a segment without timestamps, the next segment's creation time approximates the last
        // write.
        let newest = match (segment.largest.timestamp, next) {
            // Timestamps in the future do not keep the local copy of a segment (KAFKA-20609).
            (largest, _) if largest > now.0 && local.is_some() => next.unwrap_or(segment).created.0,
            (largest @ 0.., _) => largest,
            (_, Some(next)) => next.created.0,
            (_, None) => return false,
        };
        retention.is_some_and(|retention| {
            i128::from(now.0) - i128::from(newest) > retention.as_millis().cast_signed()
        })
    }

    /// The bytes in excess of `retention.bytes`. Records above the high watermark are not counted:
    /// they may still be truncated, and retention would then have deleted too much.
    fn excess_bytes(&self, high_watermark: i64, local: Option<LocalRetention>) -> Option<u64> {
        let kept = self.config.retention_bytes.filter(|_| self.config.delete);
        let kept = local.map_or(kept, |it| it.bytes)?;
        self.bytes_below(high_watermark).checked_sub(kept)
    }

    /// The log bytes below `upto`. If the position of `upto` is not cached, its whole segment is
    /// excluded.
    pub(super) fn bytes_below(&self, upto: i64) -> u64 {
        if upto >= self.log_end {
            return self.size();
        }
        let at = self.recent.partition_point(|batch| batch.last < upto);
        // The oldest cached batch may not be the first one that reaches `upto`.
        let batch = self.recent.get(at).filter(|_| at > 0);
        let (segment, position) = match batch {
            Some(batch) => (batch.segment, batch.position),
            None => (self.segments[self.segment_at(upto)].base, 0),
        };
        let above = self.segments.iter().rev();
        let above = above.take_while(|later| later.base >= segment);
        self.size() - above.map(Segment::size).sum::<u64>() + position
    }

    /// Deletes mid-segment snapshots older than the last sealed segment. Recovery rarely starts
    /// there, and works without them.
    fn delete_snapshots_within_sealed(&mut self, out: &mut Vec<Effect>) {
        let before = self.segments.len().saturating_sub(2);
        let bases: BTreeSet<i64> = self.segments.iter().map(|segment| segment.base).collect();
        let Some(below) = self.segments.get(before).map(|segment| segment.base) else {
            return;
        };
        let within = |offset: &i64| *offset < below && !bases.contains(offset);
        let obsolete: Vec<i64> = self.snapshots.iter().copied().filter(within).collect();
        if !obsolete.is_empty() {
            self.snapshots.retain(|offset| !obsolete.contains(offset));
            let files = obsolete.into_iter().map(FileName::ProducerSnapshot);
            out.push(Effect::Delete(files.collect()));
        }
    }

    fn delete_oldest(&mut self, count: usize, out: &mut Vec<Effect>) {
        if count == 0 {
            return;
        }
        let first = self
            .segments
            .get(count)
            .map_or(self.log_end, |segment| segment.base);
        let mut files = Vec::new();
        for segment in self.segments.drain(..count) {
            self.sealed_bytes -= segment.size;
            // A snapshot outlives its segment, which a recovery may have to replay from it.
            files.extend(take_snapshots_below(&mut self.snapshots, segment.base));
            files.extend(segment.files());
            // Sync after each deletion. A power loss may keep any subset of unsynced deletions,
            // which would leave a gap.
            out.extend([Effect::Delete(core::mem::take(&mut files)), Effect::SyncDir]);
        }
        files.extend(take_snapshots_below(&mut self.snapshots, first));
        out.extend((!files.is_empty()).then_some(Effect::Delete(files)));
        self.log_start = self.log_start.max(first);
        if self.epochs.truncate_from_start(self.log_start) {
            out.push(self.epochs_effect());
        }
    }
}

fn take_snapshots_below(
    snapshots: &mut BTreeSet<i64>,
    offset: i64,
) -> impl Iterator<Item = FileName> {
    let kept = snapshots.split_off(&offset);
    core::mem::replace(snapshots, kept)
        .into_iter()
        .map(FileName::ProducerSnapshot)
}
