//! Builds and fuzzes one mutant, and shrinks its failure.

use std::{
    collections::BTreeMap,
    fmt, fs,
    panic::resume_unwind,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    thread,
    time::Instant,
};

use super::{combined::VARIABLE, file::Mutant, random_only, tree::Tree};
use crate::{process::Failure, sim};

/// The invariant name reported if the simulator exits without a report or times out.
const PROCESS: &str = "process";

/// A scenario that runs longer is assumed to be in a loop that does not advance simulated time.
pub(super) const RUN_SECONDS_MAX: u32 = 300;

/// After this time, shrinking stops with the smallest failure so far.
const SHRINK_SECONDS_MAX: u64 = 60;

/// Options for the failure search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FuzzOptions {
    /// Overrides the seed budget of every mutant.
    pub(super) seeds: Option<u64>,
    /// Number of concurrent seeds. The default is one per core.
    pub(super) jobs: Option<u64>,
    /// Skips shrinking.
    pub(super) no_shrink: bool,
    /// Time limit for shrinking. The default is [`SHRINK_SECONDS_MAX`].
    pub(super) shrink_seconds: Option<u64>,
    /// Saves each mutant's simulator executable.
    pub(super) keep: bool,
    /// Uses only random seeds, for this many CPU seconds.
    pub(super) random_only: Option<u64>,
}

impl FuzzOptions {
    /// How many processes run at a time.
    pub(super) fn concurrency(&self) -> usize {
        let cores = || thread::available_parallelism().map_or(1, usize::from);
        self.jobs.map_or_else(cores, |jobs| jobs.max(1) as usize)
    }
}

/// The result for one mutant.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Verdict {
    /// The mutant does not match the source, or its seed fails without it. Holds the reason.
    NotApplied(String),
    /// The mutant does not compile. Holds the first compiler error.
    NotBuilt(String),
    /// No check failed.
    Survived { seeds: u64, seconds: u64 },
    /// A check failed.
    Caught(Catch),
    /// The unit test `test` failed.
    Tested { test: String, seconds: u64 },
}

/// How a mutant was caught.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Catch {
    /// The violated invariants, in report order.
    pub(super) invariants: Vec<String>,
    /// Whether the mutant's file names one of the violated invariants.
    pub(super) expected: bool,
    /// The scenario that failed, or `None` if fuzzing found the failure.
    pub(super) scenario: Option<String>,
    /// The seed that failed.
    pub(super) seed: u64,
    /// Number of seeds run until the failure.
    pub(super) seeds: u64,
    /// Time until the failure, excluding the build.
    pub(super) seconds: u64,
    /// Scenarios that should fail but passed.
    pub(super) passed_scenarios: Vec<String>,
    /// Number of faults after shrinking, if the failure was shrunk.
    pub(super) faults: Option<u64>,
}

impl Verdict {
    /// Whether every check that should fail did fail.
    pub(super) fn is_caught(&self) -> bool {
        match self {
            Self::Caught(catch) => catch.passed_scenarios.is_empty(),
            Self::Tested { .. } => true,
            Self::NotApplied(_) | Self::NotBuilt(_) | Self::Survived { .. } => false,
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotApplied(reason) => f.write_str(reason),
            Self::NotBuilt(reason) => write!(f, "does not build: {reason}"),
            Self::Survived { seeds, seconds } => {
                write!(f, "SURVIVED {seeds} seeds ({seconds} s)")
            }
            Self::Tested { test, seconds } => write!(f, "caught by the test {test} ({seconds} s)"),
            Self::Caught(catch) => {
                let (invariants, seed) = (catch.invariants.join(", "), catch.seed);
                write!(f, "caught by {invariants}: seed {seed}")?;
                if let Some(scenario) = &catch.scenario {
                    write!(f, " of {scenario}")?;
                }
                write!(f, " ({} s)", catch.seconds)?;
                if let Some(faults) = catch.faults {
                    write!(f, ", shrunk to {faults} faults")?;
                }
                match &catch.passed_scenarios[..] {
                    [] => Ok(()),
                    scenarios => write!(f, ", but not by {}", scenarios.join(", ")),
                }
            }
        }
    }
}

/// A simulator or a unit test executable that contains a mutant.
#[derive(Clone, Debug)]
pub(super) struct Executable {
    pub(super) program: PathBuf,
    /// The mutant's number, if the executable contains several.
    pub(super) number: Option<usize>,
}

impl Executable {
    pub(super) fn command(&self, tree: &Tree) -> Command {
        self.start(tree, Command::new(&self.program))
    }

    /// Like [`Executable::command`], with a timeout.
    pub(super) fn with_timeout(&self, seconds: u32, tree: &Tree) -> Command {
        let mut command = Command::new("timeout");
        command.arg(seconds.to_string()).arg(&self.program);
        self.start(tree, command)
    }

    fn start(&self, tree: &Tree, mut command: Command) -> Command {
        command.current_dir(tree.root()).stdin(Stdio::null());
        if let Some(number) = self.number {
            command.env(VARIABLE, number.to_string());
        }
        command
    }
}

/// Builds and runs a mutant separately.
pub(super) fn try_one(
    tree: &Tree,
    mutant: &Mutant,
    fuzz: &FuzzOptions,
) -> Result<Verdict, Failure> {
    let result = tree.with(mutant, || match build_one(tree, mutant.program())? {
        Err(reason) => Ok(Verdict::NotBuilt(reason)),
        Ok(program) => {
            if fuzz.keep {
                keep(tree, &program, mutant)?;
            }
            let number = None;
            find_failure(tree, &Executable { program, number }, mutant, fuzz)
        }
    })?;
    result.unwrap_or_else(|reason| Ok(Verdict::NotApplied(reason)))
}

/// Builds the simulator in the copy of the tree, and the examples among `programs`.
pub(super) fn cargo_build<'a>(
    tree: &Tree,
    programs: impl Iterator<Item = &'a str>,
) -> Result<Output, Failure> {
    let mut command = sim::build_command(tree.root(), tree.target());
    for example in programs.filter(|name| *name != sim::PROGRAM) {
        command.args(["--example", example]);
    }
    command
        .env("CARGO_PROFILE_SIM_DEBUG", "none")
        .stderr(Stdio::piped())
        .output()
        .map_err(|error| Failure::Start("cargo build".into(), error))
}

/// Builds one program. The inner error is the first compiler error.
fn build_one(tree: &Tree, program: &str) -> Result<Result<PathBuf, String>, Failure> {
    let output = cargo_build(tree, std::iter::once(program))?;
    if output.status.success() {
        return sim::executable(&output, program).map(Ok);
    }
    Ok(Err(first_error(&output)))
}

/// The first compiler error and its location.
pub(super) fn first_error(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let mut lines = text.lines().skip_while(|line| !line.starts_with("error"));
    let first = lines.next().unwrap_or("cargo build failed").to_owned();
    let location = lines.next().unwrap_or_default().trim();
    format!("{first} {location}")
}

/// Copies a simulator to a path that later builds do not overwrite.
fn keep(tree: &Tree, simulator: &Path, mutant: &Mutant) -> Result<(), Failure> {
    let dir = tree.root().with_file_name("kept");
    fs::create_dir_all(&dir)
        .and_then(|()| fs::copy(simulator, dir.join(&mutant.name)))
        .map(drop)
        .map_err(|error| Failure::Start(dir.display().to_string(), error))
}

/// Runs the mutant's scenario, and then fuzzes if the scenario passes.
pub(super) fn find_failure(
    tree: &Tree,
    simulator: &Executable,
    mutant: &Mutant,
    fuzz: &FuzzOptions,
) -> Result<Verdict, Failure> {
    if mutant.example.is_some() {
        return run_application(tree, simulator, mutant, fuzz);
    }
    if let Some(seconds) = fuzz.random_only {
        return random_only::find_failure(tree, simulator, mutant, (seconds, fuzz.concurrency()));
    }
    let start_time = Instant::now();
    let mut found = None;
    if let Some(scenario) = &mutant.scenario {
        let failure = run_scenario(tree, simulator, mutant, scenario, fuzz)?;
        found = failure.map(|(seed, invariants)| (seed, seed, Some(scenario), invariants));
    }
    let seeds = fuzz.seeds.unwrap_or(mutant.seeds);
    if found.is_none() {
        let failure = run_seeds(tree, simulator, mutant, seeds, fuzz)?;
        found = failure.map(|(seed, invariants)| (seed, seed, None, invariants));
    }
    let seconds = start_time.elapsed().as_secs();
    let Some((seed, seeds, scenario, invariants)) = found else {
        return Ok(Verdict::Survived { seeds, seconds });
    };
    if fails_without_mutant(tree, simulator, mutant, (scenario, seed))? {
        let reason = format!("seed {seed} fails without the mutant too; fix that first");
        return Ok(Verdict::NotApplied(reason));
    }
    let mut passed_scenarios = Vec::new();
    if scenario.is_none() {
        // The mutant's own scenario, if it has one, did not fail.
        passed_scenarios.extend(
            mutant
                .scenario
                .iter()
                .map(|path| path.display().to_string()),
        );
    }
    for path in &mutant.scenarios {
        if run_scenario(tree, simulator, mutant, path, fuzz)?.is_none() {
            passed_scenarios.push(path.display().to_string());
        }
    }
    let expected = mutant.invariant.names();
    Ok(Verdict::Caught(Catch {
        passed_scenarios,
        expected: invariants.iter().any(|name| expected.contains(name)),
        invariants,
        scenario: scenario.map(|path| {
            let name = path.file_name().unwrap_or_default();
            name.to_string_lossy().into_owned()
        }),
        seed,
        seeds,
        seconds,
        faults: match fuzz.no_shrink {
            true => None,
            false => {
                let seconds = fuzz.shrink_seconds.unwrap_or(SHRINK_SECONDS_MAX);
                shrink(tree, simulator, mutant, scenario, (seed, seconds))?
            }
        },
    }))
}

/// The control run. It needs a build in which the mutant can be switched off.
fn fails_without_mutant(
    tree: &Tree,
    simulator: &Executable,
    mutant: &Mutant,
    (scenario, seed): (Option<&PathBuf>, u64),
) -> Result<bool, Failure> {
    let mut control = simulator.clone();
    if control.number.take().is_none() {
        return Ok(false);
    }
    if let Some(scenario) = scenario {
        return Ok(!run_seed(tree, &control, scenario, seed)?.is_empty());
    }
    let mut fuzzing = fuzz_command(tree, &control, mutant, (seed, 1));
    Ok(first_failure(&output_of(&mut fuzzing)?).is_some())
}

pub(super) fn fuzz_command(
    tree: &Tree,
    simulator: &Executable,
    mutant: &Mutant,
    (from, count): (u64, u64),
) -> Command {
    let mut command = simulator.command(tree);
    command.args(["fuzz", "--no-mutations", "--from", &from.to_string()]);
    command.args(["--seeds", &count.to_string()]);
    command.arg(match mutant.cluster {
        true => "--cluster",
        false => "--single",
    });
    command
}

/// Fuzzes without mutations, so that a failure has a seed. Returns it and the violated invariants.
fn run_seeds(
    tree: &Tree,
    simulator: &Executable,
    mutant: &Mutant,
    seeds: u64,
    fuzz: &FuzzOptions,
) -> Result<Option<(u64, Vec<String>)>, Failure> {
    let hint = mutant.first_seed.filter(|seed| *seed <= seeds);
    for range in hint.map(|seed| (seed, 1)).into_iter().chain([(1, seeds)]) {
        let mut fuzzing = fuzz_command(tree, simulator, mutant, range);
        if let Some(jobs) = fuzz.jobs {
            fuzzing.args(["--jobs", &jobs.to_string()]);
        }
        if let Some(failure) = first_failure(&output_of(&mut fuzzing)?) {
            return Ok(Some(failure));
        }
    }
    Ok(None)
}

/// Runs an example application with increasing seeds until one fails. Its failures are not shrunk.
fn run_application(
    tree: &Tree,
    simulator: &Executable,
    mutant: &Mutant,
    fuzz: &FuzzOptions,
) -> Result<Verdict, Failure> {
    let start_time = Instant::now();
    let seeds = fuzz.seeds.unwrap_or(mutant.seeds);
    let mut run = simulator.with_timeout(RUN_SECONDS_MAX, tree);
    let output = output_of(run.args(["--seeds", &seeds.to_string()]))?;
    let seconds = start_time.elapsed().as_secs();
    let failed = |line: &str| line.strip_prefix("again: --seed ")?.parse().ok();
    let Some(seed) = output.lines().find_map(failed) else {
        return Ok(Verdict::Survived { seeds, seconds });
    };
    let (invariants, expected) = (invariants(&output), mutant.invariant.names());
    Ok(Verdict::Caught(Catch {
        expected: invariants.iter().any(|name| expected.contains(name)),
        invariants,
        scenario: None,
        seed,
        seeds: seed,
        seconds,
        passed_scenarios: Vec::new(),
        faults: None,
    }))
}

/// Runs a scenario with several seeds at a time, until it fails. Returns the seed and the
/// violated invariants.
fn run_scenario(
    tree: &Tree,
    simulator: &Executable,
    mutant: &Mutant,
    scenario: &Path,
    fuzz: &FuzzOptions,
) -> Result<Option<(u64, Vec<String>)>, Failure> {
    let mut seeds: Vec<u64> = (1..=mutant.scenario_seeds).collect();
    seeds.sort_by_key(|seed| Some(*seed) != mutant.first_seed);
    for chunk in seeds.chunks(fuzz.concurrency()) {
        let failures = thread::scope(|scope| {
            let run = |&seed| scope.spawn(move || run_seed(tree, simulator, scenario, seed));
            let running: Vec<_> = chunk.iter().map(run).collect();
            let ended = running.into_iter().map(|one| match one.join() {
                Ok(failure) => failure,
                Err(panic) => resume_unwind(panic),
            });
            ended.collect::<Result<Vec<_>, _>>()
        })?;
        let mut failures = chunk.iter().zip(failures);
        if let Some((&seed, invariants)) = failures.find(|(_, violated)| !violated.is_empty()) {
            return Ok(Some((seed, invariants)));
        }
    }
    Ok(None)
}

/// Runs a scenario with one seed, and returns the violated invariants.
fn run_seed(
    tree: &Tree,
    simulator: &Executable,
    scenario: &Path,
    seed: u64,
) -> Result<Vec<String>, Failure> {
    let mut run = simulator.with_timeout(RUN_SECONDS_MAX, tree);
    run.arg("run").arg(scenario);
    let output = output_of(run.args(["--seed", &seed.to_string()]))?;
    let mut invariants = invariants(&output);
    // A complete run prints either `passed` or its violations.
    if invariants.is_empty() && !output.lines().any(|line| line == "passed") {
        invariants.push(PROCESS.to_owned());
    }
    Ok(invariants)
}

/// Shrinks a failure and returns the remaining number of faults. Returns `None` if this simulator
/// cannot shrink.
fn shrink(
    tree: &Tree,
    simulator: &Executable,
    mutant: &Mutant,
    scenario: Option<&PathBuf>,
    (seed, seconds): (u64, u64),
) -> Result<Option<u64>, Failure> {
    let help = simulator.command(tree).args(["shrink", "--help"]).output();
    if !help.is_ok_and(|help| help.status.success()) {
        return Ok(None);
    }
    let dir = tree.target().join("shrunk");
    fs::create_dir_all(&dir).map_err(|error| Failure::Start(dir.display().to_string(), error))?;
    let mut shrinking = simulator.command(tree);
    shrinking.arg("shrink").args(scenario);
    shrinking.args(["--time", &format!("{seconds}s")]);
    shrinking.args(["--seed", &seed.to_string()]);
    shrinking.args((mutant.cluster && scenario.is_none()).then_some("--cluster"));
    shrinking
        .arg("--out")
        .arg(dir.join(format!("{}.toml", mutant.name)));
    Ok(faults_left(&output_of(&mut shrinking)?))
}

/// Returns the simulator's standard output. A failed run is expected, but a usage error (status 2)
/// is a bug in this command.
pub(super) fn output_of(command: &mut Command) -> Result<String, Failure> {
    let output = command
        .stderr(Stdio::piped())
        .output()
        .map_err(|error| Failure::Start("ottla-sim".into(), error))?;
    if output.status.code() == Some(2) {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(Failure::Found(format!(
            "ottla-sim rejected its arguments: {reason}"
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Parses the distinct invariant names from the `VIOLATION` lines. Any other violation, such as an
/// exit without a report, becomes [`PROCESS`].
fn invariants(text: &str) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for line in text.lines() {
        let Some(rest) = line.trim_start().strip_prefix("VIOLATION ") else {
            continue;
        };
        let name = rest.split_once(':').map(|(name, _)| name);
        let name = name.filter(|name| !name.contains(' '));
        let name = name.unwrap_or(PROCESS).to_owned();
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// Returns the lowest failed seed and its invariants. Seeds run concurrently, so a higher one may
/// be reported first.
pub(super) fn first_failure(text: &str) -> Option<(u64, Vec<String>)> {
    let mut failures: BTreeMap<u64, String> = BTreeMap::new();
    let mut current = None;
    for line in text.lines() {
        let failed = line
            .strip_prefix("seed ")
            .and_then(|rest| rest.strip_suffix(" FAILED"))
            .and_then(|seed| seed.parse().ok());
        match (failed, current) {
            (Some(seed), _) => {
                failures.entry(seed).or_default();
                current = Some(seed);
            }
            (None, Some(seed)) if line.starts_with(' ') => {
                let lines = failures.entry(seed).or_default();
                lines.push_str(line);
                lines.push('\n');
            }
            (None, _) => current = None,
        }
    }
    let (seed, lines) = failures.pop_first()?;
    Some((seed, invariants(&lines)))
}

/// Parses the result line of `ottla-sim shrink`, such as `to 2 faults, 3 nodes, ...`.
fn faults_left(text: &str) -> Option<u64> {
    let mut lines = text.lines().rev();
    let size = lines.find_map(|line| line.strip_prefix("to "))?;
    size.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_failed_seed_is_chosen_regardless_of_output_order() {
        let text = "\
seed 9 FAILED
  VIOLATION lost_write: p1#3 was acknowledged
  replay with a timeline: cargo sim replay --seed 9
seed 8 FAILED
  VIOLATION vanished_read: p1#3 was read
  VIOLATION vanished_read: and 7 more
  VIOLATION the process ended without a report: x
10 seeds in 3 s
";
        let invariants = vec!["vanished_read".to_owned(), "process".to_owned()];
        assert_eq!(first_failure(text), Some((8, invariants)));
        assert_eq!(first_failure("10 seeds in 3 s\n"), None);
    }

    #[test]
    fn remaining_faults_are_parsed_from_the_shrink_output() {
        let output = "from 9 faults, 6 nodes, 20000 ms, 40 settings, seed 3\nto   1 fault, 3 nodes, 9000 ms, 12 settings, seed 3 in 40 runs, 8 s: x.toml\n";
        assert_eq!(faults_left(output), Some(1));
        assert_eq!(faults_left("nothing"), None);
    }
}
