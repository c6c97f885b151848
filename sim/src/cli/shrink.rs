//! `shrink`: finds the smallest scenario that violates the same invariant.
//!
//! `crate::shrink` proposes batches of candidates, and this module runs them in new processes on
//! all cores. The failing candidate with the lowest index wins, regardless of which process exits
//! first: later candidates are cancelled, and earlier ones are awaited. The result therefore
//! depends on neither the number of cores nor their load.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use super::{
    CommandResult, Status, UsageError,
    child::Job,
    command_name,
    fuzz::comment,
    parse, printable,
    progress::Progress,
    report::{Report, ReportedViolation},
    source::{RunSpec, Source},
    verdicts::VerdictCache,
};
use crate::{
    check::canonical_name,
    scenario::Scenario,
    shrink::{MORE_SEEDS, Shrinker},
};

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    source: Source,
    /// The output file, shrunk-SEED.toml by default. Verdicts are cached in a file next to it.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// The invariant that must stay violated. Defaults to the first violated one.
    #[arg(long)]
    invariant: Option<String>,
    /// The number of additional seeds to try before a candidate is discarded.
    #[arg(long, default_value_t = MORE_SEEDS)]
    more_seeds: u64,
    /// Stops after this time with the smallest scenario so far: 90s, 10m. Repeat the command to
    /// resume.
    #[arg(long, value_parser = parse::time)]
    time: Option<Duration>,
    /// The number of parallel runs. Defaults to the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
}

impl Arguments {
    fn is_timed_out(&self, started: Instant) -> bool {
        self.time.is_some_and(|limit| started.elapsed() > limit)
    }
}

struct ShrinkRun<'a> {
    arguments: &'a Arguments,
    started: Instant,
    spec: &'a RunSpec,
    invariant: String,
    out: PathBuf,
    verdicts: VerdictCache,
    runs: u64,
    progress: Progress,
}

pub(super) fn shrink(arguments: &Arguments) -> CommandResult {
    let (started, spec) = (Instant::now(), arguments.source.load()?);
    let start = spec.scenario.with_generated_faults(spec.seed);
    let out = arguments
        .out
        .clone()
        .unwrap_or_else(|| format!("shrunk-{}.toml", spec.seed).into());
    let Some(first) = run(&spec.scenario, spec.seed, || {
        arguments.is_timed_out(started)
    }) else {
        let text = format!(
            "# Not shrunk: the first run reached the time limit.\n{}",
            seeded(&start, spec.seed)
        );
        fs::write(&out, text).map_err(|error| UsageError::of(out.display(), error))?;
        println!(
            "time limit reached during the first run; repeat the command with a longer --time"
        );
        println!("{}: {}", size(&start), out.display());
        return Ok(Status::Passed);
    };
    let violation = target(arguments, &spec, &first)?;
    println!("{}: {}", spec.args, printable(&violation));
    let mut state = out.clone().into_os_string();
    state.push(".verdicts");
    let verdicts = VerdictCache::open(
        Path::new(&state),
        &seeded(&start, spec.seed),
        &violation.invariant,
    );
    let mut shrink_run = ShrinkRun {
        arguments,
        started,
        spec: &spec,
        invariant: violation.invariant,
        out,
        verdicts: verdicts.map_err(|error| UsageError::of(state.display(), error))?,
        runs: 0,
        progress: Progress::new(None),
    };
    if shrink_run.verdicts.len() > 0 {
        let known = shrink_run.verdicts.len();
        println!(
            "resuming with {known} cached verdicts from {}",
            state.display()
        );
    }
    let mut shrinker = Shrinker::new(&start, spec.seed, arguments.more_seeds);
    println!("from {}", size(shrinker.best()));
    let finished = shrink_run.run_passes(&mut shrinker)?;
    shrink_run.finish(shrinker.best(), finished)
}

/// Selects the violation to preserve.
fn target(
    arguments: &Arguments,
    spec: &RunSpec,
    first: &Report,
) -> Result<ReportedViolation, UsageError> {
    let args = &spec.args;
    let mut violations = first.violations.iter();
    match arguments.invariant.as_deref().map(canonical_name) {
        None => violations.next().cloned().ok_or_else(|| {
            UsageError(format!(
                "{args} violates no invariant: there is nothing to shrink"
            ))
        }),
        Some(requested) => violations
            .find(|violation| violation.invariant == requested)
            .cloned()
            .ok_or_else(|| {
                let violation = first.violations.iter();
                let violation: Vec<_> = violation
                    .map(|violation| violation.invariant.as_str())
                    .collect();
                UsageError(format!(
                    "{args} does not violate {requested}; it violates: {}",
                    violation.join(", ")
                ))
            }),
    }
}

/// `None` if `stop` has cancelled the run.
fn run(scenario: &Scenario, seed: u64, stop: impl Fn() -> bool) -> Option<Report> {
    let job = Job {
        cluster: false,
        seed,
        scenario: Some(scenario.to_toml()),
        other_environment: false,
    };
    job.run(stop)
}

fn seeded(scenario: &Scenario, seed: u64) -> String {
    let seed = Some(seed);
    let scenario = scenario.clone();
    Scenario { seed, ..scenario }.to_toml()
}

impl ShrinkRun<'_> {
    fn is_timed_out(&self) -> bool {
        self.arguments.is_timed_out(self.started)
    }

    /// Shrinks until no smaller candidate fails (true) or the time limit expires (false).
    fn run_passes(&mut self, shrinker: &mut Shrinker) -> Result<bool, UsageError> {
        loop {
            if self.is_timed_out() {
                return Ok(false);
            }
            let before = size(shrinker.best());
            let Some(batch) = shrinker.candidates() else {
                return Ok(true);
            };
            // `to_toml` omits the defaults, which can take longer than the candidate's run.
            let batch = batch
                .iter()
                .map(|it| toml::to_string(it).unwrap_or_default());
            let batch: Vec<String> = batch.collect();
            let pass = shrinker.pass();
            let Some(first) = self.first_failing(pass, &before, &batch)? else {
                return Ok(false);
            };
            shrinker.take(first);
            if first.is_some() {
                let (runs, best) = (self.runs, size(shrinker.best()));
                self.progress.print(&format!("{pass}, {runs} runs: {best}"));
                self.write(shrinker.best(), "the smallest so far")?;
            }
        }
    }

    /// Finds the first candidate in a batch that violates the invariant. The outer `None` means
    /// that the time limit expired first.
    fn first_failing(
        &mut self,
        pass: &str,
        best: &str,
        batch: &[String],
    ) -> Result<Option<Option<usize>>, UsageError> {
        let known: Vec<Option<bool>> = batch.iter().map(|one| self.verdicts.get(one)).collect();
        let (next, first) = (AtomicUsize::new(0), AtomicUsize::new(batch.len()));
        let new_verdicts = Mutex::new(Vec::new());
        let work = || {
            loop {
                let index = next.fetch_add(1, Ordering::SeqCst);
                let stop = || first.load(Ordering::SeqCst) < index || self.is_timed_out();
                if index >= batch.len() || stop() {
                    return;
                }
                let violates = match known[index] {
                    Some(violates) => violates,
                    None => match self.violates(&batch[index], stop) {
                        None => return,
                        Some(violates) => {
                            let mut new_verdicts = new_verdicts
                                .lock()
                                .unwrap_or_else(std::sync::PoisonError::into_inner);
                            new_verdicts.push((index, violates));
                            violates
                        }
                    },
                };
                if violates {
                    first.fetch_min(index, Ordering::SeqCst);
                }
            }
        };
        let cores = thread::available_parallelism().map_or(1, usize::from);
        thread::scope(|scope| {
            for _ in 0..self.arguments.jobs.unwrap_or(cores).max(1) {
                scope.spawn(work);
            }
        });
        let is_timed_out = self.is_timed_out();
        let new_verdicts = new_verdicts
            .into_inner()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        self.runs += new_verdicts.len() as u64;
        for (index, violates) in new_verdicts {
            let put = self.verdicts.put(&batch[index], violates);
            put.map_err(|error| UsageError::of("the verdict cache", error))?;
        }
        self.progress.show(self.runs, || {
            format!("{pass}, {} candidates\n{best}", batch.len())
        });
        let first = first.into_inner();
        // The result is valid only if every earlier candidate has a verdict.
        let all_known = batch[..first]
            .iter()
            .all(|one| self.verdicts.get(one).is_some());
        if is_timed_out && !all_known {
            return Ok(None);
        }
        Ok(Some((first < batch.len()).then_some(first)))
    }

    /// Whether a candidate violates the invariant. `None` if its run was cancelled.
    fn violates(&self, scenario: &str, stop: impl Fn() -> bool) -> Option<bool> {
        let parsed = Scenario::from_toml(scenario).ok();
        let job = Job {
            cluster: false,
            seed: parsed.and_then(|scenario| scenario.seed).unwrap_or(1),
            scenario: Some(scenario.to_owned()),
            other_environment: false,
        };
        Some(job.run(stop)?.violates(&self.invariant))
    }

    fn finish(self, best: &Scenario, finished: bool) -> CommandResult {
        self.progress.end();
        if finished {
            let report = run(best, best.seed.unwrap_or(1), || false).unwrap_or_default();
            let mut violations = report.violations.iter();
            let violation = violations.find(|violation| violation.invariant == self.invariant);
            let Some(violation) = violation else {
                println!("the smallest scenario does not fail again: replay it with --twice");
                return Ok(Status::Failed);
            };
            self.write(best, &violation.detail)?;
            println!("VIOLATION {}", printable(violation));
        } else {
            self.write(best, "the smallest so far")?;
        }
        let (out, runs) = (self.out.display(), self.runs);
        let elapsed = self.started.elapsed().as_secs_f64();
        println!("to   {} in {runs} runs, {elapsed:.0} s: {out}", size(best));
        if !finished {
            println!("time limit reached; repeat the command to resume");
        }
        println!("again: {} replay {out}", command_name());
        Ok(Status::Passed)
    }

    fn write(&self, best: &Scenario, detail: &str) -> Result<(), UsageError> {
        let (invariant, args, out) = (&self.invariant, &self.spec.args, self.out.display());
        let text = format!(
            "{}# Shrunk from {args}. Replay: {} replay {out}\n{}",
            comment(&format!("{invariant}: {detail}")),
            command_name(),
            best.to_toml()
        );
        fs::write(&self.out, text).map_err(|error| UsageError::of(out, error))
    }
}

/// Describes the size of a scenario.
fn size(scenario: &Scenario) -> String {
    let lines = scenario
        .to_toml()
        .lines()
        .filter(|line| line.contains('='))
        .count();
    let faults = match scenario.faults.len() {
        1 => "1 fault".to_owned(),
        count => format!("{count} faults"),
    };
    format!(
        "{faults}, {} nodes, {} ms, {lines} settings, seed {}",
        scenario.node_names().len(),
        scenario.workload.duration.0.as_millis(),
        scenario
            .seed
            .map_or("given".to_owned(), |seed| seed.to_string()),
    )
}
