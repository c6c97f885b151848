//! `cargo xtask check`: formatting, clippy, the released API and rustdoc. Warnings are errors.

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
    docs(&["--all".to_owned()])
}

/// `cargo xtask docs`: documents the crates that are meant for users; the others have
/// `doc = false`. `--all` adds those, and private items. `--open` opens a browser.
pub(crate) fn docs(arguments: &[String]) -> Result<(), Failure> {
    let has = |flag: &str| arguments.iter().any(|argument| argument == flag);
    if arguments.iter().any(|it| it != "--open" && it != "--all") {
        return Err(Failure::Usage("usage: cargo xtask docs [--all] [--open]"));
    }
    // Selecting targets overrides `doc = false`. Only one library named `ottla` fits.
    let targets = match has("--all") {
        true => "--exclude=ottla --lib --bin=xtask --bin=ottla-load --document-private-items",
        false => "--exclude=xtask --exclude=ottla-load",
    };
    let mut doc = cargo();
    doc.args(["doc", "--workspace", "--no-deps"])
        .args(targets.split(' '));
    process::run(
        doc.args(has("--open").then_some("--open"))
            .env("RUSTDOCFLAGS", "-D warnings"),
    )
}
