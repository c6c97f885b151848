//! The single broker on which a dimension other than partitions is measured.

use std::{fs, slice};

use super::{
    monitoring::{self, Listeners},
    steps::{self, Outcome, SINGLE_TOPIC, ensure, retry, single_write, timed},
    table::Figures,
};
use crate::{
    bench::{contenders::Contender, controller::topic, protocol::Connection, usage::resident_mib},
    broker::{Additions, Broker},
    paths::InteropPaths,
    process::output,
};

/// Members send no heartbeats while the broker is measured at rest, and must not expire.
const SETTINGS: [&str; 2] = [
    "group.consumer.session.timeout.ms=600000",
    "group.consumer.max.session.timeout.ms=600000",
];

/// A broker whose data is removed on drop.
pub(super) struct Node {
    pub(super) contender: Contender,
    pub(super) broker: Broker,
    pub(super) listeners: Option<Listeners>,
    /// The resident memory without the measured items.
    baseline_mib: f64,
    /// The errors that earlier processes of this broker logged.
    errors: Vec<String>,
}

impl Node {
    /// Starts a broker and warms it up with writes.
    pub(super) fn start(paths: &InteropPaths, contender: Contender) -> Outcome<Self> {
        let listeners = Listeners::of(contender)?;
        let mut more = Additions::default();
        more.settings.extend(SETTINGS.map(str::to_owned));
        let http = listeners.iter().flat_map(Listeners::settings);
        more.settings.extend(http);
        let node = Self {
            contender,
            broker: contender.start_with(paths, 1, &more)?,
            listeners,
            baseline_mib: 0.0,
            errors: Vec::new(),
        };
        node.create_topic(SINGLE_TOPIC, 1)?;
        retry(|| single_write(node.address()))?;
        Ok(node)
    }

    pub(super) fn address(&self) -> &str {
        &self.broker.address
    }

    /// Creates a topic, and waits until every partition serves fetches.
    pub(super) fn create_topic(&self, name: &'static str, partitions: usize) -> Outcome {
        let arguments = ["create", name, "-p", &partitions.to_string()];
        output(&mut topic(self.address(), &arguments))?;
        let mut connection = Connection::open(self.address(), name)?;
        retry(|| Ok(connection.fetch(&mut vec![0; partitions])?)).map(drop)
    }

    /// Notes the memory in use, before the measured items are added.
    pub(super) fn set_baseline(&mut self) {
        self.baseline_mib = resident_mib(self.broker.pid());
    }

    /// Measures the idle broker with its `items`, and a write and an operator's tools beside them.
    pub(super) fn measure_beside(&self, items: usize, figures: &mut Figures) -> Outcome {
        let (cores, mib) = steps::at_rest(slice::from_ref(&self.broker));
        let kib = (mib - self.baseline_mib) * 1024.0;
        figures.add("KiB for each", kib / items as f64);
        figures.add("idle, % of a core", cores * 100.0);
        figures.add("one write, median ms", single_write(self.address())?);
        monitoring::measure(self.address(), self.listeners.as_ref(), figures)
    }

    pub(super) fn stop(&mut self) -> Outcome {
        let status = self.broker.end()?;
        // The JVM exits with the number of the signal.
        let is_clean = status.success() || self.contender == Contender::Kafka;
        ensure(is_clean, || format!("the broker exited with {status}"))
    }

    /// Starts the stopped broker. Returns the milliseconds until `probe` succeeds on its address.
    pub(super) fn start_again(&mut self, mut probe: impl FnMut(&str) -> Outcome) -> Outcome<f64> {
        self.errors.extend(self.broker.logged_errors());
        timed(|| {
            self.broker = self.broker.respawn()?;
            retry(|| probe(self.address()))
        })
    }

    /// Measures a restart after a kill, a clean stop, and the restart after that. A restart ends
    /// when `probe` succeeds, and `verify` follows it.
    pub(super) fn measure_restarts(
        &mut self,
        figures: &mut Figures,
        probe: impl Fn(&str) -> Outcome,
        mut verify: impl FnMut(&str) -> Outcome,
    ) -> Outcome {
        self.broker.kill();
        figures.add("restart after a kill, ms", self.start_again(&probe)?);
        verify(self.address())?;
        figures.add("clean stop, ms", timed(|| self.stop())?);
        figures.add("restart after that, ms", self.start_again(&probe)?);
        verify(self.address())
    }

    /// Fails if the broker has logged an error.
    pub(super) fn finish(mut self) -> Outcome {
        self.errors.extend(self.broker.logged_errors());
        steps::ensure_no_errors(&self.errors)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.broker.kill();
        // A tool that copies the directory would expand its sparse segments.
        let _ = fs::remove_dir_all(&self.broker.data);
    }
}
