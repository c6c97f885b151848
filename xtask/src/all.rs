//! `cargo xtask all`: runs every check, continues after a failure, and reports each step.
//!
//! A step is another command of xtask, in its own process. Its output and its result are saved in
//! `target/all/`, so that an interrupted run can resume.

#![allow(clippy::print_stdout, reason = "the results are the command's output")]

use std::{
    collections::BTreeMap,
    env, fs, io,
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};

use serde::{Deserialize, Serialize};

use crate::{
    compat, interop, mutants,
    process::{Failure, output, root},
    test,
};

const USAGE: &str = "\
usage: cargo xtask all [--list] [--resume] [--skip STEP]... [STEP...]

  STEP...      run only these steps; `interop` also selects every `interop-...`, and so does `test`
  --skip STEP  leave out these steps
  --resume     leave out the steps and mutants that passed when they last ran, on any commit
  --list       print the steps and their commands without running them
";

/// A name, and the arguments of xtask.
type Step = (String, String);

/// The result of a step's last run.
#[derive(Deserialize, Serialize)]
struct Outcome {
    passed: bool,
    seconds: u64,
    commit: String,
}

#[derive(Default)]
struct Options {
    steps: Vec<Step>,
    list: bool,
    resume: bool,
}

fn steps() -> Vec<Step> {
    let step = |name: &str, command: &str| (name.to_owned(), command.to_owned());
    let mut steps = vec![step("check", "check"), step("lint", "lint")];
    for part in test::PARTS {
        let command = format!("test --full --seeds 1000 --from commit --only {part}");
        steps.push((format!("test-{part}"), command));
    }
    steps.push(step("interop-default", "interop"));
    for suite in interop::slow_suites() {
        steps.push((format!("interop-{suite}"), format!("interop {suite}")));
    }
    steps.extend([
        step("chaos", "chaos"),
        step(
            "upgrade",
            &format!("chaos --upgrade {}", compat::LAST_RELEASE),
        ),
        step("counts", "counts"),
        step("dist", "dist --no-tests"),
        step("mutants", "mutants --no-shrink --resume"),
    ]);
    steps
}

fn parse(arguments: &[String]) -> Result<Options, Failure> {
    let (mut options, mut wanted, mut skipped) = (Options::default(), Vec::new(), Vec::new());
    let named = |given: &str| {
        let mut steps = steps();
        steps.retain(|(name, _)| name == given || name.split('-').next() == Some(given));
        (!steps.is_empty())
            .then_some(steps)
            .ok_or(Failure::Usage(USAGE))
    };
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--list" => options.list = true,
            "--resume" => options.resume = true,
            "--skip" => skipped.extend(named(arguments.next().ok_or(Failure::Usage(USAGE))?)?),
            name => wanted.extend(named(name)?),
        }
    }
    options.steps = if wanted.is_empty() { steps() } else { wanted };
    options.steps.retain(|step| !skipped.contains(step));
    Ok(options)
}

/// Runs `cargo xtask all ARGUMENTS`.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let options = parse(arguments)?;
    if options.list {
        for (name, command) in &options.steps {
            println!("{name:26}cargo xtask {command}");
        }
        return Ok(());
    }
    let mut git = Command::new("git");
    git.current_dir(root())
        .args(["describe", "--always", "--dirty"]);
    let commit = output(&mut git).unwrap_or_default();
    if !options.resume && options.steps.iter().any(|step| step.0 == "mutants") {
        mutants::forget_results()?;
    }
    let dir = root().join("target/all");
    println!("the output of each step is in {}/STEP.log", dir.display());
    let failed = env::current_exe()
        .and_then(|xtask| run_steps(&xtask, &options, &dir, commit.trim()))
        .map_err(|error| Failure::Start(dir.display().to_string(), error))?;
    println!(
        "{} passed, {} failed",
        options.steps.len() - failed.len(),
        failed.len()
    );
    match failed.is_empty() {
        true => Ok(()),
        false => Err(Failure::Found(format!(
            "failed steps: {}",
            failed.join(" ")
        ))),
    }
}

/// Returns the names of the steps that failed.
fn run_steps(
    program: &Path,
    options: &Options,
    dir: &Path,
    commit: &str,
) -> io::Result<Vec<String>> {
    fs::create_dir_all(dir)?;
    let file = dir.join("results.json");
    // Another run with other steps may save its results meanwhile.
    let load = || -> BTreeMap<String, Outcome> {
        serde_json::from_slice(&fs::read(&file).unwrap_or_default()).unwrap_or_default()
    };
    let mut results = load();
    // Forget first, so that resuming this run does not count the results of the one before.
    results.retain(|name, outcome| {
        (options.resume && outcome.passed) || options.steps.iter().all(|step| step.0 != *name)
    });
    fs::write(&file, serde_json::to_vec_pretty(&results)?)?;
    let mut failed = Vec::new();
    for (name, arguments) in &options.steps {
        if !results.contains_key(name) {
            let (log, start) = (
                fs::File::create(dir.join(format!("{name}.log")))?,
                Instant::now(),
            );
            let mut command = Command::new(program);
            command.args(arguments.split(' ')).stdin(Stdio::null());
            let outcome = Outcome {
                passed: command
                    .stdout(log.try_clone()?)
                    .stderr(log)
                    .status()?
                    .success(),
                seconds: start.elapsed().as_secs(),
                commit: commit.to_owned(),
            };
            results = load();
            results.insert(name.clone(), outcome);
            fs::write(&file, serde_json::to_vec_pretty(&results)?)?;
        }
        let outcome = &results[name];
        let verdict = if outcome.passed { "ok" } else { "FAILED" };
        println!(
            "{verdict:7}{name:26}{:6} s  {}",
            outcome.seconds, outcome.commit
        );
        failed.extend((!outcome.passed).then(|| name.clone()));
    }
    Ok(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(line: &str) -> Result<Options, Failure> {
        parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn steps_are_selected_by_name_or_group_and_unknown_ones_are_rejected() {
        let selected = options("test --skip test-seeds dist").unwrap().steps;
        assert_eq!(selected.len(), test::PARTS.len());
        assert!(selected.iter().all(|step| step.0 != "test-seeds"));
        for invalid in ["tes", "--skip", "--skip nothing"] {
            assert!(options(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn run_continues_after_a_failure_and_resumes_with_the_steps_that_have_not_passed() {
        let dir = env::temp_dir().join(format!("ottla-all-{}", std::process::id()));
        let failed = |program: &str, line: &str| {
            run_steps(Path::new(program), &options(line).unwrap(), &dir, "").unwrap()
        };
        assert_eq!(failed("false", "check lint"), ["check", "lint"]);
        assert!(failed("true", "lint").is_empty());
        assert_eq!(
            failed("false", "--resume check lint dist"),
            ["check", "dist"]
        );
        assert_eq!(failed("false", "lint"), ["lint"]);
        fs::remove_dir_all(&dir).unwrap();
    }
}
