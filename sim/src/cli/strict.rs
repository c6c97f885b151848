//! Warnings about a command that passes without testing what it was asked to.

use ottla_client::text::escape;

use super::{UsageError, source::RunSpec};
use crate::{
    check::Violation,
    effects::Skipped,
    ground_truth::Progress,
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
            let warnings = spec.warnings.join("; ");
            return Err(UsageError(format!("{}: {warnings}", spec.file)));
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
    let falls_short = |index| of(index).any(|it| it.shortfall.is_some());
    for index in
        (0..scenario.faults.len()).filter(|it| is_void(Some(*it)) || falls_short(Some(*it)))
    {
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
    remarks.extend(
        audit
            .progress
            .iter()
            .flat_map(|it| unfinished(scenario, it)),
    );
    remarks
}

/// The upgrade, the elections and the added brokers that the workload did not get to.
fn unfinished(scenario: &Scenario, progress: &Progress) -> Vec<Remark> {
    let (mut remarks, features) = (Vec::new(), &progress.outdated_features);
    let has_upgrade = scenario.cluster.release.is_some() && scenario.workload.operators > 0;
    if has_upgrade && !features.is_empty() {
        let text = format!(
            "the operators did not upgrade {} during the workload; raise workload.duration",
            features.join(", ")
        );
        remarks.push(Remark::new(&["cluster", "release"], text));
    }
    if let Some(topic) = scenario.forced_topic() {
        let mut elected = progress
            .unclean_elections
            .iter()
            .filter_map(|it| it.0.rsplit_once('-'));
        if !elected.any(|it| it.0 == topic) {
            let text = format!(
                "the electors forced no election; a partition of {topic} must lose its ISR while another replica is up"
            );
            remarks.push(Remark::new(&["workload", "electors"], text));
        }
    }
    for (name, id) in scenario.cluster.names().iter().zip(1..) {
        if scenario.schedule.contains_key(name) && !progress.hosts.contains(&id) {
            let text = format!(
                "{name} got no partition of the topics; it needs operators or admins, and some seconds"
            );
            remarks.push(Remark::new(&["schedule", name], text));
        }
    }
    remarks
}
