//! `cargo xtask mutants`: injects bugs one at a time, to verify that the simulator detects them.
//!
//! A mutant is a small TOML file ([`file::Mutant`]) that gives a piece of source text, its faulty
//! replacement, and the invariant that should catch it. Mutants are applied to a copy of the tree
//! (`tree`), as many as possible in one build (`combined`, `body`). Each is fuzzed within a seed
//! budget, and its failure is shrunk (`runner`). A unit test checks the few that no simulation
//! would expose (`unit_test`).
//!
//! The command prints the results, and `--write` saves them in `target/mutants.md` (`table`). A
//! surviving mutant indicates a gap in the checks or the workloads, and fails the command.

#![allow(clippy::print_stdout, reason = "the results are the command's output")]

mod body;
mod combined;
mod file;
#[path = "../../../sim/src/check/aliases.rs"]
mod invariant_aliases;
mod mechanical;
mod random_only;
mod runner;
mod shared_seeds;
mod table;
mod tree;
mod unit_test;

use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
};

use self::{
    file::Mutant,
    runner::{Executable, FuzzOptions, Verdict},
    table::Table,
    tree::Tree,
};
use crate::{
    process::{Failure, root},
    rotation,
};

const USAGE: &str = "\
usage: cargo xtask mutants [OPTION...] [NAME...]

Applies the mutants to a copy of the tree (target/mutants) and builds it. Fuzzes each mutant until
a check fails, then shrinks the failure. Fails if a mutant survives, does not apply or does not
build. Invariants in parentheses caught a mutant but are not the ones that its file names.

  NAME...        run only these mutants (file names without .toml)
  --dir DIR      read the mutants from DIR (mutants/)
  --list         print names and descriptions without running anything
  --build-only   build the mutants that share a build, and run none
  --seeds N      fuzz each mutant with at most N seeds, overriding its file (200)
  --random-only  ignore the mutants' scenarios, tests and hints; run `cargo sim fuzz` with its
                 defaults, and report the seeds and CPU seconds until it fails
  --cpu-seconds N
                 with --random-only, give up after N CPU seconds for each mutant (600)
  --sample N     also run N of the mutants that name a scenario
  --mechanical N also run N generated mutants: a negated condition, a dropped statement or a
                 shifted bound; implies --random-only
  --sample-seed N
                 choose another sample for --sample and --mechanical: a number (1), or `commit`
  --jobs N       run N processes concurrently (one per core)
  --no-shrink    do not shrink failures
  --shrink-seconds N
                 stop shrinking after N seconds (60)
  --keep         build each mutant separately, and save its simulator as target/mutants/kept/NAME
  --write        save the table in target/mutants.md, keeping the rows of mutants that did not run
  --resume       like --write, but leave out the mutants that the table lists as caught
";

/// The file that `--write` updates.
const TABLE: &str = "target/mutants.md";

#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    dir: Option<PathBuf>,
    names: Vec<String>,
    sample: usize,
    mechanical: usize,
    sample_seed: Option<u64>,
    list: bool,
    build_only: bool,
    write: bool,
    resume: bool,
    fuzz: FuzzOptions,
}

/// Runs `cargo xtask mutants ARGUMENTS`.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let options = parse(arguments)?;
    let dir = options
        .dir
        .clone()
        .unwrap_or_else(|| root().join("mutants"));
    let mut all = file::read_all(&dir)?;
    let mut mutants = selected(&all, &options)?;
    let seed = options.sample_seed.unwrap_or(1);
    if options.mechanical > 0 {
        let generated = mechanical::sample(&root(), options.mechanical, seed)?;
        all.extend(generated.clone());
        mutants.extend(generated);
    }
    if options.fuzz.random_only.is_some() {
        all.iter_mut()
            .chain(&mut mutants)
            .for_each(|mutant| mutant.test = None);
    }
    if options.list {
        let longest = mutants.iter().map(|mutant| mutant.name.len()).max();
        for mutant in &mutants {
            let width = longest.unwrap_or(0);
            println!("{:width$}  {}", mutant.name, mutant.description);
        }
        return Ok(());
    }
    if options.sample > 0 {
        // A sample runs once, and the other mutants would only lengthen its build.
        all.clone_from(&mutants);
    }
    try_all(&all, mutants, &options)
}

/// Removes the saved table, so that `--resume` runs every mutant.
pub(crate) fn forget_results() -> Result<(), Failure> {
    match fs::remove_file(root().join(TABLE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Failure::Start(TABLE.into(), error))
        }
        _ => Ok(()),
    }
}

/// Loads the saved table, without the rows of mutants that have been removed.
fn load_table(options: &Options) -> Result<Table, Failure> {
    let mut table = match fs::read_to_string(root().join(TABLE)) {
        Ok(text) if options.write => Table::parse(&text),
        _ => Table::default(),
    };
    if options.dir.is_none() {
        table.keep_only(&file::read_all(&root().join("mutants"))?);
    }
    Ok(table)
}

/// Runs the mutants. `--write` saves the table after each, so that a long run can be interrupted.
fn try_all(all: &[Mutant], mut mutants: Vec<Mutant>, options: &Options) -> Result<(), Failure> {
    // Group the mutants by crate, to rebuild fewer crates.
    mutants.sort_by(|a, b| (&a.file, &a.name).cmp(&(&b.file, &b.name)));
    let mut table = load_table(options)?;
    let tree = Tree::open()?;
    let save = |table: &Table| match options.write {
        true => fs::write(root().join(TABLE), table.page())
            .map_err(|error| Failure::Start(TABLE.into(), error)),
        false => Ok(()),
    };
    mutants.retain(|mutant| !(options.resume && table.has_caught(mutant)));
    let built = match options.fuzz.keep {
        true => BTreeMap::new(),
        false => combined::build(&tree, all, &mutants)?,
    };
    if options.build_only {
        return Ok(());
    }
    if options.fuzz.random_only.is_none() {
        shared_seeds::update_hints(&tree, &mut mutants, &built, &options.fuzz)?;
    }
    let (mut uncaught, mut done) = (Vec::new(), 0);
    let mut record = |mutant: &Mutant, verdict: Verdict| {
        done += 1;
        println!("[{done}/{}] {}\n    {verdict}", mutants.len(), mutant.name);
        let is_invalid = mutant.is_generated && matches!(verdict, Verdict::NotBuilt(_));
        if !verdict.is_caught() && !is_invalid {
            uncaught.push(mutant.name.clone());
        }
        table.set(mutant, &verdict);
        save(&table)
    };
    let combined = mutants
        .iter()
        .filter_map(|it| Some((it, built.get(&it.name)?)));
    let combined: Vec<_> = combined.collect();
    try_combined(&tree, &combined, &options.fuzz, &mut record)?;
    for mutant in mutants.iter().filter(|it| !built.contains_key(&it.name)) {
        let verdict = match &mutant.test {
            Some(test) => unit_test::try_one(&tree, mutant, test)?,
            // A generated mutant is in a function, so it would not compile alone either.
            None if mutant.is_generated && !options.fuzz.keep => {
                Verdict::NotBuilt("the change does not compile".to_owned())
            }
            None => runner::try_one(&tree, mutant, &options.fuzz)?,
        };
        record(mutant, verdict)?;
    }
    println!("\n{}", table.text());
    match uncaught.len() {
        0 => Ok(()),
        count => Err(Failure::Found(format!(
            "{count} of {} mutants were not caught: {}",
            mutants.len(),
            uncaught.join(", ")
        ))),
    }
}

/// Runs the mutants of the combined builds concurrently, one process each. Most fail with their
/// first seed, so concurrent seeds of one mutant would be wasted.
fn try_combined(
    tree: &Tree,
    mutants: &[(&Mutant, &Executable)],
    fuzz: &FuzzOptions,
    record: &mut dyn FnMut(&Mutant, Verdict) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (next, (sender, verdicts)) = (AtomicUsize::new(0), mpsc::channel());
    let one_job = FuzzOptions {
        jobs: Some(1),
        ..fuzz.clone()
    };
    let work = |sender: mpsc::Sender<_>| {
        while let Some(&(mutant, program)) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
            let verdict = match &mutant.test {
                Some(test) => unit_test::run(tree, program, test),
                None => runner::find_failure(tree, program, mutant, &one_job),
            };
            if sender.send((mutant, verdict)).is_err() {
                return;
            }
        }
    };
    thread::scope(|scope| {
        for sender in std::iter::repeat_n(sender, fuzz.concurrency()) {
            scope.spawn(move || work(sender));
        }
        let mut verdicts = verdicts.into_iter();
        verdicts.try_for_each(|(mutant, verdict)| record(mutant, verdict?))
    })
}

/// Selects the named mutants and the sample, or all if nothing is selected.
fn selected(all: &[Mutant], options: &Options) -> Result<Vec<Mutant>, Failure> {
    let mut names: Vec<&String> = options.names.iter().collect();
    for name in &names {
        if !all.iter().any(|mutant| mutant.name == **name) {
            return Err(Failure::Found(format!(
                "unknown mutant {name}; --list shows all mutants"
            )));
        }
    }
    let with_scenario = all.iter().filter(|mutant| mutant.scenario.is_some());
    let mut sample: Vec<&String> = with_scenario.map(|mutant| &mutant.name).collect();
    sample.sort_by_key(|name| mechanical::rank(options.sample_seed.unwrap_or(1), &[name]));
    names.extend(sample.into_iter().take(options.sample));
    let selects_all = names.is_empty() && options.mechanical == 0;
    let is_selected = |mutant: &&Mutant| selects_all || names.contains(&&mutant.name);
    Ok(all.iter().filter(is_selected).cloned().collect())
}

fn parse(arguments: &[String]) -> Result<Options, Failure> {
    let mut options = Options::default();
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or(Failure::Usage(USAGE));
        let number = |text: &String| text.parse::<u64>().map_err(|_| Failure::Usage(USAGE));
        match argument.as_str() {
            "--dir" => options.dir = Some(PathBuf::from(value()?)),
            "--list" => options.list = true,
            "--build-only" => options.build_only = true,
            "--write" => options.write = true,
            "--resume" => (options.write, options.resume) = (true, true),
            "--no-shrink" => options.fuzz.no_shrink = true,
            "--shrink-seconds" => {
                options.fuzz.shrink_seconds = Some(value().and_then(number)?);
            }
            "--random-only" => {
                options
                    .fuzz
                    .random_only
                    .get_or_insert(random_only::CPU_SECONDS);
            }
            "--cpu-seconds" => options.fuzz.random_only = Some(value().and_then(number)?),
            "--sample" => options.sample = value().and_then(number)? as usize,
            "--sample-seed" => options.sample_seed = Some(rotation::seed(value()?, USAGE)?),
            "--mechanical" => {
                options.mechanical = value().and_then(number)? as usize;
                options
                    .fuzz
                    .random_only
                    .get_or_insert(random_only::CPU_SECONDS);
            }
            "--keep" => options.fuzz.keep = true,
            "--seeds" => options.fuzz.seeds = Some(value().and_then(number)?),
            "--jobs" => options.fuzz.jobs = Some(value().and_then(number)?),
            name if !name.starts_with('-') => options.names.push(name.to_owned()),
            _ => return Err(Failure::Usage(USAGE)),
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_and_names_are_parsed_in_any_order() {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let options = parse(&words("--seeds 7 a --dir /x --write b")).expect("the input is valid");
        assert_eq!(options.names, ["a", "b"]);
        assert_eq!(options.fuzz.seeds, Some(7));
        assert_eq!(options.dir, Some(PathBuf::from("/x")));
        assert!(options.write && !options.list);
        for invalid in ["--seeds", "--seeds many", "--what"] {
            assert!(matches!(parse(&words(invalid)), Err(Failure::Usage(_))));
        }
    }
}
