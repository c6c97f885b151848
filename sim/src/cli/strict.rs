//! Warnings about a command that passes without testing what it was asked to.

use ottla_client::text::escape;

use super::{UsageError, source::RunSpec};
use crate::{
    check::Violation,
    effects::Skipped,
    run::{self, Audit, Outcome},
    scenario::{Scenario, Topic, review::Remark},
};

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Strictness {
    /// Fails instead of warning if something that was asked for is not tested.
    #[arg(long)]
    strict: bool,
}

impl Strictness {
    /// Prints the warnings. Returns false if they fail the command.
    pub(super) fn tolerates(self, warnings: &[String]) -> bool {
        let label = if self.strict { "ERROR" } else { "WARNING" };
        for warning in warnings {
            eprintln!("{label} {}", escape(warning));
        }
        !self.strict || warnings.is_empty()
    }

    /// Runs a scenario. Also returns the warnings, which the caller prints.
    pub(super) fn run(
        self,
        spec: &RunSpec,
        keep_all: bool,
    ) -> Result<(Outcome, Audit, Vec<String>), UsageError> {
        if self.strict && !spec.warnings.is_empty() {
            return Err(UsageError(spec.warnings.join("; ")));
        }
        let (mut outcome, audit) = run::audited(&spec.scenario, spec.seed, keep_all);
        let mut warnings = spec.warnings.clone();
        // Nobody has asked for the faults of a generated scenario, and a failed run may end early.
        if let Some(file) = spec.text.as_ref().filter(|_| outcome.violations.is_empty()) {
            let remarks = untested(&spec.scenario, &outcome, &audit);
            warnings.extend(remarks.iter().map(|it| it.located(file)));
        }
        if self.strict {
            let violations = warnings
                .drain(..)
                .map(|it| Violation::new("untested_scenario", it));
            outcome.violations.extend(violations);
        }
        Ok((outcome, audit, warnings))
    }
}

fn untested(scenario: &Scenario, outcome: &Outcome, audit: &Audit) -> Vec<Remark> {
    let of = |index| audit.effects.iter().filter(move |it| it.index == index);
    let is_void = |index| of(index).all(|it| it.affected.is_empty());
    let mut remarks = Vec::new();
    for index in (0..scenario.faults.len()).filter(|it| is_void(Some(*it))) {
        // A trigger that is not optional has its own violation.
        let effect = of(Some(index)).find(|it| it.skipped != Some(Skipped::UnfiredTrigger));
        remarks
            .extend(effect.map(|it| Remark::new(&["faults", &index.to_string()], it.to_string())));
    }
    if scenario.chaos.is_some() && is_void(None) {
        remarks.push(Remark::new(
            &["chaos"],
            "[chaos] injected no fault that had an effect",
        ));
    }
    if scenario.expect.outage_max.is_some() && outcome.outage.is_zero() {
        let text = "outage_max was not measured: no record with acks=all was acknowledged";
        remarks.push(Remark::new(&["expect", "outage_max"], text));
    }
    // This invariant counts the objects that a manifest gains.
    if let Some(index) = scenario.topics.iter().position(Topic::is_tiered)
        && !audit.comparisons.contains_key("missing_object")
    {
        let text =
            "no segment was uploaded; lower segment.ms and remote.log.manager.task.interval.ms";
        remarks.push(Remark::new(&["topics", &index.to_string()], text));
    }
    remarks
}
