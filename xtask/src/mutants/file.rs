//! The TOML format of a mutant.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::Deserialize;

use super::invariant_aliases;
use crate::{process::Failure, sim::PROGRAM};

/// Default number of fuzzing seeds per mutant.
pub(super) const SEEDS: u64 = 200;

/// A deliberate bug, and the checks that must detect it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Mutant {
    /// The file's name without `.toml`.
    #[serde(skip)]
    pub(super) name: String,
    /// Whether the mutant is from the mechanical sample, and has no file.
    #[serde(skip)]
    pub(super) is_generated: bool,
    /// The bug, in one sentence.
    #[serde(alias = "says")]
    pub(super) description: String,
    /// The source file, relative to the workspace root.
    pub(super) file: String,
    /// Text that occurs exactly once in the source file.
    pub(super) find: String,
    /// The replacement for `find`.
    pub(super) replace: String,
    /// The invariants that should catch the mutant. One violation is enough.
    #[serde(default)]
    pub(super) invariant: Invariants,
    /// A unit test that should fail, instead of any simulator run. Used when no simulation of
    /// practical length would expose the bug.
    pub(super) test: Option<Test>,
    /// An example application of the simulator that should fail, instead of scenarios and fuzzing.
    pub(super) example: Option<String>,
    /// A scenario that should fail. It runs before fuzzing. The path is relative to the workspace
    /// root or to the mutant's file.
    pub(super) scenario: Option<PathBuf>,
    /// Further scenarios that must fail with this mutant, relative to the workspace root. They
    /// prove that those scenarios can fail.
    #[serde(default, alias = "stories")]
    pub(super) scenarios: Vec<PathBuf>,
    /// Each scenario runs with seeds 1 up to this number, until it fails.
    #[serde(default = "scenario_seeds")]
    pub(super) scenario_seeds: u64,
    /// Maximum number of fuzzing seeds.
    #[serde(default = "seeds")]
    pub(super) seeds: u64,
    /// A seed that has caught the mutant: of its scenario, or else of fuzzing. It runs first.
    pub(super) first_seed: Option<u64>,
    /// Whether fuzzing generates multi-node clusters.
    #[serde(default)]
    pub(super) cluster: bool,
}

/// A unit test.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Test {
    /// The package that contains the test.
    pub(super) package: String,
    /// The test's module path and name.
    pub(super) path: String,
}

/// One name or several.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub(super) enum Invariants {
    One(String),
    Several(Vec<String>),
}

impl Default for Invariants {
    fn default() -> Self {
        Self::Several(Vec::new())
    }
}

impl Invariants {
    pub(super) fn names(&self) -> &[String] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Several(names) => names,
        }
    }

    /// Replaces each alias with the name that the simulator prints.
    fn resolve_aliases(&mut self) {
        let names = match self {
            Self::One(name) => std::slice::from_mut(name),
            Self::Several(names) => names,
        };
        for name in names {
            *name = invariant_aliases::resolve(name).to_owned();
        }
    }
}

fn seeds() -> u64 {
    SEEDS
}

/// Any change in the broker's timing changes the history of every seed. A scenario that fails for
/// only half of its seeds must still be detected. Seeds after the first failure do not run.
fn scenario_seeds() -> u64 {
    20
}

impl Mutant {
    /// A mutant without a file, which any invariant may catch.
    pub(super) fn generated(
        name: String,
        description: String,
        file: &str,
        find: &str,
        replace: String,
    ) -> Self {
        Self {
            name,
            is_generated: true,
            description,
            file: file.to_owned(),
            find: find.to_owned(),
            replace,
            invariant: Invariants::default(),
            test: None,
            example: None,
            scenario: None,
            scenarios: Vec::new(),
            scenario_seeds: scenario_seeds(),
            seeds: SEEDS,
            first_seed: None,
            cluster: true,
        }
    }

    /// The executable that should fail with this mutant, or the package whose unit test should.
    pub(super) fn program(&self) -> &str {
        let package = self.test.as_ref().map(|test| test.package.as_str());
        package.or(self.example.as_deref()).unwrap_or(PROGRAM)
    }

    /// Parses a mutant file. The error includes the line, the key and the expected value.
    pub(super) fn parse(name: &str, text: &str) -> Result<Self, String> {
        let mut mutant: Self = toml::from_str(text).map_err(|error| error.to_string())?;
        name.clone_into(&mut mutant.name);
        mutant.invariant.resolve_aliases();
        if mutant.find.is_empty() || mutant.find == mutant.replace {
            return Err("`find` must be non-empty and differ from `replace`".to_owned());
        }
        if mutant.invariant.names().is_empty() == mutant.test.is_none() {
            return Err("exactly one of `invariant` and `test` must be set".to_owned());
        }
        Ok(mutant)
    }

    /// Returns `source` with the mutant applied.
    pub(super) fn apply(&self, source: &str) -> Result<String, String> {
        match source.matches(&self.find).count() {
            1 => Ok(source.replacen(&self.find, &self.replace, 1)),
            count => Err(format!(
                "mutant {}: `find` occurs {count} times in {}, expected once; update the mutant",
                self.name, self.file
            )),
        }
    }
}

/// Reads all mutants in `dir`, sorted by name.
pub(super) fn read_all(dir: &Path) -> Result<Vec<Mutant>, Failure> {
    let failed = |error| Failure::Start(dir.display().to_string(), error);
    let mut mutants = Vec::new();
    for entry in fs::read_dir(dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_none_or(|end| end != "toml") {
            continue;
        }
        let text = fs::read_to_string(&path).map_err(failed)?;
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let mut mutant = Mutant::parse(&name, &text)
            .map_err(|error| Failure::Found(format!("{}: {error}", path.display())))?;
        let sibling = mutant.scenario.as_ref().map(|scenario| dir.join(scenario));
        mutant.scenario = sibling.filter(|path| path.exists()).or(mutant.scenario);
        mutants.push(mutant);
    }
    if mutants.is_empty() {
        return Err(Failure::Found(format!(
            "no mutants in {}: expected .toml files",
            dir.display()
        )));
    }
    mutants.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(mutants)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::root;

    /// Whether any file at or below `path` contains `text`.
    fn contains(path: &Path, text: &str) -> bool {
        match fs::read_dir(path) {
            Ok(entries) => entries.flatten().any(|entry| contains(&entry.path(), text)),
            Err(_) => fs::read_to_string(path).is_ok_and(|contents| contents.contains(text)),
        }
    }

    #[test]
    fn every_shipped_mutant_applies_and_names_an_existing_check() {
        let mutants = read_all(&root().join("mutants")).expect("the mutants are valid");
        assert!(mutants.len() >= 40, "{} are shipped", mutants.len());
        for mutant in mutants {
            let name = &mutant.name;
            let source = fs::read_to_string(root().join(&mutant.file));
            let source = source.unwrap_or_else(|error| panic!("{name}: {}: {error}", mutant.file));
            if let Err(error) = mutant.apply(&source) {
                panic!("{error}");
            }
            for scenario in mutant.scenario.iter().chain(&mutant.scenarios) {
                assert!(root().join(scenario).exists(), "{name}: no {scenario:?}");
            }
            let check = root().join("sim/src/check");
            for invariant in mutant.invariant.names() {
                let known = ["panic", "run", "expect", "process", "application"]
                    .contains(&invariant.as_str())
                    || check.join(format!("{invariant}.rs")).exists()
                    || ["sim/src/ground_truth", "sim/src/workload"]
                        .iter()
                        .any(|path| contains(&root().join(path), &format!("\"{invariant}\"")));
                assert!(known, "{name}: unknown invariant {invariant}");
            }
            if let Some(Test { path, package }) = &mutant.test {
                let function = path.rsplit("::").next().unwrap_or(path);
                let (dir, _) = mutant
                    .file
                    .rsplit_once("src/")
                    .expect("the file is in a crate");
                let (manifest, line) = (
                    root().join(dir).join("Cargo.toml"),
                    format!("[package]\nname = \"{package}\""),
                );
                assert!(contains(&manifest, &line), "{name}: {dir} is not {package}");
                let exists = contains(&root().join(dir).join("src"), &format!("fn {function}("));
                assert!(exists, "{name}: unknown test {path}");
            }
        }
    }

    /// Scenarios that no single mutant breaks, because redundant checks protect them:
    ///
    /// - A checksum, two offset checks and the consumer's own check detect bit rot and misdirected
    ///   writes.
    /// - Clients of a wiped broker get an error for the topic, its ID or the offset.
    /// - If a replica joins the ISR based on its previous broker epoch, the leader sees it lag and
    ///   removes it.
    /// - A replica with an empty disk is recognized by its directory ID, by its unclean shutdown,
    ///   and by the state that it reports.
    const REDUNDANTLY_PROTECTED: [&str; 5] = [
        "bit-rot-at-rest.toml",
        "cluster-eligible-replica-returns-empty.toml",
        "misdirected-write.toml",
        "stale-broker-epoch-isr.toml",
        "wiped-disk.toml",
    ];

    #[test]
    fn every_shipped_scenario_is_named_by_a_mutant_that_should_break_it() {
        let mutants = read_all(&root().join("mutants")).expect("the mutants are valid");
        let scenarios = fs::read_dir(root().join("scenarios")).expect("the directory exists");
        for scenario in scenarios {
            let name = scenario.expect("the entry is readable").file_name();
            if REDUNDANTLY_PROTECTED.iter().any(|exempt| name == *exempt) {
                continue;
            }
            let named = |mutant: &Mutant| {
                let mut paths = mutant.scenario.iter().chain(&mutant.scenarios);
                paths.any(|path| path.file_name() == Some(&name))
            };
            assert!(mutants.iter().any(named), "no mutant breaks {name:?}");
        }
    }

    const TEXT: &str = "\
description = 'One.'
file = 'a.rs'
find = '''
    one();
'''
replace = ''
invariant = ['lost_write', 'stuck_operation']
";

    #[test]
    fn non_unique_find_is_rejected_with_its_match_count() {
        let mutant = Mutant::parse("m", TEXT).expect("the input is valid");
        assert_eq!(mutant.seeds, SEEDS);
        assert_eq!(mutant.invariant.names().len(), 2);
        assert_eq!(mutant.apply("{\n    one();\n}\n"), Ok("{\n}\n".into()));
        for (source, times) in [("", "0 times"), ("    one();\n    one();\n", "2 times")] {
            let error = mutant.apply(source).expect_err("the match is not unique");
            assert!(error.contains(times) && error.contains("a.rs"), "{error}");
        }
    }

    #[test]
    fn says_and_stories_are_aliases_of_description_and_scenarios() {
        let current = format!("{TEXT}scenarios = ['a.toml']\n");
        let mutant = Mutant::parse("m", &current).expect("the input is valid");
        assert_eq!(mutant.description, "One.");
        assert_eq!(mutant.scenarios, [PathBuf::from("a.toml")]);

        let released = current
            .replace("description =", "says =")
            .replace("scenarios =", "stories =");
        assert_eq!(Mutant::parse("m", &released), Ok(mutant));
    }

    #[test]
    fn released_invariant_names_resolve_to_current_ones() {
        let text = TEXT.replace("lost_write", "parted_replica");
        let mutant = Mutant::parse("m", &text).expect("the input is valid");
        assert_eq!(
            mutant.invariant.names(),
            ["replica_divergence", "stuck_operation"]
        );
    }

    #[test]
    fn mutant_requires_either_invariants_or_a_test() {
        let (text, _) = TEXT.split_once("invariant").expect("it exists");
        let test = "test = { package = 'p', path = 'a::b' }\n";
        let mutant = Mutant::parse("m", &format!("{text}{test}")).expect("the input is valid");
        assert_eq!(mutant.test.map(|test| test.path).as_deref(), Some("a::b"));
        for invalid in [text.to_owned(), format!("{TEXT}{test}")] {
            let error = Mutant::parse("m", &invalid).expect_err("exactly one is required");
            assert!(error.contains("`test`"), "{error}");
        }
    }

    #[test]
    fn unknown_key_is_rejected_with_its_line() {
        let error = Mutant::parse("m", &format!("{TEXT}seed = 3\n"));
        let error = error.expect_err("the key is unknown");
        assert!(
            error.contains("line 8") && error.contains("seed"),
            "{error}"
        );
        let error = Mutant::parse("m", &TEXT.replace("find", "look")).expect_err("no find");
        assert!(error.contains("look"), "{error}");
    }
}
