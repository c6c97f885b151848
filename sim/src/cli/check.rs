//! `check`: histories that were written down, judged as a simulated run is.

use std::{fs::File, io::BufReader, path::PathBuf};

use super::{Done, Misuse, Status, printable};
use crate::{
    check::{self, History},
    event::{Work, read_lines},
    outage,
};

/// Which histories.
#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// What `replay --history FILE` or clients of real brokers wrote; several are one history, in the order of their
    /// times.
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

pub(super) fn check(arguments: &Arguments) -> Done {
    let mut events = Vec::new();
    for file in &arguments.files {
        let opened = File::open(file).map_err(|error| Misuse::of(file.display(), error))?;
        let read = read_lines(BufReader::new(opened));
        events.extend(read.map_err(|error| Misuse::of(file.display(), error))?);
    }
    // A stable sort: what one client wrote of one instant stays in its order.
    events.sort_by_key(|(at, _)| *at);
    let count = |wanted: fn(&Work) -> bool| events.iter().filter(|(_, work)| wanted(work)).count();
    println!(
        "{} events: {} records sent, {} acknowledged, {} given up, {} read, {} in the logs at the end",
        events.len(),
        count(|work| matches!(work, Work::Sent { .. })),
        count(|work| matches!(work, Work::Acknowledged { .. })),
        count(|work| matches!(work, Work::GaveUp { .. })),
        count(|work| matches!(work, Work::Read { .. })),
        count(|work| matches!(work, Work::Final { .. })),
    );
    if let Some(outage) = outage::longest(events.iter().map(|(at, work)| (*at, work))) {
        println!(
            "the longest time without an acknowledged write that was waited for: {:.0?} in {}, from {:.3} s on",
            outage.lasted,
            printable(&outage.partition),
            outage.since as f64 / 1e9
        );
    }
    let violations = check::check(&History::new(events.iter().map(|(_, work)| work)));
    for violation in &violations {
        println!("VIOLATION {}", printable(violation));
    }
    let passed = violations.is_empty();
    println!("{}", if passed { "passed" } else { "FAILED" });
    Ok(Status::passed(passed))
}
