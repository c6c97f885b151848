//! `cordoned.log.dirs`: log directories that get no new partitions (KIP-1066).

use std::path::PathBuf;

use ottla_core::config::{Reason, rules::CORDONED_LOG_DIRS as KEY};

use super::{BrokerConfig, ConfigError, StaticValues};

/// Cordons every log directory.
const ALL: &str = "*";

impl BrokerConfig {
    /// The log directories that get no new partitions.
    #[must_use]
    pub fn cordoned_log_dirs(&self) -> Vec<PathBuf> {
        let named = self.get_list(KEY);
        match named == [ALL] {
            true => self.log_dirs.clone(),
            false => named.into_iter().map(PathBuf::from).collect(),
        }
    }
}

/// Rejects a directory that is not in `log.dirs`. It may be a typo, and the intended directory
/// would fill up.
pub(super) fn check(text: &StaticValues<'_>, log_dirs: &[PathBuf]) -> Result<(), ConfigError> {
    let named = text.list(KEY);
    let is_unknown = |name: &&String| !log_dirs.contains(&PathBuf::from(name.as_str()));
    match named.iter().find(is_unknown) {
        Some(name) if named != [ALL] => Err(text.invalid(KEY, Reason::NotALogDir(name.clone()))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cordoned_log_dirs_must_be_log_dirs_or_the_wildcard() {
        let read = |cordoned: &str| {
            let file = format!("log.dirs=/a,/b\n{KEY}={cordoned}");
            BrokerConfig::from_properties(file.as_bytes(), &[])
        };
        for (cordoned, expected) in [
            ("", vec![]),
            ("/b", vec!["/b"]),
            ("/b/,/a", vec!["/b", "/a"]),
            ("*", vec!["/a", "/b"]),
        ] {
            let config = read(cordoned).unwrap();
            let expected: Vec<PathBuf> = expected.into_iter().map(PathBuf::from).collect();
            assert_eq!(config.cordoned_log_dirs(), expected);
            assert!(config.without_effect.is_empty());
        }
        for wrong in ["/c", "/a,/c", "*,/a"] {
            let message = read(wrong).unwrap_err().to_string();
            assert!(message.contains(KEY), "{message}");
        }
    }
}
