//! The command line: run, fuzz, replay, shrink, marks, check, list.
//!
//! Exit status: 0 for passed, 1 for failed, 2 for misuse.

#![expect(
    clippy::print_stdout,
    reason = "the command line talks on standard output"
)]

mod cause;
mod check;
mod child;
mod counts;
mod fuzz;
mod junit;
mod list;
mod marks;
mod parse;
mod progress;
mod replay;
mod report;
mod run;
mod seed;
mod shrink;
mod source;
mod totals;
mod twice;
mod verdicts;

use std::{
    io,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum as _};
use clap_complete::Shell;
use ottla_client::text::{escape, escaped_args};

/// Runs the broker and its clients in a simulated world: one seed, one history.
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
    /// Runs scenarios drawn from seeds, each in a fresh process.
    Fuzz(fuzz::Arguments),
    /// Runs again what a seed or a file says, and prints every event.
    Replay(replay::Arguments),
    /// Makes of a failure the smallest scenario that still breaks the same invariant.
    Shrink(shrink::Arguments),
    /// Adds up the reports of several fuzz runs and names the marks that none reached.
    Marks(marks::Arguments),
    /// Judges a history that clients of real brokers wrote, or `replay --history`.
    Check(check::Arguments),
    /// Lists the scenarios, each with its first line.
    List(list::Arguments),
    /// Runs one seed and prints what came of it as JSON: what fuzz and shrink start.
    #[command(hide = true)]
    Seed(seed::Arguments),
    /// Counts what the broker asks of its disk and prints it as JSON: what `cargo xtask counts` starts.
    #[command(hide = true)]
    Counts,
    /// Writes manual pages and completion scripts: what `cargo xtask dist` packs.
    #[command(hide = true)]
    HelpFiles {
        /// Where to.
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

/// The variable in which `cargo sim` says that it is what people typed.
const CALLED: &str = "OTTLA_SIM_CALLED";

/// What `cargo sim` does itself.
const CARGOS: &str = "\
With `cargo sim` also:
  test [ARGUMENT...]          The simulator's own tests
  clippy                      Its lints
  example NAME [ARGUMENT...]  An application of sim/examples in the simulated world";

/// What people type to get here.
fn called() -> String {
    std::env::var(CALLED).unwrap_or_else(|_| "ottla-sim".into())
}

/// Text that may span lines and may quote a scenario or a history, with each line escaped.
fn printable(text: impl std::fmt::Display) -> String {
    let text = text.to_string();
    text.split('\n').map(escape).collect::<Vec<_>>().join("\n")
}

/// What a shell makes of a program that nobody listens to any more (128 and the number of SIGPIPE).
const NOBODY_LISTENS: i32 = 141;

/// Whoever reads standard output may have had enough (`cargo sim list | head`): that is no panic to tell of.
fn end_with_the_reader() {
    let tell = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let words = panic.payload_as_str().unwrap_or_default();
        if words.starts_with("failed printing to stdout") {
            std::process::exit(NOBODY_LISTENS);
        }
        tell(panic);
    }));
}

/// Runs the command line and gives the exit status: 0 for passed, 1 for failed, 2 for misuse.
#[must_use]
pub fn main() -> ExitCode {
    end_with_the_reader();
    let mut command = Cli::command().bin_name(called());
    if std::env::var_os(CALLED).is_some() {
        command = command.after_help(CARGOS);
    }
    let words = command.clone().try_get_matches().unwrap_or_else(|error| {
        let escaped = command.try_get_matches_from(escaped_args());
        escaped.err().unwrap_or(error).exit()
    });
    let cli = Cli::from_arg_matches(&words).unwrap_or_else(|error| error.exit());
    let done = match cli.command {
        Command::Run(arguments) => run::run(&arguments),
        Command::Fuzz(arguments) => fuzz::fuzz(&arguments),
        Command::Replay(arguments) => replay::replay(&arguments),
        Command::Shrink(arguments) => shrink::shrink(&arguments),
        Command::Marks(arguments) => marks::marks(&arguments),
        Command::Check(arguments) => check::check(&arguments),
        Command::List(arguments) => list::list(&arguments),
        Command::Seed(arguments) => seed::seed(&arguments),
        Command::Counts => counts::counts(),
        Command::HelpFiles { folder } => {
            let written = help_files(&folder);
            written
                .map_err(|error| Misuse::of(folder.display(), error))
                .map(|()| Status::Passed)
        }
    };
    match done {
        Ok(status) => ExitCode::from(status as u8),
        Err(Misuse(text)) => {
            eprintln!("{}", escape(&text));
            ExitCode::from(2)
        }
    }
}

/// What a command found.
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

/// What was asked for cannot be done, in one line that says what to do.
#[derive(Debug)]
struct Misuse(String);

impl Misuse {
    fn of(place: impl std::fmt::Display, error: impl std::fmt::Display) -> Self {
        Self(format!("{place}: {error}"))
    }
}

type Done = Result<Status, Misuse>;
