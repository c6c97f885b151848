//! The command line of an application's simulation.

use std::{
    env,
    fmt::Write as _,
    num::NonZero,
    ops::Range,
    process::{Command, ExitCode},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use super::Outcome;
use crate::{coverage_mark::MarkCount, log_capture};

/// Runs the command line of an application's simulation: `--seed N`, or `--seeds N [--from M]`.
#[expect(clippy::print_stdout, reason = "it is a command line")]
pub fn main(simulation: impl FnOnce(u64) -> Outcome) -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let number = |name: &str| {
        let at = arguments.iter().position(|argument| argument == name)?;
        arguments.get(at + 1)?.parse::<u64>().ok()
    };
    match (number("--seed"), number("--seeds")) {
        (Some(seed), None) => {
            log_capture::init("off");
            let outcome = simulation(seed);
            print!("{}", format_outcome(&outcome));
            ExitCode::from(u8::from(!outcome.violations.is_empty()))
        }
        (None, Some(seeds)) => {
            let from = number("--from").unwrap_or(1);
            run_many(from..from.saturating_add(seeds))
        }
        _ => {
            eprintln!("usage: --seed N | --seeds N [--from M]");
            ExitCode::from(2)
        }
    }
}

/// The combined results of many seeds.
#[derive(Debug, Default)]
struct Totals {
    marks: Vec<MarkCount>,
    /// The lowest failed seed and its output.
    failed: Option<(u64, ChildOutput)>,
}

#[derive(Debug, Default)]
struct ChildOutput {
    output: String,
    stderr: String,
}

impl Totals {
    fn add(&mut self, reached: impl Iterator<Item = MarkCount>) {
        for one in reached {
            match self
                .marks
                .iter_mut()
                .find(|mark| mark.description == one.description)
            {
                Some(mark) => mark.count += one.count,
                None => self.marks.push(one),
            }
        }
    }
}

#[expect(clippy::print_stdout, reason = "it is a command line")]
fn run_many(seeds: Range<u64>) -> ExitCode {
    let count = seeds.end - seeds.start;
    let Totals { marks, failed } = run_in_parallel(&seeds);
    if let Some((seed, child_output)) = failed {
        print!("{}", child_output.output);
        eprint!("{}", child_output.stderr);
        println!("again: --seed {seed}");
        println!("{} passed, 1 failed", seed - seeds.start);
        return ExitCode::FAILURE;
    }
    for mark in &marks {
        println!("{mark}");
    }
    let missed = marks.iter().filter(|mark| mark.is_missed_by(count));
    let missed: Vec<&str> = missed.map(|mark| mark.description.as_str()).collect();
    if !missed.is_empty() {
        println!("NEVER REACHED: {}", missed.join("; "));
    }
    println!("{count} passed, 0 failed");
    ExitCode::from(u8::from(!missed.is_empty()))
}

/// Runs seeds until one fails, with one process per CPU.
fn run_in_parallel(seeds: &Range<u64>) -> Totals {
    let next = AtomicU64::new(seeds.start);
    let totals = Mutex::new(Totals::default());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            let result = run_in_child(seed);
            let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
            match result {
                Ok(output) => totals.add(output.lines().filter_map(MarkCount::parse)),
                Err(child_output) => {
                    // Lower seeds are still running and may fail too.
                    next.store(seeds.end, Ordering::Relaxed);
                    if totals
                        .failed
                        .as_ref()
                        .is_none_or(|(first, _)| seed < *first)
                    {
                        totals.failed = Some((seed, child_output));
                    }
                }
            }
        }
    };
    thread::scope(|scope| {
        let workers = thread::available_parallelism().map_or(1, NonZero::get);
        for _ in 0..workers {
            scope.spawn(work);
        }
    });
    totals.into_inner().unwrap_or_else(PoisonError::into_inner)
}

/// Runs one seed in a child process. Returns its stdout, or all of its output if it fails.
fn run_in_child(seed: u64) -> Result<String, ChildOutput> {
    let child = env::current_exe().and_then(|program| {
        let mut child = Command::new(program);
        child.args(["--seed", &seed.to_string()]).output()
    });
    let child = child.map_err(|error| ChildOutput {
        stderr: format!("{error}\n"),
        ..ChildOutput::default()
    })?;
    let output = String::from_utf8_lossy(&child.stdout).into_owned();
    match child.status.success() {
        true => Ok(output),
        false => Err(ChildOutput {
            output,
            stderr: String::from_utf8_lossy(&child.stderr).into_owned(),
        }),
    }
}

fn format_outcome(outcome: &Outcome) -> String {
    let mut text = String::new();
    let seconds = outcome.virtual_time.as_secs_f64();
    // Writing to a string cannot fail.
    let _ = writeln!(
        text,
        "seed {}: {} events in {seconds:.1} virtual seconds",
        outcome.seed, outcome.events
    );
    let faults = outcome.faults.iter();
    let faults: Vec<String> = faults
        .map(|(kind, count)| format!("{count} {kind}"))
        .collect();
    if !faults.is_empty() {
        let _ = writeln!(text, "faults: {}", faults.join(", "));
    }
    for mark in outcome.own_marks {
        let _ = writeln!(text, "{}", mark.reached());
    }
    for violation in &outcome.violations {
        let _ = writeln!(text, "VIOLATION {violation}");
    }
    let passed = outcome.violations.is_empty();
    let _ = writeln!(text, "{}", if passed { "passed" } else { "FAILED" });
    let _ = writeln!(text, "hash {}", outcome.hash);
    text
}
