//! `cargo xtask tidy`: rules that neither the compiler nor clippy enforces. A test runs them too.

mod layers;
mod size;
mod tokens;

use std::{collections::BTreeSet, fs, path::Path};

use crate::process::{Failure, root};

/// The compression codecs, whose libraries need std, are behind a feature. The simulator's listener
/// needs a `OnceLock`, and is behind `cfg(madsim)`.
const STD_IN_CORE: [&str; 4] = [
    "core/src/probe.rs",
    "core/wire/src/records/compression.rs",
    "core/wire/src/records/gzip.rs",
    "core/wire/src/records/streaming/mod.rs",
];

/// Files that must wait in real time.
const SLEEPS: [&str; 4] = [
    "xtask/src/bench/generator.rs",
    "xtask/src/bench/warm.rs",
    "sim/src/cli/child.rs",
    "xtask/src/process.rs",
];

/// Directories that contain no project source.
const SKIPPED: [&str; 4] = ["target", ".git", "corpus", "ottla-data"];

struct File {
    path: String,
    text: String,
}

impl File {
    #[cfg(test)]
    fn new(path: &str, text: &str) -> Self {
        let (path, text) = (path.to_owned(), text.to_owned());
        Self { path, text }
    }

    fn finding(&self, line: usize, what: String) -> Finding {
        let path = self.path.clone();
        Finding { path, line, what }
    }

    /// The text without its test module; empty for a file of tests.
    fn production_text(&self) -> &str {
        let mut parts = self.path.split('/');
        if parts.any(|part| part == "tests" || part.ends_with("tests.rs")) {
            return "";
        }
        let tests = self.text.find("\nmod tests {");
        &self.text[..tests.unwrap_or(self.text.len())]
    }
}

struct Finding {
    path: String,
    line: usize,
    what: String,
}

/// Fails with a list of all findings, if there are any.
pub(crate) fn run() -> Result<(), Failure> {
    let findings = check(&root());
    if findings.is_empty() {
        return Ok(());
    }
    let lines: Vec<_> = findings
        .iter()
        .map(|finding| format!("{}:{}: {}", finding.path, finding.line, finding.what))
        .collect();
    Err(Failure::Found(format!(
        "the tree is not tidy\n{}",
        lines.join("\n")
    )))
}

fn check(root: &Path) -> Vec<Finding> {
    let mut files = Vec::new();
    collect(root, "", &mut files);
    let mut findings = Vec::new();
    for file in &files {
        if !file.path.ends_with("xtask/src/tidy.rs") {
            by_line(file, &mut findings);
        }
        select_is_biased(file, &mut findings);
        scenario_has_a_header(file, &mut findings);
    }
    no_dead_source(&files, &mut findings);
    size::check(&files, &mut findings);
    layers::check(&files, &mut findings);
    findings
}

fn collect(folder: &Path, prefix: &str, files: &mut Vec<File>) {
    let Ok(entries) = fs::read_dir(folder) else {
        return;
    };
    let mut entries: Vec<_> = entries.filter_map(Result::ok).collect();
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = if prefix.is_empty() {
            name.clone()
        } else {
            format!("{prefix}/{name}")
        };
        if entry.path().is_dir() {
            if !SKIPPED.contains(&name.as_str()) {
                collect(&entry.path(), &path, files);
            }
        } else if let Ok(text) = fs::read_to_string(entry.path()) {
            files.push(File { path, text });
        }
    }
}

/// Finds forbidden words.
fn by_line(file: &File, findings: &mut Vec<Finding>) {
    let is_rust = file.path.ends_with(".rs");
    let pure = ["core/src", "core/balancer/src", "core/wire/src"];
    let in_core = pure.iter().any(|dir| file.path.starts_with(dir));
    for (at, line) in file.text.lines().enumerate() {
        let mut find = |what: &str| {
            findings.push(Finding {
                path: file.path.clone(),
                line: at + 1,
                what: what.to_owned(),
            });
        };
        if in_core
            && line.trim_start().starts_with("extern crate std")
            && !file.path.contains("/tests/")
            && !STD_IN_CORE.contains(&file.path.as_str())
        {
            find("core is no_std, so that the compiler keeps clocks, files and threads out");
        }
        if is_rust
            && ["FIXME", "HACK", "todo!(", "unimplemented!("]
                .iter()
                .any(|word| line.contains(word))
        {
            find("unfinished work: finish it, or open an issue and say what is missing");
        }
        if is_rust && line.contains("thread::sleep") && !SLEEPS.contains(&file.path.as_str()) {
            find("a sleep is a race: wait for what should happen, or use virtual time");
        }
        if ["/home/", "/root/"]
            .iter()
            .any(|place| line.contains(place))
            && is_rust
        {
            find("a path of a developer's machine");
        }
    }
}

/// An unbiased `select!` polls in a random order that the seed does not control.
fn select_is_biased(file: &File, findings: &mut Vec<Finding>) {
    if !file.path.ends_with(".rs") || file.path.ends_with("xtask/src/tidy.rs") {
        return;
    }
    let lines: Vec<_> = file.text.lines().collect();
    for (at, line) in lines.iter().enumerate() {
        let code = line.split("//").next().unwrap_or_default();
        let Some((_, rest)) = code.split_once("select!") else {
            continue;
        };
        let rest = rest.trim_start().trim_start_matches(['{', '(']).trim();
        let next = lines[at + 1..]
            .iter()
            .map(|line| line.trim())
            .find(|line| !line.is_empty() && !line.starts_with("//"));
        let first = if rest.is_empty() {
            next.unwrap_or_default()
        } else {
            rest
        };
        if !first.starts_with("biased;") {
            let what = "a select! whose first word is not `biased;` does not replay".to_owned();
            findings.push(Finding {
                path: file.path.clone(),
                line: at + 1,
                what,
            });
        }
    }
}

/// The header of a scenario states what must hold.
fn scenario_has_a_header(file: &File, findings: &mut Vec<Finding>) {
    if file.path.starts_with("scenarios/")
        && file.path.ends_with(".toml")
        && !file.text.starts_with("# ")
    {
        findings.push(Finding {
            path: file.path.clone(),
            line: 1,
            what: "a scenario starts with a comment: what happens, what must hold, its source"
                .to_owned(),
        });
    }
}

/// Finds `.rs` files that no `mod` declares.
fn no_dead_source(files: &[File], findings: &mut Vec<Finding>) {
    let named: BTreeSet<String> = files
        .iter()
        .filter(|file| file.path.ends_with(".rs"))
        .flat_map(|file| file.text.lines().filter_map(module_of))
        .collect();
    for file in files
        .iter()
        .filter(|file| file.path.contains("/src/") && file.path.ends_with(".rs"))
    {
        let stem = Path::new(&file.path)
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let parent = Path::new(&file.path)
            .parent()
            .and_then(Path::file_name)
            .unwrap_or_default();
        let name = if stem == "mod" {
            parent.to_string_lossy().into_owned()
        } else {
            stem
        };
        let is_root = ["main", "lib"].contains(&name.as_str()) || file.path.contains("/bin/");
        if !is_root && !named.contains(&name) {
            findings.push(Finding {
                path: file.path.clone(),
                line: 1,
                what: "no mod names this file: it is dead".to_owned(),
            });
        }
    }
}

fn module_of(line: &str) -> Option<String> {
    let line = line.trim();
    let rest = line
        .split_once("mod ")
        .filter(|(before, _)| before.is_empty() || before.starts_with("pub"))?;
    rest.1.split([';', ' ', '{']).next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_is_tidy() {
        if let Err(failure) = run() {
            panic!("{failure}");
        }
    }

    fn findings(path: &str, text: &str) -> usize {
        let file = File {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        let mut findings = Vec::new();
        by_line(&file, &mut findings);
        select_is_biased(&file, &mut findings);
        scenario_has_a_header(&file, &mut findings);
        findings.len()
    }

    #[test]
    fn std_in_core_is_found() {
        assert_eq!(findings("core/src/lib.rs", "extern crate std;"), 1);
        assert_eq!(findings("server/broker/src/lib.rs", "extern crate std;"), 0);
    }

    #[test]
    fn a_select_without_biased_is_found() {
        assert_eq!(
            findings("server/src/a.rs", "select! {\n  x = y => {}\n}"),
            1
        );
        assert_eq!(
            findings(
                "server/src/a.rs",
                "select! {\n  // why\n  biased;\n  x = y => {}\n}"
            ),
            0
        );
        assert_eq!(
            findings("server/src/a.rs", "select! { biased; x = y => {} }"),
            0
        );
    }

    #[test]
    fn unfinished_work_and_sleeps_are_found() {
        assert_eq!(
            findings(
                "server/src/a.rs",
                "todo!()\n// FIXME\nstd::thread::sleep(x)"
            ),
            3
        );
    }

    #[test]
    fn a_scenario_without_a_header_is_found() {
        assert_eq!(findings("scenarios/a.toml", "x = 1"), 1);
        assert_eq!(findings("scenarios/a.toml", "# What happens\nx = 1"), 0);
    }

    #[test]
    fn a_file_that_no_module_names_is_found() {
        let file = |path: &str, text: &str| File {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        let mut found = Vec::new();
        let files = [
            file("core/src/lib.rs", "pub mod a;\nmod b;"),
            file("core/src/a.rs", ""),
            file("core/src/b/mod.rs", ""),
            file("core/src/c.rs", ""),
        ];
        no_dead_source(&files, &mut found);
        assert_eq!(
            found
                .iter()
                .map(|found| found.path.as_str())
                .collect::<Vec<_>>(),
            ["core/src/c.rs"]
        );
    }
}
