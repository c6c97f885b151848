//! Command-line parsing and dispatch to the subcommands.

mod metrics_http;
mod process_metrics;
mod server;

use std::{
    io,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{CommandFactory as _, Parser, Subcommand, ValueEnum as _};
use clap_complete::Shell;
use ottla_client::text;
use ottla_tools::{node_config::ServerArgs, tool};

/// Apache Kafka, rebuilt in Rust. Without a command, runs a single node on 127.0.0.1:9092.
#[derive(Debug, Parser)]
#[command(name = "ottla", version, max_term_width = 100)]
struct Ottla {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs a broker.
    Server(ServerArgs),
    /// Runs a cluster in memory that fails on demand, for testing applications.
    Dev(ottla_dev::DevArgs),
    #[command(flatten)]
    Tool(ottla_tools::Command),
    /// Serves the web console.
    Console(ottla_console::ConsoleArgs),
    /// Writes a completion script for a shell.
    Completions {
        /// The shell to generate the script for.
        shell: Shell,
    },
    /// Writes the manual pages and completion scripts that `cargo xtask dist` packages.
    #[command(hide = true)]
    HelpFiles {
        /// The output directory.
        directory: PathBuf,
    },
}

fn help_files(directory: &Path) -> io::Result<()> {
    clap_mangen::generate_to(Ottla::command(), directory)?;
    for shell in Shell::value_variants() {
        clap_complete::generate_to(*shell, &mut Ottla::command(), "ottla", directory)?;
    }
    Ok(())
}

/// Parses the command line and runs the subcommand.
pub(crate) fn run() -> ExitCode {
    let parsed = Ottla::try_parse().unwrap_or_else(|error| {
        let escaped = Ottla::try_parse_from(text::escaped_args());
        escaped.err().unwrap_or(error).exit()
    });
    // SAFETY: no thread has started yet.
    unsafe { ottla_io::kerberos::export_jvm_config() };
    match parsed.command {
        None => server::run(&ServerArgs::default()),
        Some(Command::Server(args)) => server::run(&args),
        Some(Command::Dev(args)) => ottla_dev::run(args, ottla::timeline::page),
        Some(Command::Tool(command)) => command.run(),
        Some(Command::Console(args)) => ottla_console::run(args),
        Some(Command::Completions { shell }) => {
            let mut command = Ottla::command();
            // Buffer the script, because the generator panics on a closed pipe.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command, "ottla", &mut script);
            tool::exit(tool::print_bytes(&script))
        }
        Some(Command::HelpFiles { directory }) => {
            tool::exit(help_files(&directory).map_err(Into::into))
        }
    }
}
