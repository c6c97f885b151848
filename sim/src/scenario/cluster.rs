//! The `[cluster]` table of a scenario: its nodes, their roles and their configuration.

use std::collections::BTreeMap;

use ottla_core::metadata::features::{Levels, metadata_version_of};
use serde::{Deserialize, Serialize};

/// A single broker, or several nodes that are brokers, controllers or both.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Cluster {
    /// The number of brokers. A single node is named `broker`; otherwise they are `broker1`,
    /// `broker2` and so on.
    #[serde(skip_serializing_if = "is_one")]
    pub brokers: u32,
    /// How many brokers, counted from the first, are also controllers. Defaults to all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub voters: Option<u32>,
    /// The number of controller-only nodes, named `controller1`, `controller2` and so on.
    #[serde(skip_serializing_if = "is_zero")]
    pub controllers: u32,
    /// Whether a node with one role lacks keys that only the other role reads.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub separate_files: bool,
    /// The number of racks. Group members also get a rack and fetch from it (KIP-392).
    #[serde(skip_serializing_if = "is_zero")]
    pub racks: u32,
    /// Whether the voter set is stored in the metadata log instead of the configuration (KIP-853).
    /// A controller whose disk was replaced then rejoins as a new voter.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dynamic_quorum: bool,
    /// Whether the nodes have an authorizer, log in to controllers, and offer SCRAM to tenants.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub secured: bool,
    /// The Apache Kafka release whose feature levels the cluster is formatted with.
    /// Defaults to the latest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// Whether a single broker starts on a log directory that the first release of Ottla wrote.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub upgraded: bool,
    /// The capacity of each node's disk.
    pub disk_bytes: u64,
    /// Whether each file is synced separately, so that `syncfs` cannot hide a missing sync. The key
    /// is `disable_syncfs`.
    #[serde(rename = "disable_syncfs", alias = "syncs_alone")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub syncs_alone: bool,
    /// Broker configuration, with Kafka's keys.
    pub config: BTreeMap<String, String>,
}

/// A node of the cluster and its roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The name by which faults refer to the node.
    pub name: String,
    /// Whether the node hosts partitions and serves clients.
    pub is_broker: bool,
    /// Whether the node is a voter in the metadata quorum.
    pub is_controller: bool,
    /// The value of `broker.rack`, if the cluster has racks.
    pub rack: Option<String>,
}

impl Member {
    /// Whether the node needs a key in its file. The lists have the prefixes of one role's keys.
    pub(crate) fn reads(&self, key: &str) -> bool {
        const OF_BROKERS: [&str; 6] = [
            "default.replication.factor",
            "num.partitions",
            "offsets.",
            "replica.",
            "share.coordinator.",
            "transaction.",
        ];
        const OF_CONTROLLERS: [&str; 3] = [
            "auto.leader.rebalance.",
            "leader.imbalance.",
            "unclean.leader.election.",
        ];
        let is_in = |prefixes: &[&str]| prefixes.iter().any(|it| key.starts_with(it));
        (self.is_broker || !is_in(&OF_BROKERS)) && (self.is_controller || !is_in(&OF_CONTROLLERS))
    }
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            brokers: 1,
            voters: None,
            controllers: 0,
            racks: 0,
            separate_files: false,
            dynamic_quorum: false,
            secured: false,
            release: None,
            upgraded: false,
            disk_bytes: 4 << 30,
            syncs_alone: false,
            config: BTreeMap::new(),
        }
    }
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_one(count: &u32) -> bool {
    *count == 1
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl Cluster {
    /// The replication factor that only the brokers' files give to automatically created topics.
    pub(crate) fn automatic_replicas(&self) -> Option<usize> {
        let configured = self.config.get("default.replication.factor");
        let configured = configured.and_then(|it| it.trim().parse().ok());
        let default = self.brokers.min(3) as usize;
        self.separate_files.then(|| configured.unwrap_or(default))
    }

    /// The nodes, brokers first. Node ids are positions in this list, starting at 1.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let is_single_node = self.brokers <= 1 && self.controllers == 0;
        let brokers = (1..=self.brokers.max(1)).map(|number| Member {
            name: match is_single_node {
                true => "broker".to_owned(),
                false => format!("broker{number}"),
            },
            is_broker: true,
            is_controller: self.voters.is_none_or(|voters| number <= voters),
            // Adjacent brokers share a rack, so rack-unaware placement would put replicas in the
            // same rack.
            rack: self.rack((number - 1) * self.racks / self.brokers.max(1) + 1),
        });
        let controllers = (1..=self.controllers).map(|number| Member {
            name: format!("controller{number}"),
            is_broker: false,
            is_controller: true,
            rack: None,
        });
        brokers.chain(controllers).collect()
    }

    /// The rack for a number starting at 1. Racks are assigned round-robin, so any number of
    /// clients get one.
    #[must_use]
    pub fn rack(&self, number: u32) -> Option<String> {
        (self.racks > 0).then(|| format!("rack{}", (number - 1) % self.racks + 1))
    }

    /// The names of the racks. A fault that names a rack affects all brokers in it.
    #[must_use]
    pub fn rack_names(&self) -> Vec<String> {
        let mut names: Vec<String> = self
            .members()
            .into_iter()
            .filter_map(|member| member.rack)
            .collect();
        names.dedup();
        names
    }

    /// The initial feature levels, or `None` if the release is unknown.
    pub(crate) fn levels(&self) -> Option<Levels> {
        let level = self.release.as_deref().map(metadata_version_of);
        level.map_or(Some(Levels::default()), |level| level.map(Levels::of))
    }

    /// Whether the leader imbalance check runs often enough to restore preferred leaders within a
    /// run.
    #[must_use]
    pub fn balances_leaders(&self) -> bool {
        let seconds = self.config.get("leader.imbalance.check.interval.seconds");
        let seconds = seconds.and_then(|seconds| seconds.parse::<u32>().ok());
        seconds.is_some_and(|seconds| seconds <= 10)
    }

    /// The node names, in order of node id.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.members()
            .into_iter()
            .map(|member| member.name)
            .collect()
    }

    /// Validates the node counts and the release, and that the cluster can serve the workload.
    pub(super) fn check(&self, workload: &super::Workload) -> Result<(), &'static str> {
        let voters = self.members().iter().filter(|m| m.is_controller).count();
        match (self.brokers, voters) {
            (0, _) => Err("brokers = 0; expected at least 1"),
            (_, 0) => {
                Err("the cluster has no controller; expected voters or controllers of at least 1")
            }
            (brokers, _) if self.voters.is_some_and(|voters| voters > brokers) => {
                Err("more voters than brokers; use `controllers` for controller-only nodes")
            }
            _ if self.levels().is_none() => Err("unknown release; expected one from 3.3 to 4.4"),
            _ if self.upgraded
                && (self.members().len() > 1 || self.release.is_some() || self.dynamic_quorum) =>
            {
                Err("upgraded needs a single node, without `release` or `dynamic_quorum`")
            }
            _ if workload.tenants > 0 && !self.secured => Err("tenants need `secured = true`"),
            _ => Ok(()),
        }
    }
}
