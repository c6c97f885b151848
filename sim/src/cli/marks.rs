//! `marks`: merges the reports of several fuzz runs and checks their combined coverage.

use std::path::PathBuf;

use super::{
    CommandResult, Status,
    totals::{SEEDS_FOR_MARKS, Totals},
};

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// Files from `fuzz --report FILE`, one per shard.
    #[arg(required = true)]
    reports: Vec<PathBuf>,
}

pub(super) fn marks(arguments: &Arguments) -> CommandResult {
    let mut totals = Totals::default();
    for file in &arguments.reports {
        totals.merge(&Totals::from_file(file)?);
    }
    totals.sort();
    totals.print();
    totals.print_marks();
    for cause in &totals.causes {
        println!("{cause}");
    }
    if !totals.requires_coverage() {
        println!("fewer than {SEEDS_FOR_MARKS} seeds: unreached coverage marks are not a failure");
    }
    totals.print_reached();
    totals.print_unreached_transitions();
    let all_reached = totals.print_unreached(totals.requires_coverage());
    println!("{} passed, {} failed", totals.passed, totals.failed);
    Ok(Status::passed(all_reached && totals.failed == 0))
}
