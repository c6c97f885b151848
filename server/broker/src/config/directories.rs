//! Resolves the configured log directories when Kafka and Ottla decode their paths differently.
//!
//! Kafka decodes `server.properties` as Latin-1, so for a UTF-8 file with `log.dirs=/däta` it
//! stores its data in `/dÃ¤ta`. A node that looked only in `/däta` would format a new cluster
//! there. The node therefore uses the decoding whose paths are formatted log directories.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use ottla_core::config::Entries;

use super::{
    ConfigError,
    environment::{Environment, is_absent},
    spelling,
};

/// The keys whose values are directories.
pub(super) const KEYS: [&str; 4] = [
    "cordoned.log.dirs",
    "log.dir",
    "log.dirs",
    "metadata.log.dir",
];

/// The directories that hold data, each with its key.
fn directories(entries: &Entries) -> Vec<(&'static str, &str)> {
    let key = match entries.contains_key("log.dirs") {
        true => "log.dirs",
        false => "log.dir",
    };
    let logs = entries.get(key).into_iter().flat_map(|v| v.split(','));
    let metadata = entries.get("metadata.log.dir");
    let all = logs.map(|name| (key, name));
    let all = all.chain(metadata.map(|name| ("metadata.log.dir", name.as_str())));
    let all = all.map(|(key, name)| (key, name.trim()));
    all.filter(|(_, name)| !name.is_empty()).collect()
}

/// Rewrites a value so that Unicode trimming leaves the paths that Java's trimming leaves.
/// The last byte of `à` in UTF-8 is a non-breaking space in Latin-1.
fn protect_whitespace(key: &str, value: &str) -> String {
    let protect = |name: &str| {
        let name = name.trim_matches(|character| character <= ' ');
        let prefix = name.starts_with(char::is_whitespace).then_some("./");
        let suffix = name.ends_with(char::is_whitespace).then_some("/");
        [prefix.unwrap_or(""), name, suffix.unwrap_or("")].concat()
    };
    match key {
        "metadata.log.dir" => protect(value),
        _ => value.split(',').map(protect).collect::<Vec<_>>().join(","),
    }
}

fn rejected(key: &str, cause: String) -> ConfigError {
    let key = key.to_owned();
    ConfigError::LogDirectory { key, cause }
}

/// The canonical path of `directory`, if it is formatted.
fn formatted(
    key: &str,
    directory: &Path,
    environment: &dyn Environment,
) -> Result<Option<PathBuf>, ConfigError> {
    let file = directory.join("meta.properties");
    match environment.canonicalize(&file) {
        Ok(file) => Ok(file.parent().map(Path::to_owned)),
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => {
            let cause = format!("cannot check for {}: {error}", file.display());
            Err(rejected(key, cause))
        }
    }
}

/// Sets the directory keys in `entries` to the decoded paths that hold the data. Returns a warning
/// if Kafka decodes the paths differently.
///
/// `latin1` holds the directory keys as Kafka decodes them. `templates` holds the unresolved text
/// of each key that has placeholders.
pub(super) fn locate(
    entries: &mut Entries,
    latin1: &Entries,
    templates: &Entries,
    environment: &dyn Environment,
) -> Result<Option<String>, ConfigError> {
    let written = entries.clone();
    let warning = choose_spelling(entries, latin1, environment)?;
    if *entries == written {
        check_unformatted(entries, templates, environment)?;
    }
    Ok(warning)
}

fn choose_spelling(
    entries: &mut Entries,
    latin1: &Entries,
    environment: &dyn Environment,
) -> Result<Option<String>, ConfigError> {
    let mut kafka = entries.clone();
    let protected = latin1.iter();
    kafka.extend(protected.map(|(key, value)| (key.clone(), protect_whitespace(key, value))));
    // Ottla 0.1 decoded a whole file as Latin-1 if any line was not UTF-8. Unlike Kafka, it trimmed
    // Unicode whitespace from the paths.
    let mut trimmed = entries.clone();
    trimmed.extend(latin1.clone());

    let mut pairs = directories(entries).into_iter().zip(directories(&kafka));
    let Some(((key, written), (_, decoded))) = pairs.find(|(ours, theirs)| ours != theirs) else {
        return Ok(None);
    };
    let difference =
        format!("Apache Kafka decodes this file as Latin-1 and reads {written} as {decoded}");
    let mut found = Vec::new();
    for spelling in [&*entries, &kafka, &trimmed] {
        let mut paths = BTreeSet::new();
        for (key, name) in directories(spelling) {
            paths.extend(formatted(key, Path::new(name), environment)?);
        }
        found.push(paths);
    }
    let all: BTreeSet<PathBuf> = found.iter().flatten().cloned().collect();
    let outcome = match found.iter().position(|paths| *paths == all) {
        Some(0) => {
            "this node uses the first; write non-ASCII characters as \\uXXXX escapes if \
                    Kafka must find it too"
        }
        Some(index) => {
            *entries = if index == 1 { kafka } else { trimmed };
            "this node uses the second, which holds the data"
        }
        None => {
            let paths: Vec<_> = all.iter().map(|path| path.display().to_string()).collect();
            let cause = format!(
                "{difference}, and both spellings hold data ({}): move the unwanted directory \
                 away, or name the wanted one with --override",
                paths.join(", ")
            );
            return Err(rejected(key, cause));
        }
    };
    Ok(Some(format!("{key}: {difference}; {outcome}")))
}

/// Rejects a directory that is not formatted yet and is probably not the intended one.
fn check_unformatted(
    entries: &Entries,
    templates: &Entries,
    environment: &dyn Environment,
) -> Result<(), ConfigError> {
    let is_formatted = |key, path: &Path| formatted(key, path, environment).map(|p| p.is_some());
    let literals = directories(templates);
    for (key, name) in directories(entries) {
        let stray = spelling::stray_text(name);
        // Kafka under a Latin-1 locale also encodes file names as Latin-1.
        let bytes: Option<Vec<u8>> = name.chars().map(|c| u8::try_from(c).ok()).collect();
        let bytes = bytes.filter(|_| !name.is_ascii());
        let has_template = templates.contains_key(key);
        if stray.is_none() && bytes.is_none() && !has_template
            || is_formatted(key, Path::new(name))?
        {
            continue;
        }
        if let Some(cause) = stray {
            return Err(rejected(key, cause));
        }
        if let Some(bytes) = bytes
            && is_formatted(key, Path::new(OsStr::from_bytes(&bytes)))?
        {
            let cause = format!(
                "the data is in a directory whose name is {name} encoded as Latin-1: rename it to \
                 the same name in UTF-8"
            );
            return Err(rejected(key, cause));
        }
        for (_, literal) in literals.iter().filter(|(other, _)| *other == key) {
            if literal.contains("${") && is_formatted(key, Path::new(literal))? {
                let cause = format!(
                    "the data is in a directory that is literally named {literal}: move it to \
                     the path that the placeholder resolves to"
                );
                return Err(rejected(key, cause));
            }
        }
    }
    Ok(())
}
