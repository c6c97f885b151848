//! The result of `run --json` and `check --json`: which invariants were checked, and which of them
//! were violated.

use serde::Serialize;

use crate::{
    check::{Violation, registry},
    comparisons::Comparisons,
    event::{Recording, WorkloadEvent},
    outage,
    run::{Audit, Outcome},
};

#[derive(Debug, Serialize)]
pub(super) struct Summary {
    acknowledged: usize,
    /// The records that a producer could not write.
    failed: usize,
    read: usize,
    /// The longest write outage of any partition, in milliseconds.
    outage_ms: u128,
    /// The invariants that had something to check.
    checked: Vec<&'static str>,
    violated: Vec<Violated>,
    comparisons: Comparisons,
    /// What each fault has affected.
    effects: Vec<String>,
    warnings: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Violated {
    invariant: &'static str,
    count: usize,
    /// The description of the first violation.
    first: String,
}

impl Summary {
    /// The summary of a history from clients of real brokers.
    pub(super) fn of_history(
        events: &[(u64, WorkloadEvent)],
        violations: &[Violation],
        comparisons: Comparisons,
    ) -> Self {
        let timed: Vec<_> = events.iter().map(|(at, work)| (*at, work)).collect();
        Self::new(&timed, violations, comparisons)
    }

    /// The summary of a simulated run that kept all its events.
    pub(super) fn of_run(outcome: &Outcome, audit: &Audit, warnings: Vec<String>) -> Self {
        let recording = outcome.recording.iter();
        let timed: Vec<_> = recording.flat_map(Recording::timed_work).collect();
        let mut summary = Self::new(&timed, &outcome.violations, audit.comparisons.clone());
        summary.failed = audit.failed;
        summary.effects = audit.describe_effects();
        summary.warnings = warnings;
        if !timed.is_empty() {
            summary.checked.extend(["expect", "run"]);
        }
        summary
    }

    fn new(
        timed: &[(u64, &WorkloadEvent)],
        violations: &[Violation],
        comparisons: Comparisons,
    ) -> Self {
        let events: Vec<_> = timed.iter().map(|(_, work)| *work).collect();
        let count =
            |select: fn(&WorkloadEvent) -> bool| events.iter().filter(|work| select(work)).count();
        let outage = outage::longest(timed.iter().copied());
        Self {
            acknowledged: count(|work| matches!(work, WorkloadEvent::Acknowledged { .. })),
            failed: count(|work| matches!(work, WorkloadEvent::GaveUp { .. })),
            read: count(|work| matches!(work, WorkloadEvent::Read { .. })),
            outage_ms: outage.map_or(0, |outage| outage.lasted.as_millis()),
            checked: registry::all()
                .map(|it| it.0)
                .filter(|it| comparisons.contains_key(it))
                .collect(),
            comparisons,
            effects: Vec::new(),
            warnings: Vec::new(),
            violated: by_invariant(violations),
        }
    }

    pub(super) fn print(&self) {
        println!("{}", serde_json::to_string(self).unwrap_or_default());
    }
}

fn by_invariant(violations: &[Violation]) -> Vec<Violated> {
    let mut all: Vec<Violated> = Vec::new();
    for Violation {
        invariant, detail, ..
    } in violations
    {
        let count = 1 + omitted(detail).unwrap_or(0);
        match all.iter_mut().find(|it| it.invariant == *invariant) {
            Some(violated) => violated.count += count,
            None => all.push(Violated {
                invariant,
                count,
                first: detail.clone(),
            }),
        }
    }
    all
}

/// The number of violations that [`crate::check::check`] summarizes at the end of a description.
fn omitted(detail: &str) -> Option<usize> {
    let (_, count) = detail.strip_suffix(" similar)")?.rsplit_once(" (and ")?;
    count.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{self, History};

    #[test]
    fn count_includes_the_violations_that_the_checker_only_summarizes() {
        let stuck = |number: u32| WorkloadEvent::Stuck(number.to_string());
        let events: Vec<_> = (0..100).map(stuck).collect();
        let expected = Violated {
            invariant: "stuck_operation",
            count: 100,
            first: "0".to_owned(),
        };
        let violations = check::check(&History::new(&events));
        assert_eq!(by_invariant(&violations), [expected]);
    }
}
