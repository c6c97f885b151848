//! Runs mutants that a unit test should catch.

use std::{
    path::PathBuf,
    process::{Command, Output, Stdio},
    time::Instant,
};

use super::{
    file::{Mutant, Test},
    runner::{Executable, RUN_SECONDS_MAX, Verdict, first_error},
    tree::Tree,
};
use crate::process::{Failure, package_of};

/// Builds the package's tests with only this mutant, and runs the test that should fail.
pub(super) fn try_one(tree: &Tree, mutant: &Mutant, test: &Test) -> Result<Verdict, Failure> {
    let result = tree.with(mutant, || {
        let built = cargo_build(tree, std::iter::once(test.package.as_str()))?;
        if !built.status.success() {
            return Ok(Verdict::NotBuilt(first_error(&built)));
        }
        let (program, number) = (executable(&built, &test.package)?, None);
        run(tree, &Executable { program, number }, test)
    })?;
    result.unwrap_or_else(|reason| Ok(Verdict::NotApplied(reason)))
}

/// Runs the test that should fail.
pub(super) fn run(tree: &Tree, tests: &Executable, test: &Test) -> Result<Verdict, Failure> {
    let start_time = Instant::now();
    let mut command = tests.with_timeout(RUN_SECONDS_MAX, tree);
    let ran = command.args(["--exact", &test.path]).output();
    let ran = ran.map_err(|error| Failure::Start(test.path.clone(), error))?;
    let seconds = start_time.elapsed().as_secs();
    let stdout = String::from_utf8_lossy(&ran.stdout);
    if !stdout.lines().any(|line| line == "running 1 test") {
        let reason = format!("{} has no test {}", test.package, test.path);
        return Ok(Verdict::NotApplied(reason));
    }
    Ok(match ran.status.success() {
        true => Verdict::Survived { seeds: 1, seconds },
        false => Verdict::Tested {
            test: test.path.clone(),
            seconds,
        },
    })
}

/// Builds the unit tests of `packages` in the copy of the tree.
pub(super) fn cargo_build<'a>(
    tree: &Tree,
    packages: impl Iterator<Item = &'a str>,
) -> Result<Output, Failure> {
    Command::new("cargo")
        .args([
            "test",
            "--lib",
            "--no-run",
            "--message-format=json-render-diagnostics",
        ])
        .args(packages.flat_map(|package| ["--package", package]))
        .current_dir(tree.root())
        .env("CARGO_TARGET_DIR", tree.target())
        .stdin(Stdio::null())
        .output()
        .map_err(|error| Failure::Start("cargo test".into(), error))
}

/// Finds a package's unit tests in the output of [`cargo_build`].
pub(super) fn executable(output: &Output, package: &str) -> Result<PathBuf, Failure> {
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .flat_map(serde_json::from_str::<serde_json::Value>)
        .filter(|message| package_of(message) == package)
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
        .ok_or_else(|| Failure::Found(format!("cargo built no tests of {package}")))
}
