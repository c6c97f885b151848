//! `cargo xtask coverage`: the regions of the broker's code that random seeds execute. No scenario
//! file or unit test contributes, so what is missing names a workload or fault that the generator
//! lacks.

#![allow(clippy::print_stdout, reason = "the table is the command's output")]

use std::{
    collections::BTreeMap,
    env,
    fmt::Write,
    fs,
    path::{Path, PathBuf},
    process::{Child, Command},
};

use serde::Deserialize;

use crate::{
    process::{self, Failure, output, root},
    sim,
};

const USAGE: &str = "usage: cargo xtask coverage [--seeds N] [--from SEED]";

/// Set while cargo calls this program in place of rustc.
pub(crate) const AS_RUSTC: &str = "OTTLA_COVERAGE_RUSTC";

/// Counters in the codecs and the client would only cost time. The simulator needs them because it
/// instantiates the broker's generic code.
const INSTRUMENTED: [&str; 3] = ["ottla-core", "ottla-broker", "ottla-sim"];

/// The rows of the report: a directory, and modules in it.
const AREAS: [(&str, &str); 2] = [
    (
        "core/src",
        "log partition replica replication quorum controller journal group transaction share",
    ),
    (
        "server/broker/src",
        "broker_lifecycle coordinator handlers metadata quorum replication share storage tiering \
         transactions",
    ),
];

/// The output of `llvm-cov export --summary-only`.
#[derive(Deserialize)]
struct Export {
    data: [Program; 1],
}

#[derive(Deserialize)]
struct Program {
    files: Vec<File>,
}

#[derive(Deserialize)]
struct File {
    filename: PathBuf,
    summary: BTreeMap<String, Counts>,
}

#[derive(Deserialize)]
struct Counts {
    count: u32,
    covered: u32,
}

/// Runs `rustc` for cargo.
pub(crate) fn compile(rustc: &str, arguments: &[String]) -> Result<(), Failure> {
    let package = env::var("CARGO_PKG_NAME").unwrap_or_default();
    let is_script = env::var("CARGO_CRATE_NAME").is_ok_and(|it| it.starts_with("build_script"));
    let flag = (INSTRUMENTED.contains(&&*package) && !is_script).then_some("-Cinstrument-coverage");
    process::run(Command::new(rustc).args(arguments).args(flag))
}

/// Finds an LLVM tool of rustc's major version. Others cannot read its profiles.
fn llvm_tool(name: &str) -> Result<PathBuf, Failure> {
    let version = output(Command::new("rustc").arg("-vV"))?;
    let major = version.split("LLVM version: ").nth(1).unwrap_or_default();
    let major = major.split('.').next().unwrap_or_default();
    let libraries = output(Command::new("rustc").args(["--print", "target-libdir"]))?;
    let of_rustup = Path::new(libraries.trim()).with_file_name("bin").join(name);
    let matches = |path: &PathBuf| {
        output(Command::new(path).arg("--version"))
            .is_ok_and(|text| text.contains(&format!("version {major}.")))
    };
    let candidates = [of_rustup, format!("{name}-{major}").into(), name.into()];
    candidates.into_iter().find(matches).ok_or_else(|| {
        Failure::Found(format!(
            "{name} of LLVM {major} is not installed; run `rustup component add llvm-tools`"
        ))
    })
}

fn build(target: &Path) -> Result<PathBuf, Failure> {
    let failed = |error| Failure::Start("cargo build".into(), error);
    let built = sim::build_command(&root(), target)
        .env(
            "RUSTC_WORKSPACE_WRAPPER",
            env::current_exe().map_err(failed)?,
        )
        .env(AS_RUSTC, "1")
        .spawn()
        .and_then(Child::wait_with_output)
        .map_err(failed)?;
    sim::executable(&built, sim::PROGRAM)
}

fn table(root: &Path, files: &[File]) -> Result<String, Failure> {
    let mut text = format!(
        "{:36} {:>8} {:>8} {:>8}\n",
        "", "regions", "missed", "executed"
    );
    let mut row = |name: &str, (count, covered): (u32, u32)| {
        let (missed, share) = (
            count - covered,
            100.0 * f64::from(covered) / f64::from(count),
        );
        let _ = writeln!(text, "{name:36} {count:8} {missed:8} {share:6.1} %");
    };
    for (dir, modules) in AREAS {
        let mut total = (0, 0);
        for area in modules.split(' ').map(|it| format!("{dir}/{it}")) {
            let sum = files
                .iter()
                .filter(|it| it.filename.with_extension("").starts_with(root.join(&area)))
                .filter_map(|it| it.summary.get("regions"))
                .fold((0, 0), |sum, it| (sum.0 + it.count, sum.1 + it.covered));
            if sum.0 == 0 {
                return Err(Failure::Found(format!("{area} has no instrumented code")));
            }
            row(&area, sum);
            total = (total.0 + sum.0, total.1 + sum.1);
        }
        row("  together", total);
    }
    Ok(text)
}

/// Runs `cargo xtask coverage ARGUMENTS`. If seeds fail, it fails after the report.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let mut options = BTreeMap::from([("--seeds", 1000_u64), ("--from", 1)]);
    for pair in arguments.chunks(2) {
        let value = pair.get(1).and_then(|it| it.parse().ok());
        let option = options.get_mut(&*pair[0]).zip(value);
        let (option, value) = option.ok_or(Failure::Usage(USAGE))?;
        *option = value;
    }
    let (merger, reporter) = (llvm_tool("llvm-profdata")?, llvm_tool("llvm-cov")?);
    let dir = root().join("target/coverage");
    let simulator = build(&dir)?;
    let (raw, profile, lines) = (dir.join("raw"), dir.join("profile"), dir.join("lines"));
    for stale in [&raw, &lines].into_iter().filter(|it| it.exists()) {
        fs::remove_dir_all(stale)
            .map_err(|error| Failure::Found(format!("{}: {error}", stale.display())))?;
    }
    let campaign = process::run(
        sim::start(&simulator)
            .args(["fuzz", "--keep-going", "--strict"])
            .args(options.iter().map(|it| format!("{}={}", it.0, it.1)))
            // The processes add their counts to a pool of four files.
            .env("LLVM_PROFILE_FILE", raw.join("%4m.profraw")),
    );
    process::run(
        Command::new(merger)
            .args(["merge", "-o"])
            .args([&profile, &raw]),
    )?;
    let report = |arguments: &[&str]| {
        let mut command = Command::new(&reporter);
        command
            .args(arguments)
            .arg("--instr-profile")
            .args([&profile, &simulator]);
        output(command.args(AREAS.map(|it| root().join(it.0))))
    };
    let to_lines = format!("--output-dir={}", lines.display());
    report(&["show", "--show-instantiations=false", &to_lines])?;
    let export: Export = serde_json::from_str(&report(&["export", "--summary-only"])?)
        .map_err(|error| Failure::Found(format!("cannot read llvm-cov's report: {error}")))?;
    print!("{}", table(&root(), &export.data[0].files)?);
    println!("each line's count is in {}", lines.display());
    campaign
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_counts_for_its_own_module_only() {
        let file = |name: String, covered| File {
            filename: root().join(name),
            summary: [("regions".into(), Counts { count: 10, covered })].into(),
        };
        let mut files = vec![file("core/src/replica.rs".into(), 5)];
        assert!(table(&root(), &files).is_err());
        for (dir, modules) in AREAS {
            for area in modules.split(' ').map(|it| format!("{dir}/{it}")) {
                assert!(root().join(&area).is_dir(), "{area}");
                files.push(file(format!("{area}/mod.rs"), 10));
            }
        }
        let text = table(&root(), &files).unwrap();
        let text = Vec::from_iter(text.split_whitespace()).join(" ");
        assert!(text.contains("src/replica 20 5 75.0 % core/src/replication 10 0 100.0 %"));
        assert!(text.contains("together 110 5 95.5 %"));
    }
}
