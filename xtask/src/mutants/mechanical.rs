//! A sample of mutants that no one chose: seeded one-line changes in the code that decides about
//! replication, elections, recovery and groups.

use std::{fs, path::Path};

use super::{body, file::Mutant};
use crate::process::Failure;

/// The sampled directories, with their subdirectories.
const DIRECTORIES: [&str; 11] = [
    "core/src/broker_lifecycle",
    "core/src/controller",
    "core/src/group",
    "core/src/log/recovery",
    "core/src/partition",
    "core/src/quorum",
    "core/src/replica",
    "core/src/replication",
    "server/broker/src/coordinator",
    "server/broker/src/quorum",
    "server/broker/src/replication",
];

/// Lines that only observe: changing one cannot change the broker's behaviour.
const OBSERVERS: [&str; 6] = [
    "tracing::",
    "marks::",
    "assert",
    "probe::",
    "buggify",
    "fmt(",
];

const BOUNDS: [(&str, &str); 4] = [
    (" < ", " <= "),
    (" <= ", " < "),
    (" > ", " >= "),
    (" >= ", " > "),
];

/// Picks `count` of all possible changes. A change's rank depends only on `seed`, its file and its
/// text, so the sample survives edits elsewhere.
pub(super) fn sample(root: &Path, count: usize, seed: u64) -> Result<Vec<Mutant>, Failure> {
    let mut files = Vec::new();
    for dir in DIRECTORIES {
        source_files(root, dir, &mut files)?;
    }
    let mut all = Vec::new();
    for file in files {
        let source = fs::read_to_string(root.join(&file));
        let source = source.map_err(|error| Failure::Start(file.clone(), error))?;
        all.extend(changes(&file, &source));
    }
    all.sort_by_cached_key(|mutant| rank(seed, &[&mutant.file, &mutant.description]));
    all.truncate(count);
    Ok(all)
}

/// FNV-1a with a final mix, which unlike the standard hasher is the same in every Rust version.
pub(super) fn rank(seed: u64, texts: &[&str]) -> u64 {
    let bytes = texts.iter().flat_map(|text| text.bytes());
    let hash = seed
        .to_le_bytes()
        .into_iter()
        .chain(bytes)
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        });
    (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn source_files(root: &Path, dir: &str, files: &mut Vec<String>) -> Result<(), Failure> {
    let failed = |error| Failure::Start(dir.to_owned(), error);
    for entry in fs::read_dir(root.join(dir)).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let name = name.to_string_lossy();
        match (
            name.starts_with("tests") || name == "invariants.rs",
            name.ends_with(".rs"),
        ) {
            (true, _) => {}
            (false, true) => files.push(format!("{dir}/{name}")),
            (false, false) => source_files(root, &format!("{dir}/{name}"), files)?,
        }
    }
    Ok(())
}

/// Every change of one line in a function of this file.
fn changes(file: &str, source: &str) -> Vec<Mutant> {
    let production = &source[..source.find("\nmod tests {").unwrap_or(source.len())];
    let bodies = body::bodies(source);
    let (mut mutants, mut at, mut previous) = (Vec::new(), 0, "");
    for (number, line) in (1..).zip(production.split_inclusive('\n')) {
        let (range, code) = (at..at + line.len(), line.trim());
        at = range.end;
        if code.is_empty() || code.starts_with("//") {
            continue;
        }
        let starts_statement = std::mem::replace(&mut previous, code).ends_with([';', '{', '}']);
        for (kind, changed) in line_changes(code, starts_statement) {
            if body::among(&bodies, &range).is_none() {
                continue;
            }
            // Prepend text until the line is identified.
            let mut starts = source[..=range.start]
                .char_indices()
                .rev()
                .map(|(at, _)| at);
            let is_unique = |start: &usize| source.matches(&source[*start..range.end]).count() == 1;
            let Some(start) = starts.find(is_unique) else {
                continue;
            };
            let path = file
                .trim_end_matches(".rs")
                .replace("/src/", "-")
                .replace('/', "-");
            mutants.push(Mutant::generated(
                format!("{path}-{number}-{kind}"),
                format!("{kind}: {code}"),
                file,
                &source[start..range.end],
                format!("{}{changed}\n", &source[start..range.start]),
            ));
        }
    }
    mutants
}

/// The kind and the new text of each change of a trimmed line.
fn line_changes(code: &str, starts_statement: bool) -> Vec<(&'static str, String)> {
    let mut changes = Vec::new();
    if OBSERVERS.iter().any(|word| code.contains(word)) || code.contains('"') {
        return changes;
    }
    for prefix in ["if ", "} else if "] {
        let condition = code
            .strip_prefix(prefix)
            .and_then(|it| it.strip_suffix(" {"));
        if let Some(condition) = condition.filter(|it| !it.contains("let ")) {
            changes.push(("negated", format!("{prefix}!({condition}) {{")));
        }
    }
    let keywords = [
        "let ", "return", "break", "continue", "use ", "const ", "}", ")", ".",
    ];
    if starts_statement && code.ends_with(';') && !keywords.iter().any(|it| code.starts_with(it)) {
        changes.push(("dropped", String::new()));
    }
    if let Some((from, to)) = BOUNDS.iter().find(|(from, _)| code.contains(from)) {
        changes.push(("shifted", code.replacen(from, to, 1)));
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::root;

    #[test]
    fn conditions_are_negated_statements_dropped_and_bounds_shifted() {
        let source = "const A: bool = 1 < 2;\nfn f(&mut self) {\n    if self.a < 3 {\n        self.b();\n    }\n    let c = 1;\n    self.b();\n    marks::A.reach();\n}\n";
        let mutants = changes("core/src/x.rs", source);
        let names: Vec<_> = mutants.iter().map(|it| it.name.as_str()).collect();
        let expected = ["3-negated", "3-shifted", "4-dropped", "7-dropped"];
        assert_eq!(names, expected.map(|name| format!("core-x-{name}")));
        let mutated = |at: usize| mutants[at].apply(source).expect("the mutant applies");
        assert!(mutated(0).contains("if !(self.a < 3) {") && mutated(1).contains("a <= 3"));
        assert!(mutated(3).contains("let c = 1;\n\n") && mutated(3).contains("self.b();"));
    }

    #[test]
    fn sample_depends_on_the_seed_only() {
        let sample = |seed| sample(&root(), 20, seed).expect("the sources are readable");
        let first = sample(1);
        assert_eq!((first.len(), &first), (20, &sample(1)));
        assert_ne!(first, sample(2));
    }
}
