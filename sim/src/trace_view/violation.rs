//! Links each violation of a run to the markers that prove it.

use super::{Marker, record_trace::RecordKey};
use crate::{
    check::Violation,
    event::{Contents, EventKind, Recording, WorkloadEvent},
};

/// A violation, prepared for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViolationView {
    /// The invariant's name.
    pub invariant: &'static str,
    /// The violated guarantee, in one sentence.
    pub promise: &'static str,
    /// The observed behaviour.
    pub seen: String,
    /// The marker of the event that established the guarantee.
    pub promised_at: Option<usize>,
    /// The marker of the event that revealed the violation.
    pub seen_at: Option<usize>,
    /// The affected record, if there is one.
    pub record: Option<RecordKey>,
}

impl ViolationView {
    /// The most relevant marker: `seen_at`, or else `promised_at`.
    #[must_use]
    pub fn mark(&self) -> Option<usize> {
        self.seen_at.or(self.promised_at)
    }
}

pub(super) fn verdicts(
    recording: &Recording,
    violations: &[Violation],
    marks: &[Marker],
) -> Vec<ViolationView> {
    // Checkers index only workload events, whereas markers index all retained events.
    let is_work = |what: &EventKind| matches!(what, EventKind::Work(_));
    let event_indices: Vec<usize> = recording
        .events()
        .iter()
        .enumerate()
        .filter(|(_, event)| is_work(&event.what))
        .map(|(index, _)| index)
        .collect();
    let mark_of = |event: usize| marks.binary_search_by_key(&event, |mark| mark.event).ok();
    let event_of = |work_index: Option<usize>| {
        work_index.and_then(|work_index| event_indices.get(work_index).copied())
    };
    let to_view = |violation: &Violation| {
        let (promised, seen) = (event_of(violation.promised), event_of(violation.seen));
        let own_event = || {
            let is_report = |what: &EventKind| matches!(what, EventKind::Violation(text) if *text == violation.detail);
            recording
                .events()
                .iter()
                .position(|event| is_report(&event.what))
        };
        let records = [promised, seen].into_iter().flatten();
        ViolationView {
            invariant: violation.invariant,
            promise: violation.promise(),
            seen: violation.detail.clone(),
            promised_at: promised.and_then(mark_of),
            seen_at: seen.or_else(own_event).and_then(mark_of),
            record: records
                .filter_map(|event| record_of(&recording.events()[event].what))
                .next(),
        }
    };
    violations.iter().map(to_view).collect()
}

fn record_of(what: &EventKind) -> Option<RecordKey> {
    let EventKind::Work(work) = what else {
        return None;
    };
    let (partition, record) = match work {
        WorkloadEvent::Sent {
            record, partition, ..
        }
        | WorkloadEvent::Acknowledged {
            record, partition, ..
        }
        | WorkloadEvent::GaveUp {
            record, partition, ..
        } => (partition, record),
        WorkloadEvent::Read {
            partition,
            contents: Contents::Whole(record),
            ..
        }
        | WorkloadEvent::Final {
            partition,
            contents: Contents::Whole(record),
            ..
        }
        | WorkloadEvent::Again {
            partition,
            contents: Contents::Whole(record),
            ..
        } => (partition, record),
        _ => return None,
    };
    Some(RecordKey {
        partition: partition.to_string().into(),
        record: *record,
    })
}
