//! Loads the summary file to avoid index reads, and checks which entries remain valid afterwards.

use alloc::{collections::BTreeMap, vec::Vec};

use bytes::Bytes;

use super::{Depth, Phase, PhaseOutcome, Recovery};
use crate::{
    limits::{SEGMENT_SUMMARIES_BYTES_MAX, SEGMENT_SUMMARY_BYTES},
    log::{Effect, FileName, Log, Segment, summary::SegmentSummary},
};

impl Recovery {
    /// Gives each segment its summary.
    pub(super) fn summaries(&mut self, read: Option<Bytes>) -> PhaseOutcome {
        let request = self
            .directory
            .read_of(FileName::Summaries, SEGMENT_SUMMARIES_BYTES_MAX);
        if let (None, Some(request)) = (&read, request) {
            return PhaseOutcome::Read(request);
        }
        self.summaries = SegmentSummary::parse_all(&read.unwrap_or_default(), self.owner);
        self.evidence
            .add_summaries(&self.summaries, self.first_dirty);
        let known: BTreeMap<_, _> = self.summaries.iter().map(|it| (it.base, *it)).collect();
        let mut next = i64::MAX;
        for found in self.segments.iter_mut().rev() {
            let base = found.segment.base;
            found.summary = known.get(&base).copied();
            self.has_transactions |= found.summary.is_some_and(|it| it.aborted_sum != 0);
            if self
                .evidence
                .segment_within(base.saturating_add(1), next)
                .is_some()
            {
                found.pending = Some(Depth::Tail);
            }
            next = base;
        }
        self.phase = Phase::Gaps;
        PhaseOutcome::Again
    }

    /// Truncates the summary file to the leading entries that are still valid. Recovery must work
    /// on a full disk, so the log writes the others later.
    pub(super) fn keep_valid_summaries(&self, log: &mut Log, out: &mut Vec<Effect>) {
        let (first, sealed) = (log.segments[0].base, log.segments.len() - 1);
        let (mut previous, mut present) = (-1, 0);
        let is_valid = |summary: &&SegmentSummary| {
            let at = log
                .segments
                .binary_search_by_key(&summary.base, Segment::base_offset);
            let matches = at
                .is_ok_and(|at| at < sealed && **summary == SegmentSummary::of(&log.segments[at]));
            let is_rising = core::mem::replace(&mut previous, summary.base) < summary.base;
            present += usize::from(matches && is_rising);
            is_rising && (matches || summary.base < first && summary.is_sealed)
        };
        let count = self.summaries.iter().take_while(is_valid).count();
        let has_active = self.summaries.get(count).is_some_and(|it| {
            !it.is_sealed && it.base == log.active().base && it.size <= log.active().size
        });
        let len = self.directory.len(FileName::Summaries).unwrap_or(0);
        log.summaries = len.div_ceil(SEGMENT_SUMMARY_BYTES as u64);
        log.truncate_summaries(count as u64 + u64::from(has_active), out);
        (log.summaries, log.summaries_missing) = (count as u64, present < sealed.max(count));
    }
}
