//! The totals of many runs. `fuzz` prints them and writes them as a report, which `marks` merges.

use std::{collections::BTreeMap, path::Path};

use ottla_core::marks;
use serde::{Deserialize, Serialize};

use super::{
    UsageError,
    failure_group::{self, FailureGroup},
    report::{self, Report},
};
use crate::{check::registry, phases::CpuByPhase};

/// With at least this many seeds, an unreached mark or an unchecked invariant is a failure.
pub(super) const SEEDS_FOR_MARKS: u64 = 1000;

/// The field names are the JSON keys of `fuzz --report`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct Totals {
    /// The shard that these totals cover, such as `3/8`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) shard: Option<String>,
    /// The value of `--from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) from: Option<u64>,
    /// `cluster` or `single`, if only such runs were generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) only: Option<String>,
    /// Whether the command was still running when it wrote this.
    #[serde(default)]
    pub(super) unfinished: bool,
    pub(super) passed: u64,
    pub(super) failed: u64,
    pub(super) seconds: f64,
    #[serde(default)]
    pub(super) cpu_seconds: f64,
    /// It leaves out the second run of `--twice`.
    #[serde(default)]
    pub(super) cpu_ms_by_phase: CpuByPhase,
    pub(super) virtual_ms: u64,
    pub(super) events: u64,
    pub(super) acknowledged: u64,
    pub(super) read: u64,
    /// The number of runs by their longest outage in milliseconds.
    #[serde(default)]
    pub(super) outages: BTreeMap<u64, u64>,
    pub(super) faults: BTreeMap<String, u64>,
    pub(super) marks: BTreeMap<String, u64>,
    /// The number of runs that reached each abstract transition.
    #[serde(default)]
    pub(super) transitions: BTreeMap<String, u64>,
    /// The number of runs that checked each invariant.
    #[serde(default)]
    pub(super) checked: BTreeMap<String, u64>,
    #[serde(default)]
    pub(super) comparisons: BTreeMap<String, u64>,
    pub(super) causes: Vec<FailureGroup>,
}

impl Totals {
    pub(super) fn runs(&self) -> u64 {
        self.passed + self.failed
    }

    /// Adds a run. Returns true if it failed and starts a new failure group.
    pub(super) fn add(&mut self, seed: u64, report: &Report) -> bool {
        self.events += report.events;
        self.virtual_ms += report.virtual_ms;
        self.acknowledged += report.acknowledged;
        self.read += report.read;
        *self.outages.entry(report.outage_ms).or_default() += 1;
        sum(&mut self.cpu_ms_by_phase, &report.cpu_ms);
        sum(&mut self.faults, &report.faults);
        sum(&mut self.marks, &report.marks);
        sum(&mut self.comparisons, &report.comparisons);
        for invariant in report.comparisons.keys() {
            *self.checked.entry(invariant.clone()).or_default() += 1;
        }
        for transition in &report.transitions {
            *self.transitions.entry(transition.clone()).or_default() += 1;
        }
        match report.violations.first() {
            None => {
                self.passed += 1;
                false
            }
            Some(violation) => {
                self.failed += 1;
                failure_group::add(&mut self.causes, seed, violation)
            }
        }
    }

    /// Adds the totals of another fuzz run.
    pub(super) fn merge(&mut self, other: &Self) {
        self.only = other
            .only
            .clone()
            .filter(|_| self.runs() == 0 || self.only == other.only);
        self.passed += other.passed;
        self.failed += other.failed;
        self.seconds += other.seconds;
        self.cpu_seconds += other.cpu_seconds;
        self.virtual_ms += other.virtual_ms;
        self.events += other.events;
        self.acknowledged += other.acknowledged;
        self.read += other.read;
        for (ms, runs) in &other.outages {
            *self.outages.entry(*ms).or_default() += runs;
        }
        sum(&mut self.cpu_ms_by_phase, &other.cpu_ms_by_phase);
        sum(&mut self.faults, &other.faults);
        sum(&mut self.marks, &other.marks);
        sum(&mut self.transitions, &other.transitions);
        sum(&mut self.checked, &other.checked);
        sum(&mut self.comparisons, &other.comparisons);
        for cause in &other.causes {
            let violation = report::ReportedViolation {
                invariant: cause.invariant.clone(),
                detail: cause.detail.clone(),
            };
            for (nth, seed) in cause.seeds.iter().enumerate() {
                if failure_group::add(&mut self.causes, *seed, &violation)
                    && nth == 0
                    && let Some(new) = self.causes.last_mut()
                {
                    new.file.clone_from(&cause.file);
                }
            }
        }
    }

    /// Sorts the failure groups by seed. They were added in the order in which processes exited.
    pub(super) fn sort(&mut self) {
        self.causes
            .sort_by_key(|cause| cause.seeds.first().copied());
    }

    pub(super) fn from_file(file: &Path) -> Result<Self, UsageError> {
        let path = file.display();
        let text = std::fs::read_to_string(file).map_err(|error| UsageError::of(&path, error))?;
        serde_json::from_str(&text).map_err(|error| {
            UsageError::of(&path, format!("not a report of fuzz --report: {error}"))
        })
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default()
    }

    /// The name and description of each coverage mark that no run reached.
    pub(super) fn unreached(&self) -> Vec<(&'static str, &'static str)> {
        let reached = |name: &str| self.marks.get(name).is_some_and(|count| *count > 0);
        let all = marks::ALL.iter();
        all.filter(|mark| !reached(mark.name))
            .map(|mark| (mark.name, mark.says))
            .collect()
    }

    /// The invariants that a long campaign must have checked, and has not. Some apply only to
    /// clusters or only to single nodes, and the reports of earlier releases have no counts.
    pub(super) fn unchecked(&self) -> Vec<&'static str> {
        let is_required = self.only.is_none() && !self.checked.is_empty();
        let names = registry::all().map(|it| it.0);
        names
            .filter(|it| is_required && !self.checked.contains_key(*it))
            .collect()
    }

    /// Prints how many runs checked each invariant, the rarest first.
    pub(super) fn print_checked(&self) {
        let runs = |name: &'static str| (self.checked.get(name).copied().unwrap_or(0), name);
        let mut all: Vec<_> = registry::all().map(|it| runs(it.0)).collect();
        all.sort_unstable();
        println!(
            "invariants: {} of {} checked, by this many runs:",
            self.checked.len(),
            all.len()
        );
        for row in all.chunks(3) {
            let cells = row
                .iter()
                .map(|(runs, name)| format!("{runs:>6} {name:<26}"));
            println!("{}", Vec::from_iter(cells).concat().trim_end());
        }
    }

    /// Whether enough seeds ran to require every coverage mark.
    pub(super) fn requires_coverage(&self) -> bool {
        self.runs() >= SEEDS_FOR_MARKS
    }

    pub(super) fn print(&self) {
        let virtual_hours = self.virtual_ms as f64 / 3_600_000.0;
        println!(
            "{} seeds in {:.0} s ({:.1}/s): {virtual_hours:.2} virtual hours, {} events, {} records acknowledged, {} read",
            self.runs(),
            self.seconds,
            self.runs() as f64 / self.seconds.max(0.001),
            self.events,
            self.acknowledged,
            self.read,
        );
        println!("faults: {}", report::counts(self.faults.iter()));
        let [p50, p99, longest] = [0.5, 0.99, 1.0].map(|quantile| self.outage(quantile));
        println!("longest write outage per run: p50 {p50} ms, p99 {p99} ms, max {longest} ms");
        if let Some(cost) = self.cost() {
            println!("{cost}");
        }
    }

    /// `None` without measurements, as in the reports of earlier releases.
    fn cost(&self) -> Option<String> {
        let millis = Some(self.cpu_ms_by_phase.values().sum::<u64>()).filter(|it| *it > 0)?;
        let seconds = millis as f64 / 1000.0;
        let shares = self.cpu_ms_by_phase.iter();
        let shares = shares
            .map(|(phase, ms)| format!("{} {} %", phase.name(), (ms * 100 + millis / 2) / millis));
        Some(format!(
            "CPU time: {:.2} s a run, {:.1} faults a second; {}",
            seconds / self.runs() as f64,
            self.faults.values().sum::<u64>() as f64 / seconds,
            Vec::from_iter(shares).join(", ")
        ))
    }

    /// The given quantile of the runs' longest outages, in milliseconds.
    fn outage(&self, quantile: f64) -> u64 {
        let rank = (self.runs() as f64 * quantile).ceil() as u64;
        let mut runs = 0;
        let mut outages = self.outages.iter();
        let found = outages.find(|(_, count)| {
            runs += *count;
            runs >= rank
        });
        found.map_or(0, |(ms, _)| *ms)
    }

    /// Prints how often each coverage mark was reached.
    pub(super) fn print_marks(&self) {
        for mark in marks::ALL {
            let count = self.marks.get(mark.name).copied().unwrap_or_default();
            println!("{count:>10}  {:<32} {}", mark.name, mark.says);
        }
    }

    /// Prints the number of coverage marks reached.
    pub(super) fn print_reached(&self) {
        let all = marks::ALL.len();
        println!("marks: {} of {all} reached", all - self.unreached().len());
        let rare = self.transitions.values().filter(|runs| **runs == 1).count();
        println!(
            "transitions: {} reached, {rare} of them by one run only",
            self.transitions.len()
        );
    }

    /// Prints the states and inputs of the machines that no run combined.
    pub(super) fn print_unreached_transitions(&self) {
        for line in crate::probes::unreached(self.transitions.keys()) {
            println!("  {line}");
        }
    }

    /// Prints the unreached coverage marks and the unchecked invariants. Returns false if they fail
    /// the command.
    pub(super) fn print_unreached(&self, required: bool) -> bool {
        let unreached = self.unreached();
        let label = if required {
            "UNREACHED"
        } else {
            "not reached:"
        };
        for (name, description) in &unreached {
            println!("  {label} {name}: {description}");
        }
        let unchecked = self.unchecked();
        for name in unchecked.iter().filter(|_| required) {
            println!("  UNCHECKED {name}: no run evaluated this invariant");
        }
        !required || unreached.is_empty() && unchecked.is_empty()
    }
}

fn sum<K: Clone + Ord>(to: &mut BTreeMap<K, u64>, from: &BTreeMap<K, u64>) {
    for (name, count) in from {
        *to.entry(name.clone()).or_default() += count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reached(count: u64) -> Report {
        let all = marks::ALL.iter();
        Report {
            marks: all.map(|mark| (mark.name.to_owned(), count)).collect(),
            ..Report::default()
        }
    }

    #[test]
    fn mark_reached_by_one_shard_is_reached_after_the_merge() {
        let (mut one, mut other) = (Totals::default(), Totals::default());
        one.add(1, &reached(0));
        other.add(2, &reached(3));
        assert_eq!(one.unreached().len(), marks::ALL.len());
        one.merge(&other);
        assert_eq!(one.unreached(), []);
        assert_eq!(one.passed, 2);
    }

    #[test]
    fn campaign_fails_until_some_run_has_checked_each_invariant() {
        let checking = |is_rare: bool| {
            let names = registry::all().filter(|it| (it.0 == "torn_transaction") == is_rare);
            let comparisons = names.map(|it| (it.0.to_owned(), 7)).collect();
            let mut totals = Totals::default();
            totals.add(
                1,
                &Report {
                    comparisons,
                    ..reached(1)
                },
            );
            totals
        };
        let mut totals = checking(false);
        assert_eq!(totals.unchecked(), ["torn_transaction"]);
        assert!(!totals.print_unreached(true));
        totals.merge(&checking(true));
        assert!(totals.print_unreached(true));
        assert_eq!(
            (
                totals.checked["lost_write"],
                totals.comparisons["lost_write"]
            ),
            (1, 7)
        );
    }

    #[test]
    fn outage_quantile_is_the_longest_outage_up_to_that_rank() {
        let mut totals = Totals::default();
        for (seed, outage_ms) in [(1, 30), (2, 10), (3, 20), (4, 900)] {
            totals.add(
                seed,
                &Report {
                    outage_ms,
                    ..Report::default()
                },
            );
        }
        assert_eq!([0.5, 0.75, 1.0].map(|s| totals.outage(s)), [20, 30, 900]);
        assert_eq!(Totals::default().outage(0.5), 0);
    }

    #[test]
    fn cost_is_reported_by_phase_and_by_fault() {
        use crate::phases::Phase;
        let report = Report {
            cpu_ms: [(Phase::Recovery, 500), (Phase::Faults, 1500)].into(),
            faults: [("kill".to_owned(), 5)].into(),
            ..Report::default()
        };
        let mut totals = Totals::default();
        assert_eq!(totals.cost(), None);
        totals.add(1, &report);
        totals.merge(&serde_json::from_str(&totals.to_json()).unwrap());
        assert_eq!(
            totals.cost().unwrap(),
            "CPU time: 2.00 s a run, 2.5 faults a second; faults 75 %, recovery 25 %"
        );
    }

    #[test]
    fn report_round_trips_through_json() {
        let mut totals = Totals::default();
        totals.add(1, &reached(2));
        totals.add(2, &Report::failure("lost_write", "one".to_owned()));
        let read: Totals = serde_json::from_str(&totals.to_json()).unwrap();
        assert_eq!(read, totals);
        assert_eq!((read.passed, read.failed, read.causes.len()), (1, 1, 1));
    }
}
