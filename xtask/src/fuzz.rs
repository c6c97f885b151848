//! `cargo xtask fuzz`: runs libFuzzer on the parsers of untrusted input. The corpora are in
//! `core/fuzz/corpus/`, and `cargo xtask test` replays them.

use std::{
    fs,
    process::{Command, Stdio},
};

use crate::process::{Failure, root, run};

const USAGE: &str = "usage: cargo xtask fuzz [--time SECONDS] [TARGET...]";
/// Default fuzzing time per target.
const SECONDS: u64 = 60;

/// Fuzzes the named targets, or all targets, for a fixed time each.
pub(crate) fn fuzz(arguments: &[String]) -> Result<(), Failure> {
    let dir = root().join("core/fuzz/fuzz_targets");
    let entries = fs::read_dir(&dir);
    let entries = entries.map_err(|error| Failure::Start(dir.display().to_string(), error))?;
    let names = entries.flatten().filter_map(|entry| {
        let stem = entry.path().file_stem()?.to_owned();
        stem.into_string().ok()
    });
    let mut all: Vec<String> = names.collect();
    all.sort();
    let (mut seconds, mut selected) = (SECONDS, Vec::new());
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        if argument == "--time" {
            let given = arguments.next().and_then(|text| text.parse().ok());
            seconds = given.ok_or(Failure::Usage(USAGE))?;
        } else if all.contains(argument) {
            selected.push(argument.clone());
        } else {
            let known = all.join(", ");
            return Err(Failure::Found(format!(
                "unknown target {argument}; available: {known}"
            )));
        }
    }
    install()?;
    let limit = format!("-max_total_time={seconds}");
    for target in if selected.is_empty() { all } else { selected } {
        run(nightly()
            .current_dir(root().join("core"))
            .args(["fuzz", "run", &target, "--", &limit]))?;
    }
    Ok(())
}

/// The sanitizers need the nightly compiler.
fn nightly() -> Command {
    let mut cargo = Command::new("rustup");
    cargo.args(["run", "--install", "nightly", "cargo"]);
    cargo
}

fn install() -> Result<(), Failure> {
    let probe = nightly()
        .args(["fuzz", "--version"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    match probe {
        Ok(status) if status.success() => Ok(()),
        _ => run(nightly().args(["install", "--quiet", "--locked", "cargo-fuzz"])),
    }
}
