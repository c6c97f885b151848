//! Writes the third-party notices: the licences of all libraries, and a CycloneDX SBOM for each
//! binary.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use super::{
    Release, at,
    build::{Build, SOURCES},
};
use crate::process::{Failure, run};

/// The versions are pinned, so that the output is reproducible.
const TOOLS: [(&str, &str, &[&str]); 2] = [
    ("cargo-about", "0.9.3", ABOUT_OPTIONS),
    ("cargo-cyclonedx", "0.5.10", &[]),
];

/// Without optimization, matching the licence texts takes more than ten minutes.
const ABOUT_OPTIONS: &[&str] = &[
    "--features=cli",
    "--config=profile.dev.opt-level=1",
    "--config=profile.dev.debug-assertions=false",
];

/// The file name that `cargo-cyclonedx` writes, without its extension.
const SBOM_NAME: &str = "ottla.cdx";

/// The packaged binaries, each with its crate's directory.
const CRATES: [(&str, &str); 3] = [
    ("ottla", "server"),
    ("ottla-load", "client/load"),
    ("ottla-sim", "sim"),
];

pub(super) fn write(release: &Release, build: &Build<'_>, dir: &Path) -> Result<(), Failure> {
    let tools = tools()?;
    licences(release, &tools, dir)?;
    let sbom_dir = dir.join("sbom");
    fs::create_dir_all(&sbom_dir).map_err(at(&sbom_dir))?;
    // The tool writes an SBOM next to every Cargo.toml in the workspace.
    run(Command::new(tools.join("cargo-cyclonedx"))
        .current_dir(&release.root)
        .args([
            "cyclonedx",
            "--quiet",
            "--format",
            "json",
            "--spec-version",
            "1.5",
            "--no-build-deps",
        ])
        .args(["--target", &build.triple, "--override-filename", SBOM_NAME])
        .env("SOURCE_DATE_EPOCH", &release.time))?;
    let source_root = release.root.display().to_string();
    for (name, source) in CRATES {
        let generated = release.root.join(source).join(format!("{SBOM_NAME}.json"));
        let sbom = fs::read_to_string(&generated)
            .map_err(at(&generated))?
            .replace(&source_root, SOURCES);
        let copy = sbom_dir.join(format!("{name}.cdx.json"));
        fs::write(&copy, sbom).map_err(at(&copy))?;
    }
    Ok(())
}

fn licences(release: &Release, tools: &Path, dir: &Path) -> Result<(), Failure> {
    let config_dir = release.root.join("xtask/dist");
    // The build fetched only this platform's dependencies, but `cargo-about` needs those of all
    // platforms.
    run(crate::process::cargo()
        .current_dir(&release.root)
        .args(["fetch", "--quiet", "--locked"]))?;
    run(Command::new(tools.join("cargo-about"))
        .current_dir(&release.root)
        .args([
            "about",
            "generate",
            "--workspace",
            "--offline",
            "--locked",
            "--fail",
            "--config",
        ])
        .arg(config_dir.join("about.toml"))
        .arg("--output-file")
        .arg(dir.join("LICENCES-OF-LIBRARIES.txt"))
        .arg(config_dir.join("licences.hbs")))
}

/// Installs the tools if necessary, and returns their directory.
fn tools() -> Result<PathBuf, Failure> {
    let dir = crate::process::root().join("target/tools");
    for (tool, version, args) in TOOLS {
        run(crate::process::cargo()
            // Each runs once, so a release build costs more than it saves.
            .args(["install", "--quiet", "--locked", "--debug", "--root"])
            .arg(&dir)
            .args([tool, "--version", version])
            .args(args))?;
    }
    Ok(dir.join("bin"))
}
