//! `cargo xtask dist`: runs the tests, then builds a release archive of static binaries.
//!
//! The release is built from a clone of the last commit, not from the working tree. The build is
//! reproducible: paths are remapped, and all timestamps are the commit's. `--twice` verifies this.

#![allow(
    clippy::print_stdout,
    reason = "the archive's path is the command's output"
)]

mod build;
mod notices;
mod pack;
mod smoke_test;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    process::{Failure, output, root, run},
    test,
};

const USAGE: &str = "usage: cargo xtask dist [--no-tests] [--no-trial] [--twice]";

/// The inputs of a release build.
struct Release {
    /// The build directory.
    dir: PathBuf,
    /// The root of the cloned sources.
    root: PathBuf,
    /// The commit time in seconds since 1970, used as `SOURCE_DATE_EPOCH`.
    time: String,
}

impl Release {
    /// Checks out the last commit under `dir`.
    fn new(dir: PathBuf) -> Result<Self, Failure> {
        let sources = dir.join("sources");
        fs::create_dir_all(&sources).map_err(at(&sources))?;
        let git = |args: &[&str]| {
            let mut git = Command::new("git");
            git.current_dir(&sources).args(args);
            git
        };
        // Reuse the checkout, so that unchanged files keep their modification times and are not
        // recompiled.
        run(&mut git(&["init", "--quiet"]))?;
        run(git(&["fetch", "--quiet"]).arg(root()).arg("HEAD"))?;
        run(&mut git(&[
            "checkout",
            "--quiet",
            "--force",
            "--detach",
            "FETCH_HEAD",
        ]))?;
        run(&mut git(&["clean", "--quiet", "-xdff"]))?;
        let time = output(&mut git(&["log", "-1", "--format=%ct"]))?;
        Ok(Self {
            dir,
            root: sources,
            time: time.trim().to_owned(),
        })
    }

    /// `ottla-VERSION-linux-ARCH`: the name of the archive and of its top-level directory.
    fn name() -> String {
        format!(
            "ottla-{}-linux-{}",
            env!("CARGO_PKG_VERSION"),
            env::consts::ARCH
        )
    }

    /// Builds everything and packs it.
    fn make(&self) -> Result<PathBuf, Failure> {
        let build = build::Build::new(self)?;
        let dir = self.dir.join(Self::name());
        empty(&dir)?;
        build.binaries(&dir.join("bin"))?;
        pack::help(&dir)?;
        pack::files(&self.root, &dir)?;
        notices::write(self, &build, &dir)?;
        pack::archive(self, &dir)
    }
}

/// Creates an empty directory, removing any existing contents.
fn empty(dir: &Path) -> Result<(), Failure> {
    if dir.exists() {
        fs::remove_dir_all(dir).map_err(at(dir))?;
    }
    fs::create_dir_all(dir).map_err(at(dir))
}

/// Adds the path to an I/O error.
fn at(path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    let path = path.display().to_string();
    move |error| Failure::Start(path, error)
}

/// Runs the tests, builds the archive and smoke-tests it.
pub(crate) fn dist(arguments: &[String]) -> Result<(), Failure> {
    let (mut tests, mut trial, mut twice) = (true, true, false);
    for argument in arguments {
        match argument.as_str() {
            "--no-tests" => tests = false,
            "--no-trial" => trial = false,
            "--twice" => twice = true,
            _ => return Err(Failure::Usage(USAGE)),
        }
    }
    if tests {
        test::run(&["--full".to_owned()])?;
    }
    let archive = Release::new(root().join("target/dist"))?.make()?;
    if trial {
        smoke_test::run_smoke_test(&archive)?;
    }
    if twice {
        verify_reproducible(&archive)?;
    }
    println!("{}", archive.display());
    Ok(())
}

/// Builds the archive again in another directory, and compares the two.
fn verify_reproducible(archive: &Path) -> Result<(), Failure> {
    let second_dir = env::temp_dir().join(format!("ottla-dist-{}", std::process::id()));
    let second = Release::new(second_dir.clone())?.make()?;
    let same = run(Command::new("cmp").arg(archive).arg(&second));
    let same = same.map_err(|_| {
        let files = differing(archive, &second).join(", ");
        Failure::Found(format!(
            "the build is not reproducible; these files differ: {files}"
        ))
    });
    let removed = fs::remove_dir_all(&second_dir).map_err(at(&second_dir));
    same.and(removed)?;
    println!("ok builds_in_two_directories_are_identical");
    Ok(())
}

/// Lists the files whose checksums differ between two archives.
fn differing(first: &Path, second: &Path) -> Vec<String> {
    let sums = |archive: &Path| {
        let list = archive.with_file_name(Release::name()).join("SHA256SUMS");
        fs::read_to_string(list).unwrap_or_default()
    };
    let (first, second) = (sums(first), sums(second));
    let changed = second
        .lines()
        .filter(|line| !first.lines().any(|other| other == *line));
    changed
        .filter_map(|line| Some(line.split_whitespace().last()?.to_owned()))
        .collect()
}
