//! The brokers of a scenario, or a cluster of nodes with their roles.

use std::collections::BTreeMap;

use ottla_core::metadata::features::{Levels, metadata_version_of};
use serde::{Deserialize, Serialize};

/// The broker, or several nodes that are broker, controller or both.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Cluster {
    /// How many brokers. One that is alone is called `broker`, others `broker1`, `broker2` and so on.
    #[serde(skip_serializing_if = "is_one")]
    pub brokers: u32,
    /// How many of them, from the first one on, are controllers as well; all, if nothing is said.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub voters: Option<u32>,
    /// How many nodes are controllers alone: `controller1`, `controller2` and so on.
    #[serde(skip_serializing_if = "is_none")]
    pub controllers: u32,
    /// Over how many racks the brokers are spread. Members of groups are in racks, too, and read there (KIP-392).
    #[serde(skip_serializing_if = "is_none")]
    pub racks: u32,
    /// Whether the voters of several are kept in the metadata log, not in the configuration (KIP-853): one whose disk was replaced
    /// joins anew.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dynamic_quorum: bool,
    /// The release of Apache Kafka that it began with: its features stay at their levels of then. The newest, if nothing is said.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The size of its disk.
    pub disk_bytes: u64,
    /// Whether each file is synced by itself, however many wait: no sync of the whole file system covers one that was forgotten.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub syncs_alone: bool,
    /// Its settings, by Kafka's names.
    pub config: BTreeMap<String, String>,
}

/// A node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Whether it holds partitions and serves clients.
    pub is_broker: bool,
    /// Whether it votes in the metadata quorum.
    pub is_controller: bool,
    /// Its rack.
    pub rack: Option<String>,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            brokers: 1,
            voters: None,
            controllers: 0,
            racks: 0,
            dynamic_quorum: false,
            release: None,
            disk_bytes: 4 << 30,
            syncs_alone: false,
            config: BTreeMap::new(),
        }
    }
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
fn is_one(count: &u32) -> bool {
    *count == 1
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
fn is_none(count: &u32) -> bool {
    *count == 0
}

impl Cluster {
    /// Its nodes: brokers first. The id of each is its place, from 1 on.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let is_alone = self.brokers <= 1 && self.controllers == 0;
        let brokers = (1..=self.brokers.max(1)).map(|number| Member {
            name: match is_alone {
                true => "broker".to_owned(),
                false => format!("broker{number}"),
            },
            is_broker: true,
            is_controller: self.voters.is_none_or(|voters| number <= voters),
            // Neighbours share one: replicas that were placed without a thought would, too.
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

    /// The rack of this number; of as many clients as one likes each has one.
    #[must_use]
    pub fn rack(&self, number: u32) -> Option<String> {
        (self.racks > 0).then(|| format!("rack{}", (number - 1) % self.racks + 1))
    }

    /// The names of its racks: what befalls one befalls all brokers in it.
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

    /// The levels of the features that it began with.
    pub(crate) fn levels(&self) -> Option<Levels> {
        let level = self.release.as_deref().map(metadata_version_of);
        level.map_or(Some(Levels::default()), |level| level.map(Levels::of))
    }

    /// Whether preferred leaders that lost the lead get it back within a run.
    #[must_use]
    pub fn balances_leaders(&self) -> bool {
        let seconds = self.config.get("leader.imbalance.check.interval.seconds");
        let seconds = seconds.and_then(|seconds| seconds.parse::<u32>().ok());
        seconds.is_some_and(|seconds| seconds <= 10)
    }

    /// The names of its nodes.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.members()
            .into_iter()
            .map(|member| member.name)
            .collect()
    }

    /// What is wrong with it, if anything is.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        let voters = self.members().iter().filter(|m| m.is_controller).count();
        match (self.brokers, voters) {
            (0, _) => Err("brokers = 0; expected at least 1"),
            (_, 0) => Err("nobody is a controller; expected voters or controllers of at least 1"),
            (brokers, _) if self.voters.is_some_and(|voters| voters > brokers) => {
                Err("more voters than brokers; expected as many at most: others are controllers")
            }
            _ if self.levels().is_none() => Err("no such release; expected one from 3.3 to 4.3"),
            _ => Ok(()),
        }
    }
}
