//! Caches the verdict of each shrink candidate in a file, so that an interrupted shrink can resume.
//!
//! The shrinker proposes the same candidates for the same verdicts, so no other state is needed.
//! The first line identifies the executable, the invariant and the scenario. If it differs, the
//! cached verdicts are discarded.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    hash::Hasher as _,
    io::{self, Write as _},
    path::Path,
};

use crate::{hash::EventHash, hash::digest};

/// The known verdicts, and the file to which new ones are appended.
#[derive(Debug)]
pub(super) struct VerdictCache {
    known: BTreeMap<String, bool>,
    file: File,
}

impl VerdictCache {
    /// Opens the cache for this scenario, invariant and executable.
    pub(super) fn open(path: &Path, scenario: &str, invariant: &str) -> io::Result<Self> {
        let program = digest(&[&fs::read(std::env::current_exe()?)?]);
        Self::open_for(
            path,
            &format!("shrink {program:016x} {invariant} {}", key(scenario)),
        )
    }

    fn open_for(path: &Path, header: &str) -> io::Result<Self> {
        let text = fs::read_to_string(path).unwrap_or_default();
        let mut lines = text.split_inclusive('\n');
        let mut valid_text = format!("{header}\n");
        let mut known = BTreeMap::new();
        if lines.next() == Some(valid_text.as_str()) {
            // The last line may be truncated.
            for line in lines.filter(|line| line.ends_with('\n')) {
                if let Some((key, verdict)) = line.trim_end().split_once(' ') {
                    known.insert(key.to_owned(), verdict == "breaks");
                    valid_text.push_str(line);
                }
            }
        }
        let mut file = File::create(path)?;
        file.write_all(valid_text.as_bytes())?;
        Ok(Self { known, file })
    }

    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    pub(super) fn get(&self, scenario: &str) -> Option<bool> {
        self.known.get(&key(scenario)).copied()
    }

    pub(super) fn put(&mut self, scenario: &str, breaks: bool) -> io::Result<()> {
        let key = key(scenario);
        let verdict = if breaks { "breaks" } else { "holds" };
        writeln!(self.file, "{key} {verdict}")?;
        self.known.insert(key, breaks);
        Ok(())
    }
}

fn key(scenario: &str) -> String {
    let mut hash = EventHash::default();
    hash.write(scenario.as_bytes());
    hash.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn temp_path(key: &str) -> std::path::PathBuf {
        std::env::temp_dir().join(format!("ottla-sim-{key}-{}", std::process::id()))
    }

    #[test]
    fn complete_verdicts_survive_a_truncated_last_line() {
        let path = temp_path("verdicts-torn");
        let mut verdicts = VerdictCache::open_for(&path, "a").unwrap();
        verdicts.put("one", true).unwrap();
        verdicts.put("two", false).unwrap();
        drop(verdicts);
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, &text[..text.len() - 2]).unwrap();
        let verdicts = VerdictCache::open_for(&path, "a").unwrap();
        assert_eq!(
            (verdicts.get("one"), verdicts.get("two")),
            (Some(true), None)
        );
        fs::remove_file(path).unwrap();
    }

    #[test]
    fn verdicts_of_another_scenario_or_program_are_dropped() {
        let path = temp_path("verdicts-other");
        VerdictCache::open_for(&path, "a")
            .unwrap()
            .put("one", true)
            .unwrap();
        let verdicts = VerdictCache::open_for(&path, "b").unwrap();
        assert_eq!((verdicts.get("one"), verdicts.len()), (None, 0));
        fs::remove_file(path).unwrap();
    }
}
