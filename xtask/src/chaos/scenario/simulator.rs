//! Calls the simulator, which parses scenario files and checks histories, and reads its JSON.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use ottla_faults::{FaultKind, Span};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::rejected;
use crate::{host::Host, process::Failure};

pub(super) type Config = BTreeMap<String, String>;

/// Real runs observe no events, and so do not parse them.
pub(super) type ScheduledFault = ottla_faults::Fault<String>;

/// A scenario as `ottla-sim resolve` prints it.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    /// The keys that do not have their default values.
    pub(super) keys: Vec<String>,
    pub(super) cluster: Cluster,
    pub(super) servers: Vec<Server>,
    /// The clients' node names, such as `producer1`.
    pub(super) clients: Vec<String>,
    pub(super) topics: Vec<Topic>,
    pub(super) workload: Workload,
    pub(super) expect: Expect,
    /// The kinds of fault that the file names.
    pub(super) fault_kinds: Vec<FaultKind>,
    pub(super) schedule: Vec<ScheduledFault>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Cluster {
    pub(super) racks: usize,
    pub(super) dynamic_quorum: bool,
    pub(super) release: Option<String>,
    pub(super) config: Config,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) id: usize,
    pub(super) is_broker: bool,
    pub(super) is_controller: bool,
    pub(super) rack: Option<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) partitions: i32,
    pub(super) replicas: i32,
    pub(super) config: Config,
    pub(super) retention_ms: Option<i64>,
    pub(super) retention_bytes: Option<i64>,
    /// Whether the topic allows unclean leader elections.
    pub(super) may_lose_records: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Workload {
    pub(super) consumers: usize,
    pub(super) members: usize,
    pub(super) assignor: String,
    pub(super) duration: Span,
    pub(super) pause_max: Span,
    pub(super) consumer_pause_max: Span,
    pub(super) timestamp_lag_max: Span,
    pub(super) payload_bytes_max: u32,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Expect {
    pub(super) within: Span,
    pub(super) acknowledged_min: u64,
}

impl Scenario {
    /// The names of the servers, then those of the clients. A node's index is its position here.
    pub(super) fn node_names(&self) -> Vec<&str> {
        let servers = self.servers.iter().map(|server| &*server.name);
        servers.chain(self.clients.iter().map(|it| &**it)).collect()
    }

    pub(super) fn broker_count(&self) -> usize {
        self.servers.iter().filter(|it| it.is_broker).count()
    }
}

/// The result of one backend's run, as `ottla-sim run --json` and `check --json` print it.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Verdict {
    pub(super) acknowledged: u64,
    pub(super) failed: u64,
    pub(super) read: u64,
    pub(super) outage_ms: u64,
    pub(super) checked: Vec<String>,
    pub(super) violated: Vec<Violated>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Violated {
    pub(super) invariant: String,
    pub(super) count: usize,
    pub(super) first: String,
}

impl Verdict {
    pub(super) fn has_passed(&self) -> bool {
        self.violated.is_empty()
    }

    pub(super) fn has_checked(&self, invariant: &str) -> bool {
        self.checked.iter().any(|name| name == invariant)
    }

    pub(super) fn violation_of(&self, invariant: &str) -> Option<&Violated> {
        self.violated.iter().find(|it| it.invariant == invariant)
    }

    /// Adds the result of a check that needs more than the history.
    pub(super) fn add(&mut self, invariant: &str, violations: &[String]) {
        self.checked.push(invariant.to_owned());
        self.violated
            .extend(violations.first().map(|first| Violated {
                invariant: invariant.to_owned(),
                count: violations.len(),
                first: first.clone(),
            }));
    }
}

/// The simulator's executable.
pub(super) struct Simulator(pub(super) PathBuf);

impl Simulator {
    /// Validates a scenario file. `seed` overrides the file's.
    pub(super) fn resolve(&self, file: &Path, seed: Option<u64>) -> Result<Scenario, Failure> {
        let mut command = self.command("resolve");
        command.args(seed.map(|seed| format!("--seed={seed}")));
        Self::json(command.arg("--").arg(file), rejected)
    }

    pub(super) fn run(&self, file: &Path, seed: u64) -> Result<Verdict, Failure> {
        let mut command = self.command("run");
        command.args(["--json", &format!("--seed={seed}"), "--"]);
        Self::json(command.arg(file), Failure::Found)
    }

    pub(super) fn check(&self, histories: &[PathBuf]) -> Result<Verdict, Failure> {
        let mut command = self.command("check");
        Self::json(command.arg("--json").args(histories), Failure::Found)
    }

    fn command(&self, subcommand: &str) -> Command {
        let mut command = Host::command_on(None, &self.0);
        command.arg(subcommand).stdin(Stdio::null());
        command
    }

    /// Parses the command's output. `on_bad_input` gets the message of exit status 2.
    fn json<T: DeserializeOwned>(
        command: &mut Command,
        on_bad_input: fn(String) -> Failure,
    ) -> Result<T, Failure> {
        let program = command.get_program().to_string_lossy().into_owned();
        let output = command.output();
        let output = output.map_err(|error| Failure::Start(program.clone(), error))?;
        let errors = String::from_utf8_lossy(&output.stderr);
        match output.status.code() {
            Some(0 | 1) => serde_json::from_slice(&output.stdout).map_err(|error| {
                Failure::Found(format!("cannot parse the output of {program}: {error}"))
            }),
            Some(2) => Err(on_bad_input(errors.trim().to_owned())),
            status => {
                eprint!("{errors}");
                Err(Failure::Status(program, status))
            }
        }
    }
}

#[cfg(test)]
impl Scenario {
    /// `brokers` combined nodes, `producer1` and `consumer1`, with the faults of `schedule`.
    pub(super) fn example(brokers: usize, schedule: serde_json::Value) -> Self {
        use serde_json::json;
        let servers = (1..=brokers).map(|id| {
            json!({"name": format!("broker{id}"), "id": id, "is_broker": true,
                   "is_controller": true, "rack": null})
        });
        let faults = schedule.as_array().into_iter().flatten();
        let kinds: Vec<_> = faults.map(|fault| &fault["fault"]).collect();
        let scenario = json!({
            "seed": 1, "keys": ["workload.duration"], "cluster": {},
            "servers": servers.collect::<Vec<_>>(), "clients": ["producer1", "consumer1"],
            "topics": [], "workload": {"duration": "10000ms"},
            "expect": {"within": "500us", "acknowledged_min": 1},
            "fault_kinds": kinds, "schedule": schedule,
        });
        serde_json::from_value(scenario).unwrap()
    }
}
