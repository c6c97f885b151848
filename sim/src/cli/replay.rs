//! `replay`: repeats a run and shows every event, as text or in the trace view.

use super::{
    CommandResult, Status, UsageError, command_name, determinism, printable, report,
    source::{RunSpec, Source},
    strict::Strictness,
};
use crate::{log_capture, trace_view::TraceViewOptions};

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    source: Source,
    /// Runs the scenario in two processes instead, and prints the first event that differs.
    #[arg(long, conflicts_with = "strict")]
    twice: bool,
    #[command(flatten)]
    view: TraceViewOptions,
    #[command(flatten)]
    strictness: Strictness,
}

pub(super) fn replay(arguments: &Arguments) -> CommandResult {
    let spec = arguments.source.load()?;
    if arguments.twice {
        return determinism::replay(&spec);
    }
    log_capture::init("warn");
    if arguments.source.file.is_none() {
        println!("# seed {} generates this scenario", spec.seed);
        println!("{}", spec.scenario.to_toml());
    }
    run_and_print(&spec, arguments).map(Status::passed)
}

fn run_and_print(spec: &RunSpec, arguments: &Arguments) -> Result<bool, UsageError> {
    let (outcome, audit, warnings) = arguments.strictness.run(spec, true)?;
    let command = format!("{} replay {}", command_name(), spec.args);
    let lines = arguments
        .view
        .lines(&outcome, &command)
        .map_err(UsageError)?;
    lines
        .iter()
        .for_each(|line| println!("{}", printable(line)));
    let passed = report::print(&outcome, &audit, &warnings);
    report::suggest_shrink(&outcome, &spec.args);
    Ok(passed)
}
