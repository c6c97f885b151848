//! Converts the textual configuration to typed settings for each part of the broker.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use ottla_core::{
    config::{Entries, Layers, listeners::Listener},
    limits::FRAME_BYTES_MAX,
    metadata::partition_config,
    replication::Policy,
};

use crate::{
    config::{BrokerConfig, SecuritySettings},
    coordinator::GroupSettings,
    loggers::Loggers,
    metadata::MetadataSettings,
    storage::{PartitionConfig, StorageSettings, TieredSettings},
};

/// How long a clean shutdown waits for requests in flight: longer than a consumer's usual long poll
/// (half a second), and shorter than a service manager's stop timeout (ten seconds or more).
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// How long a fetch session must be idle before any other may evict it. Kafka uses the same value.
const FETCH_SESSION_IDLE_MIN: Duration = Duration::from_secs(120);

/// The startup settings of a broker.
#[derive(Clone, Debug)]
pub struct BrokerSettings {
    /// `node.id`.
    pub node_id: i32,
    /// Listeners and connection limits.
    pub net: NetSettings,
    /// Log directories and storage limits.
    pub storage: StorageSettings,
    /// The metadata quorum and this broker's registration.
    pub metadata: MetadataSettings,
    /// The group coordinator.
    pub groups: GroupSettings,
    /// `max.incremental.fetch.session.cache.slots`.
    pub fetch_session_slots: usize,
    /// How long a fetch session must be idle before another may evict it. Kafka has no key for
    /// this.
    pub fetch_session_idle_min: Duration,
    /// `fetch.max.bytes`: the size limit of one fetch response.
    pub fetch_max_bytes: usize,
    /// Whether consumers are sent to a replica in their rack (`replica.selector.class`, KIP-392).
    pub reads_by_rack: bool,
    /// The handle through which admin requests read and change log levels.
    pub loggers: Loggers,
    /// Keys whose values come from a config provider. DescribeConfigs reports them as sensitive.
    pub secret_keys: BTreeSet<String>,
    /// The listeners' protocols, and the authorizer.
    pub security: SecuritySettings,
    /// Whether ApiVersions offers client metrics (KIP-714). That needs a metrics listener.
    pub offers_client_metrics: bool,
    /// `telemetry.max.bytes`: the size limit of one push of client metrics.
    pub telemetry_max_bytes: usize,
    /// `None` without `remote.log.storage.system.enable`.
    pub tiered: Option<TieredSettings>,
}

impl BrokerSettings {
    /// Extracts the settings from a validated configuration.
    #[must_use]
    pub fn new(config: &BrokerConfig) -> Self {
        let none = Entries::new();
        let layers = Layers {
            broker: &none,
            cluster: &none,
            file: &config.entries,
        };
        Self {
            node_id: config.node_id,
            net: NetSettings::new(config),
            storage: storage(config, &layers),
            metadata: MetadataSettings::new(config),
            groups: GroupSettings::from_layers(config.node_id, &layers),
            fetch_session_slots: config.get_usize("max.incremental.fetch.session.cache.slots"),
            fetch_session_idle_min: FETCH_SESSION_IDLE_MIN,
            fetch_max_bytes: config.get_usize("fetch.max.bytes"),
            reads_by_rack: config.reads_by_rack(),
            loggers: Loggers::default(),
            secret_keys: config.secret_keys.clone(),
            security: config.security.clone(),
            offers_client_metrics: config.metrics_address.is_some(),
            telemetry_max_bytes: config.get_usize("telemetry.max.bytes"),
            tiered: config.remote_storage.clone().map(|location| {
                let mut tiered = TieredSettings::new(location);
                tiered.cache_bytes = config.remote_cache_bytes;
                tiered.delete_delay = config.remote_delete_delay().unwrap_or(tiered.delete_delay);
                tiered
            }),
        }
    }
}

/// The static network configuration. Connection limits are dynamic, and are read from the metadata
/// instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetSettings {
    /// `listeners`.
    pub listeners: Vec<ListenerSettings>,
    /// `socket.request.max.bytes`; at most [`FRAME_BYTES_MAX`].
    pub socket_request_max_bytes: usize,
    /// `socket.send.buffer.bytes`. `None` unless the file sets a size, because the operating system
    /// adapts to a long link, on which Kafka's default limits the rate.
    pub socket_send_buffer_bytes: Option<usize>,
    /// `socket.receive.buffer.bytes`, likewise.
    pub socket_receive_buffer_bytes: Option<usize>,
    /// `connections.max.idle.ms`.
    pub connections_max_idle: Duration,
    /// How long a clean shutdown waits for requests in flight.
    pub shutdown_grace: Duration,
}

/// One of `listeners`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerSettings {
    /// The listener's name, such as `PLAINTEXT`.
    pub name: Arc<str>,
    /// The host to bind; empty for all interfaces.
    pub host: String,
    /// The port to bind; 0 picks a free one.
    pub port: u16,
    /// Whether this is a controller listener.
    pub is_for_controllers: bool,
    /// Whether only other nodes use this listener, which exempts it from `max.connections`.
    pub is_for_nodes: bool,
}

impl Default for NetSettings {
    /// Kafka's defaults, with one plaintext listener on the loopback interface.
    fn default() -> Self {
        Self {
            listeners: vec![ListenerSettings {
                name: "PLAINTEXT".into(),
                host: "127.0.0.1".into(),
                port: 9092,
                is_for_controllers: false,
                is_for_nodes: false,
            }],
            socket_request_max_bytes: (100 << 20).min(FRAME_BYTES_MAX),
            socket_send_buffer_bytes: None,
            socket_receive_buffer_bytes: None,
            connections_max_idle: Duration::from_secs(600),
            shutdown_grace: Duration::from_secs(5),
        }
    }
}

impl NetSettings {
    /// Extracts the network settings from a validated configuration.
    #[must_use]
    pub fn new(config: &BrokerConfig) -> Self {
        let inter_broker = config.inter_broker_listener();
        let has_several_listeners = config.listeners.len() > 1;
        let listener = |listener: &Listener, is_for_controllers| ListenerSettings {
            name: Arc::from(listener.name.as_str()),
            host: listener.host.clone(),
            port: listener.port,
            is_for_controllers,
            is_for_nodes: is_for_controllers
                || has_several_listeners && listener.name == inter_broker,
        };
        let clients = config.listeners.iter().map(|one| listener(one, false));
        // A standalone node opens no controller listener, because no other node contacts it.
        let controllers = config.controller_listeners.iter();
        let controllers = controllers.filter(|_| !config.is_alone());
        let frame_max = config.get_usize("socket.request.max.bytes");
        let buffer = |key: &str| {
            Some(config.get_usize(key)).filter(|it| *it > 0 && config.entries.contains_key(key))
        };
        Self {
            listeners: clients
                .chain(controllers.map(|one| listener(one, true)))
                .collect(),
            socket_request_max_bytes: frame_max.min(FRAME_BYTES_MAX),
            socket_send_buffer_bytes: buffer("socket.send.buffer.bytes"),
            socket_receive_buffer_bytes: buffer("socket.receive.buffer.bytes"),
            connections_max_idle: idle(config.get_i64("connections.max.idle.ms")),
            shutdown_grace: SHUTDOWN_GRACE,
        }
    }
}

/// A negative timeout means never, as in Kafka.
fn idle(ms: i64) -> Duration {
    u64::try_from(ms).map_or(Duration::MAX, Duration::from_millis)
}

fn storage(config: &BrokerConfig, layers: &Layers<'_>) -> StorageSettings {
    let mut metadata_config = PartitionConfig::default();
    // Metadata records may be deleted only once a snapshot covers them.
    metadata_config.log.delete = false;
    metadata_config.log.retention_ms = None;
    metadata_config.log.segment_bytes = u32::try_from(config.get_i64("metadata.log.segment.bytes"))
        .unwrap_or(metadata_config.log.segment_bytes);
    if !config.is_alone() {
        metadata_config.policy = Policy::Majority;
    }
    StorageSettings {
        metadata_log_dir: Some(config.metadata_log_dir.clone()),
        cluster_id: config.cluster_id.clone(),
        recovery_threads_per_data_dir: config.get_usize("num.recovery.threads.per.data.dir").max(1),
        checkpoint_interval: config.get_ms("log.flush.offset.checkpoint.interval.ms"),
        high_watermark_interval: config
            .get_ms("replica.high.watermark.checkpoint.interval.ms")
            .max(std::time::Duration::from_millis(1)),
        delete_delay: config.get_ms("log.segment.delete.delay.ms"),
        default_config: partition_config(layers, &Entries::new()),
        metadata_config,
        format_if_empty: config.formats_itself(),
        is_shared: !config.is_alone(),
        reserve_bytes: config.reserve_bytes,
        journal_bytes: config.journal_bytes,
        recorder_bytes: config.recorder_bytes,
        cordoned_log_dirs: config.cordoned_log_dirs(),
        ..StorageSettings::new(config.node_id, config.log_dirs.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_kafkas() {
        let settings = BrokerSettings::new(&BrokerConfig::single_node(&[]).unwrap());
        assert_eq!(settings.net, NetSettings::default());
        assert!(!settings.storage.metadata_config.log.delete);
        assert_eq!(settings.storage.default_config.log.segment_bytes, 1 << 30);
    }

    #[test]
    fn producer_snapshot_interval_does_not_shrink_with_the_segments() {
        let interval = |segment_bytes: u32| {
            let overrides = [format!("log.segment.bytes={segment_bytes}")];
            let config = BrokerConfig::single_node(&overrides).unwrap();
            let log = BrokerSettings::new(&config).storage.default_config.log;
            log.snapshot_interval_bytes
        };
        assert_eq!(interval(1 << 20), 64 << 20);
        assert_eq!(interval(1 << 30), 64 << 20);
    }

    #[test]
    fn offsets_load_buffer_size_is_capped_at_one_mebibyte() {
        let read_bytes = |bytes: u32| {
            let overrides = [format!("offsets.load.buffer.size={bytes}")];
            let config = BrokerConfig::single_node(&overrides).unwrap();
            BrokerSettings::new(&config).groups.load_read_bytes
        };
        assert_eq!(read_bytes(1), 1);
        assert_eq!(read_bytes(5_242_880), 1 << 20);
    }

    #[test]
    fn socket_buffer_has_a_size_only_if_the_file_gives_one() {
        for (value, expected, warnings) in [
            (None, None, 0),
            (Some(-1), None, 0),
            (Some(-2), None, 1),
            (Some(0), None, 1),
            (Some(102_400), Some(102_400), 0),
        ] {
            let overrides =
                Vec::from_iter(value.map(|it| format!("socket.send.buffer.bytes={it}")));
            let config = BrokerConfig::single_node(&overrides).unwrap();
            let settings = NetSettings::new(&config);
            assert_eq!(config.warnings().len(), warnings);
            assert_eq!(settings.socket_send_buffer_bytes, expected);
            assert_eq!(settings.socket_receive_buffer_bytes, None);
        }
    }

    #[test]
    fn request_size_and_idle_limits_are_applied() {
        let overrides = [
            "socket.request.max.bytes=1048576".to_owned(),
            "connections.max.idle.ms=-1".to_owned(),
        ];
        let settings = NetSettings::new(&BrokerConfig::single_node(&overrides).unwrap());
        assert_eq!(settings.socket_request_max_bytes, 1 << 20);
        assert_eq!(settings.connections_max_idle, Duration::MAX);
    }
}
