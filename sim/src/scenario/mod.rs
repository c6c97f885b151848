//! A scenario: what a run consists of, as a file of TOML or drawn from a seed.
//!
//! A file names the cluster's settings, topics, the workload, faults at given times, chaos that
//! draws more of them, and what is expected. An unknown or wrong key is refused with its line. A
//! fuzz run is a scenario drawn from its seed, so that whatever fails can be written as a file.

mod cluster;
mod drawn;
mod fault;
mod parameters;
mod span;
mod text;
pub mod tree;
mod workload;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

pub use self::{
    cluster::{Cluster, Member},
    fault::{Chaos, FAULTS_STREAM, Fault, FaultKind},
    parameters::Parameters,
    span::Span,
    workload::{AssignorKind, Workload},
};

/// What a run consists of.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The seed to run with where none is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// The broker.
    #[serde(default)]
    pub cluster: Cluster,
    /// Its topics; at least one.
    pub topics: Vec<Topic>,
    /// Who produces and consumes.
    pub workload: Workload,
    /// Faults at given times.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<Fault>,
    /// More faults, drawn from the seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chaos: Option<Chaos>,
    /// What must hold beside the invariants.
    #[serde(default)]
    pub expect: Expect,
    /// The nodes of processes that are no workload of ours ([`crate::app`]); no file names them.
    #[serde(skip)]
    pub applications: Vec<String>,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// How many partitions it has.
    pub partitions: i32,
    /// How many brokers hold each; three if there are as many.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<i16>,
    /// Its settings, by Kafka's names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub config: BTreeMap<String, String>,
}

impl Topic {
    /// Whether a replica may lead that lacks what was acknowledged.
    #[must_use]
    pub fn may_lose_records(&self) -> bool {
        let allowed = self.config.get("unclean.leader.election.enable");
        allowed.is_some_and(|value| value == "true")
    }
}

/// What must hold beside the invariants.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Expect {
    /// Once the faults are over, everything outstanding ends within this time.
    pub within: Span,
    /// At least so many records are acknowledged.
    pub acknowledged_min: u64,
    /// No partition has records waiting for longer than this without acknowledging one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage_max: Option<Span>,
    /// While the workload lasts, what one node has applied of the metadata all others that run have applied this much later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata_lag_max: Option<Span>,
    /// Of a hundred bytes that members of groups get, at least so many come from brokers in their rack.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nearby_min: Option<u64>,
    /// Faults take away what was acknowledged. What the broker tells of is no violation then; passing
    /// damage off as data is (see `check::damage`).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
}

impl Default for Expect {
    fn default() -> Self {
        Self {
            within: Span(Duration::from_secs(180)),
            acknowledged_min: 1,
            outage_max: None,
            metadata_lag_max: None,
            nearby_min: None,
            damaged: false,
        }
    }
}

/// Why a scenario file is refused.
#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    /// The text is wrong; the message names line, key and what was expected.
    #[error("{0}")]
    Text(#[from] toml::de::Error),
    /// There is nothing to produce to.
    #[error("expected at least one [[topics]]")]
    NoTopics,
    /// There is no such cluster.
    #[error("[cluster] {0}")]
    Cluster(&'static str),
    /// A fault names a node that the scenario does not have.
    #[error("[[faults]] names node \"{got}\"; expected one of {expected}")]
    NoSuchNode {
        /// What was named.
        got: String,
        /// The nodes that there are.
        expected: String,
    },
    /// A fault cannot be as it is described.
    #[error("[[faults]] at {at:?}, \"{fault}\": {wrong}")]
    Fault {
        /// When it is to be.
        at: Duration,
        /// Its kind.
        fault: FaultKind,
        /// What is wrong, and what was expected.
        wrong: String,
    },
    /// A fault takes away what was acknowledged, and nobody said so.
    #[error(
        "the fault \"{0}\" takes away what was acknowledged; expected damaged = true in [expect]"
    )]
    Damage(FaultKind),
}

impl Scenario {
    /// Reads a file's text.
    pub fn from_toml(text: &str) -> Result<Self, ScenarioError> {
        toml::from_str::<Self>(text)?.checked()
    }

    /// What the grammar alone does not say.
    fn checked(self) -> Result<Self, ScenarioError> {
        if self.topics.is_empty() {
            return Err(ScenarioError::NoTopics);
        }
        self.cluster.check().map_err(ScenarioError::Cluster)?;
        let alone = self.node_names();
        let nodes = [alone.clone(), self.cluster.rack_names()].concat();
        for fault in &self.faults {
            let no_such = |got: &String, expected: &[String]| ScenarioError::NoSuchNode {
                got: got.clone(),
                expected: expected.join(", "),
            };
            if !nodes.contains(&fault.node) {
                return Err(no_such(&fault.node, &nodes));
            }
            if let Some(peer) = fault.with.peers.iter().find(|peer| !alone.contains(peer)) {
                return Err(no_such(peer, &alone));
            }
            self.check_fault(fault)?;
        }
        let chaos = self.chaos.iter().flat_map(|chaos| &chaos.kinds);
        let mut kinds = self.faults.iter().map(|fault| &fault.fault).chain(chaos);
        // Where others have copies, and take the new disk for another one, nothing is lost with a disk.
        let is_damage = |kind: &FaultKind| {
            kind.is_damage() && !(self.cluster.dynamic_quorum && *kind == FaultKind::Wipe)
        };
        match kinds.find(|kind| is_damage(kind)) {
            Some(kind) if !self.expect.damaged => Err(ScenarioError::Damage(*kind)),
            _ => Ok(self),
        }
    }

    fn check_fault(&self, fault: &Fault) -> Result<(), ScenarioError> {
        let refused = |wrong| ScenarioError::Fault {
            at: fault.at.0,
            fault: fault.fault,
            wrong,
        };
        fault.with.check(fault.fault).map_err(refused)?;
        let mut brokers = self.cluster.names();
        brokers.extend(self.cluster.rack_names());
        if fault.fault.is_brokers() && !brokers.contains(&fault.node) {
            let wrong = format!(
                "it befalls {}; expected {}: a broker alone can have it",
                fault.node,
                brokers.join(" or ")
            );
            return Err(refused(wrong));
        }
        let mut cluster = self.cluster.clone();
        cluster.config.extend(fault.with.config.clone());
        crate::server::check_settings(&cluster.config).map_err(refused)
    }

    /// After how many milliseconds, and from which size on, records of a topic may be deleted.
    #[must_use]
    pub fn retention(&self, topic: &Topic) -> (Option<i64>, Option<i64>) {
        let of = |key: &str| {
            let broker = self.cluster.config.get(&format!("log.{key}"));
            let text = topic.config.get(key).or(broker)?;
            text.parse().ok().filter(|limit| *limit >= 0)
        };
        (of("retention.ms"), of("retention.bytes"))
    }

    /// Whether nothing fails in it, and logs are synced as they are if nothing is said.
    #[must_use]
    pub fn is_calm(&self) -> bool {
        let topics = self.topics.iter().flat_map(|topic| topic.config.keys());
        let mut keys = self.cluster.config.keys().chain(topics);
        let syncs_otherwise =
            keys.any(|key| key.contains("flush.interval") || key.starts_with("flush."));
        self.faults.is_empty() && self.chaos.is_none() && !syncs_otherwise
    }

    /// Whether controllers may stop voting for a while: where they come back by themselves, and none of the others loses what it
    /// knows meanwhile.
    #[must_use]
    pub fn may_lose_voters(&self) -> bool {
        let drawn = self.chaos.iter().flat_map(|chaos| &chaos.kinds);
        let mut kinds = self.faults.iter().map(|fault| &fault.fault).chain(drawn);
        let members = self.cluster.members();
        let voters = members.iter().filter(|member| member.is_controller);
        voters.count() > 2 && !kinds.any(|kind| kind.is_damage())
    }

    /// The names of its nodes.
    #[must_use]
    pub fn node_names(&self) -> Vec<String> {
        let clients = self.workload.clients();
        let clients = clients
            .iter()
            .flat_map(|(kind, count)| (1..=*count).map(move |number| format!("{kind}{number}")));
        let brokers = self.cluster.names().into_iter();
        brokers
            .chain(clients)
            .chain(self.applications.iter().cloned())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drawn_scenario_is_the_same_when_written_and_read() {
        for seed in 0..50 {
            let drawn = Scenario::drawn(seed);
            let text = toml::to_string(&drawn).unwrap();
            assert_eq!(Scenario::from_toml(&text).unwrap(), drawn, "{text}");
        }
    }

    #[test]
    fn a_wrong_file_is_refused_with_line_key_and_what_was_expected() {
        let refused = |text: &str| Scenario::from_toml(text).unwrap_err().to_string();
        let base = "[[topics]]\nname='t'\npartitions=1\n[workload]\nproducers=1\nconsumers=1\n";
        let message = refused(&format!("{base}duration=\"5s\"\nproducer=2\n"));
        assert!(
            message.contains("line 8") && message.contains("`producer`"),
            "{message}"
        );
        let message = refused(&format!("{base}duration=\"5 minutes\"\n"));
        assert!(
            message.contains("line 7") && message.contains("expected a duration"),
            "{message}"
        );
        for (fault, expected) in [
            ("kill'\nwith={ppm=5}", "expected nothing"),
            (
                "sync-errors'\nwith={per_10000=20000}",
                "expected 1 to 10000",
            ),
            ("bandwidth'\nwith={bytes_per_second=0}", "at least 1"),
            ("disk-full'\nnode='producer1'", "expected broker"),
            ("cut'\nwith={peers=['stranger']}", "\"stranger\""),
            ("bit-rot'", "damaged = true"),
            (
                "reconfigure'\nwith={config={'log.segment.bytes'='many'}}",
                "log.segment.bytes",
            ),
        ] {
            let message = refused(&format!(
                "{base}duration='5s'\n[[faults]]\nat='1s'\nfault='{fault}\n"
            ));
            assert!(message.contains(expected), "{message}");
        }
        let fault = "[[faults]]\nat='1s'\nfault='kill'\nnode='nobody'\n";
        let message = refused(&format!("{base}duration='5s'\n{fault}"));
        assert!(
            message.contains("nobody") && message.contains("producer1"),
            "{message}"
        );
    }
}
