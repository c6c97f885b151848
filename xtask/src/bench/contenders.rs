//! The systems that the benchmark compares.

use std::{env, path::PathBuf, rc::Rc};

use serde::Serialize;

use super::rows::{Row, Workload};
use crate::{
    broker::{self, Additions, Broker},
    host::Host,
    paths::InteropPaths,
    process::Failure,
};

/// Bytes that klite retains without an object store.
const KLITE_RETENTION_BYTES: f64 = 1e9;

/// A system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Contender {
    Ottla,
    /// Another build of Ottla, to measure the effect of a change.
    Before,
    Kafka,
    /// Kafka with `flush.messages=1`, which makes it as durable as Ottla.
    SyncingKafka,
    Klite,
    /// Not a broker. Spark is the baseline for `ottla-load`, which loads topics into HDFS.
    Spark,
}

impl Contender {
    /// Parses a name given to `--against`.
    pub(super) fn named(name: &str) -> Option<Self> {
        match name {
            "before" => Some(Self::Before),
            "kafka" => Some(Self::Kafka),
            "klite" => Some(Self::Klite),
            _ => None,
        }
    }

    /// The name shown in the results table.
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Ottla => "Ottla",
            Self::Before => "Ottla before",
            Self::Kafka => "Apache Kafka 4.4.0",
            Self::SyncingKafka => "Kafka that syncs",
            Self::Klite => "klite",
            Self::Spark => "Apache Spark 4.1.4",
        }
    }

    /// Starts a broker on an empty directory. `partitions` applies if the broker auto-creates
    /// topics.
    pub(super) fn start(self, paths: &InteropPaths, partitions: u32) -> Result<Broker, Failure> {
        self.start_with(paths, partitions, &Additions::default())
    }

    /// Like [`Contender::start`]. klite ignores `more`.
    pub(super) fn start_with(
        self,
        paths: &InteropPaths,
        partitions: u32,
        more: &Additions,
    ) -> Result<Broker, Failure> {
        match self {
            Self::Ottla => Broker::start_program(paths, broker::binary(), more),
            Self::Before => Broker::start_program(paths, before()?, more),
            Self::Kafka | Self::SyncingKafka => Broker::start_kafka(paths, more),
            Self::Klite => Broker::start_klite(paths, &klite()?, partitions),
            Self::Spark => Err(Failure::Found("Spark is not a broker".into())),
        }
    }

    /// Starts three brokers with replication factor 3, on `hosts` if any are given. Fails for
    /// systems without cluster support.
    pub(super) fn start_three(
        self,
        paths: &InteropPaths,
        hosts: &[Rc<Host>],
    ) -> Result<Vec<Broker>, Failure> {
        self.start_three_with(paths, hosts, broker::FREQUENT_SNAPSHOTS)
    }

    /// Like [`Contender::start_three`], with these lines in each properties file.
    pub(super) fn start_three_with(
        self,
        paths: &InteropPaths,
        hosts: &[Rc<Host>],
        settings: &str,
    ) -> Result<Vec<Broker>, Failure> {
        match self {
            Self::Ottla => Broker::start_three(paths, hosts, &broker::binary(), settings),
            Self::Before => Broker::start_three(paths, hosts, &before()?, settings),
            Self::Kafka | Self::SyncingKafka => Broker::start_three_kafkas(paths, hosts, settings),
            Self::Klite | Self::Spark => {
                Err(Failure::Found("only a single node is supported".into()))
            }
        }
    }

    /// The reason to skip `row`, if this system is known to be unable to run it. The consumer would
    /// otherwise wait for records that no longer exist.
    pub(super) fn skip_reason(self, row: &Row, scale: f64) -> Option<&'static str> {
        let is_retained = match row.work {
            Workload::Read(..) => row
                .moved(scale)
                .is_none_or(|bytes| bytes < KLITE_RETENTION_BYTES),
            Workload::Crash { .. } | Workload::Stored(_) | Workload::Compaction(_) => false,
            _ => true,
        };
        (self == Self::Klite && !is_retained)
            .then_some("without S3 it retains only the last gigabyte")
    }

    /// Whether topics must be auto-created by producing, because the broker rejects Kafka's topics
    /// tool.
    pub(super) fn auto_creates_topics(self) -> bool {
        self == Self::Klite
    }
}

/// The baseline binary, from the environment variable `BEFORE`.
pub(super) fn before() -> Result<PathBuf, Failure> {
    let program = env::var_os("BEFORE").map(PathBuf::from);
    program
        .filter(|file| file.is_file())
        .ok_or_else(|| Failure::Found("set BEFORE to the baseline `ottla` binary".into()))
}

/// The klite binary, from the environment variable `KLITE` or from `PATH`.
pub(super) fn klite() -> Result<PathBuf, Failure> {
    if let Some(path) = env::var_os("KLITE") {
        return Ok(PathBuf::from(path));
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let mut candidates = env::split_paths(&path).map(|dir| dir.join("klite"));
    candidates.find(|file| file.is_file()).ok_or_else(|| {
        Failure::Found(
            "klite not found: build it from github.com/klaudworks/klite (go build ./cmd/klite) \
             and set KLITE to the program"
                .into(),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::{super::rows, *};

    #[test]
    fn only_klite_skips_rows_that_exceed_its_retention() {
        let skip_reason = |contender: Contender, row, scale| {
            let row = rows::of(row).expect("it exists");
            contender.skip_reason(row, scale).is_some()
        };
        for row in ["read-1k-group", "crash-50g", "stored-1t"] {
            assert!(skip_reason(Contender::Klite, row, 1.0), "{row}");
            assert!(!skip_reason(Contender::Kafka, row, 1.0), "{row}");
        }
        assert!(!skip_reason(Contender::Klite, "read-1k-group", 0.1));
        assert!(!skip_reason(Contender::Klite, "produce-1k", 1.0));
    }
}
