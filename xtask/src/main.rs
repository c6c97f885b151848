//! The project's own commands, run as `cargo xtask COMMAND` (an alias in `.cargo/config.toml`).
//!
//! Each command is a module. They are plain Rust and start ordinary tools, so that a newcomer needs
//! nothing but Rust and a C compiler for `test`, and CI runs what a developer runs.

#![allow(clippy::print_stdout, reason = "the commands are the help's output")]

use std::{env, process::ExitCode};

mod bench;
mod broker;
mod chaos;
mod check;
mod counts;
mod dist;
mod fuzz;
mod interop;
mod lint;
mod mutants;
mod process;
mod sim;
mod test;
mod tidy;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  test      every test but those of ottla-load, the simulator's bounded run included
            --seeds N     how many seeds the simulator runs (200)
            --no-sim      leave the simulator out
            NAME...       only the tests and scenarios whose names have this in them
  bench     Ottla and Apache Kafka side by side
            [--against kafka,klite] [--rows ROW,...] [--pairs N] [--json FILE] [--write] [--list]
  counts    instructions, allocations, copies, system calls and disk operations, each within its limit
            [--only hot,calls,disk] [--write REASON]
  check     formatting, clippy and docs, warnings denied
  lint      linters and type checkers for Python, JavaScript and Go
  interop   a release build driven by real clients and Apache Kafka's tools
  chaos     three nodes killed, cut off and without power under real clients; nothing may be lost
            [--time SECONDS] [--records N] [--rate N] [--seed N]
  docs      the documentation of all crates, warnings denied [--open]
  fuzz      the parsers of outside bytes, fed with what libFuzzer thinks of
            [--time SECONDS] [TARGET...]
  dist      the tests, then a release archive in target/dist/ that needs nothing but the kernel
            [--no-tests] [--no-trial] [--twice]
  mutants   planted bugs, one at a time: which check finds each, and how soon
            [--dir DIR] [--list] [--seeds N] [--write] [NAME...]
  tidy      what neither the compiler nor clippy can hold
  sim ...   the simulator: the same as `cargo sim ...`
  help      this
";

fn main() -> ExitCode {
    let mut arguments = env::args().skip(1);
    let command = arguments.next().unwrap_or_default();
    let rest: Vec<String> = arguments.collect();
    let outcome = match command.as_str() {
        "test" => test::run(&rest),
        "bench" => bench::run(&rest),
        "counts" => counts::run(&rest),
        "check" => check::run(),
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
