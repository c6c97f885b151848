//! `cargo xtask test NAME`: runs the tests and scenarios that match a name, in any crate, including
//! the simulator.
//!
//! The command searches the sources first, and builds only the crates that have a matching test.

use std::{collections::BTreeSet, fs, path::Path};

use super::{run_scenarios, scenario_files};
use crate::{
    process::{self, Failure, cargo, root},
    sim,
};

/// Crate directories and their packages. A nested crate comes before its parent.
const PACKAGES: [(&str, &str); 13] = [
    ("core/wire", "ottla-wire"),
    ("core", "ottla-core"),
    ("io", "ottla-io"),
    ("client/load", "ottla-load"),
    ("client", "ottla-client"),
    ("server/broker", "ottla-broker"),
    ("server/console", "ottla-console"),
    ("server/dev", "ottla-dev"),
    ("server/node", "ottla-node"),
    ("server/tools", "ottla-tools"),
    ("server", "ottla"),
    ("sim", SIMULATOR),
    ("xtask", "xtask"),
];
const SIMULATOR: &str = "ottla-sim";

/// Runs every test and scenario whose name contains `name`.
pub(super) fn run(name: &str) -> Result<(), Failure> {
    let packages: BTreeSet<&str> = PACKAGES
        .iter()
        .filter(|(dir, _)| {
            let inner = PACKAGES.iter().map(|(other, _)| *other);
            let inner: Vec<_> = inner.filter(|other| other.len() > dir.len()).collect();
            has_test(&root().join(dir), &inner, name)
        })
        .map(|(_, package)| *package)
        .collect();
    let mut files = scenario_files()?;
    files.retain(|file| {
        file.file_stem()
            .is_some_and(|stem| stem.to_string_lossy().contains(name))
    });
    if packages.is_empty() && files.is_empty() {
        return Err(Failure::Found(format!(
            "no test or scenario has {name} in its name"
        )));
    }
    for package in packages {
        match package {
            SIMULATOR => sim::run(&["test".to_owned(), name.to_owned()])?,
            _ => process::run(cargo().args(["test", "--package", package, name]))?,
        }
    }
    match files.is_empty() {
        true => Ok(()),
        false => run_scenarios(&files),
    }
}

/// Whether a source file under `dir`, excluding the directories `others`, has a matching test. Any
/// function in a file with tests counts, so that macro-generated and property tests are found too.
fn has_test(dir: &Path, others: &[&str], name: &str) -> bool {
    let Ok(entries) = fs::read_dir(dir) else {
        return false;
    };
    entries.flatten().any(|entry| {
        let path = entry.path();
        if path.is_dir() {
            return !others.iter().any(|other| path.ends_with(other))
                && has_test(&path, others, name);
        }
        let is_rust = path.extension().is_some_and(|end| end == "rs");
        let text = is_rust.then(|| fs::read_to_string(&path).unwrap_or_default());
        text.is_some_and(|text| declares_test(&text, name))
    })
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

    #[test]
    fn test_is_found_only_in_its_own_package() {
        let own = "test_is_found_only_in_its_own_package";
        assert!(has_test(&root().join("xtask"), &[], own));
        assert!(!has_test(&root().join("core"), &["core/wire"], own));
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
        let packages = PACKAGES
            .map(|(dir, package)| has_test(&root().join(dir), &[], case).then_some(package));
        let packages: Vec<_> = packages.into_iter().flatten().collect();
        assert_eq!(packages, ["ottla-io", SIMULATOR]);
        assert!(!is_case("macro_export"));
    }
}
