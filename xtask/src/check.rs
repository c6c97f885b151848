//! `cargo xtask check`: formatting, clippy, the released API and rustdoc. Warnings are errors.

use std::{path::Path, process::Command};

use crate::{
    compat,
    process::{self, Failure, cargo},
    sim,
};

/// Runs the checks, and stops at the first failure.
pub(crate) fn run() -> Result<(), Failure> {
    process::run(cargo().args(["fmt", "--all", "--check"]))?;
    process::run(cargo().args([
        "clippy",
        "--workspace",
        "--all-targets",
        "--",
        "-D",
        "warnings",
    ]))?;
    sim::run(&["clippy".to_owned()])?;
    compat::check()?;
    // With the environment of `cargo clippy`, cargo reuses the libraries that it has checked.
    let mut doc = doc(true);
    let clippy = Path::new(doc.get_program()).with_file_name("clippy-driver");
    doc.env("RUSTC_WORKSPACE_WRAPPER", clippy);
    process::run(doc.env(
        "CLIPPY_ARGS",
        "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__",
    ))
}

/// `cargo xtask docs`: documents the crates that are meant for users; the others have
/// `doc = false`. `--all` adds those, and private items. `--open` opens a browser.
pub(crate) fn docs(arguments: &[String]) -> Result<(), Failure> {
    let has = |flag: &str| arguments.iter().any(|argument| argument == flag);
    if arguments.iter().any(|it| it != "--open" && it != "--all") {
        return Err(Failure::Usage("usage: cargo xtask docs [--all] [--open]"));
    }
    process::run(doc(has("--all")).args(has("--open").then_some("--open")))
}

fn doc(all: bool) -> Command {
    // Selecting targets overrides `doc = false`. Only one library named `ottla` fits.
    let targets = match all {
        true => "--exclude=ottla --lib --bin=xtask --bin=ottla-load --document-private-items",
        false => "--exclude=xtask --exclude=ottla-load",
    };
    let mut doc = cargo();
    doc.args(["doc", "--workspace", "--no-deps"])
        .args(targets.split(' '));
    doc.env("RUSTDOCFLAGS", "-D warnings");
    doc
}
