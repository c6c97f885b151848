//! `cargo xtask test NAME`: runs the tests and scenarios that match a name, in any crate, including
//! the simulator.
//!
//! The command searches the sources first, and builds only the targets that have a matching test.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use super::{UNOPTIMIZED, run_scenarios, scenario_files, test_workspace};
use crate::{
    process::{self, Failure, cargo, root},
    sim,
};

/// Runs every test and scenario whose name contains `name`.
pub(super) fn run(name: &str) -> Result<(), Failure> {
    let (targets, mut files) = (targets(name), scenario_files()?);
    files.retain(|file| {
        file.file_stem()
            .is_some_and(|stem| stem.to_string_lossy().contains(name))
    });
    if targets.is_empty() && files.is_empty() {
        return Err(Failure::Found(format!(
            "no test or scenario has {name} in its name"
        )));
    }
    for (dir, target) in targets {
        let mut command = cargo();
        match dir.as_str() {
            "sim" => {
                command = sim::cargo("test");
                command
                    .arg("--package=ottla-sim")
                    .args((target == "--lib").then_some(UNOPTIMIZED));
            }
            // These need nearly all crates, so they share the build of `cargo xtask test`.
            "server" if target != "--lib" => command = test_workspace(false),
            _ => {
                _ = command
                    .arg("test")
                    .arg(format!("--manifest-path={dir}/Cargo.toml"))
            }
        }
        process::run(command.args([&target, name]))?;
    }
    match files.is_empty() {
        true => Ok(()),
        false => run_scenarios(&files),
    }
}

/// The directory of each crate that has a matching test, with cargo's flag for the test's target.
fn targets(name: &str) -> BTreeSet<(String, String)> {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap_or_default();
    let manifest: serde_json::Value = toml::from_str(&manifest).unwrap_or_default();
    let members = manifest["workspace"]["members"]
        .as_array()
        .into_iter()
        .flatten();
    let mut targets = BTreeSet::new();
    for member in members.filter_map(serde_json::Value::as_str) {
        let dir = root().join(member);
        for file in [sources(&dir.join("src")), sources(&dir.join("tests"))].concat() {
            let path = file.strip_prefix(&dir).unwrap_or(&file).with_extension("");
            let path: Vec<&str> = path.iter().filter_map(|part| part.to_str()).collect();
            if has_test(&path, &fs::read_to_string(&file).unwrap_or_default(), name) {
                targets.insert((member.to_owned(), target(&dir, &path)));
            }
        }
    }
    targets
}

/// The Rust files at or below `path`.
fn sources(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .flat_map(|entry| sources(&entry.path()))
            .collect(),
        Err(_) if path.extension().is_some_and(|end| end == "rs") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

/// Cargo's flag for the target that includes the file at `path` of the crate in `dir`.
fn target(dir: &Path, path: &[&str]) -> String {
    let (top, exists) = (path[1], |file: String| dir.join(file).exists());
    if path[0] == "tests" {
        let is_target = exists(format!("tests/{top}.rs")) || exists(format!("tests/{top}/main.rs"));
        return format!("--test={}", if is_target { top } else { "*" });
    }
    let main = fs::read_to_string(dir.join("src/main.rs")).unwrap_or_default();
    let is_in_binary = top == "main" || main.contains(&format!("mod {top};"));
    if is_in_binary { "--bins" } else { "--lib" }.to_owned()
}

/// Whether the file at `path` has a matching test. Any function in a file with tests counts, so
/// that macro-generated and property tests are found too. A name with `::` is a path from the root.
fn has_test(path: &[&str], text: &str, name: &str) -> bool {
    let Some((module, function)) = name.rsplit_once("::") else {
        return declares_test(text, name);
    };
    let own = path[if path[0] == "src" { 1 } else { 2 }..]
        .iter()
        .filter(|part| **part != "mod");
    let own = own.fold(String::new(), |all, part| all + part + "::") + "tests::";
    own.starts_with(&format!("{module}::")) && declares_test(text, function)
        || own.starts_with(name) && declares_test(text, "")
}

/// The file that lists the cases of `conformance_suite!`.
const CASES: &str = "io/src/conformance/mod.rs";

fn declares_test(text: &str, name: &str) -> bool {
    let any = |predicate: fn(&str) -> bool| text.lines().any(|line| predicate(line.trim_start()));
    let is_named = |line: &str| {
        let function = line.split_once("fn ").map(|(_, rest)| rest.split('('));
        function.is_some_and(|mut words| words.next().is_some_and(|own| own.contains(name)))
    };
    // The privileged tests have their own harness, which lists them by path.
    let is_listed = text.lines().any(|line| line.contains(name)) && any(lists_trials);
    (any(is_test_marker) && text.lines().any(is_named))
        || is_listed
        || (any(runs_the_cases) && is_case(name))
}

/// Whether a line is a test attribute, such as `#[test]` or `#[tokio::test(..)]`, or starts a
/// `proptest!` block.
fn is_test_marker(line: &str) -> bool {
    let attribute = line.strip_prefix("#[").unwrap_or_default();
    let path = attribute.split([']', '(']).next().unwrap_or_default();
    path.rsplit("::").next() == Some("test") || line.contains("proptest!")
}

fn lists_trials(line: &str) -> bool {
    line.starts_with("use libtest_mimic")
}

fn runs_the_cases(line: &str) -> bool {
    line.starts_with("ottla_io::conformance_suite!")
}

/// Whether a conformance case contains `name`. Each case is listed on its own line.
fn is_case(name: &str) -> bool {
    let listed = fs::read_to_string(root().join(CASES)).unwrap_or_default();
    let mut cases = listed.lines().map(str::trim).filter(|line| {
        let is_in_names = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        line.chars().all(is_in_names)
    });
    cases.any(|case| case.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(name: &str) -> Vec<String> {
        let targets = targets(name).into_iter();
        targets.map(|(dir, flag)| format!("{dir} {flag}")).collect()
    }

    #[test]
    fn test_is_found_only_in_its_own_package() {
        let own = "test_is_found_only_in_its_own_package";
        assert_eq!(found(own), ["xtask --bins"]);
        assert_eq!(
            found(&format!("test::named::tests::{own}")),
            ["xtask --bins"]
        );
        assert_eq!(found("log::cleaner::"), ["core --lib"]);
        assert_eq!(found("upgrade::format_1"), ["server --test=process"]);
        assert!(!declares_test("fn helper() {}", "helper"));
        assert!(declares_test("#[test]\nfn a_test_of_it() {}", "test_of"));
    }

    #[test]
    fn test_is_found_with_any_test_attribute() {
        for attribute in ["#[tokio::test]", "    #[tokio::test(start_paused = true)]"] {
            let text = format!("{attribute}\nasync fn a_test_of_it() {{}}");
            assert!(declares_test(&text, "test_of"), "{attribute}");
        }
        assert!(!declares_test("#[cfg(test)]\nfn helper() {}", "helper"));
    }

    #[test]
    fn conformance_case_is_found_only_in_packages_that_run_the_suite() {
        let case = "rename_moves_a_directory_with_its_contents";
        let dirs: BTreeSet<_> = targets(case).into_iter().map(|(dir, _)| dir).collect();
        assert_eq!(Vec::from_iter(dirs), ["io", "sim"]);
        assert!(!is_case("macro_export"));
    }
}
