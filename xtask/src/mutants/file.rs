//! A mutant's file.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::Deserialize;

use crate::{process::Failure, sim::PROGRAM};

/// Seeds that a mutant is fuzzed with if nothing else is said.
pub(super) const SEEDS: u64 = 200;

/// A mutant as its file says.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Mutant {
    /// The file's name without `.toml`.
    #[serde(skip)]
    pub(super) name: String,
    /// Which bug it is, in one sentence.
    pub(super) says: String,
    /// The source file, from the root of the tree.
    pub(super) file: String,
    /// A piece of its text that is there exactly once.
    pub(super) find: String,
    /// What stands there instead.
    pub(super) replace: String,
    /// The invariants of which one should catch it.
    #[serde(default)]
    pub(super) invariant: Invariants,
    /// A test that should fail, in place of all runs: where nothing that the simulator has time for would show it.
    pub(super) test: Option<Test>,
    /// An example application of the simulator that should fail, in place of scenarios and of the fuzzing.
    pub(super) example: Option<String>,
    /// A scenario that should fail, from the root of the tree or beside this file: run before the
    /// fuzzing.
    pub(super) scenario: Option<PathBuf>,
    /// Other scenarios that must fail with it, from the root of the tree: what shows that they can.
    #[serde(default)]
    pub(super) stories: Vec<PathBuf>,
    /// Each scenario is run with seed 1 and on up to this one, until it fails.
    #[serde(default = "scenario_seeds")]
    pub(super) scenario_seeds: u64,
    /// At most so many seeds.
    #[serde(default = "seeds")]
    pub(super) seeds: u64,
    /// Whether the seeds draw clusters of several nodes.
    #[serde(default)]
    pub(super) cluster: bool,
}

/// A unit test.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Test {
    /// The package that it is in.
    pub(super) package: String,
    /// Its path there.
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
}

fn seeds() -> u64 {
    SEEDS
}

/// Any change of the broker's timing gives each seed another history: a story that fails in every second one must still be found to fail.
/// What is not needed is not run.
fn scenario_seeds() -> u64 {
    20
}

impl Mutant {
    /// The executable that it should fail in.
    pub(super) fn program(&self) -> &str {
        self.example.as_deref().unwrap_or(PROGRAM)
    }

    /// Reads a file's text. The error names line, key and what was expected.
    pub(super) fn parse(name: &str, text: &str) -> Result<Self, String> {
        let mut mutant: Self = toml::from_str(text).map_err(|error| error.to_string())?;
        name.clone_into(&mut mutant.name);
        if mutant.find.is_empty() || mutant.find == mutant.replace {
            return Err("`find` must be some text, and `replace` another".to_owned());
        }
        if mutant.invariant.names().is_empty() == mutant.test.is_none() {
            return Err("either `invariant` or `test` must say what catches it".to_owned());
        }
        Ok(mutant)
    }

    /// The source with the mutant in it.
    pub(super) fn apply(&self, source: &str) -> Result<String, String> {
        match source.matches(&self.find).count() {
            1 => Ok(source.replacen(&self.find, &self.replace, 1)),
            count => Err(format!(
                "mutant {}: its `find` is {count} times in {}, expected once: bring it up to date \
                 with the source",
                self.name, self.file
            )),
        }
    }
}

/// The mutants of a folder, by name.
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
        let beside = mutant.scenario.as_ref().map(|scenario| dir.join(scenario));
        mutant.scenario = beside.filter(|path| path.exists()).or(mutant.scenario);
        mutants.push(mutant);
    }
    if mutants.is_empty() {
        return Err(Failure::Found(format!(
            "{} holds no mutant: expected are files that end in .toml",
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

    #[test]
    fn every_shipped_mutant_applies_to_the_source_and_names_what_catches_it() {
        let mutants = read_all(&root().join("mutants")).expect("they are right");
        assert!(mutants.len() >= 40, "{} are shipped", mutants.len());
        for mutant in mutants {
            let name = &mutant.name;
            let source = fs::read_to_string(root().join(&mutant.file));
            let source = source.unwrap_or_else(|error| panic!("{name}: {}: {error}", mutant.file));
            if let Err(error) = mutant.apply(&source) {
                panic!("{error}");
            }
            for scenario in mutant.scenario.iter().chain(&mutant.stories) {
                assert!(root().join(scenario).exists(), "{name}: no {scenario:?}");
            }
            let check = root().join("sim/src/check");
            for invariant in mutant.invariant.names() {
                let known = ["panic", "run", "expect", "process", "application"]
                    .contains(&invariant.as_str())
                    || check.join(format!("{invariant}.rs")).exists();
                assert!(known, "{name}: there is no invariant {invariant}");
            }
            if let Some(Test { path, .. }) = &mutant.test {
                let function = path.rsplit("::").next().unwrap_or(path);
                let file = root().join(&mutant.file);
                // Its module's tests, or those of the one around it.
                let folders = file.ancestors().skip(1).take(2);
                let tests = folders.flat_map(|folder| {
                    let tests = fs::read_dir(folder.join("tests")).into_iter().flatten();
                    let tests = tests.map(|entry| entry.expect("it can be read").path());
                    tests.chain([folder.join("tests.rs")])
                });
                let mut files = tests.chain([file.clone()]);
                let is_there = files.any(|file| {
                    let text = fs::read_to_string(file).unwrap_or_default();
                    text.contains(&format!("fn {function}("))
                });
                assert!(is_there, "{name}: there is no test {path}");
            }
        }
    }

    /// What rot or a stray write leaves is met by a checksum, by two checks of offsets and by the reader's
    /// own, and clients of a wiped broker are told by an error of the topic, of its id or of the offset. A replica that was
    /// taken in by what it had in an earlier life is put out again by its leader, which sees it lag. One with an empty disk is
    /// known by its directory, by its having said no goodbye, and by what it says of itself. No single mutant breaks these.
    const BY_MORE_THAN_ONE_CHECK: [&str; 5] = [
        "bit-rot-at-rest.toml",
        "cluster-eligible-replica-returns-empty.toml",
        "misdirected-write.toml",
        "stale-broker-epoch-isr.toml",
        "wiped-disk.toml",
    ];

    #[test]
    fn every_shipped_scenario_is_named_by_a_mutant_that_should_break_it() {
        let mutants = read_all(&root().join("mutants")).expect("they are right");
        let scenarios = fs::read_dir(root().join("scenarios")).expect("there are some");
        for scenario in scenarios {
            let name = scenario.expect("it can be read").file_name();
            if BY_MORE_THAN_ONE_CHECK.iter().any(|story| name == *story) {
                continue;
            }
            let named = |mutant: &Mutant| {
                let mut paths = mutant.scenario.iter().chain(&mutant.stories);
                paths.any(|path| path.file_name() == Some(&name))
            };
            assert!(mutants.iter().any(named), "no mutant breaks {name:?}");
        }
    }

    const TEXT: &str = "\
says = 'One.'
file = 'a.rs'
find = '''
    one();
'''
replace = ''
invariant = ['lost_write', 'stuck_operation']
";

    #[test]
    fn a_text_that_is_not_there_once_is_refused_with_how_often_it_is() {
        let mutant = Mutant::parse("m", TEXT).expect("it is right");
        assert_eq!(mutant.seeds, SEEDS);
        assert_eq!(mutant.invariant.names().len(), 2);
        assert_eq!(mutant.apply("{\n    one();\n}\n"), Ok("{\n}\n".into()));
        for (source, times) in [("", "0 times"), ("    one();\n    one();\n", "2 times")] {
            let error = mutant.apply(source).expect_err("it is not there once");
            assert!(error.contains(times) && error.contains("a.rs"), "{error}");
        }
    }

    #[test]
    fn a_mutant_is_for_invariants_or_for_a_test() {
        let (text, _) = TEXT.split_once("invariant").expect("it is there");
        let test = "test = { package = 'p', path = 'a::b' }\n";
        let mutant = Mutant::parse("m", &format!("{text}{test}")).expect("it is right");
        assert_eq!(mutant.test.map(|test| test.path).as_deref(), Some("a::b"));
        for wrong in [text.to_owned(), format!("{TEXT}{test}")] {
            let error = Mutant::parse("m", &wrong).expect_err("one of both");
            assert!(error.contains("`test`"), "{error}");
        }
    }

    #[test]
    fn a_wrong_file_is_refused_with_line_and_key() {
        let error = Mutant::parse("m", &format!("{TEXT}seed = 3\n"));
        let error = error.expect_err("there is no such key");
        assert!(
            error.contains("line 8") && error.contains("seed"),
            "{error}"
        );
        let error = Mutant::parse("m", &TEXT.replace("find", "look")).expect_err("no find");
        assert!(error.contains("look"), "{error}");
    }
}
