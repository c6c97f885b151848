//! The loggers of this process and their levels. DescribeConfigs reports them, and
//! IncrementalAlterConfigs changes them at run time (resource BROKER_LOGGER, KIP-412).
//!
//! A logger is a Rust module path and covers its submodules; `root` covers all others. Names use
//! dots, as in Java, because `kafka-configs` rejects colons. Levels are local to the process and
//! reset at a restart, as in Kafka. The loggers that Kafka's runbooks name are aliases of modules.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

use ottla_io::lock;
use ottla_wire::{ErrorCode, Str, messages::incremental_alter_configs_request::AlterableConfig};
use tracing::warn;

/// The logger whose level applies where neither a module nor its ancestors have one.
const ROOT: &str = "root";

/// The modules that log, sorted.
const MODULES: &[&str] = &[
    "ottla",
    "ottla.authorizer",
    "ottla.broker",
    "ottla.coordinator",
    "ottla.dispatch",
    "ottla.handlers",
    "ottla.metadata",
    "ottla.net",
    "ottla.quorum",
    "ottla.replication",
    "ottla.requests",
    "ottla.security",
    "ottla.storage",
    "ottla_core",
    "ottla_core.broker_lifecycle",
    "ottla_core.controller",
    "ottla_core.group",
    "ottla_core.log",
    "ottla_core.metadata",
    "ottla_io",
];

/// Loggers of Kafka, and the modules that do their work. A module's own level comes first, and then
/// that of its last alias here that has one.
#[rustfmt::skip]
const ALIASES: &[(&str, &[&str])] = &[
    ("kafka", &["ottla", "ottla_core", "ottla_io"]),
    ("kafka.authorizer.logger", &["ottla.authorizer"]),
    ("kafka.cluster", &["ottla_core.partition", "ottla_core.replication"]),
    ("kafka.cluster.Partition", &["ottla_core.partition"]),
    ("kafka.cluster.Replica", &["ottla_core.replication"]),
    ("kafka.coordinator.transaction", &["ottla.transactions", "ottla_core.transaction"]),
    ("kafka.log", &["ottla.storage", "ottla_core.log"]),
    ("kafka.log.LogCleaner", &["ottla.storage.cleaner", "ottla_core.log.cleaner"]),
    ("kafka.network", &["ottla.net"]),
    ("kafka.network.SocketServer", &["ottla.net"]),
    ("kafka.server", &["ottla.dispatch", "ottla.handlers", "ottla.replication"]),
    ("kafka.server.ControllerServer", &["ottla_core.controller"]),
    ("kafka.server.KafkaApis", &["ottla.handlers"]),
    ("kafka.server.KafkaRequestHandler", &["ottla.dispatch"]),
    ("kafka.server.ReplicaManager", &["ottla.replication"]),
    ("kafka.request.logger", &["ottla.requests"]),
    ("org.apache.kafka", &["ottla_core"]),
    ("org.apache.kafka.controller", &["ottla_core.controller"]),
    ("org.apache.kafka.coordinator.group", &["ottla.coordinator", "ottla_core.group"]),
    ("org.apache.kafka.raft", &["ottla.quorum", "ottla_core.quorum"]),
    ("org.apache.kafka.server.quota", &["ottla.security"]),
    ("org.apache.kafka.storage.internals.log.LogCleaner", &["ottla.storage.cleaner", "ottla_core.log.cleaner"]),
    ("state.change.logger", &["ottla.metadata"]),
];

/// Kafka's levels and their `tracing` equivalents. `tracing` has no fatal level, so `FATAL` maps to
/// `error`.
const LEVELS: [(&str, &str); 6] = [
    ("DEBUG", "debug"),
    ("ERROR", "error"),
    ("FATAL", "error"),
    ("INFO", "info"),
    ("TRACE", "trace"),
    ("WARN", "warn"),
];

const SET: i8 = 0;
const DELETE: i8 = 1;

/// Installs a filter in `RUST_LOG` syntax.
type Apply = dyn Fn(&str) + Send + Sync;

/// The loggers of this process. Clones share their state.
#[derive(Clone)]
pub struct Loggers {
    inner: Arc<Inner>,
}

struct Inner {
    levels: Mutex<Levels>,
    apply: Box<Apply>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Levels {
    root: &'static str,
    /// Each logger with its explicit level, if it has one.
    own: BTreeMap<String, Option<&'static str>>,
    /// Directives of the initial filter other than module levels, preserved verbatim.
    rest: Vec<String>,
}

impl Loggers {
    /// Creates the loggers from `filter`, in `RUST_LOG` syntax. `apply` receives the new filter
    /// after each change.
    pub fn new(filter: &str, apply: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self {
            inner: Arc::new(Inner {
                levels: Mutex::new(Levels::read(filter)),
                apply: Box::new(apply),
            }),
        }
    }

    /// Every logger with its effective level, sorted by name.
    #[must_use]
    pub fn levels(&self) -> Vec<(String, &'static str)> {
        let levels = self.lock();
        let root = std::iter::once((ROOT.to_owned(), levels.root));
        let own = levels.own.keys();
        let mut all: Vec<_> = root
            .chain(own.map(|name| (name.clone(), levels.effective_level(name))))
            .collect();
        all.sort_unstable();
        all
    }

    /// Changes levels atomically. With `validate_only` it only checks the changes.
    ///
    /// # Errors
    /// Kafka's error for an unknown logger, an invalid level or an unsupported operation.
    pub fn alter(
        &self,
        changes: &[AlterableConfig],
        validate_only: bool,
    ) -> Result<(), (ErrorCode, String)> {
        let mut levels = self.lock();
        let mut altered = levels.clone();
        for change in changes {
            altered.change(change)?;
        }
        if validate_only || altered == *levels {
            return Ok(());
        }
        *levels = altered;
        (self.inner.apply)(&levels.filter());
        drop(levels);
        for change in changes {
            let to: Option<&Str> = change
                .value
                .as_ref()
                .filter(|_| change.config_operation == SET);
            warn!(logger = %change.name, level = to.map_or("inherited", Str::as_str), "log level changed");
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Levels> {
        lock(&self.inner.levels)
    }
}

impl Default for Loggers {
    fn default() -> Self {
        Self::new("info", |_| {})
    }
}

impl fmt::Debug for Loggers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Loggers").finish_non_exhaustive()
    }
}

impl Levels {
    fn read(filter: &str) -> Self {
        let names = MODULES.iter().chain(ALIASES.iter().map(|(name, _)| name));
        let own = names.map(|name| ((*name).to_owned(), None));
        let mut levels = Self {
            root: "ERROR",
            own: own.collect(),
            rest: Vec::new(),
        };
        for piece in filter.split(',').map(str::trim).filter(|p| !p.is_empty()) {
            let (name, level) = piece.split_once('=').unwrap_or(("", piece));
            match (level_of(level), name) {
                (Some(level), "") => levels.root = level,
                (Some(level), name) if !name.contains(['[', '{']) => {
                    levels.own.insert(name.replace("::", "."), Some(level));
                }
                _ => levels.rest.push(piece.to_owned()),
            }
        }
        levels
    }

    fn change(&mut self, change: &AlterableConfig) -> Result<(), (ErrorCode, String)> {
        let name = change.name.as_str();
        let not_allowed = |operation: &str| {
            let message =
                format!("{operation} operation is not allowed for the BROKER_LOGGER resource");
            Err((ErrorCode::InvalidRequest, message))
        };
        let value = match change.config_operation {
            SET => {
                let text = change.value.as_ref().map_or("", Str::as_str);
                Some(text)
            }
            DELETE => None,
            2 => return not_allowed("APPEND"),
            3 => return not_allowed("SUBTRACT"),
            other => return not_allowed(&format!("Unknown operation type {other}")),
        };
        if name != ROOT && !self.own.contains_key(name) {
            let message = format!("Logger {name} does not exist!");
            return Err((ErrorCode::InvalidConfig, message));
        }
        let Some(text) = value else {
            if name == ROOT {
                let message = "Removing the log level of the root logger is not allowed";
                return Err((ErrorCode::InvalidRequest, message.to_owned()));
            }
            self.own.insert(name.to_owned(), None);
            return Ok(());
        };
        let Some((level, _)) = LEVELS.iter().find(|(level, _)| *level == text) else {
            let names = LEVELS.map(|(level, _)| level).join(", ");
            let message = format!(
                "Cannot set the log level of {name} to {text} as it is not a supported log level. \
                 Valid log levels are {names}"
            );
            return Err((ErrorCode::InvalidConfig, message));
        };
        if name == ROOT {
            self.root = level;
        } else {
            self.own.insert(name.to_owned(), Some(level));
        }
        Ok(())
    }

    /// The loggers that have a level of their own, or from an alias.
    fn explicit(&self) -> BTreeMap<&str, &'static str> {
        let aliased = ALIASES.iter().flat_map(|(alias, modules)| {
            let level = self.own.get(*alias).copied().flatten();
            modules
                .iter()
                .filter_map(move |module| Some((*module, level?)))
        });
        let own = self.own.iter();
        let own = own.filter_map(|(name, level)| Some((name.as_str(), (*level)?)));
        aliased.chain(own).collect()
    }

    /// A logger's own level, or that of its nearest ancestor.
    fn effective_level(&self, name: &str) -> &'static str {
        let (mut name, explicit) = (name, self.explicit());
        loop {
            if let Some(level) = explicit.get(name) {
                return level;
            }
            match name.rsplit_once('.') {
                Some((parent, _)) => name = parent,
                None => return self.root,
            }
        }
    }

    /// The levels as a filter in `RUST_LOG` syntax.
    fn filter(&self) -> String {
        let tracing = |level: &str| {
            LEVELS
                .iter()
                .find(|(kafka, _)| *kafka == level)
                .map_or("info", |l| l.1)
        };
        let mut modules = self.explicit();
        modules.retain(|name, _| ALIASES.iter().all(|(alias, _)| alias != name));
        let own = modules
            .into_iter()
            .map(|(name, level)| format!("{}={}", name.replace('.', "::"), tracing(level)));
        let pieces: Vec<String> = std::iter::once(tracing(self.root).to_owned())
            .chain(own)
            .chain(self.rest.iter().cloned())
            .collect();
        pieces.join(",")
    }
}

fn level_of(text: &str) -> Option<&'static str> {
    let level = LEVELS
        .iter()
        .find(|(kafka, _)| text.eq_ignore_ascii_case(kafka));
    level.map(|(kafka, _)| *kafka)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(name: &str, operation: i8, level: Option<&str>) -> AlterableConfig {
        AlterableConfig {
            name: name.into(),
            config_operation: operation,
            value: level.map(Str::from),
            ..Default::default()
        }
    }

    fn level_for(loggers: &Loggers, name: &str) -> &'static str {
        let levels = loggers.levels();
        levels.iter().find(|(logger, _)| logger == name).unwrap().1
    }

    #[test]
    fn submodules_inherit_a_level_until_it_is_deleted() {
        let applied = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&applied);
        let loggers = Loggers::new("warn,a::b=error,[span]=debug", move |filter: &str| {
            seen.lock().unwrap().push(filter.to_owned());
        });
        assert_eq!(level_for(&loggers, "ottla.net"), "WARN");
        assert_eq!(level_for(&loggers, "a.b"), "ERROR");
        loggers
            .alter(&[change("ottla", SET, Some("DEBUG"))], false)
            .unwrap();
        assert_eq!(level_for(&loggers, "ottla.net"), "DEBUG");
        assert_eq!(level_for(&loggers, "ottla_core"), "WARN");
        loggers
            .alter(
                &[
                    change("ottla", DELETE, None),
                    change(ROOT, SET, Some("FATAL")),
                ],
                false,
            )
            .unwrap();
        assert_eq!(level_for(&loggers, "ottla.net"), "FATAL");
        let applied = applied.lock().unwrap();
        let first = "warn,a::b=error,ottla=debug,[span]=debug".to_owned();
        assert_eq!(
            *applied,
            [first, "error,a::b=error,[span]=debug".to_owned()]
        );
    }

    #[test]
    fn logger_of_kafka_sets_the_modules_that_have_no_level_of_their_own() {
        let applied = Arc::new(Mutex::new(String::new()));
        let seen = Arc::clone(&applied);
        let loggers = Loggers::new("warn,ottla::storage=error", move |filter: &str| {
            filter.clone_into(&mut seen.lock().unwrap());
        });
        let debug = change("kafka.log", SET, Some("DEBUG"));
        loggers.alter(&[debug], false).unwrap();
        assert_eq!(level_for(&loggers, "kafka.log.LogCleaner"), "DEBUG");
        assert_eq!(level_for(&loggers, "ottla_core.log"), "DEBUG");
        assert_eq!(level_for(&loggers, "kafka.server.ReplicaManager"), "WARN");
        assert_eq!(
            *applied.lock().unwrap(),
            "warn,ottla::storage=error,ottla_core::log=debug"
        );
    }

    #[test]
    fn invalid_change_returns_kafkas_error_and_changes_nothing() {
        let loggers = Loggers::new("info", |_| panic!("the filter must not change"));
        let good = change("ottla", SET, Some("DEBUG"));
        let cases = [
            (
                change("missing", SET, Some("INFO")),
                ErrorCode::InvalidConfig,
                "Logger missing does not exist!",
            ),
            (
                change("ottla", SET, Some("LOUD")),
                ErrorCode::InvalidConfig,
                "Cannot set the log level of ottla to LOUD",
            ),
            (
                change(ROOT, DELETE, None),
                ErrorCode::InvalidRequest,
                "Removing the log level of the root logger",
            ),
            (
                change("ottla", 2, Some("INFO")),
                ErrorCode::InvalidRequest,
                "APPEND operation is not allowed",
            ),
            (
                change("ottla", 3, Some("INFO")),
                ErrorCode::InvalidRequest,
                "SUBTRACT operation is not allowed",
            ),
            (
                change("ottla", 9, Some("INFO")),
                ErrorCode::InvalidRequest,
                "Unknown operation type 9",
            ),
        ];
        for (invalid, code, message) in cases {
            let (got, text) = loggers.alter(&[good.clone(), invalid], false).unwrap_err();
            assert!(got == code && text.starts_with(message), "{got:?} {text}");
        }
        assert_eq!(loggers.alter(&[good], true), Ok(()));
        assert_eq!(level_for(&loggers, "ottla"), "INFO");
    }
}
