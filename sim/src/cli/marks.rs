//! `marks`: merges the reports of several fuzz runs and checks their combined coverage.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use super::{
    CommandResult, Status,
    parse::Shard,
    strict::Strictness,
    totals::{SEEDS_FOR_MARKS, Totals},
};

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// Files from `fuzz --report FILE`, one per shard.
    #[arg(required = true)]
    reports: Vec<PathBuf>,
    #[command(flatten)]
    strictness: Strictness,
}

pub(super) fn marks(arguments: &Arguments) -> CommandResult {
    let (mut totals, mut reports) = (Totals::default(), Vec::new());
    for file in &arguments.reports {
        let report = Totals::from_file(file)?;
        totals.merge(&report);
        reports.push((file.display().to_string(), report));
    }
    totals.sort();
    totals.print();
    totals.print_marks();
    totals.print_checked();
    for cause in &totals.causes {
        println!("{cause}");
    }
    if !totals.requires_coverage() {
        println!("fewer than {SEEDS_FOR_MARKS} seeds: unreached coverage marks are not a failure");
    }
    totals.print_reached();
    totals.print_unreached_transitions();
    let all_reached = totals.print_unreached(totals.requires_coverage());
    let mut is_complete = arguments.strictness.tolerates(&shard_warnings(&reports));
    for (file, _) in reports.iter().filter(|it| it.1.unfinished) {
        eprintln!(
            "ERROR {}: the campaign has not finished",
            super::printable(file)
        );
        is_complete = false;
    }
    println!("{} passed, {} failed", totals.passed, totals.failed);
    Ok(Status::passed(
        all_reached && is_complete && totals.failed == 0,
    ))
}

/// A mistyped number of shards must not fill the terminal.
const MISSING_SHARDS_MAX: usize = 20;

/// The shards that are empty, repeated or missing. The reports may be of several campaigns.
fn shard_warnings(reports: &[(String, Totals)]) -> Vec<String> {
    let (mut warnings, mut campaigns) = (Vec::new(), BTreeMap::<_, BTreeSet<u64>>::new());
    for (file, report) in reports {
        let shard = report.shard.as_ref().and_then(|it| it.parse().ok());
        let shard = shard.unwrap_or(Shard { number: 1, of: 1 });
        let seen = campaigns
            .entry((shard.of, report.from, &report.only))
            .or_default();
        if !seen.insert(shard.number) {
            warnings.push(format!("{file}: shard {shard} is repeated"));
        }
        if report.runs() == 0 {
            warnings.push(format!("{file}: no seed has run"));
        }
    }
    let mut splits = BTreeMap::new();
    for ((of, from, only), seen) in campaigns {
        let campaign = from
            .map(|it| format!(" from seed {it}"))
            .unwrap_or_default();
        if let Some(other) = splits.insert((from, only), of) {
            warnings.push(format!(
                "the campaign{campaign} is repeated, in {other} and in {of} shards"
            ));
        }
        let missing = (1..=of)
            .filter(|it| !seen.contains(it))
            .take(MISSING_SHARDS_MAX);
        warnings.extend(
            missing
                .map(|number| format!("shard {number}/{of} is missing in the campaign{campaign}")),
        );
    }
    warnings
}
