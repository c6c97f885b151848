//! The result of one run, as text for the user and as JSON from a child process.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_client::text::escape;
use serde::{Deserialize, Serialize};

use crate::{
    check::registry,
    phases::CpuByPhase,
    run::{Audit, Outcome},
};

/// The result that a child process prints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Report {
    pub(super) hash: String,
    pub(super) events: u64,
    pub(super) virtual_ms: u64,
    pub(super) acknowledged: u64,
    pub(super) read: u64,
    /// The longest write outage of any partition, in milliseconds.
    pub(super) outage_ms: u64,
    pub(super) faults: BTreeMap<String, u64>,
    pub(super) comparisons: BTreeMap<String, u64>,
    pub(super) marks: BTreeMap<String, u64>,
    pub(super) transitions: BTreeSet<String>,
    pub(super) violations: Vec<ReportedViolation>,
    /// The only field that differs between two runs of a seed.
    pub(super) cpu_ms: CpuByPhase,
}

/// The serializable form of a violation.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct ReportedViolation {
    pub(super) invariant: String,
    pub(super) detail: String,
}

impl std::fmt::Display for ReportedViolation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.invariant, self.detail)
    }
}

impl Report {
    pub(super) fn of(outcome: &Outcome, audit: &Audit) -> Self {
        let counts = |counts: &BTreeMap<&'static str, u64>| {
            let counts = counts.iter();
            counts
                .map(|(name, count)| ((*name).to_owned(), *count))
                .collect()
        };
        let violations = outcome.violations.iter();
        Self {
            hash: outcome.hash.clone(),
            events: outcome.events,
            virtual_ms: milliseconds(outcome.virtual_time),
            outage_ms: milliseconds(outcome.outage),
            acknowledged: outcome.acknowledged,
            read: outcome.read,
            faults: counts(&audit.injected),
            comparisons: counts(&audit.comparisons),
            marks: counts(&outcome.marks),
            transitions: outcome.transitions.clone(),
            cpu_ms: audit.cpu_ms.clone(),
            violations: violations
                .map(|violation| ReportedViolation {
                    invariant: violation.invariant.to_owned(),
                    detail: violation.detail.clone(),
                })
                .collect(),
        }
    }

    /// A failure report for a run that produced no report of its own.
    pub(super) fn failure(invariant: &str, detail: String) -> Self {
        let invariant = invariant.to_owned();
        Self {
            violations: vec![ReportedViolation { invariant, detail }],
            ..Self::default()
        }
    }

    pub(super) fn violates(&self, invariant: &str) -> bool {
        let mut violations = self.violations.iter();
        violations.any(|violation| violation.invariant == invariant)
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Prints the result of a run, and returns whether it passed.
pub(super) fn print(outcome: &Outcome, audit: &Audit, warnings: &[String]) -> bool {
    let seconds = outcome.virtual_time.as_secs_f64();
    println!(
        "seed {}: {} events in {seconds:.1} virtual seconds; {} records acknowledged, {} read",
        outcome.seed, outcome.events, outcome.acknowledged, outcome.read
    );
    if audit.failed > 0 {
        println!("records that failed: {}", audit.failed);
    }
    println!("faults: {}", counts(audit.injected.iter()));
    for effect in audit.describe_effects() {
        println!("  {effect}");
    }
    let mut own = outcome.faults.clone();
    own.retain(|kind, count| {
        *count -= audit.injected.get(kind).unwrap_or(&0);
        *count > 0
    });
    println!("faults of the final checks: {}", counts(own.iter()));
    let (checked, all) = (audit.comparisons.len(), registry::all().count());
    println!("invariants: {checked} of {all} checked");
    println!("longest write outage: {} ms", outcome.outage.as_millis());
    for violation in &outcome.violations {
        println!("VIOLATION {}", super::printable(violation));
    }
    for warning in warnings {
        println!("WARNING {}", escape(warning));
    }
    let passed = outcome.violations.is_empty();
    println!("{}", if passed { "passed" } else { "FAILED" });
    println!("hash {}", outcome.hash);
    passed
}

/// Prints the `shrink` command, if the run has a violation that it can preserve.
pub(super) fn suggest_shrink(outcome: &Outcome, args: &str) {
    if outcome
        .violations
        .iter()
        .any(|it| it.invariant != "untested_scenario")
    {
        println!("minimize with: {} shrink {args}", super::command_name());
    }
}

/// Formats counts like `3 kill, 2 stop`.
pub(super) fn counts<'a>(
    counts: impl Iterator<Item = (impl std::fmt::Display + 'a, &'a u64)>,
) -> String {
    counts
        .map(|(name, count)| format!("{count} {name}"))
        .reduce(|all, next| format!("{all}, {next}"))
        .unwrap_or_else(|| "none".to_owned())
}
