//! Kafka's three built-in config providers: file, directory and environment variable.
//!
//! Error texts here quote placeholders and provider parameters, and never a provider's value.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    io,
    path::{Component, Path, PathBuf},
};

use ottla_core::config::{
    Entries,
    placeholders::{self, Placeholder},
    properties,
};
use regex_lite::Regex;

use super::{
    ConfigError,
    environment::{Environment, is_absent},
};

/// The key that lists the providers. It is also the prefix of their own keys.
pub(super) const PROVIDERS: &str = "config.providers";

const PACKAGE: &str = "org.apache.kafka.common.config.provider.";
const CLASS: &str = "class";
const ALLOWED_PATHS: &str = "param.allowed.paths";
const ALLOWLIST_PATTERN: &str = "param.allowlist.pattern";

/// Whether `key` is a provider's class or a parameter that its class reads.
pub(super) fn is_provider_key(key: &str, entries: &Entries) -> bool {
    let provider_of = |suffix: &str| {
        let name = key.strip_prefix(PROVIDERS)?.strip_prefix('.')?;
        name.strip_suffix(suffix)?.strip_suffix('.')
    };
    let reads_variables = |name: &str| {
        let class = entries.get(&format!("{PROVIDERS}.{name}.{CLASS}"));
        class.is_some_and(|class| class.contains("EnvVar"))
    };
    provider_of(CLASS).is_some()
        || provider_of(ALLOWLIST_PATTERN).is_some_and(reads_variables)
        || provider_of(ALLOWED_PATHS).is_some_and(|name| !reads_variables(name))
}

/// Why a placeholder has no value.
pub(super) struct Unresolved {
    pub(super) placeholder: String,
    pub(super) cause: Cause,
}

/// The two kinds of failure that Kafka distinguishes.
pub(super) enum Cause {
    /// Kafka keeps the placeholder as literal text.
    Missing(String),
    /// Kafka does not start.
    Failed(String),
}

enum Provider {
    File(AllowedPaths),
    Directory(AllowedPaths),
    Variable(Option<Regex>),
}

/// The providers that a configuration declares.
pub(super) struct Providers<'a> {
    /// `None` for a name that is listed without a class.
    by_name: BTreeMap<String, Option<Provider>>,
    /// Each properties file is read once, so that all values come from one version of it.
    files: RefCell<BTreeMap<PathBuf, Entries>>,
    environment: &'a dyn Environment,
}

impl<'a> Providers<'a> {
    pub(super) fn new(
        entries: &Entries,
        environment: &'a dyn Environment,
    ) -> Result<Self, ConfigError> {
        let names = entries.get(PROVIDERS).map_or("", String::as_str);
        let mut by_name = BTreeMap::new();
        for name in names.split(',').map(str::trim).filter(|n| !n.is_empty()) {
            by_name.insert(name.to_owned(), configure(name, entries, environment)?);
        }
        Ok(Self {
            by_name,
            files: RefCell::default(),
            environment,
        })
    }

    /// Replaces the placeholders in `value`.
    pub(super) fn substitute(&self, value: &str) -> Result<String, Unresolved> {
        placeholders::substitute(value, |placeholder| {
            self.resolve(placeholder).map_err(|cause| Unresolved {
                placeholder: placeholder.text.to_owned(),
                cause,
            })
        })
    }

    fn resolve(&self, placeholder: Placeholder<'_>) -> Result<String, Cause> {
        let Placeholder {
            provider: name,
            path,
            key,
            ..
        } = placeholder;
        match self.by_name.get(name) {
            None => Err(Cause::Missing(format!("{PROVIDERS} does not list {name}"))),
            Some(None) => Err(Cause::Missing(format!(
                "{PROVIDERS}.{name}.{CLASS} is not set"
            ))),
            Some(Some(Provider::File(allowed))) => self.property(&allowed.check(name, path)?, key),
            Some(Some(Provider::Directory(allowed))) => self.file(&allowed.check(name, path)?, key),
            Some(Some(Provider::Variable(_))) if !path.is_empty() => Err(Cause::Failed(format!(
                "EnvVarConfigProvider takes no path or default value: write ${{{name}:VARIABLE}}"
            ))),
            Some(Some(Provider::Variable(Some(allowed)))) if !allowed.is_match(key) => {
                Err(Cause::Missing(format!(
                    "{key} does not match {PROVIDERS}.{name}.{ALLOWLIST_PATTERN}"
                )))
            }
            Some(Some(Provider::Variable(_))) => self.variable(key),
        }
    }

    fn property(&self, path: &Path, key: &str) -> Result<String, Cause> {
        let mut files = self.files.borrow_mut();
        if !files.contains_key(path) {
            let bytes = self.environment.read(path);
            let bytes = bytes.map_err(|error| Cause::Failed(cannot_read(path, &error)))?;
            let entries = properties::parse(&bytes);
            let entries = entries.map_err(|error| Cause::Failed(cannot_read(path, &error)))?;
            files.insert(path.to_owned(), entries);
        }
        let value = files[path].get(key).cloned();
        value.ok_or_else(|| Cause::Missing(format!("{} has no key {key}", path.display())))
    }

    fn file(&self, directory: &Path, name: &str) -> Result<String, Cause> {
        // A name with a slash could leave the allowed paths.
        if name.contains('/') || matches!(name, "" | "." | "..") {
            return Err(Cause::Missing(format!("\"{name}\" is not a file name")));
        }
        let path = directory.join(name);
        let bytes = self.environment.read(&path).map_err(|error| {
            match is_absent(&error) || error.kind() == io::ErrorKind::IsADirectory {
                true => Cause::Missing(cannot_read(&path, &error)),
                false => Cause::Failed(cannot_read(&path, &error)),
            }
        })?;
        properties::decode(&bytes).map_err(|error| Cause::Failed(cannot_read(&path, &error)))
    }

    fn variable(&self, name: &str) -> Result<String, Cause> {
        let problem = |problem: &str| format!("the environment variable {name} {problem}");
        let value = self.environment.variable(name);
        let value = value.ok_or_else(|| Cause::Missing(problem("is not set")))?;
        let value = value.into_string();
        value.map_err(|_| Cause::Missing(problem("is not valid UTF-8")))
    }
}

fn cannot_read(path: &Path, error: &dyn std::error::Error) -> String {
    format!("cannot read {}: {error}", path.display())
}

fn configure(
    name: &str,
    entries: &Entries,
    environment: &dyn Environment,
) -> Result<Option<Provider>, ConfigError> {
    let key = |suffix: &str| format!("{PROVIDERS}.{name}.{suffix}");
    let get = |suffix: &str| entries.get(&key(suffix)).map(|value| value.trim());
    let invalid = |suffix: &str, cause: String| ConfigError::InvalidProvider {
        key: key(suffix),
        cause,
    };
    let allowed_paths = || {
        AllowedPaths::parse(get(ALLOWED_PATHS).unwrap_or_default(), environment)
            .map_err(|cause| invalid(ALLOWED_PATHS, cause))
    };
    let Some(class) = get(CLASS) else {
        return Ok(None);
    };
    Ok(Some(match class.strip_prefix(PACKAGE) {
        Some("FileConfigProvider") => Provider::File(allowed_paths()?),
        Some("DirectoryConfigProvider") => Provider::Directory(allowed_paths()?),
        Some("EnvVarConfigProvider") => {
            let pattern = get(ALLOWLIST_PATTERN).map(whole_match).transpose();
            Provider::Variable(pattern.map_err(|error| {
                let cause = format!("invalid or unsupported regular expression: {error}");
                invalid(ALLOWLIST_PATTERN, cause)
            })?)
        }
        _ => {
            let cause = format!(
                "{class} is not supported; the supported classes are \
                 {PACKAGE}{{File,Directory,EnvVar}}ConfigProvider"
            );
            return Err(invalid(CLASS, cause));
        }
    }))
}

/// Compiles a pattern that must match a whole name.
fn whole_match(pattern: &str) -> Result<Regex, regex_lite::Error> {
    // An unbalanced pattern such as `a)|(b` would compile inside the group.
    Regex::new(pattern)?;
    Regex::new(&format!("^(?:{pattern})$"))
}

/// `allowed.paths`. An empty list allows every path.
struct AllowedPaths(Vec<PathBuf>);

impl AllowedPaths {
    fn parse(list: &str, environment: &dyn Environment) -> Result<Self, String> {
        let parse_one = |text: &str| {
            let path = normalize(text.trim());
            if !path.is_absolute() {
                return Err(format!("\"{text}\" is not an absolute path"));
            }
            let exists = environment.canonicalize(&path);
            exists.map_err(|error| cannot_read(&path, &error))?;
            Ok(path)
        };
        let paths = list.split_terminator(',').map(parse_one);
        paths.collect::<Result<_, _>>().map(Self)
    }

    /// Returns the path to read. As in Kafka, the check does not resolve symbolic links.
    fn check(&self, provider: &str, path: &str) -> Result<PathBuf, Cause> {
        if path.is_empty() {
            let cause = format!("the path is missing: write ${{{provider}:PATH:KEY}}");
            return Err(Cause::Missing(cause));
        }
        if self.0.is_empty() {
            return Ok(path.into());
        }
        let normalized = normalize(path);
        match self.0.iter().any(|allowed| normalized.starts_with(allowed)) {
            true => Ok(normalized),
            false => Err(Cause::Missing(format!(
                "{path} is outside {PROVIDERS}.{provider}.{ALLOWED_PATHS}"
            ))),
        }
    }
}

/// Removes `.` and `..` from an absolute path without accessing the file system.
fn normalize(path: &str) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in Path::new(path).components() {
        if component == Component::ParentDir {
            normalized.pop();
        } else {
            normalized.push(component);
        }
    }
    normalized
}
