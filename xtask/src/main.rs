//! Development commands, run as `cargo xtask COMMAND` (an alias in `.cargo/config.toml`).
//!
//! Each command is a module of plain Rust that runs standard tools. A newcomer therefore needs only
//! Rust and a C compiler for `test`, and CI runs the same commands as a developer.

#![allow(clippy::print_stdout, reason = "the help text is the command's output")]

use std::{env, process::ExitCode};

mod all;
mod bench;
mod broker;
mod chaos;
mod check;
mod compat;
mod counts;
mod coverage;
mod dist;
mod fuzz;
mod host;
mod interop;
mod lint;
mod mutants;
mod paths;
mod process;
mod rotation;
mod sim;
mod test;
mod tidy;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  test      the tests, most scenarios and a few seeds of the simulator
            --full        also the tests of ottla-load, the slow scenarios and more seeds
            --seeds N     number of simulator seeds (20, or 200 with --full)
            --from SEED   the first seed: a number (1), or `commit`
            --only PART   workspace, simulator, scenarios, applications, seeds or cloud
            --skip PART   omit this part
            --quick       skip the slow scenarios even with --full
            --no-sim      skip the simulator
            NAME...       only the tests and scenarios whose names contain NAME
            MODULE::      only the unit tests of a module, such as log::cleaner::
  all       every test and check; it takes hours, and continues after a failure
            [--list] [--resume] [--skip STEP] [STEP...]
  bench     Ottla and Apache Kafka side by side
            [--against kafka,klite] [--rows ROW,...] [--pairs N] [--json FILE] [--write] [--list]
  scale     how costs grow with partitions, connections, groups, producers and stored data
            [--partitions N,...] [--against kafka]
  soak      an hour of mixed load; memory, descriptors, threads and disk use must level off
            [--time SECONDS] [--ottla FILE]
  counts    instructions, allocations, copies, system calls and disk operations, each within its limit
            [--only GROUP,...] [--write REASON]
  check     formatting, clippy, compat and docs, warnings denied
  compat    programs written for each release still compile [--record COMMIT]
  lint      linters and type checkers for Python, JavaScript and Go
  interop   a release build driven by real clients and Apache Kafka's tools
            [--rotate N] [--full | SUITE...]
  chaos     kills, network partitions and power loss on three nodes; checks for data loss
            [--time SECONDS] [--records N] [--rate N] [--seed N]
            or one scenario in the simulator, on Ottla and on Apache Kafka, side by side
            --scenario FILE [--against kafka] [--seed N] [--dry-run]
  docs      the documentation of the crates for users, warnings denied [--all] [--open]
  fuzz      libFuzzer on the parsers of untrusted input
            [--time SECONDS] [TARGET...]
  dist      the tests, then a release archive of static binaries in target/dist/
            [--no-tests] [--no-trial] [--twice]
  mutants   injected bugs, one at a time: which check catches each, and how soon
            [--dir DIR] [--list] [--seeds N] [--write] [NAME...]
  coverage  the share of the broker's code that random seeds execute [--seeds N] [--from SEED]
  tidy      project rules that the compiler and clippy cannot enforce
  sim ...   the simulator: the same as `cargo sim ...`
  help      this text
";

fn main() -> ExitCode {
    let mut arguments = env::args().skip(1);
    let command = arguments.next().unwrap_or_default();
    let rest: Vec<String> = arguments.collect();
    let outcome = match command.as_str() {
        rustc if env::var_os(coverage::AS_RUSTC).is_some() => coverage::compile(rustc, &rest),
        "coverage" => coverage::run(&rest),
        "test" => test::run(&rest),
        "bench" => bench::run(&rest),
        "scale" => bench::scale(&rest),
        "soak" => bench::soak(&rest),
        "counts" => counts::run(&rest),
        "check" => check::run(),
        "all" => all::run(&rest),
        "compat" => compat::run(&rest),
        "lint" => lint::lint(),
        "docs" => check::docs(&rest),
        "fuzz" => fuzz::fuzz(&rest),
        "dist" => dist::dist(&rest),
        "interop" => interop::interop(&rest),
        "chaos" => chaos::chaos(&rest),
        "mutants" => mutants::run(&rest),
        "tidy" => tidy::run(),
        "sim" => sim::run(&rest),
        "help" | "--help" | "-h" => {
            print!("{USAGE}");
            Ok(())
        }
        _ => Err(process::Failure::Usage(USAGE)),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            failure.exit_code()
        }
    }
}
