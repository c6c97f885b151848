//! `cargo xtask counts`: measures the cost of the fast path with counters instead of timers.
//!
//! Wall time on a shared machine is too noisy for CI. CI instead checks the instructions,
//! allocations and copied bytes of the hot functions under valgrind ([`hot`]), the system calls of
//! a release build ([`calls`]), the broker's operations on the simulated disk ([`disk`]), and the
//! cost of ACLs and TLS ([`security`]). Each count has a limit in `xtask/counts.toml` ([`limits`]),
//! and exceeding it fails the command. `--write` updates the limits and records the reason.

#![allow(clippy::print_stdout, reason = "the table is the command's output")]

mod calls;
mod disk;
mod hot;
mod limits;
mod security;

use std::collections::BTreeMap;

use self::limits::{Limits, Verdict};
use crate::process::Failure;

const USAGE: &str = "\
usage: cargo xtask counts [OPTION...]

Counts instructions, allocations, copies, system calls and disk operations. Fails if a count
exceeds its limit in xtask/counts.toml. Needs valgrind, strace and kcat, and installs
them with apt-get when run as root.

  --only LIST     count only these comma-separated groups (hot, calls, replicated, disk, security);
                  fail if one cannot run
  --write REASON  set each limit that differs to the measured count, and record REASON
";

/// The unit of a count. Some units have a tolerance, because compiler releases and timers change
/// them slightly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unit {
    Instructions,
    Allocations,
    BytesAllocated,
    BytesCopied,
    SystemCalls,
    HandOvers,
    DiskOperations,
    DiskBytes,
    BrokerInstructions,
    ResidentBytes,
}

impl Unit {
    fn name(self) -> &'static str {
        match self {
            Self::Instructions => "instructions",
            Self::Allocations => "allocations",
            Self::BytesAllocated => "bytes allocated",
            Self::BytesCopied => "bytes copied",
            Self::SystemCalls => "system calls",
            Self::HandOvers => "hand-overs",
            Self::DiskOperations => "disk operations",
            Self::DiskBytes => "disk bytes",
            Self::BrokerInstructions => "instructions",
            Self::ResidentBytes => "resident bytes",
        }
    }

    /// The allowed deviation from the limit, in percent.
    fn tolerance(self) -> f64 {
        match self {
            // The C library selects its `memcpy` by processor model.
            Self::Instructions => 10.0,
            Self::BytesCopied => 5.0,
            Self::SystemCalls => 30.0,
            // The scheduler decides whether a thread is still polling when work arrives or must be
            // woken (13 to 19 calls for the same binary).
            Self::HandOvers => 100.0,
            // These vary with the machine. Their group enforces a ratio and a fixed limit.
            Self::BrokerInstructions | Self::ResidentBytes => f64::INFINITY,
            Self::Allocations | Self::BytesAllocated | Self::DiskOperations | Self::DiskBytes => {
                0.0
            }
        }
    }
}

/// Counts, keyed by operation and unit.
type Counts = BTreeMap<(String, Unit), f64>;

/// A function that measures one group of counts.
type Counter = fn() -> Result<Counts, Failure>;

const COUNTERS: [(&str, Counter); 5] = [
    ("hot", hot::count),
    ("calls", calls::count),
    ("replicated", calls::count_replicated),
    ("disk", disk::count),
    ("security", security::count),
];

#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    only: Vec<String>,
    write: Option<String>,
}

/// Runs `cargo xtask counts ARGUMENTS`.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let options = Options::parse(arguments)?;
    let mut counts = Counts::new();
    for (name, count) in COUNTERS {
        if options.only.is_empty() || options.only.iter().any(|only| only == name) {
            match count() {
                Ok(more) => counts.extend(more),
                // If this machine forbids tracing or installing, still check the other groups. A
                // group named by `--only` must succeed.
                Err(Failure::Start(program, error)) if options.only.is_empty() => {
                    println!("NOT COUNTED ({name}): {program}: {error}");
                }
                Err(failure) => return Err(failure),
            }
        }
    }
    let mut limits = Limits::read()?;
    if let Some(reason) = &options.write {
        limits.update(&counts, reason);
        return limits.write();
    }
    let mut above = Vec::new();
    let mut passed = 0;
    for ((what, unit), count) in &counts {
        let verdict = limits.check(what, *unit, *count);
        println!("{count:>12.1}  {:<16} {what:<52} {verdict}", unit.name());
        match verdict {
            Verdict::Above { .. } | Verdict::Unknown => above.push(what.as_str()),
            Verdict::Within | Verdict::Below { .. } => passed += 1,
        }
    }
    if above.is_empty() {
        println!("{passed} passed, 0 failed");
        return Ok(());
    }
    above.dedup();
    Err(Failure::Found(format!(
        "over the limit or without a limit: {}; if this is intended, run cargo xtask counts --write REASON",
        above.join("; ")
    )))
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self, Failure> {
        let mut options = Self::default();
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            let value = words.next().ok_or(Failure::Usage(USAGE))?;
            match word.as_str() {
                "--only" => options.only = value.split(',').map(str::to_owned).collect(),
                "--write" if !value.trim().is_empty() => options.write = Some(value.clone()),
                _ => return Err(Failure::Usage(USAGE)),
            }
        }
        let known = |only: &String| COUNTERS.iter().any(|(name, _)| name == only);
        match options.only.iter().all(known) {
            true => Ok(options),
            false => Err(Failure::Usage(USAGE)),
        }
    }
}

/// Installs missing Debian packages, which requires root.
fn install(programs: &[(&str, &str)]) -> Result<(), Failure> {
    use std::process::Command;
    let missing = programs
        .iter()
        .filter(|(_, version)| {
            let (program, flag) = version.split_once(' ').unwrap_or((version, "--version"));
            Command::new(program).arg(flag).output().is_err()
        })
        .map(|(package, _)| *package);
    let missing: Vec<&str> = missing.collect();
    if missing.is_empty() {
        return Ok(());
    }
    let packages = missing.join(", ");
    crate::process::apt_get(&missing)
        .map_err(|failure| Failure::Start(packages, std::io::Error::other(failure.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &[&str]) -> Option<Options> {
        let words: Vec<String> = words.iter().map(|&word| word.to_owned()).collect();
        Options::parse(&words).ok()
    }

    #[test]
    fn valid_options_are_parsed_and_invalid_ones_rejected() {
        assert_eq!(parse(&[]), Some(Options::default()));
        let parsed = parse(&["--only", "hot,disk", "--write", "a copy less"]);
        let options = Options {
            only: vec!["hot".into(), "disk".into()],
            write: Some("a copy less".into()),
        };
        assert_eq!(parsed, Some(options));
        for invalid in [
            &["--only", "cold"][..],
            &["--write"],
            &["--write", " "],
            &["hot", "disk"],
        ] {
            assert_eq!(parse(invalid), None, "{invalid:?}");
        }
    }
}
