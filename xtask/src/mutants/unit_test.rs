//! Runs mutants that a unit test should catch.

use std::{
    process::{Command, Output, Stdio},
    time::Instant,
};

use super::{
    file::{Mutant, Test},
    runner::{Verdict, first_error},
    tree::Tree,
};
use crate::process::Failure;

/// Builds the package's tests with the mutant applied, and runs the test that should fail.
pub(super) fn try_one(tree: &Tree, mutant: &Mutant, test: &Test) -> Result<Verdict, Failure> {
    let result = tree.with(mutant, || {
        let built = cargo(tree, test, &["--no-run"])?;
        if !built.status.success() {
            return Ok(Verdict::NotBuilt(first_error(&built)));
        }
        let start_time = Instant::now();
        let ran = cargo(tree, test, &["--", "--exact", &test.path])?;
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
    })?;
    result.unwrap_or_else(|reason| Ok(Verdict::NotApplied(reason)))
}

fn cargo(tree: &Tree, test: &Test, arguments: &[&str]) -> Result<Output, Failure> {
    Command::new("cargo")
        .args(["test", "--lib", "--package", &test.package])
        .args(arguments)
        .current_dir(tree.root())
        .env("CARGO_TARGET_DIR", tree.target())
        .stdin(Stdio::null())
        .output()
        .map_err(|error| Failure::Start("cargo test".into(), error))
}
