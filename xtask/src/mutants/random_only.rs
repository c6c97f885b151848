//! `--random-only`: measures the search. A mutant's scenarios, test and hints are ignored, and the
//! fuzzer runs with its defaults until it finds a failure or has used its CPU time.

use std::{fs, process::Stdio};

use serde::Deserialize;

use super::{
    file::Mutant,
    runner::{Catch, Executable, Verdict},
    tree::Tree,
};
use crate::process::Failure;

/// Five minutes on two cores.
pub(super) const CPU_SECONDS: u64 = 600;

/// The fields of `fuzz --report` that are used here.
#[derive(Deserialize)]
struct Report {
    passed: u64,
    failed: u64,
    cpu_seconds: f64,
    causes: Vec<Cause>,
}

#[derive(Deserialize)]
struct Cause {
    invariant: String,
    seeds: Vec<u64>,
}

pub(super) fn find_failure(
    tree: &Tree,
    simulator: &Executable,
    mutant: &Mutant,
    (cpu_seconds, jobs): (u64, usize),
) -> Result<Verdict, Failure> {
    let dir = tree.target().join("random-only").join(&mutant.name);
    let failed = |error| Failure::Start(dir.display().to_string(), error);
    fs::create_dir_all(&dir).map_err(failed)?;
    let report = dir.join("report.json");
    let mut fuzz = simulator.command(tree);
    fuzz.args(["fuzz", "--cpu-time", &format!("{cpu_seconds}s")]);
    fuzz.args(["--jobs", &jobs.to_string()]);
    fuzz.arg("--report")
        .arg(&report)
        .arg("--failures")
        .arg(&dir);
    fuzz.stdout(Stdio::null()).status().map_err(failed)?;
    let report = fs::read_to_string(&report).map_err(failed)?;
    let report: Report = serde_json::from_str(&report)
        .map_err(|error| Failure::Found(format!("the fuzz report of {}: {error}", mutant.name)))?;
    let (seeds, seconds) = (
        report.passed + report.failed,
        report.cpu_seconds.round() as u64,
    );
    let Some(cause) = report.causes.into_iter().next() else {
        return Ok(Verdict::Survived { seeds, seconds });
    };
    Ok(Verdict::Caught(Catch {
        invariants: vec![cause.invariant],
        expected: true,
        scenario: None,
        seed: cause.seeds.first().copied().unwrap_or_default(),
        seeds,
        seconds,
        passed_scenarios: Vec::new(),
        faults: None,
    }))
}
