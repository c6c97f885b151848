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
    clippy()?;
    sim::run(&["clippy".to_owned()])?;
    compat::check()?;
    // With the environment of `cargo clippy`, cargo reuses the libraries that it has checked.
    let mut doc = doc(true);
    let clippy = Path::new(doc.get_program()).with_file_name("clippy-driver");
    doc.env("RUSTC_WORKSPACE_WRAPPER", clippy);
    process::run(doc.env("CLIPPY_ARGS", ""))
}

/// Fails on any diagnostic. With `-D warnings`, rustdoc could not reuse the result.
fn clippy() -> Result<(), Failure> {
    let arguments = ["clippy", "--workspace", "--all-targets"];
    process::run(cargo().args(arguments))?;
    // Cargo repeats the diagnostics from its cache.
    let messages = process::output(
        cargo()
            .args(arguments)
            .args(["--quiet", "--message-format=json"]),
    )?;
    let mut messages = messages
        .lines()
        .flat_map(serde_json::from_str::<serde_json::Value>);
    match messages.any(|it| it["reason"] == "compiler-message") {
        true => Err(Failure::Found("clippy has warnings".into())),
        false => Ok(()),
    }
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
