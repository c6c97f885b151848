//! The nodes of a development cluster: their names, roles and configuration.

use std::{collections::BTreeMap, net::SocketAddr};

use ottla::config::BrokerConfig;
use serde::Deserialize;

/// The topics whose leaders are coordinators.
pub(super) const COORDINATOR_TOPICS: [&str; 3] = [
    ottla_core::group::OFFSETS_TOPIC,
    "__share_group_state",
    "__transaction_state",
];

/// A `node.id`. The ids are consecutive from 1, brokers first, as in the simulator.
pub(super) type NodeId = i32;

/// Broker settings by key.
pub(super) type Config = BTreeMap<String, String>;

/// Each node has a thread, and a connection to every other node.
const NODES_MAX: u32 = 16;

/// The space on each node's disk. It bounds the cluster's memory.
const DISK_BYTES: u64 = 1 << 30;

/// The keys whose values follow from the topology, or that only `ottla server` acts on.
const FIXED_KEYS: [&str; 15] = [
    "advertised.listeners",
    "broker.id",
    "controller.listener.names",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.voters",
    "inter.broker.listener.name",
    "listener.security.protocol.map",
    "listeners",
    "node.id",
    "ottla.cluster.id",
    "ottla.console.listeners",
    "ottla.metrics.listeners",
    "ottla.remote.storage.url",
    "process.roles",
    "security.inter.broker.protocol",
];

/// Where a development cluster differs from Kafka's defaults: it starts, fails over, rebalances and
/// applies retention within a test's time, and keeps nothing on its disk that it does not need.
const DEFAULTS: [(&str, &str); 23] = [
    ("broker.heartbeat.interval.ms", "500"),
    ("broker.session.timeout.ms", "3000"),
    ("controller.quorum.election.timeout.ms", "100"),
    ("controller.quorum.fetch.timeout.ms", "1000"),
    ("group.consumer.heartbeat.interval.ms", "500"),
    ("group.consumer.min.heartbeat.interval.ms", "500"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.share.heartbeat.interval.ms", "500"),
    ("group.share.min.heartbeat.interval.ms", "500"),
    ("group.streams.heartbeat.interval.ms", "500"),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("group.streams.min.heartbeat.interval.ms", "500"),
    ("log.dirs", "/data"),
    ("log.retention.check.interval.ms", "1000"),
    ("log.segment.delete.delay.ms", "1000"),
    ("offsets.topic.num.partitions", "3"),
    ("ottla.journal.bytes", "0"),
    ("ottla.recorder.bytes", "0"),
    // The nodes share a store in memory instead.
    ("ottla.remote.storage.url", "file:///remote"),
    ("ottla.reserve.bytes", "0"),
    ("remote.log.manager.task.interval.ms", "500"),
    ("share.coordinator.state.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
];

/// The `[cluster]` table of a scenario.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Topology {
    pub(super) brokers: u32,
    /// How many of the first brokers are also controllers. Without it, all are.
    pub(super) voters: Option<u32>,
    /// The number of nodes that are only controllers.
    controllers: u32,
    racks: u32,
    pub(super) disk_bytes: u64,
    /// The disk in memory never syncs a whole file system.
    #[serde(rename = "disable_syncfs", alias = "syncs_alone")]
    _disable_syncfs: bool,
    pub(super) config: Config,
}

/// A node and its roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) is_broker: bool,
    pub(super) is_controller: bool,
    pub(super) rack: Option<String>,
}

/// The addresses at which clients and other nodes reach a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Addresses {
    pub(super) broker: Option<SocketAddr>,
    pub(super) controller: Option<SocketAddr>,
}

impl Default for Topology {
    fn default() -> Self {
        Self {
            brokers: 1,
            voters: None,
            controllers: 0,
            racks: 0,
            disk_bytes: DISK_BYTES,
            _disable_syncfs: false,
            config: Config::new(),
        }
    }
}

impl Topology {
    pub(super) fn members(&self) -> Result<Vec<Member>, String> {
        if self.brokers == 0 || self.brokers.saturating_add(self.controllers) > NODES_MAX {
            return Err(format!(
                "a cluster needs a broker, and at most {NODES_MAX} nodes"
            ));
        }
        if self.voters == Some(0) && self.controllers == 0 {
            return Err("a cluster needs a controller".to_owned());
        }
        let racks = self.racks.min(self.brokers);
        let brokers = (1..=self.brokers).map(|number| Member {
            id: number.cast_signed(),
            name: format!("broker{number}"),
            is_broker: true,
            is_controller: self.voters.is_none_or(|voters| number <= voters),
            rack: (racks > 0).then(|| format!("rack{}", (number - 1) * racks / self.brokers + 1)),
        });
        let controllers = (1..=self.controllers).map(|number| Member {
            id: (self.brokers + number).cast_signed(),
            name: format!("controller{number}"),
            is_broker: false,
            is_controller: true,
            rack: (racks > 0).then(|| format!("rack{}", (number - 1) % racks + 1)),
        });
        Ok(brokers.chain(controllers).collect())
    }

    /// The settings of `member`, which is one of `all`. It listens on free ports of its own, and
    /// advertises its [`Addresses`].
    pub(super) fn settings(
        &self,
        (member, addresses): &(Member, Addresses),
        all: &[(Member, Addresses)],
        cluster_id: &str,
    ) -> Config {
        let roles = [
            ("broker", "PLAINTEXT", addresses.broker),
            ("controller", "CONTROLLER", addresses.controller),
        ];
        let per_role = |text: &dyn Fn(&str, &str, SocketAddr) -> String| {
            let held = roles.iter();
            let held = held.filter_map(|(role, name, at)| Some(text(role, name, (*at)?)));
            held.collect::<Vec<_>>().join(",")
        };
        let voters = all.iter();
        let voters = voters.filter_map(|(it, at)| Some(format!("{}@{}", it.id, at.controller?)));
        let listeners = per_role(&|_, name, _| format!("{name}://127.0.0.1:0"));
        let advertised = per_role(&|_, name, at| format!("{name}://{at}"));
        let mut settings = vec![
            ("advertised.listeners", advertised),
            ("controller.listener.names", "CONTROLLER".to_owned()),
            ("controller.quorum.voters", Vec::from_iter(voters).join(",")),
            ("listeners", listeners),
            ("node.id", member.id.to_string()),
            ("ottla.cluster.id", cluster_id.to_owned()),
            ("process.roles", per_role(&|role, _, _| role.to_owned())),
        ];
        settings.extend(DEFAULTS.map(|(key, value)| (key, value.to_owned())));
        settings.extend(self.replication().map(|(key, it)| (key, it.to_string())));
        if let Some(rack) = &member.rack {
            let selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
            settings.push(("broker.rack", rack.clone()));
            settings.push(("replica.selector.class", selector.to_owned()));
        }
        let settings = settings.into_iter();
        let settings = settings.map(|(key, value)| (key.to_owned(), value));
        settings.chain(self.config.clone()).collect()
    }

    /// Up to three replicas, of which a majority must be in the ISR.
    fn replication(&self) -> [(&'static str, u32); 7] {
        let replicas = self.brokers.min(3);
        let min_isr = replicas / 2 + 1;
        [
            ("default.replication.factor", replicas),
            ("min.insync.replicas", min_isr),
            ("offsets.topic.replication.factor", replicas),
            ("share.coordinator.state.topic.min.isr", min_isr),
            ("share.coordinator.state.topic.replication.factor", replicas),
            ("transaction.state.log.min.isr", min_isr),
            ("transaction.state.log.replication.factor", replicas),
        ]
    }
}

/// Rejects a user's setting that a development cluster cannot honour.
pub(super) fn check_keys(config: &Config) -> Result<(), String> {
    match config.keys().find(|key| FIXED_KEYS.contains(&key.trim())) {
        Some(key) => Err(format!("{key} cannot be set in a development cluster")),
        None => Ok(()),
    }
}

/// Validates a node's settings.
pub(super) fn parse(config: &Config) -> Result<BrokerConfig, String> {
    let pairs: Vec<_> = config.iter().map(|(k, v)| format!("{k}={v}")).collect();
    BrokerConfig::single_node(&pairs).map_err(|error| error.to_string())
}
