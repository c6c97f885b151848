//! `check`: verifies recorded histories with the checkers of a simulated run.

use std::{fs::File, io::BufReader, path::PathBuf};

use super::{CommandResult, Status, UsageError, printable, strict::Strictness, summary::Summary};
use crate::{
    check::{self, History},
    event::{WorkloadEvent, read_lines},
    outage,
};

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// History files from `replay --history FILE` or from clients of real brokers. Several files
    /// are merged by time.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Prints the checked and the violated invariants as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    strictness: Strictness,
}

pub(super) fn check(arguments: &Arguments) -> CommandResult {
    let mut events = Vec::new();
    for file in &arguments.files {
        let opened = File::open(file).map_err(|error| UsageError::of(file.display(), error))?;
        let read = read_lines(BufReader::new(opened));
        events.extend(read.map_err(|error| UsageError::of(file.display(), error))?);
    }
    // The sort is stable, so one client's events with equal times keep their order.
    events.sort_by_key(|(at, _)| *at);
    let history = History::new(events.iter().map(|(_, work)| work));
    let violations = check::earliest_first(&history, check::check(&history), Vec::new());
    let comparisons = check::comparisons(&history, false);
    let warning = history
        .logs
        .is_empty()
        .then(|| "the history has no final read, so no loss can be detected".to_owned());
    let passed = arguments.strictness.tolerates(warning.as_slice()) && violations.is_empty();
    if arguments.json {
        Summary::of_history(&events, &violations, comparisons).print();
        return Ok(Status::passed(passed));
    }
    let count = |matches: fn(&WorkloadEvent) -> bool| {
        events.iter().filter(|(_, work)| matches(work)).count()
    };
    println!(
        "{} events: {} records sent, {} acknowledged, {} failed to send, {} read, {} in the final logs",
        events.len(),
        count(|work| matches!(work, WorkloadEvent::Sent { .. })),
        count(|work| matches!(work, WorkloadEvent::Acknowledged { .. })),
        count(|work| matches!(work, WorkloadEvent::GaveUp { .. })),
        count(|work| matches!(work, WorkloadEvent::Read { .. })),
        count(|work| matches!(work, WorkloadEvent::Final { .. })),
    );
    if let Some(outage) = outage::longest(events.iter().map(|(at, work)| (*at, work))) {
        println!(
            "longest write outage: {} ms in {}, starting at {:.3} s",
            outage.lasted.as_millis(),
            printable(&outage.partition),
            outage.since as f64 / 1e9
        );
    }
    for violation in &violations {
        println!("VIOLATION {}", printable(violation));
    }
    println!("{}", if passed { "passed" } else { "FAILED" });
    Ok(Status::passed(passed))
}
