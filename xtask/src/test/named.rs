//! `cargo xtask test NAME`: the tests of that name, in whichever crate they are, in the simulator or not.
//!
//! Nothing is built that has none of them: where a test is, its source says.

use std::{collections::BTreeSet, fs, path::Path};

use super::{play, stories};
use crate::{
    process::{self, Failure, cargo, root},
    sim,
};

/// Folders of crates and their packages, the inner ones first.
const PACKAGES: [(&str, &str); 8] = [
    ("core/wire", "ottla-wire"),
    ("core", "ottla-core"),
    ("io", "ottla-io"),
    ("client/load", "ottla-load"),
    ("client", "ottla-client"),
    ("server", "ottla"),
    ("sim", SIMULATOR),
    ("xtask", "xtask"),
];
const SIMULATOR: &str = "ottla-sim";

/// Runs every test and story that has `name` in its own.
pub(super) fn run(name: &str) -> Result<(), Failure> {
    let packages: BTreeSet<&str> = PACKAGES
        .iter()
        .filter(|(folder, _)| {
            let inner = PACKAGES.iter().map(|(other, _)| *other);
            let inner: Vec<_> = inner.filter(|other| other.len() > folder.len()).collect();
            has_test(&root().join(folder), &inner, name)
        })
        .map(|(_, package)| *package)
        .collect();
    let mut files = stories()?;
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
        false => play(&files),
    }
}

/// Whether a source file below `folder`, but for `others`, has a test of that name. Those of macros and properties are found
/// as well: any function counts whose file has tests.
fn has_test(folder: &Path, others: &[&str], name: &str) -> bool {
    let Ok(entries) = fs::read_dir(folder) else {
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
        text.is_some_and(|text| names(&text, name))
    })
}

/// Where the cases are listed of which `conformance_suite!` makes a test each.
const CASES: &str = "io/src/conformance/mod.rs";

fn names(text: &str, name: &str) -> bool {
    let any = |fits: fn(&str) -> bool| text.lines().any(|line| fits(line.trim_start()));
    let is_named = |line: &str| {
        let function = line.split_once("fn ").map(|(_, rest)| rest.split('('));
        function.is_some_and(|mut words| words.next().is_some_and(|own| own.contains(name)))
    };
    // The privileged tests have their own harness, which lists them by path.
    let is_listed = text.lines().any(|line| line.contains(name)) && any(lists_trials);
    (any(makes_a_test) && text.lines().any(is_named))
        || is_listed
        || (any(runs_the_cases) && is_case(name))
}

/// Whether a line is `#[test]`, `#[tokio::test(..)]` and the like, or begins properties.
fn makes_a_test(line: &str) -> bool {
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

/// Whether a case has that in its name: each stands on a line by itself.
fn is_case(name: &str) -> bool {
    let listed = fs::read_to_string(root().join(CASES)).unwrap_or_default();
    let mut alone = listed.lines().map(str::trim).filter(|line| {
        let is_in_names = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        line.chars().all(is_in_names)
    });
    alone.any(|case| case.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_is_found_in_its_own_package_and_in_no_other() {
        let own = "a_test_is_found_in_its_own_package_and_in_no_other";
        assert!(has_test(&root().join("xtask"), &[], own));
        assert!(!has_test(&root().join("core"), &["core/wire"], own));
        assert!(!names("fn helper() {}", "helper"));
        assert!(names("#[test]\nfn a_test_of_it() {}", "test_of"));
    }

    #[test]
    fn a_test_is_found_whatever_its_attribute_is() {
        for attribute in ["#[tokio::test]", "    #[tokio::test(start_paused = true)]"] {
            let text = format!("{attribute}\nasync fn a_test_of_it() {{}}");
            assert!(names(&text, "test_of"), "{attribute}");
        }
        assert!(!names("#[cfg(test)]\nfn helper() {}", "helper"));
    }

    #[test]
    fn a_case_is_found_where_the_conformance_suite_is_run_and_nowhere_else() {
        let case = "rename_moves_a_folder_with_what_is_in_it";
        let with_it = PACKAGES
            .map(|(folder, package)| has_test(&root().join(folder), &[], case).then_some(package));
        let with_it: Vec<_> = with_it.into_iter().flatten().collect();
        assert_eq!(with_it, ["ottla-io", SIMULATOR]);
        assert!(!is_case("macro_export"));
    }
}
