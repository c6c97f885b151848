//! `seed`: the child process of fuzz, shrink and `replay --determinism`.

use std::{
    io::{Read as _, Write as _, stdin, stdout},
    path::PathBuf,
};

use super::{CommandResult, Status, UsageError, determinism, report::Report, source};
use crate::run;

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// The seed for all random choices.
    seed: u64,
    /// A scenario file, or `-` for standard input. By default the scenario is generated from the
    /// seed.
    #[arg(long)]
    file: Option<PathBuf>,
    /// Generates a multi-node cluster.
    #[arg(long, conflicts_with = "file")]
    cluster: bool,
    /// Prints every event with the running hash, instead of the report.
    #[arg(long)]
    events: bool,
}

/// Ends this process when the thread that waits for it ends, so that no run outlives its campaign.
fn end_with_parent() {
    #[cfg(all(madsim, target_os = "linux"))]
    // SAFETY: this option takes a signal number, and accesses no memory.
    unsafe {
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong);
    }
}

pub(super) fn seed(arguments: &Arguments) -> CommandResult {
    end_with_parent();
    let seed = arguments.seed;
    let scenario = match &arguments.file {
        None => source::generated(seed, arguments.cluster).scenario,
        Some(file) if file.as_os_str() == "-" => {
            let mut text = String::new();
            let read = stdin().read_to_string(&mut text);
            read.map_err(|error| UsageError::of("standard input", error))?;
            let spec = source::from_text(&text, Some(seed));
            spec.map_err(|error| UsageError::of("standard input", error))?
                .scenario
        }
        Some(file) => source::from_file(file, Some(seed))?.scenario,
    };
    let (outcome, audit) = run::audited(&scenario, seed, arguments.events);
    let lines = match arguments.events {
        true => determinism::lines(&outcome),
        false => Report::of(&outcome, &audit).to_json(),
    };
    // If this fails, the parent process has exited.
    let _ = stdout().write_all(lines.as_bytes());
    Ok(Status::Passed)
}
