//! The copy of the source tree that mutants are applied to, `target/mutants/tree`.
//!
//! The copy has its own target directory, and a file is written only if its contents differ, so
//! that each build is incremental. Mutants stay in the copy until a build needs other ones, so a
//! second run with the same sources builds nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

use super::file::Mutant;
use crate::process::{Failure, root};

/// Name prefixes of files and directories that are not copied.
const SKIPPED: [&str; 4] = ["target", ".git", "node_modules", "ottla-data"];

/// The copy of the tree, locked for this process.
#[derive(Debug)]
pub(super) struct Tree {
    source: PathBuf,
    copy: PathBuf,
    target: PathBuf,
    /// Holds the lock until drop.
    _lock: fs::File,
}

impl Tree {
    /// Locks the copy.
    pub(super) fn open() -> Result<Self, Failure> {
        let dir = root().join("target").join("mutants");
        let failed = |error| Failure::Start(dir.display().to_string(), error);
        fs::create_dir_all(&dir).map_err(failed)?;
        let lock = fs::File::create(dir.join("lock")).map_err(failed)?;
        if lock.try_lock().is_err() {
            return Err(Failure::Found(format!(
                "{} is in use by another run of this command",
                dir.display()
            )));
        }
        Ok(Self {
            source: root(),
            copy: dir.join("tree"),
            target: dir.join("target"),
            _lock: lock,
        })
    }

    /// The copy's root.
    pub(super) fn root(&self) -> &Path {
        &self.copy
    }

    /// The copy's cargo target directory.
    pub(super) fn target(&self) -> &Path {
        &self.target
    }

    /// Reads a file from the unmodified source tree.
    pub(super) fn original(&self, file: &str) -> Result<String, Failure> {
        fs::read_to_string(self.source.join(file))
            .map_err(|error| Failure::Start(file.to_owned(), error))
    }

    /// Runs `action` on a copy that differs from the source tree only in `files`.
    pub(super) fn with_files<T>(
        &self,
        files: &BTreeMap<String, String>,
        action: impl FnOnce() -> T,
    ) -> Result<T, Failure> {
        let files = files
            .iter()
            .map(|(file, text)| (self.source.join(file), text.as_str()));
        sync(&self.source, &self.copy, &files.collect())
            .map_err(|error| Failure::Start(self.copy.display().to_string(), error))?;
        Ok(action())
    }

    /// Runs `action` with `mutant` applied. The inner error explains why the mutant does not apply.
    pub(super) fn with<T>(
        &self,
        mutant: &Mutant,
        action: impl FnOnce() -> T,
    ) -> Result<Result<T, String>, Failure> {
        let mutated = match self.original(&mutant.file) {
            Ok(source) => mutant.apply(&source),
            Err(error) => Err(error.to_string()),
        };
        match mutated {
            Ok(mutated) => self
                .with_files(&BTreeMap::from([(mutant.file.clone(), mutated)]), action)
                .map(Ok),
            Err(error) => Ok(Err(error)),
        }
    }
}

/// Makes `to` a copy of `from`, with other contents for the files in `replaced`.
fn sync(from: &Path, to: &Path, replaced: &BTreeMap<PathBuf, &str>) -> io::Result<()> {
    fs::create_dir_all(to)?;
    let mut copied = BTreeSet::new();
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        if SKIPPED
            .iter()
            .any(|skipped| name.to_string_lossy().starts_with(skipped))
        {
            continue;
        }
        let (source, copy) = (entry.path(), to.join(&name));
        if entry.file_type()?.is_dir() {
            sync(&source, &copy, replaced)?;
        } else {
            let contents = match replaced.get(&source) {
                Some(text) => text.as_bytes().to_vec(),
                None => fs::read(&source)?,
            };
            if fs::read(&copy).ok().as_ref() != Some(&contents) {
                fs::write(&copy, contents)?;
            }
        }
        copied.insert(name);
    }
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        if copied.contains(&entry.file_name()) {
            continue;
        }
        match entry.file_type()?.is_dir() {
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_mirrors_the_source_and_skips_unchanged_files() {
        let dir = std::env::temp_dir().join(format!("ottla-mutants-{}", std::process::id()));
        let (from, to) = (dir.join("from"), dir.join("to"));
        let write = |path: PathBuf, text: &str| {
            fs::create_dir_all(path.parent().expect("the path has a parent")).expect("a directory");
            fs::write(path, text).expect("a file");
        };
        write(from.join("a.rs"), "original");
        write(from.join("b/c.rs"), "new");
        write(from.join("target/x"), "built");
        write(to.join("a.rs"), "same");
        write(to.join("b/c.rs"), "old");
        write(to.join("gone/d.rs"), "old");
        let before = fs::metadata(to.join("a.rs")).and_then(|file| file.modified());
        let replaced = BTreeMap::from([(from.join("a.rs"), "same")]);
        sync(&from, &to, &replaced).expect("the sync succeeds");
        let after = fs::metadata(to.join("a.rs")).and_then(|file| file.modified());
        assert_eq!(before.expect("a time"), after.expect("a time"));
        assert_eq!(fs::read(to.join("b/c.rs")).expect("it exists"), b"new");
        assert!(!to.join("gone").exists() && !to.join("target").exists());
        sync(&from, &to, &BTreeMap::new()).expect("the sync succeeds");
        assert_eq!(fs::read(to.join("a.rs")).expect("it exists"), b"original");
        fs::remove_dir_all(dir).expect("the directory is removed");
    }
}
