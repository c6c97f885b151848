//! `cargo xtask test`: runs the tests, the scenarios and a bounded fuzzing run of the simulator.
//! What is slow to build or run needs `--full`.

#![allow(
    clippy::print_stdout,
    reason = "the scenarios' names are the command's output"
)]

mod named;

use std::{
    fs,
    num::NonZero,
    panic::resume_unwind,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use crate::{
    process::{self, Failure, cargo, root},
    rotation, sim,
};

const USAGE: &str = "\
usage: cargo xtask test [--full] [--seeds N] [--from SEED] [--only PART] [--skip PART]
                        [--quick] [--no-sim]
       cargo xtask test NAME...";

/// The parts of a run, in order. `cloud` builds `ottla-io` again with that feature, which no binary
/// uses, so it runs only by name.
pub(crate) const PARTS: [&str; 6] = [
    "workspace",
    "simulator",
    "scenarios",
    "applications",
    "seeds",
    "cloud",
];

/// The default number of seeds with `--full`. They take a few minutes on two cores.
const SEEDS: u32 = 200;

/// Without `--full`, one in this many seeds runs.
const SEEDS_DIVISOR: u32 = 10;

/// The simulator's unit tests are a second build of the whole crate, and need less time to run
/// unoptimized than to optimize.
pub(crate) const UNOPTIMIZED: &str = "--config=profile.sim.package.ottla-sim.opt-level=0";

/// The scenarios that need `--full`. Each takes over ten seconds, and together they take half of
/// the time of all.
const SLOW_SCENARIOS: [&str; 18] = [
    "clean-stop-then-power-loss",
    "cluster-broker-cannot-persist-metadata",
    "cluster-catch-up-over-slow-link",
    "cluster-coordinators-moved",
    "cluster-disk-replaced",
    "cluster-eligible-replica-returns-empty",
    "cluster-members-read-in-their-rack",
    "cluster-one-of-two-returns",
    "cluster-power-loss-one-node-stays-down",
    "cluster-rack-lost",
    "cluster-rolling-restart",
    "cluster-topic-min-isr-of-one",
    "cluster-two-brokers-lost-together",
    "compaction-replica-misses-a-tombstone",
    "fetch-races-truncate",
    "hw-truncation-loss",
    "restart-with-new-config",
    "tenants-across-restarts",
];

/// One in this many seeds runs twice, in different directories and environments, and must produce
/// the same history.
const DETERMINISM_CHECK_INTERVAL: &str = "20";

/// `cargo test` for all crates. The caller may add arguments. The loader's dependencies double the
/// build time.
///
/// Use this for a single test too. Other crates select other features, which causes a rebuild.
pub(crate) fn test_workspace(with_loader: bool) -> Command {
    let mut cargo = cargo();
    cargo.args(["test", "--workspace"]);
    cargo.args((!with_loader).then_some("--exclude=ottla-load"));
    cargo
}

/// The files in `scenarios/`, sorted.
fn scenario_files() -> Result<Vec<PathBuf>, Failure> {
    let dir = root().join("scenarios");
    let failed = |error| Failure::Start(dir.display().to_string(), error);
    let mut files = Vec::new();
    for entry in fs::read_dir(&dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_some_and(|end| end == "toml") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn is_slow(file: &Path) -> bool {
    let name = file.file_stem().unwrap_or_default();
    SLOW_SCENARIOS.iter().any(|slow| name == *slow)
}

/// Runs the simulator's own tests.
fn run_simulator_tests() -> Result<(), Failure> {
    sim::run(&["test", "--lib", UNOPTIMIZED].map(str::to_owned))?;
    sim::run(&["test", "--test", "*"].map(str::to_owned))
}

/// Runs each scenario in its own process, one per processor at a time.
fn run_scenarios(files: &[PathBuf]) -> Result<(), Failure> {
    let simulator = sim::build()?;
    let next = AtomicUsize::new(0);
    let worker_loop = || -> Vec<String> {
        let files = std::iter::from_fn(|| files.get(next.fetch_add(1, Ordering::Relaxed)));
        let failures = files.filter_map(|file| run_scenario(&simulator, file).err());
        failures.map(|failure| failure.to_string()).collect()
    };
    let failed: Vec<String> = thread::scope(|scope| {
        let workers = thread::available_parallelism().map_or(1, NonZero::get);
        let workers: Vec<_> = (0..workers).map(|_| scope.spawn(worker_loop)).collect();
        let results = workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap_or_else(|panic| resume_unwind(panic)));
        results.collect()
    });
    println!(
        "{} passed, {} failed",
        files.len() - failed.len(),
        failed.len()
    );
    match failed.is_empty() {
        true => Ok(()),
        false => Err(Failure::Found(format!(
            "scenarios failed\n{}",
            failed.join("\n")
        ))),
    }
}

/// Runs a scenario and then prints its output.
fn run_scenario(simulator: &Path, file: &Path) -> Result<(), Failure> {
    let failed = |error| Failure::Start(simulator.display().to_string(), error);
    let output = sim::start(simulator)
        .args(["run", "--strict"])
        .arg(file)
        .output();
    let output = output.map_err(failed)?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let (name, stdout) = (file.display().to_string(), text(&output.stdout));
    print!("-- {name}\n{stdout}{}", text(&output.stderr));
    match output.status.success() {
        true => Ok(()),
        false => Err(Failure::Status(name, output.status.code())),
    }
}

/// Runs the example applications in the simulator. The one with a deliberate bug must fail, and the
/// others must pass.
fn run_applications(divisor: u32) -> Result<(), Failure> {
    // One build, so that the examples compile beside each other.
    process::run(sim::cargo("build").args(["--package=ottla-sim", "--examples"]))?;
    let buggy = "commits_before_sending";
    // Hide the expected failure's output, which would look like a test failure.
    let failed = |error| Failure::Start(buggy.into(), error);
    let mut example = sim::example(buggy);
    example.args(["--seeds", "40"]).stdout(Stdio::null());
    if example.status().map_err(failed)?.success() {
        let text = format!("{buggy} has a bug, and the simulator did not find it");
        return Err(Failure::Found(text));
    }
    println!("-- {buggy}: its deliberate bug was detected");
    let others = [
        ("commits_after_sending", 40_u32),
        ("loading", 200),
        ("throttled_move", 4),
    ];
    for (name, seeds) in others {
        println!("-- {name}");
        process::run(sim::example(name).args(["--seeds", &seeds.div_ceil(divisor).to_string()]))?;
    }
    Ok(())
}

#[derive(Default)]
struct Options<'a> {
    is_full: bool,
    is_quick: bool,
    seeds: Option<u32>,
    from: Option<u64>,
    parts: Vec<&'a str>,
    names: Vec<&'a str>,
}

fn parse(arguments: &[String]) -> Result<Options<'_>, Failure> {
    let (mut options, mut skipped) = (Options::default(), Vec::new());
    let mut arguments = arguments.iter().map(String::as_str);
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or(Failure::Usage(USAGE));
        match argument {
            "--full" => options.is_full = true,
            "--quick" => options.is_quick = true,
            "--no-sim" => options.parts.push("workspace"),
            "--only" => options.parts.push(value()?),
            "--skip" => skipped.push(value()?),
            "--seeds" => options.seeds = Some(value()?.parse().or(Err(Failure::Usage(USAGE)))?),
            "--from" => options.from = Some(rotation::seed(value()?, USAGE)?),
            option if option.starts_with('-') => return Err(Failure::Usage(USAGE)),
            name => options.names.push(name),
        }
    }
    if options.parts.is_empty() {
        options
            .parts
            .extend(PARTS.into_iter().filter(|part| *part != "cloud"));
    }
    if !skipped.iter().all(|part| PARTS.contains(part)) {
        return Err(Failure::Usage(USAGE));
    }
    options.parts.retain(|part| !skipped.contains(part));
    Ok(options)
}

/// Runs `cargo xtask test ARGUMENTS`.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let options = parse(arguments)?;
    if !options.names.is_empty() {
        return options.names.into_iter().try_for_each(named::run);
    }
    options
        .parts
        .iter()
        .try_for_each(|part| run_part(part, &options))
}

fn run_part(part: &str, options: &Options<'_>) -> Result<(), Failure> {
    let divisor = if options.is_full { 1 } else { SEEDS_DIVISOR };
    match part {
        "workspace" => process::run(test_workspace(options.is_full).arg("--no-fail-fast")),
        "simulator" => run_simulator_tests(),
        "scenarios" => {
            let mut scenarios = scenario_files()?;
            scenarios.retain(|file| (options.is_full && !options.is_quick) || !is_slow(file));
            run_scenarios(&scenarios)
        }
        "applications" => run_applications(divisor),
        "seeds" => {
            let (seeds, from) = (
                options.seeds.unwrap_or(SEEDS / divisor),
                options.from.unwrap_or(1),
            );
            let twice = DETERMINISM_CHECK_INTERVAL;
            let fuzz =
                format!("fuzz --from {from} --seeds {seeds} --twice {twice} --keep-going --strict");
            println!("-- cargo sim {fuzz}");
            sim::run(&fuzz.split(' ').map(str::to_owned).collect::<Vec<_>>())
        }
        "cloud" => process::run(cargo().args(["test", "--package=ottla-io", "--features=cloud"])),
        _ => Err(Failure::Usage(USAGE)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skip_removes_a_part_and_rejects_an_unknown_one() {
        let arguments = ["--skip", "workspace", "--skip", "seeds"].map(str::to_owned);
        assert_eq!(
            parse(&arguments).unwrap().parts,
            ["simulator", "scenarios", "applications"]
        );
        assert!(parse(&["--skip", "seed"].map(str::to_owned)).is_err());
    }

    #[test]
    fn every_slow_scenario_exists() {
        let files = scenario_files().unwrap();
        let slow = files.iter().filter(|file| is_slow(file));
        assert_eq!(slow.count(), SLOW_SCENARIOS.len());
    }
}
