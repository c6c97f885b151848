//! `run`: runs one scenario file once.

use std::path::PathBuf;

use super::{
    CommandResult, Status, command_name, report, source, strict::Strictness, summary::Summary,
};

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// The scenario file.
    file: PathBuf,
    /// The seed for all random choices. Defaults to the seed in the file, or 1.
    #[arg(long)]
    seed: Option<u64>,
    /// Prints the checked and the violated invariants as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    strictness: Strictness,
}

pub(super) fn run(arguments: &Arguments) -> CommandResult {
    let spec = source::from_file(&arguments.file, arguments.seed)?;
    let (outcome, audit, warnings) = arguments.strictness.run(&spec, arguments.json)?;
    if arguments.json {
        arguments.strictness.tolerates(&warnings);
        Summary::of_run(&outcome, &audit, warnings).print();
        return Ok(Status::passed(outcome.violations.is_empty()));
    }
    let passed = report::print(&outcome, &audit, &warnings);
    if !passed {
        let (command_name, args) = (command_name(), &spec.args);
        println!("replay with a timeline: {command_name} replay {args}");
        report::suggest_shrink(&outcome, args);
    }
    Ok(Status::passed(passed))
}
