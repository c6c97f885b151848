//! Compiles many mutants into one build.
//!
//! Building the simulator takes longer than catching most mutants. Each mutated function therefore
//! gets a second, faulty body, which runs if `OTTLA_MUTANT` holds the mutant's number:
//!
//! ```text
//! fn f(&self) -> u8 {
//!     if crate::__mutant::is(7) { return { /* mutated body of f */ }; }
//!     /* original body of f */
//! }
//! ```
//!
//! A function that returns `impl Trait` cannot have two bodies. There, `find` must be an
//! expression, and the switch surrounds it.
//!
//! A mutant that is outside any function, or does not compile in this form, is built separately.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    ops::RangeInclusive,
    path::PathBuf,
};

use super::{
    body,
    file::Mutant,
    runner::{Executable, cargo_build},
    tree::Tree,
    unit_test,
};
use crate::{process::Failure, sim};

/// The environment variable that holds the numbers of the active mutants, separated by commas.
pub(super) const VARIABLE: &str = "OTTLA_MUTANT";

/// The switch module that is appended to each mutated crate.
const SWITCH: &str = r#"
#[allow(warnings, missing_docs)]
#[doc(hidden)]
pub mod __mutant {
    extern crate std;
    pub fn is(number: usize) -> bool {
        static ACTIVE: std::sync::OnceLock<std::vec::Vec<usize>> = std::sync::OnceLock::new();
        let read = || {
            let list = std::env::var("OTTLA_MUTANT").unwrap_or_default();
            list.split(',').filter_map(|it| it.parse().ok()).collect()
        };
        let active = ACTIVE.get_or_init(read);
        !active.is_empty() && active.contains(&number)
    }
}
"#;

/// Builds the simulator and the unit tests that the `selected` mutants need. Returns the executable
/// of each included mutant, by name.
///
/// Each build contains `all` mutants, so that another selection needs no new one.
pub(super) fn build(
    tree: &Tree,
    all: &[Mutant],
    selected: &[Mutant],
) -> Result<BTreeMap<String, Executable>, Failure> {
    let (tested, simulated): (Vec<_>, Vec<_>) =
        selected.iter().cloned().partition(|it| it.test.is_some());
    let mut built = build_together(tree, all, &simulated, false)?;
    built.append(&mut build_together(tree, all, &tested, true)?);
    Ok(built)
}

/// One build with as many of `mutants` as possible.
fn build_together(
    tree: &Tree,
    mutants: &[Mutant],
    selected: &[Mutant],
    has_test: bool,
) -> Result<BTreeMap<String, Executable>, Failure> {
    let names: BTreeSet<&str> = selected.iter().map(Mutant::program).collect();
    let mut excluded = BTreeSet::new();
    loop {
        let mutated = MutatedSources::new(tree, mutants, &excluded)?;
        if mutated.sites.is_empty() || selected.is_empty() {
            return Ok(BTreeMap::new());
        }
        println!("building {} mutants together", mutated.sites.len());
        let built = tree.with_files(&mutated.files, || compile(tree, &names, has_test))??;
        match built {
            Ok(programs) => {
                for (name, program) in &programs {
                    // Copy the executable, because later builds overwrite it.
                    let saved_path = saved_path(tree, name);
                    fs::copy(program, &saved_path)
                        .map_err(|error| Failure::Start(saved_path.display().to_string(), error))?;
                }
                let simulator = |site: &MutantSite| {
                    let mutant = &mutants[site.number];
                    let simulator = Executable {
                        program: saved_path(tree, mutant.program()),
                        number: Some(site.number),
                    };
                    (mutant.name.clone(), simulator)
                };
                let is_selected = |site: &&MutantSite| selected.contains(&mutants[site.number]);
                return Ok(mutated
                    .sites
                    .iter()
                    .filter(is_selected)
                    .map(simulator)
                    .collect());
            }
            Err(text) => match mutated.to_blame(mutants, &errors(&text)) {
                blamed if blamed.is_empty() => {
                    let text = format!("the build failed outside the mutated files:\n{text}");
                    return Err(Failure::Found(text));
                }
                blamed => {
                    let errors = text.lines().filter(|line| line.starts_with("error"));
                    errors.for_each(|line| println!("    {line}"));
                    excluded.extend(blamed);
                }
            },
        }
    }
}

/// The path of the saved copy of a combined build.
fn saved_path(tree: &Tree, program: &str) -> PathBuf {
    tree.root().with_file_name(format!("together-{program}"))
}

/// The location of a mutant's body in its file.
struct MutantSite {
    number: usize,
    file: String,
    /// One-based line numbers.
    lines: RangeInclusive<usize>,
}

/// The source files with all mutants inserted.
struct MutatedSources {
    files: BTreeMap<String, String>,
    sites: Vec<MutantSite>,
}

impl MutatedSources {
    fn new(tree: &Tree, mutants: &[Mutant], excluded: &BTreeSet<usize>) -> Result<Self, Failure> {
        let mut switches: BTreeMap<&str, Vec<(usize, usize, String)>> = BTreeMap::new();
        for (number, mutant) in mutants.iter().enumerate() {
            let source = tree.original(&mutant.file);
            if let Ok(source) = source
                && !excluded.contains(&number)
            {
                for (at, text) in switch(&source, mutant, number) {
                    let of_file = switches.entry(&mutant.file).or_default();
                    of_file.push((at, number, text));
                }
            }
        }
        let mut mutated = Self {
            files: BTreeMap::new(),
            sites: Vec::new(),
        };
        for (file, mut of_file) in switches {
            of_file.sort();
            let mut source = tree.original(file)?;
            let mut moved = 0;
            for (at, number, text) in of_file {
                let at = at + moved;
                let first = source[..at].lines().count();
                mutated.sites.extend((text != END).then(|| MutantSite {
                    number,
                    file: file.to_owned(),
                    lines: first..=first + text.lines().count(),
                }));
                source.insert_str(at, &text);
                moved += text.len();
            }
            mutated.files.insert(file.to_owned(), source);
        }
        let roots: BTreeSet<String> = mutated.files.keys().filter_map(|f| crate_root(f)).collect();
        for root in roots {
            let source = match mutated.files.remove(&root) {
                Some(source) => source,
                None => tree.original(&root)?,
            };
            // Mutants leave unused code. The attribute adds no line, so the sites stay valid.
            mutated
                .files
                .insert(root, format!("#![allow(warnings)] {source}{SWITCH}"));
        }
        Ok(mutated)
    }

    /// Selects the mutants to exclude after compile errors. It prefers mutants whose body has an
    /// error, and then all mutants in a file with an error.
    fn to_blame(&self, mutants: &[Mutant], errors: &[(String, usize)]) -> Vec<usize> {
        let numbers = |matches: &dyn Fn(&MutantSite) -> bool| -> Vec<usize> {
            let sites = self.sites.iter().filter(|site| matches(site));
            sites.map(|site| site.number).collect()
        };
        let is_in = |site: &MutantSite| {
            let mut errors = errors.iter();
            errors.any(|(file, line)| file.ends_with(&site.file) && site.lines.contains(line))
        };
        let is_near = |site: &MutantSite| errors.iter().any(|(file, _)| file.ends_with(&site.file));
        let blamed = [numbers(&is_in), numbers(&is_near)];
        let blamed = blamed.into_iter().find(|blamed| !blamed.is_empty());
        let blamed = blamed.unwrap_or_default();
        for number in &blamed {
            println!("    {} is built separately", mutants[*number].name);
        }
        blamed
    }
}

/// Closes a switch that surrounds an expression.
const END: &str = " })";

/// Returns the positions and texts of the code to insert for a mutant. It is empty if the mutant
/// needs a build of its own.
fn switch(source: &str, mutant: &Mutant, number: usize) -> Vec<(usize, String)> {
    let (Ok(mutated), Some(at)) = (mutant.apply(source), source.find(&mutant.find)) else {
        return Vec::new();
    };
    // `find` may extend beyond the function, only to be unique.
    let (find, replace) = (mutant.find.as_bytes(), mutant.replace.as_bytes());
    let same = |(a, b): &(&u8, &u8)| a == b;
    let prefix = find.iter().zip(replace).take_while(same).count();
    let rests = (find[prefix..].iter().rev(), replace[prefix..].iter().rev());
    let suffix = rests.0.zip(rests.1).take_while(same).count();
    let changed = at + prefix..at + find.len() - suffix;
    let is_active = format!("crate::__mutant::is({number})");
    if let Some(body) = body::around(source, &changed) {
        let body_end = mutated.len() - (source.len() - body.end);
        let mutated_body = &mutated[body.start..body_end];
        let text = format!("\nif {is_active} {{ return {{{mutated_body}}}; }}\n");
        return vec![(body.start, text)];
    }
    if !body::is_in_function(source, &changed) {
        return Vec::new();
    }
    let start = format!("(if {is_active} {{ {} }} else {{ ", mutant.replace);
    vec![(at, start), (at + find.len(), END.to_owned())]
}

/// The crate root of the library that contains `file`.
fn crate_root(file: &str) -> Option<String> {
    let (dir, _) = file.rsplit_once("src/")?;
    Some(format!("{dir}src/lib.rs"))
}

/// The executables by name, or the compiler's errors.
type Compiled = Result<BTreeMap<String, PathBuf>, String>;

/// Builds `programs` in the copy of the tree.
fn compile(tree: &Tree, programs: &BTreeSet<&str>, are_tests: bool) -> Result<Compiled, Failure> {
    let output = match are_tests {
        true => unit_test::cargo_build(tree, programs.iter().copied())?,
        false => cargo_build(tree, programs.iter().copied())?,
    };
    if !output.status.success() {
        return Ok(Err(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    let find = if are_tests {
        unit_test::executable
    } else {
        sim::executable
    };
    let built = |name: &&str| Ok(((*name).to_owned(), find(&output, name)?));
    let built: Result<_, Failure> = programs.iter().map(built).collect();
    built.map(Ok)
}

/// Parses the location line after each error, such as `--> core/src/time.rs:7:13`.
fn errors(text: &str) -> Vec<(String, usize)> {
    let mut lines = text.lines();
    let mut errors = Vec::new();
    while let Some(line) = lines.next() {
        let location = lines.clone().next().filter(|_| line.starts_with("error"));
        let location = location.and_then(|text| text.trim_start().strip_prefix("--> "));
        let mut parts = location.into_iter().flat_map(|text| text.split(':'));
        if let (Some(file), Some(Ok(line))) = (parts.next(), parts.next().map(str::parse)) {
            errors.push((file.to_owned(), line));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{mutants::file, process::root};

    #[test]
    fn no_mutant_of_the_project_needs_a_build_of_its_own() {
        let mut mutants = file::read_all(&root().join("mutants")).unwrap();
        mutants.retain(|it| {
            let source = fs::read_to_string(root().join(&it.file)).unwrap();
            switch(&source, it, 0).is_empty()
        });
        let names: Vec<_> = mutants.iter().map(|it| &it.name).collect();
        assert!(names.is_empty(), "outside any function: {names:?}");
    }

    fn combined(source: &str, find: &str, replace: &str) -> String {
        let text = format!(
            "description = 'a'\nfile = 'a/src/b.rs'\nfind = '{find}'\nreplace = '{replace}'\ninvariant = 'run'\n"
        );
        let mutant = Mutant::parse("m", &text).expect("the input is valid");
        let mut source = source.to_owned();
        for (at, text) in switch(&source, &mutant, 7).into_iter().rev() {
            source.insert_str(at, &text);
        }
        source.replace("crate::__mutant::", "").replace('\n', " ")
    }

    #[test]
    fn mutated_body_is_inserted_before_the_original() {
        let expected = "fn a() -> u8 { if is(7) { return { b() + 20 }; }  b() + 1 } fn b";
        let source = "fn a() -> u8 { b() + 1 } fn b";
        assert_eq!(combined(source, "+ 1", "+ 20"), expected);
        assert_eq!(combined(source, "1 } fn b", "20 } fn b"), expected);
        assert_eq!(
            crate_root("core/wire/src/codec/mod.rs").as_deref(),
            Some("core/wire/src/lib.rs")
        );
    }

    #[test]
    fn switch_surrounds_the_expression_if_the_function_returns_impl_trait() {
        assert_eq!(
            combined("fn a() -> impl A { b(c + 1) }", "c + 1", "c"),
            "fn a() -> impl A { b((if is(7) { c } else { c + 1 })) }"
        );
        let constant = "const A: u8 = 1;";
        assert_eq!(combined(constant, "1", "2"), constant);
    }

    #[test]
    fn error_locations_are_parsed_and_warnings_ignored() {
        let text = "warning: unused\n --> a.rs:1:2\nerror[E0308]: mismatched\n  --> core/src/time.rs:7:13\n";
        assert_eq!(errors(text), [("core/src/time.rs".to_owned(), 7)]);
    }
}
