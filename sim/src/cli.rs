//! The command line: run, fuzz, replay, shrink, marks, check, resolve, list.
//!
//! Exit status: 0 if passed, 1 if failed, 2 for a usage error.

#![expect(
    clippy::print_stdout,
    reason = "the command line prints to standard output"
)]

mod check;
mod child;
mod corpus;
mod counts;
mod determinism;
mod failure_group;
mod fuzz;
mod junit;
mod list;
mod marks;
mod outputs;
mod parse;
mod progress;
mod replay;
mod report;
mod resolve;
mod run;
mod seed;
mod shrink;
mod source;
mod strict;
mod summary;
mod totals;
mod verdicts;

use std::{
    io,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum as _};
use clap_complete::Shell;
use ottla_client::text::{escape, escaped_args};

/// Runs the broker and its clients in a deterministic simulation: one seed, one history.
#[derive(Debug, Parser)]
#[command(name = "ottla-sim", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs a scenario file.
    Run(run::Arguments),
    /// Runs randomly generated scenarios, one per seed, each in a new process.
    Fuzz(fuzz::Arguments),
    /// Repeats the run of a seed or scenario file and prints every event.
    Replay(replay::Arguments),
    /// Reduces a failure to the smallest scenario that violates the same invariant.
    Shrink(shrink::Arguments),
    /// Merges the reports of several fuzz runs and lists the unreached coverage marks.
    Marks(marks::Arguments),
    /// Checks a history from clients of real brokers or from `replay --history`.
    Check(check::Arguments),
    /// Prints a scenario's nodes, topics, workload and fault schedule for a seed, as JSON.
    Resolve(resolve::Arguments),
    /// Lists the scenarios, each with its first line.
    List(list::Arguments),
    /// Runs one seed and prints its report as JSON. Used by fuzz and shrink.
    #[command(hide = true)]
    Seed(seed::Arguments),
    /// Counts the broker's disk operations and prints them as JSON. Used by `cargo xtask counts`.
    #[command(hide = true)]
    Counts,
    /// Writes manual pages and completion scripts. Used by `cargo xtask dist`.
    #[command(hide = true)]
    HelpFiles {
        /// The output directory.
        folder: PathBuf,
    },
}

fn help_files(folder: &Path) -> io::Result<()> {
    clap_mangen::generate_to(Cli::command(), folder)?;
    for shell in Shell::value_variants() {
        clap_complete::generate_to(*shell, &mut Cli::command(), "ottla-sim", folder)?;
    }
    Ok(())
}

/// The environment variable in which `cargo sim` passes the command name that the user typed.
const COMMAND_NAME_VAR: &str = "OTTLA_SIM_CALLED";

/// Help for the subcommands that `cargo sim` implements itself.
const CARGO_SIM_HELP: &str = "\
With `cargo sim` also:
  test [ARGUMENT...]          The simulator's own tests
  clippy                      Its lints
  example NAME [ARGUMENT...]  Simulates an application from sim/examples";

/// The command name that the user typed, for help texts and hints.
fn command_name() -> String {
    std::env::var(COMMAND_NAME_VAR).unwrap_or_else(|_| "ottla-sim".into())
}

/// Escapes each line of a text that may quote a scenario or a history.
fn printable(text: impl std::fmt::Display) -> String {
    let text = text.to_string();
    text.split('\n').map(escape).collect::<Vec<_>>().join("\n")
}

/// The shell's exit status for a process killed by SIGPIPE (128 + 13).
const EXIT_SIGPIPE: i32 = 141;

/// Exits without a panic message when stdout is closed, as in `cargo sim list | head`.
fn exit_on_closed_stdout() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or_default();
        if message.starts_with("failed printing to stdout") {
            std::process::exit(EXIT_SIGPIPE);
        }
        default_hook(panic);
    }));
}

/// Runs the command line. The exit status is 0 if passed, 1 if failed and 2 for a usage error.
pub fn main() -> ExitCode {
    exit_on_closed_stdout();
    let mut command = Cli::command().bin_name(command_name());
    if std::env::var_os(COMMAND_NAME_VAR).is_some() {
        command = command.after_help(CARGO_SIM_HELP);
    }
    let matches = command.clone().try_get_matches().unwrap_or_else(|error| {
        let escaped = command.try_get_matches_from(escaped_args());
        escaped.err().unwrap_or(error).exit()
    });
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let result = match cli.command {
        Command::Run(arguments) => run::run(&arguments),
        Command::Fuzz(arguments) => fuzz::fuzz(&arguments),
        Command::Replay(arguments) => replay::replay(&arguments),
        Command::Shrink(arguments) => shrink::shrink(&arguments),
        Command::Marks(arguments) => marks::marks(&arguments),
        Command::Check(arguments) => check::check(&arguments),
        Command::Resolve(arguments) => resolve::resolve(&arguments),
        Command::List(arguments) => list::list(&arguments),
        Command::Seed(arguments) => seed::seed(&arguments),
        Command::Counts => counts::counts(),
        Command::HelpFiles { folder } => {
            let written = help_files(&folder);
            written
                .map_err(|error| UsageError::of(folder.display(), error))
                .map(|()| Status::Passed)
        }
    };
    match result {
        Ok(status) => ExitCode::from(status as u8),
        Err(UsageError(text)) => {
            eprintln!("{}", escape(&text));
            ExitCode::from(2)
        }
    }
}

/// The result of a command, as its exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Passed = 0,
    Failed = 1,
}

impl Status {
    fn passed(passed: bool) -> Self {
        match passed {
            true => Self::Passed,
            false => Self::Failed,
        }
    }
}

/// The command cannot run as given. The message is one line and says how to fix that.
#[derive(Debug)]
struct UsageError(String);

impl UsageError {
    fn of(context: impl std::fmt::Display, error: impl std::fmt::Display) -> Self {
        Self(format!("{context}: {error}"))
    }
}

type CommandResult = Result<Status, UsageError>;
