//! The trace view of a run: a timeline with a lane for each node, partition, client and group, the
//! trace of each record, and the violations.
//!
//! Its only input is a recording that retained all events. `builder` makes one pass over them. Each
//! event becomes a [`Marker`] in one or two [`Lane`]s, each state with a duration becomes a
//! [`Span`], and each event that affects a workload record becomes a [`Step`] in that record's
//! trace. `files` maps writes and syncs to batches. `page` renders a self-contained HTML page, and
//! `text` renders for a terminal.

mod builder;
mod excerpt;
mod files;
mod json;
mod lanes;
mod marker;
mod options;
mod page;
mod record_trace;
mod spans;
mod text;
mod violation;

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;

use self::{builder::ViewBuilder, record_trace::RecordTraces};
pub use self::{
    lanes::{Lane, LaneKind},
    marker::{Marker, MarkerKind},
    options::TraceViewOptions,
    page::page,
    record_trace::{RecordKey, Step, StepKind},
    spans::{Span, SpanKind},
    violation::ViolationView,
};
use crate::{check::Violation, event::Recording};

/// A run's events, arranged for display.
#[derive(Debug)]
pub struct TraceView {
    /// The lanes, from top to bottom.
    pub lanes: Vec<Lane>,
    /// The events, in chronological order.
    pub marks: Vec<Marker>,
    /// The intervals, ordered by end time.
    pub spans: Vec<Span>,
    /// The trace of every record.
    pub lives: RecordTraces,
    /// The violations, linked to their markers.
    pub verdicts: Vec<ViolationView>,
    /// The time of the last event, in virtual nanoseconds.
    pub end: u64,
}

impl TraceView {
    /// Builds the view of a recording that retained all events. `all` includes network transfers
    /// and disk reads.
    #[must_use]
    pub fn new(recording: &Recording, violations: &[Violation], all: bool) -> Self {
        let mut view = ViewBuilder::new(recording, all).build();
        view.verdicts = violation::verdicts(recording, violations, &view.marks);
        view
    }
}
