//! `cargo xtask compat`: checks that programs written for the first release still compile.
//!
//! cargo-semver-checks compares the public API of each library with [`RELEASE`], and the examples
//! of that commit are type-checked against today's crates. Ordinary tests cover the released flags,
//! metric names and scenario files.

#![allow(clippy::print_stdout, reason = "the verdicts are the command's output")]

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::process::{Failure, cargo, root, run};

/// The released commit.
const RELEASE: &str = "1f233dd";

const CHECKER_VERSION: &str = "0.51.0";

/// Each library, and whether its exhaustive enums and structs may grow. That is allowed for the
/// inputs, outputs and settings of the broker and the simulator, but not in [`SIMULATOR_APP`].
const LIBRARIES: [(&str, bool); 6] = [
    ("ottla-wire", false),
    ("ottla-io", false),
    ("ottla-client", false),
    ("ottla-core", true),
    ("ottla", true),
    ("ottla-sim", true),
];
const SIMULATOR_APP: &str = "sim/src/app";

/// The lints that report a new variant or field.
const GROWTH_LINTS: [&str; 4] = [
    "enum_variant_added",
    "enum_no_repr_variant_discriminant_changed",
    "enum_struct_variant_field_added",
    "constructible_struct_adds_field",
];

/// A clone without [`RELEASE`] gets a notice, or an error with `CI=true`.
pub(crate) fn check() -> Result<(), Failure> {
    if !has_release() {
        let text = format!("this clone lacks commit {RELEASE}; run `git fetch --unshallow`");
        if env::var("CI").is_ok_and(|value| value == "true") {
            return Err(Failure::Found(text));
        }
        println!("API compatibility is not checked: {text}");
        return Ok(());
    }
    let checker = install()?;
    let release = extract_release()?;
    document(&release, "released")?;
    document(&root(), "current")?;
    let mut breaks = Vec::new();
    for (library, may_grow) in LIBRARIES {
        breaks.extend(breaking_changes(&compare(&checker, library)?, may_grow));
    }
    if !breaks.is_empty() {
        let breaks = breaks.join("\n");
        return Err(Failure::Found(format!(
            "the API of commit {RELEASE} is broken; add aliases in `compat`\n{breaks}"
        )));
    }
    check_examples(&release)?;
    println!("the API and the examples of commit {RELEASE} are intact");
    Ok(())
}

fn has_release() -> bool {
    let mut git = Command::new("git");
    git.current_dir(root()).args(["cat-file", "-e", RELEASE]);
    let status = git.stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

fn work_dir() -> PathBuf {
    root().join("target/compat")
}

fn failed_at(path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::Start(path.display().to_string(), error)
}

/// Builds cargo-semver-checks unless it is built already. An optimized build takes longer than the
/// comparison that it would speed up.
pub(crate) fn install() -> Result<PathBuf, Failure> {
    let prefix = work_dir().join(CHECKER_VERSION);
    let checker = prefix.join("bin/cargo-semver-checks");
    if !checker.exists() {
        run(cargo()
            .args(["install", "--locked", "cargo-semver-checks"])
            .args(["--version", CHECKER_VERSION, "--root"])
            .arg(&prefix)
            .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0")
            .env("CARGO_PROFILE_RELEASE_LTO", "off")
            .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16")
            .env("CARGO_INCREMENTAL", "0"))?;
    }
    Ok(checker)
}

/// Extracts the released tree. It gets another version number, so that cargo does not mistake its
/// crates for today's in the target directory that they share.
fn extract_release() -> Result<PathBuf, Failure> {
    let (tree, archive) = (work_dir().join(RELEASE), work_dir().join("release.tar"));
    if tree.exists() {
        return Ok(tree);
    }
    let partial = work_dir().join("partial");
    fs::create_dir_all(&partial).map_err(failed_at(&partial))?;
    let mut git = Command::new("git");
    run(git
        .current_dir(root())
        .args(["archive", RELEASE, "-o"])
        .arg(&archive))?;
    run(Command::new("tar")
        .current_dir(&partial)
        .arg("-xf")
        .arg(&archive))?;
    let manifest = partial.join("Cargo.toml");
    let text = fs::read_to_string(&manifest).map_err(failed_at(&manifest))?;
    let text = text.replacen("version = \"0.1.0\"", "version = \"0.0.1\"", 1);
    fs::write(&manifest, text).map_err(failed_at(&manifest))?;
    fs::rename(&partial, &tree).map_err(failed_at(&tree))?;
    Ok(tree)
}

/// A cargo command for the package in `tree` that can also compile the simulator.
fn cargo_in(tree: &Path, command: &str) -> Command {
    let mut cargo = cargo();
    cargo.current_dir(tree).args([command, "--quiet"]);
    cargo.arg("--target-dir").arg(work_dir().join("target"));
    cargo.env("RUSTFLAGS", "--cfg madsim --cap-lints allow");
    // rustdoc's JSON output is unstable. cargo-semver-checks enables it in the same way.
    cargo.env("RUSTC_BOOTSTRAP", "1");
    cargo
}

fn api_file(library: &str, label: &str) -> PathBuf {
    work_dir().join(format!("{library}.{label}.json"))
}

/// Writes the API of each library in `tree` to its [`api_file`].
fn document(tree: &Path, label: &str) -> Result<(), Failure> {
    let flags = "--cfg madsim --cap-lints allow -Z unstable-options --output-format json \
                 --document-private-items --document-hidden-items";
    let mut doc = cargo_in(tree, "doc");
    doc.args(["--no-deps", "--lib", "--features", "ottla-sim/world"]);
    doc.args(LIBRARIES.iter().flat_map(|(name, _)| ["--package", name]));
    run(doc.env("RUSTDOCFLAGS", flags))?;
    for (library, _) in LIBRARIES {
        let json = work_dir().join(format!("target/doc/{}.json", library.replace('-', "_")));
        fs::rename(&json, api_file(library, label)).map_err(failed_at(&json))?;
    }
    Ok(())
}

/// The report of cargo-semver-checks; empty if it finds nothing.
fn compare(checker: &Path, library: &str) -> Result<String, Failure> {
    let output = Command::new(checker)
        .args([
            "semver-checks",
            "--release-type",
            "minor",
            "--color",
            "never",
        ])
        .arg("--baseline-rustdoc")
        .arg(api_file(library, "released"))
        .arg("--current-rustdoc")
        .arg(api_file(library, "current"))
        .output()
        .map_err(failed_at(checker))?;
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() && !report.contains("--- failure ") {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(Failure::Found(format!(
            "cannot compare {library}: {errors}"
        )));
    }
    Ok(report)
}

/// The findings of a report that the project does not allow, as `lint: item`.
fn breaking_changes(report: &str, may_grow: bool) -> Vec<String> {
    let sections = report.split("\n--- ");
    let failures = sections.filter_map(|section| section.strip_prefix("failure "));
    let mut breaks = Vec::new();
    for failure in failures {
        let lint = failure.split(':').next().unwrap_or_default();
        let items = failure.split_once("Failed in:").map_or(failure, |it| it.1);
        for item in items.lines().map(str::trim).filter(|item| !item.is_empty()) {
            if !may_grow || !GROWTH_LINTS.contains(&lint) || item.contains(SIMULATOR_APP) {
                breaks.push(format!("{lint}: {item}"));
            }
        }
    }
    breaks
}

/// Type-checks the released examples of the client and the simulator against today's crates.
fn check_examples(release: &Path) -> Result<(), Failure> {
    let package = work_dir().join("examples");
    fs::create_dir_all(&package).map_err(failed_at(&package))?;
    for examples in ["client/examples", "sim/examples"] {
        run(Command::new("cp")
            .arg("-r")
            .arg(release.join(examples))
            .arg(&package))?;
    }
    let (manifest, lock) = (package.join("Cargo.toml"), package.join("Cargo.lock"));
    fs::write(&manifest, include_str!("compat/examples.toml")).map_err(failed_at(&manifest))?;
    fs::copy(root().join("Cargo.lock"), &lock).map_err(failed_at(&lock))?;
    run(cargo_in(&package, "check").arg("--examples"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_broker_and_the_simulator_internals_may_gain_variants() {
        let report = "\n--- failure enum_variant_added: title ---\n\nFailed in:\n  A in core/src/a.rs:1\n  \
                      B in sim/src/app.rs:2\n\n--- warning other: title ---\n\nFailed in:\n  C\n\
                      \n--- failure function_missing: title ---\n\nFailed in:\n  D\n";
        let always = [
            "enum_variant_added: B in sim/src/app.rs:2",
            "function_missing: D",
        ];
        assert_eq!(breaking_changes(report, true), always);
        assert_eq!(breaking_changes(report, false).len(), 3);
    }
}
