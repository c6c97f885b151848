//! Loads the summary file to avoid index reads, and checks which entries remain valid afterwards.

use alloc::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{Part, Phase, PhaseOutcome, Recovery};
use crate::{
    limits::SEGMENT_SUMMARIES_BYTES_MAX,
    log::{
        FileName, Segment,
        scan::Request,
        summary::{self, Summary},
    },
};

impl Recovery {
    /// Applies the summary file to the sealed segments.
    pub(super) fn summaries(&mut self, read: Option<Bytes>) -> PhaseOutcome {
        let file = FileName::Summaries;
        let len = self.directory.len(file).unwrap_or(0);
        if read.is_none() && (1..=SEGMENT_SUMMARIES_BYTES_MAX).contains(&len) {
            return PhaseOutcome::Read(Request {
                file,
                mark: None,
                at: 0,
                len: len as usize,
            });
        }
        self.summaries = summary::parse(&read.unwrap_or_default());
        let known: BTreeMap<i64, &Summary> = self
            .summaries
            .iter()
            .map(|summary| (summary.base, summary))
            .collect();
        // The last segment is not sealed.
        for found in self.segments.iter_mut().rev().skip(1) {
            let base = found.segment.base;
            let lengths = [
                FileName::Log(base),
                FileName::OffsetIndex(base),
                FileName::TimeIndex(base),
            ];
            let lengths = lengths.map(|file| self.directory.len(file).unwrap_or(0));
            let summary = known.get(&base).filter(|_| !found.rebuild);
            found.summarised =
                summary.is_some_and(|summary| summary.apply_to(&mut found.segment, lengths));
        }
        self.phase = Phase::Tails {
            at: 0,
            part: Part::Offsets,
        };
        PhaseOutcome::Again
    }

    /// Returns the number of leading summaries that are still valid, and whether a sealed segment
    /// lacks one. Summaries of segments deleted by retention are harmless.
    pub(super) fn valid_summaries(&self, segments: &VecDeque<Segment>) -> (u64, bool) {
        let first = segments.front().map_or(0, Segment::base_offset);
        let sealed = segments.len().saturating_sub(1);
        let mut next = 0;
        let is_valid = |summary: &&Summary| {
            let is_next = segments
                .get(next)
                .is_some_and(|segment| next < sealed && **summary == Summary::of(segment));
            next += usize::from(is_next);
            is_next || (next == 0 && summary.base < first)
        };
        let count = self.summaries.iter().take_while(is_valid).count();
        (count as u64, next < sealed)
    }
}
