//! Typed settings for the metadata task and the quorum.

use std::{path::PathBuf, time::Duration};

use ottla_client::security::Connector;
use ottla_core::{
    config::{Entries, listeners},
    controller::{Controller, ControllerSettings},
    limits::DISCONNECT_ELECTION_DELAY_MAX,
    metadata::Endpoint,
    quorum::Timing,
};
use ottla_wire::Str;

use crate::{
    config::{BrokerConfig, Roles},
    fetch_client::{FetchBytes, FetchSettings},
    quorum::{ControllerEndpoint, Voter, parse_voter},
};

/// The startup settings of the metadata task.
#[derive(Clone, Debug)]
pub struct MetadataSettings {
    /// `node.id`.
    pub node_id: i32,
    /// The properties file and its overrides.
    pub file: Entries,
    /// `log.dirs`.
    pub log_dirs: Vec<PathBuf>,
    /// `metadata.log.dir`, or the first of the log directories.
    pub metadata_log_dir: PathBuf,
    /// The advertised listeners, with the ports that were actually bound.
    pub endpoints: Vec<Endpoint>,
    /// `broker.rack`.
    pub rack: Option<String>,
    /// The advertised controller endpoint. Formatting writes it to a new quorum's voter set.
    pub controller: ControllerEndpoint,
    /// Whether `controller.quorum.voters` is set, which makes the quorum static.
    pub is_static_quorum: bool,
    /// The parsed `controller.quorum.voters`.
    pub configured_voters: Vec<Voter>,
    /// Whether the node has both roles, and its configuration names no other controller.
    pub begins_alone: bool,
    /// The settings for a multi-node cluster; `None` on a standalone node.
    pub cluster: Option<ClusterSettings>,
    /// `metadata.log.max.record.bytes.between.snapshots`.
    pub max_bytes_between_snapshots: u64,
    /// `metadata.log.max.snapshot.interval.ms`; `None` for no limit.
    pub max_snapshot_interval: Option<Duration>,
    /// Plaintext, until [`Broker::start`](crate::Broker::start) has read the listeners' stores.
    pub connectors: Connectors,
}

/// How a node secures its connections to other nodes.
#[derive(Clone, Debug, Default)]
pub struct Connectors {
    pub(crate) inter_broker: Connector,
    pub(crate) controller: Connector,
    /// The id of the controller listener's security protocol.
    pub(crate) controller_protocol: i16,
}

/// Settings that only a node in a multi-node cluster needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// `process.roles`.
    pub roles: Roles,
    /// `controller.quorum.election.timeout.ms` and `controller.quorum.fetch.timeout.ms`.
    pub timing: Timing,
    /// `controller.quorum.request.timeout.ms`.
    pub request_timeout: Duration,
    /// `broker.heartbeat.interval.ms`.
    pub heartbeat_interval: Duration,
    /// `initial.broker.registration.timeout.ms`.
    pub registration_timeout: Duration,
    /// `inter.broker.listener.name`.
    pub inter_broker_listener: Str,
    /// The settings of the replica fetchers.
    pub fetching: FetchSettings,
    /// `controller.quorum.bootstrap.servers`.
    pub bootstrap: Vec<(String, u16)>,
    /// `controller.quorum.auto.join.enable`.
    pub joins_quorum: bool,
    /// Whether the controller listener has an advertised host name.
    pub is_named: bool,
}

impl MetadataSettings {
    /// A controller with an empty image.
    pub(super) fn new_controller(&self) -> Controller {
        Controller::new(ControllerSettings {
            node_id: self.node_id,
            is_alone: self.cluster.is_none(),
            file: self.file.clone(),
            max_bytes_between_snapshots: self.max_bytes_between_snapshots,
            max_snapshot_interval: self.max_snapshot_interval,
        })
    }

    /// Extracts the settings from a validated configuration.
    #[must_use]
    pub fn new(config: &BrokerConfig) -> Self {
        let interval = config.get_ms("metadata.log.max.snapshot.interval.ms");
        let controller = config.advertised_controller.as_ref();
        let listener = controller.map_or("CONTROLLER", |l| l.name.as_str());
        let voters = config.get_list("controller.quorum.voters");
        let endpoints = config.advertised_listeners.iter().map(|listener| Endpoint {
            listener: Str::from(&listener.name),
            host: Str::from(&listener.host),
            port: listener.port,
            security_protocol: listener.protocol.id(),
        });
        Self {
            node_id: config.node_id,
            file: config.entries.clone(),
            log_dirs: config.log_dirs.clone(),
            metadata_log_dir: config.metadata_log_dir.clone(),
            endpoints: endpoints.collect(),
            rack: config.rack.clone(),
            controller: ControllerEndpoint {
                name: listener.to_owned(),
                host: controller
                    .map(|l| l.host.as_str())
                    .filter(|host| !host.is_empty())
                    .unwrap_or("localhost")
                    .to_owned(),
                port: controller.map_or(9093, |l| l.port),
            },
            is_static_quorum: !voters.is_empty(),
            configured_voters: voters
                .iter()
                .filter_map(|voter| parse_voter(voter, listener))
                .collect(),
            begins_alone: config.begins_alone(),
            cluster: (!config.is_alone()).then(|| ClusterSettings::new(config)),
            max_bytes_between_snapshots: config
                .get_i64("metadata.log.max.record.bytes.between.snapshots")
                .max(1)
                .cast_unsigned(),
            max_snapshot_interval: (!interval.is_zero()).then_some(interval),
            connectors: Connectors::default(),
        }
    }
}

impl ClusterSettings {
    fn new(config: &BrokerConfig) -> Self {
        Self {
            roles: config.roles,
            timing: Timing {
                election: config.get_ms("controller.quorum.election.timeout.ms"),
                fetch: config.get_ms("controller.quorum.fetch.timeout.ms"),
                lost: DISCONNECT_ELECTION_DELAY_MAX,
            },
            request_timeout: config.get_ms("controller.quorum.request.timeout.ms"),
            heartbeat_interval: config.get_ms("broker.heartbeat.interval.ms"),
            registration_timeout: config.get_ms("initial.broker.registration.timeout.ms"),
            inter_broker_listener: Str::from(config.inter_broker_listener()),
            fetching: fetch_settings(config),
            bootstrap: config
                .get_list("controller.quorum.bootstrap.servers")
                .iter()
                .filter_map(|server| address(server))
                .collect(),
            joins_quorum: config.get_bool("controller.quorum.auto.join.enable"),
            is_named: config
                .advertised_controller
                .as_ref()
                .is_some_and(|listener| !listener.host.is_empty()),
        }
    }
}

fn fetch_settings(config: &BrokerConfig) -> FetchSettings {
    let bytes = |name| i32::try_from(config.get_i64(name)).unwrap_or(i32::MAX);
    let metadata = bytes("controller.quorum.fetch.max.bytes");
    FetchSettings {
        serves_consumers: config.reads_by_rack(),
        wait: config.get_ms("replica.fetch.wait.max.ms"),
        metadata_wait: config.get_ms("controller.quorum.fetch.timeout.ms") / 4,
        pause_max: config.get_ms("replica.fetch.backoff.ms"),
        topics: FetchBytes {
            least: bytes("replica.fetch.min.bytes").max(1),
            of_each: bytes("replica.fetch.max.bytes"),
            of_all: bytes("replica.fetch.response.max.bytes"),
        },
        metadata: FetchBytes {
            least: 1,
            of_each: metadata,
            of_all: metadata,
        },
    }
}

fn address(server: &str) -> Option<(String, u16)> {
    let (host, port) = listeners::parse_address(server.trim())?;
    Some((host.to_owned(), port))
}
