//! Runs your own application in the simulator.
//!
//! A [`Simulation`] consists of a broker, topics, faults and your processes. You write the
//! processes against `ottla-client` and the traits of `ottla-io`, as for production. Each process
//! has its own node, and is killed, loses power and restarts like any other. You define the
//! invariant: record external effects (payments made, mails sent) in a value that the processes
//! share, and check it at the end.
//!
//! ```ignore
//! fn simulation(seed: u64) -> Outcome {
//!     let paid = Arc::new(Mutex::new(BTreeSet::new()));
//!     let ledger = Arc::clone(&paid);
//!     Simulation::new()
//!         .topic("orders", 2)
//!         .process("cashier", move |context| cashier(context, Arc::clone(&ledger)))
//!         .chaos(&[FaultKind::Kill, FaultKind::PowerLoss], Duration::from_secs(2))
//!         .run(seed, move || match paid.lock().unwrap().len() {
//!             10 => Ok(()),
//!             count => Err(format!("{count} of 10 orders were paid")),
//!         })
//! }
//!
//! fn main() -> ExitCode {
//!     app::main(simulation)
//! }
//! ```
//!
//! Each seed needs its own OS process (docs/adr/0006). [`main`] accepts `--seed N` for one seed and
//! `--seeds N` for many, and prints the first seed that fails. A [`CoverageMark`] names a situation
//! that the seeds must reach for the test to be meaningful. In this repository, such a program is
//! an example of this crate: `cargo sim example NAME --seeds 100`. A dependent crate builds with
//! `RUSTFLAGS="--cfg madsim"` and the `world` feature.

mod command;

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

use futures_util::future::FutureExt;

#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::app::*;
use crate::{
    check::Violation,
    run::{self, application::Main},
    scenario::{Chaos, Cluster, Expect, Fault, Parameters, Scenario, Span, Topic, Workload},
};
pub use crate::{
    coverage_mark::CoverageMark,
    io::SimIo,
    run::{Outcome, application::ProcessContext},
    scenario::FaultKind,
};
pub use command::main;

/// Builds a run from a broker, topics, processes and faults.
pub struct Simulation {
    scenario: Scenario,
    processes: BTreeMap<String, Main>,
    marks: &'static [&'static CoverageMark],
}

impl std::fmt::Debug for Simulation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Simulation")
            .field("scenario", &self.scenario)
            .finish_non_exhaustive()
    }
}

impl Default for Simulation {
    fn default() -> Self {
        Self::new()
    }
}

impl Simulation {
    /// Creates a simulation of one broker for 20 virtual seconds, without topics or faults.
    #[must_use]
    pub fn new() -> Self {
        Self {
            scenario: Scenario {
                schedule: std::collections::BTreeMap::new(),
                seed: None,
                cluster: Cluster::default(),
                topics: Vec::new(),
                workload: Workload::empty(Span(Duration::from_secs(20))),
                faults: Vec::new(),
                chaos: None,
                buggify: None,
                expect: Expect {
                    acknowledged_min: 0,
                    ..Expect::default()
                },
                applications: Vec::new(),
            },
            processes: BTreeMap::new(),
            marks: &[],
        }
    }

    /// Adds a topic, which is created before the processes start.
    #[must_use]
    pub fn topic(mut self, name: &str, partitions: i32) -> Self {
        self.scenario.topics.push(Topic {
            name: name.to_owned(),
            partitions,
            replicas: None,
            config: BTreeMap::new(),
        });
        self
    }

    /// Sets the number of brokers. Each is also a controller.
    #[must_use]
    pub fn brokers(mut self, brokers: u32) -> Self {
        self.scenario.cluster.brokers = brokers;
        self
    }

    /// Sets a broker configuration key, by its Kafka name.
    #[must_use]
    pub fn broker_config(mut self, key: &str, value: &str) -> Self {
        let config = &mut self.scenario.cluster.config;
        config.insert(key.to_owned(), value.to_owned());
        self
    }

    /// Adds a process on its own node called `name`. The process restarts after each crash.
    #[must_use]
    pub fn process<F>(
        mut self,
        name: &str,
        main: impl Fn(ProcessContext) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.scenario.applications.push(name.to_owned());
        let main: Main = Arc::new(move |context| main(context).boxed());
        self.processes.insert(name.to_owned(), main);
        self
    }

    /// Sets the length of the fault phase. Processes then get one more virtual minute to finish.
    #[must_use]
    pub fn duration(mut self, duration: Duration) -> Self {
        self.scenario.workload.duration = Span(duration);
        self
    }

    /// Injects random faults of these kinds on broker and process nodes, about one per `every`.
    #[must_use]
    pub fn chaos(mut self, kinds: &[FaultKind], every: Duration) -> Self {
        self.scenario.chaos = Some(Chaos {
            kinds: kinds.to_vec(),
            every: Span(every),
        });
        self
    }

    /// Schedules a fault on the node of a process or a broker.
    #[must_use]
    pub fn fault(mut self, at: Duration, fault: FaultKind, node: &str, lasts: Duration) -> Self {
        self.scenario.faults.push(Fault {
            at: Span(at),
            fault,
            node: node.to_owned(),
            lasts: Span(lasts),
            with: Parameters::default(),
            when: None,
        });
        self
    }

    /// Sets the coverage marks. [`main`] fails if enough seeds ran and none reached one of them.
    #[must_use]
    pub fn marks(mut self, marks: &'static [&'static CoverageMark]) -> Self {
        self.marks = marks;
        self
    }

    /// Runs the simulation with `seed`, then calls `check`, whose error describes a violation.
    ///
    /// Call this at most once per OS process. [`main`] ensures that.
    #[must_use]
    pub fn run(self, seed: u64, check: impl FnOnce() -> Result<(), String>) -> Outcome {
        let (mut outcome, _) = run::run_with(&self.scenario, self.processes, seed, false);
        if let Err(detail) = check() {
            let violation = Violation::new("application", detail);
            outcome.violations.push(violation);
        }
        outcome.own_marks = self.marks;
        outcome
    }
}
