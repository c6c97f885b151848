//! `fuzz`: runs many seeds on all cores, each in a new process.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use super::{
    CommandResult, Status, UsageError,
    child::Job,
    command_name,
    corpus::Corpus,
    determinism,
    failure_group::DETERMINISM,
    junit::Case,
    outputs::Outputs,
    parse::{self, Shard},
    progress::Progress,
    report::{self, Report, ReportedViolation},
    source::{self, RunSpec},
    strict::Strictness,
    totals::Totals,
};
use crate::{cpu_time, random::SimRandom, scenario::Scenario};

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// The number of seeds, across all shards.
    #[arg(long, required_unless_present_any = ["time", "cpu_time"])]
    seeds: Option<u64>,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Generates only multi-node clusters. Without this or `--single`, every other seed generates a
    /// cluster, under a separate seed number.
    #[arg(long)]
    cluster: bool,
    /// Generates only single brokers.
    #[arg(long, conflicts_with = "cluster")]
    single: bool,
    /// Starts no new seed after this time: 90s, 10m, 2h.
    #[arg(long, value_parser = parse::time)]
    time: Option<Duration>,
    /// Starts no new seed after the runs have used this much CPU time, on all cores together.
    #[arg(long, value_parser = parse::time, value_name = "TIME")]
    cpu_time: Option<Duration>,
    /// Runs one shard of the seeds, such as 3/8. `marks` merges the shards' reports.
    #[arg(long, value_name = "N/M")]
    shard: Option<Shard>,
    /// The number of parallel runs. Defaults to the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// Runs every seed twice, or one in this many, and fails if the histories differ.
    #[arg(long, num_args = 0..=1, default_missing_value = "1", value_name = "ONE IN")]
    twice: Option<u64>,
    /// Continues after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Prints how often each coverage mark was reached.
    #[arg(long)]
    marks: bool,
    /// Prints the states and inputs of the machines that no run combined.
    #[arg(long)]
    transitions: bool,
    /// Runs only generated seeds. By default one run in three mutates an earlier run that reached a
    /// new transition.
    #[arg(long)]
    no_mutations: bool,
    /// Keeps the runs that reached something new in this file, and mutates those of earlier
    /// campaigns too.
    #[arg(long, value_name = "FILE", conflicts_with = "no_mutations")]
    corpus: Option<PathBuf>,
    #[command(flatten)]
    outputs: Outputs,
    #[command(flatten)]
    strictness: Strictness,
    /// The directory for the scenario files of failures.
    #[arg(long, default_value = "target/sim-failures", value_name = "DIR")]
    failures: PathBuf,
}

/// A cluster takes three times as long as a single broker, but most of the rules concern clusters.
const CLUSTER_ONE_IN: u64 = 2;

/// Rewriting the output files takes at most one part in this many of the time.
const WRITE_TIME_DIVISOR: u32 = 100;

/// State shared by the worker threads.
struct Fuzz<'a> {
    arguments: &'a Arguments,
    started: Instant,
    state: Mutex<State>,
    /// Notified when a result has entered the corpus.
    corpus_changed: Condvar,
}

struct State {
    next: u64,
    corpus: Corpus,
    totals: Totals,
    cases: Vec<Case>,
    /// Errors from writing files. They fail the command at the end, but do not stop fuzzing.
    write_errors: Vec<String>,
    progress: Progress,
    /// When a passing run next updates the output files.
    write_due: Instant,
}

pub(super) fn fuzz(arguments: &Arguments) -> CommandResult {
    let only = [(arguments.cluster, "cluster"), (arguments.single, "single")];
    let totals = Totals {
        shard: arguments.shard.map(|shard| shard.to_string()),
        from: Some(arguments.from),
        only: only.iter().find(|it| it.0).map(|it| it.1.to_owned()),
        unfinished: true,
        ..Totals::default()
    };
    // Detect unwritable output files now, not after hours of fuzzing.
    arguments
        .outputs
        .write(&totals, &[], &[])
        .map_err(UsageError)?;
    let fuzz = Fuzz {
        arguments,
        started: Instant::now(),
        corpus_changed: Condvar::new(),
        state: Mutex::new(State {
            next: 0,
            corpus: arguments
                .corpus
                .as_deref()
                .map(open_corpus)
                .transpose()?
                .unwrap_or_default(),
            totals,
            write_due: Instant::now(),
            cases: Vec::new(),
            write_errors: Vec::new(),
            progress: Progress::new(seeds_in_shard(arguments)),
        }),
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..arguments.jobs.unwrap_or(cores).max(1) {
            scope.spawn(|| fuzz.work());
        }
    });
    fuzz.finish()
}

fn open_corpus(file: &Path) -> Result<Corpus, UsageError> {
    let corpus = Corpus::load(file)
        .map_err(|error| UsageError(format!("{} is not a corpus: {error}", file.display())))?;
    corpus.save(file).map_err(UsageError)?;
    Ok(corpus)
}

/// The transitions and coverage marks of a run that passed.
fn reached(report: &Report) -> BTreeSet<String> {
    let marks = report.marks.iter().filter(|it| *it.1 > 0).map(|it| it.0);
    report
        .transitions
        .iter()
        .chain(marks)
        .filter(|_| report.violations.is_empty())
        .cloned()
        .collect()
}

/// The number of seeds in this shard, if `--seeds` is given.
fn seeds_in_shard(arguments: &Arguments) -> Option<u64> {
    let shard = arguments.shard.unwrap_or(Shard { number: 1, of: 1 });
    let seeds = arguments.seeds?;
    Some(seeds.saturating_sub(shard.number - 1).div_ceil(shard.of))
}

impl Fuzz<'_> {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        while let Some((nth, seed)) = self.next() {
            let (spec, job) = self.plan(nth, seed);
            let started = Instant::now();
            let twice = self.arguments.twice.is_some_and(|of| nth % of.max(1) == 0);
            let report = run_job(&spec, &job, twice);
            self.record((nth, seed), spec, &report, started.elapsed());
        }
    }

    /// The run in the place of `seed`: the seed's own scenario, or a mutation of an earlier one. A
    /// mutation has no `args` until its file is written.
    fn plan(&self, nth: u64, seed: u64) -> (RunSpec, Job) {
        let cluster = self.arguments.cluster;
        let is_early =
            |state: &mut State| !self.arguments.no_mutations && !state.corpus.is_ready_for(nth);
        let state = self.corpus_changed.wait_while(self.lock(), is_early);
        let state = state.unwrap_or_else(PoisonError::into_inner);
        let Some((scenario, seed)) = state
            .corpus
            .mutation(nth, &mut SimRandom::new(seed, "mutation"))
        else {
            return (
                source::generated(seed, cluster),
                Job::generated(seed, cluster),
            );
        };
        let job = Job {
            scenario: toml::to_string(&scenario).ok(),
            ..Job::generated(seed, false)
        };
        (RunSpec::new(scenario, seed, String::new()), job)
    }

    /// Returns the next seed's index within this shard, and the seed.
    fn next(&self) -> Option<(u64, u64)> {
        let mut state = self.lock();
        let finished = seeds_in_shard(self.arguments).is_some_and(|seeds| state.next >= seeds)
            || self
                .arguments
                .time
                .is_some_and(|time| self.started.elapsed() >= time)
            || self
                .arguments
                .cpu_time
                .is_some_and(|time| cpu_time::of_children() >= time)
            || (state.totals.failed > 0 && !self.arguments.keep_going);
        if finished {
            return None;
        }
        state.next += 1;
        let nth = state.next - 1;
        let shard = self.arguments.shard.unwrap_or(Shard { number: 1, of: 1 });
        let seed = shard.seed(self.arguments.from, nth)?;
        let is_mixed = !self.arguments.cluster && !self.arguments.single;
        Some(match is_mixed && seed.is_multiple_of(CLUSTER_ONE_IN) {
            true => (nth, seed.saturating_add(source::CLUSTERS_FROM)),
            false => (nth, seed),
        })
    }

    fn record(
        &self,
        (nth, seed): (u64, u64),
        mut spec: RunSpec,
        report: &Report,
        elapsed: Duration,
    ) {
        let mut state = self.lock();
        let is_new_cause = state.totals.add(seed, report);
        if let Some(first) = report.violations.first() {
            // Only its file can replay a mutation.
            if is_new_cause || spec.args.is_empty() {
                match write_scenario(&self.arguments.failures, seed, &spec, first) {
                    Ok(file) => {
                        if spec.args.is_empty() {
                            spec.args.clone_from(&file);
                        }
                        if let Some(cause) = state.totals.causes.last_mut().filter(|_| is_new_cause)
                        {
                            cause.file = Some(file);
                        }
                    }
                    Err(error) => state.write_errors.push(error),
                }
            }
            state.progress.print(&format_failure(seed, &spec, report));
        }
        if self.arguments.outputs.junit.is_some() {
            let (args, violations) = (spec.args, report.violations.clone());
            state.cases.push(Case {
                seed,
                args,
                elapsed,
                violations,
            });
        }
        if !self.arguments.no_mutations {
            state.corpus.add(
                nth,
                spec.scenario,
                spec.seed,
                reached(report),
                report.events,
            );
            self.corpus_changed.notify_all();
        }
        let State {
            progress,
            totals,
            cases,
            write_due,
            corpus,
            ..
        } = &mut *state;
        totals.seconds = self.started.elapsed().as_secs_f64();
        progress.show(totals.runs(), || progress_message(totals));
        let now = Instant::now();
        if now >= *write_due || !report.violations.is_empty() {
            totals.cpu_seconds = cpu_time::of_children().as_secs_f64();
            // The last write reports a lasting error.
            let _ = self.arguments.outputs.write(totals, cases, &[]);
            let _ = self
                .arguments
                .corpus
                .as_deref()
                .map(|file| corpus.save(file));
            *write_due = now + now.elapsed() * WRITE_TIME_DIVISOR;
        }
    }

    fn finish(self) -> CommandResult {
        let mut state = self
            .state
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner);
        state.progress.end();
        let totals = &mut state.totals;
        totals.seconds = self.started.elapsed().as_secs_f64();
        totals.cpu_seconds = cpu_time::of_children().as_secs_f64();
        totals.unfinished = false;
        totals.sort();
        totals.print();
        totals.print_checked();
        if self.arguments.marks {
            totals.print_marks();
        }
        // One shard proves nothing about coverage. `marks` checks all shards together.
        let requires_coverage = totals.requires_coverage() && self.arguments.shard.is_none();
        totals.print_reached();
        if self.arguments.transitions {
            totals.print_unreached_transitions();
        }
        // A short run reaches few marks, and a list of the others would bury a failure.
        let all_reached = !requires_coverage || totals.print_unreached(requires_coverage);
        print_failure_groups(totals);
        let mut problems =
            Vec::from_iter((totals.runs() == 0).then(|| "no seed has run".to_owned()));
        if self.arguments.strictness.tolerates(&problems) {
            problems.clear();
        }
        if !all_reached {
            problems.extend(coverage_gaps(totals));
        }
        let written = self
            .arguments
            .outputs
            .write(totals, &state.cases, &problems);
        state.write_errors.extend(written.err());
        state.write_errors.extend(
            self.arguments
                .corpus
                .as_deref()
                .and_then(|file| state.corpus.save(file).err()),
        );
        for error in &state.write_errors {
            eprintln!("{error}");
        }
        println!("{} passed, {} failed", totals.passed, totals.failed);
        let passed = totals.failed == 0 && problems.is_empty() && state.write_errors.is_empty();
        Ok(Status::passed(passed))
    }
}

/// Runs a job once or twice, each time in a new process.
fn run_job(spec: &RunSpec, job: &Job, twice: bool) -> Report {
    let first = job.run(|| false);
    let mut report = first.unwrap_or_else(|| Report::failure("lost_process", String::new()));
    if !twice {
        return report;
    }
    let other_environment = Job {
        other_environment: true,
        ..job.clone()
    };
    let second = Report {
        cpu_ms: report.cpu_ms.clone(),
        ..other_environment.run(|| false).unwrap_or_default()
    };
    if second != report {
        let (one, other) = ((&report.hash, report.events), (&second.hash, second.events));
        let mut detail = format!(
            "the same seed gave {} ({} events) and {} ({} events)",
            one.0, one.1, other.0, other.1
        );
        if let Ok(Err(divergence)) =
            determinism::compare_runs(spec.seed, Some(spec.scenario.to_toml()))
        {
            detail = format!("{detail}\n{divergence}");
        }
        let invariant = DETERMINISM.to_owned();
        report
            .violations
            .insert(0, ReportedViolation { invariant, detail });
    }
    report
}

fn format_failure(seed: u64, spec: &RunSpec, report: &Report) -> String {
    let mut lines = vec![format!("seed {seed} FAILED")];
    if spec.seed != seed {
        lines.push(format!(
            "  a mutation of seed {}: only its file replays it",
            spec.seed
        ));
    }
    let violations = report.violations.iter();
    lines.extend(violations.map(|violation| format!("  VIOLATION {violation}")));
    let twice = match report.violates(DETERMINISM) {
        true => " --twice",
        false => "",
    };
    lines.push(format!(
        "  replay with a timeline: {} replay {}{twice}",
        command_name(),
        spec.args
    ));
    lines.join("\n")
}

fn progress_message(totals: &Totals) -> String {
    let all = ottla_core::marks::ALL.len();
    format!(
        "{:.1} seeds/s, {:.2} virtual hours, {} failed, {} of {all} marks\n{}",
        totals.runs() as f64 / totals.seconds.max(0.001),
        totals.virtual_ms as f64 / 3_600_000.0,
        totals.failed,
        all - totals.unreached().len(),
        report::counts(totals.faults.iter()),
    )
}

fn print_failure_groups(totals: &Totals) {
    if totals.causes.is_empty() {
        return;
    }
    println!(
        "{} seeds failed, with {} distinct causes:",
        totals.failed,
        totals.causes.len()
    );
    for cause in &totals.causes {
        println!("{cause}");
    }
}

/// Writes a generated scenario as a standalone file, and returns its path.
fn write_scenario(
    dir: &Path,
    number: u64,
    spec: &RunSpec,
    violation: &ReportedViolation,
) -> Result<String, String> {
    let seed = spec.seed;
    let file = dir.join(format!("seed-{number}.toml"));
    let scenario = Scenario {
        seed: Some(seed),
        ..spec.scenario.with_generated_faults(seed)
    };
    let text = format!(
        "{}# Generated by fuzz: {}. `shrink` minimizes it.\n{}",
        comment(&violation.to_string().replace(char::is_control, " ")),
        if spec.args.is_empty() {
            "a mutation of an earlier run"
        } else {
            &spec.args
        },
        scenario.to_toml()
    );
    let write = || -> io::Result<()> {
        fs::create_dir_all(dir)?;
        fs::write(&file, text)
    };
    write().map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(file.display().to_string())
}

/// Formats a text as TOML comments.
pub(super) fn comment(text: &str) -> String {
    text.lines().map(|line| format!("# {line}\n")).collect()
}

fn coverage_gaps(totals: &Totals) -> impl Iterator<Item = String> {
    let (marks, invariants) = (
        totals.unreached().into_iter(),
        totals.unchecked().into_iter(),
    );
    marks
        .map(|(name, text)| format!("coverage mark {name} was not reached: {text}"))
        .chain(invariants.map(|name| format!("no run evaluated the invariant {name}")))
}
