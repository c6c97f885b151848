//! The metadata image and its accessors.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map;
use alloc::vec::Vec;

use ottla_wire::metadata::RegisterControllerRecord;
use ottla_wire::{Str, Uuid};
use serde::{Deserialize, Serialize};

use super::brokers::BrokerRegistration;
use super::features;
use super::security::SecurityImage;
use super::topics::{PartitionImage, TopicImage};

/// The dynamic configuration of one resource, by key. It contains no defaults.
pub type ConfigMap = crate::config::Entries;

/// The type of a configuration resource. The numbers are those of `ConfigRecord`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(i8)]
pub enum ResourceType {
    /// A topic, identified by name.
    Topic = 2,
    /// One broker, or the cluster-wide default if the name is empty.
    Broker = 4,
    /// A broker's loggers; never stored.
    BrokerLogger = 8,
    /// A client metrics subscription (KIP-714).
    ClientMetrics = 16,
    /// A consumer group (KIP-848).
    Group = 32,
}

impl ResourceType {
    /// The type with this wire value, or `None` if the value is unknown.
    #[must_use]
    pub const fn from_number(number: i8) -> Option<Self> {
        Some(match number {
            2 => Self::Topic,
            4 => Self::Broker,
            8 => Self::BrokerLogger,
            16 => Self::ClientMetrics,
            32 => Self::Group,
            _ => return None,
        })
    }
}

/// A resource that has configurations.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConfigResource {
    /// Determines the valid keys and the meaning of `name`.
    pub kind: ResourceType,
    /// A topic name, a broker id in decimal (empty for the cluster-wide default), or a group id.
    pub name: Str,
}

impl ConfigResource {
    /// The resource for a topic's overrides.
    #[must_use]
    pub fn topic(name: impl Into<Str>) -> Self {
        Self {
            kind: ResourceType::Topic,
            name: name.into(),
        }
    }

    /// The resource for one broker's overrides.
    #[must_use]
    pub fn broker(id: i32) -> Self {
        Self {
            kind: ResourceType::Broker,
            name: alloc::format!("{id}").into(),
        }
    }

    /// The resource for the cluster-wide broker defaults.
    #[must_use]
    pub const fn broker_default() -> Self {
        Self {
            kind: ResourceType::Broker,
            name: Str::new(),
        }
    }

    /// The resource for a group's overrides.
    #[must_use]
    pub fn group(id: impl Into<Str>) -> Self {
        Self {
            kind: ResourceType::Group,
            name: id.into(),
        }
    }
}

/// The cluster's metadata at one offset of its log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MetadataImage {
    pub(super) topics: BTreeMap<Str, TopicImage>,
    pub(super) topic_names: BTreeMap<Uuid, Str>,
    pub(super) brokers: BTreeMap<i32, BrokerRegistration>,
    pub(super) controllers: BTreeMap<i32, RegisterControllerRecord>,
    #[serde(serialize_with = "crate::metadata::redact::configs")]
    pub(super) configs: BTreeMap<ConfigResource, ConfigMap>,
    pub(super) features: BTreeMap<Str, i16>,
    pub(super) next_producer_id: Option<(i32, i64, i64)>,
    pub(super) security: SecurityImage,
}

impl MetadataImage {
    /// An empty image, onto which the log is replayed from its start.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A topic by name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&TopicImage> {
        self.topics.get(name)
    }

    /// A topic by id.
    #[must_use]
    pub fn topic_by_id(&self, id: Uuid) -> Option<&TopicImage> {
        self.topics.get(self.topic_names.get(&id)?.as_str())
    }

    /// The id of the topic that currently has this name.
    #[must_use]
    pub fn topic_id(&self, name: &str) -> Option<Uuid> {
        self.topics.get(name).map(|t| t.id)
    }

    /// The name of the topic with this id, unless it was deleted.
    #[must_use]
    pub fn topic_name(&self, id: Uuid) -> Option<&Str> {
        self.topic_names.get(&id)
    }

    /// All topics, in name order.
    pub fn topics(&self) -> btree_map::Values<'_, Str, TopicImage> {
        self.topics.values()
    }

    /// The topics in name order, starting at `from` (inclusive).
    pub fn topics_from<'a>(&'a self, from: &str) -> impl Iterator<Item = &'a TopicImage> + use<'a> {
        self.topics
            .range::<str, _>((
                core::ops::Bound::Included(from),
                core::ops::Bound::Unbounded,
            ))
            .map(|(_, topic)| topic)
    }

    /// The number of topics, including internal ones.
    #[must_use]
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// A partition by topic name and index.
    #[must_use]
    pub fn partition(&self, topic: &str, index: i32) -> Option<&PartitionImage> {
        self.topics.get(topic)?.partition(index)
    }

    /// A partition by topic id and index.
    #[must_use]
    pub fn partition_by_id(&self, topic: Uuid, index: i32) -> Option<&PartitionImage> {
        self.topic_by_id(topic)?.partition(index)
    }

    /// A broker's registration, whether fenced or not.
    #[must_use]
    pub fn broker(&self, id: i32) -> Option<&BrokerRegistration> {
        self.brokers.get(&id)
    }

    /// All registered brokers in id order, including fenced ones.
    pub fn brokers(&self) -> btree_map::Values<'_, i32, BrokerRegistration> {
        self.brokers.values()
    }

    /// The unfenced brokers, in id order.
    pub fn alive_brokers(&self) -> impl Iterator<Item = &BrokerRegistration> {
        self.brokers.values().filter(|b| !b.fenced)
    }

    /// The replicas whose broker is fenced, unregistered or lacks `listener`, or whose log
    /// directory is lost.
    #[must_use]
    pub fn offline_replicas(&self, partition: &PartitionImage, listener: &str) -> Vec<i32> {
        let is_online = |id: i32| {
            let broker = self.broker(id).filter(|broker| !broker.fenced);
            broker.is_some_and(|broker| broker.endpoint(listener).is_some())
                && !partition.is_lost(id)
        };
        let replicas = partition.replicas.iter().copied();
        replicas.filter(|&id| !is_online(id)).collect()
    }

    /// The cordoned directories that a broker's registration must get so that it agrees with
    /// `cordoned`. `None` if it does, or if `metadata.version` has no cordons.
    #[doc(hidden)]
    #[must_use]
    pub fn cordon_change(&self, broker_id: i32, cordoned: &[Uuid]) -> Option<Vec<Uuid>> {
        let broker = self.broker(broker_id)?;
        let registered = broker.log_dirs.iter().copied();
        let wanted: Vec<Uuid> = registered.filter(|id| cordoned.contains(id)).collect();
        let current = broker.cordoned_log_dirs.as_deref().unwrap_or_default();
        (self.supports_cordoned_directories() && wanted != current).then_some(wanted)
    }

    /// The registered controllers, in id order.
    pub fn controllers(&self) -> btree_map::Values<'_, i32, RegisterControllerRecord> {
        self.controllers.values()
    }

    /// The dynamic configuration of `resource`, which may be empty.
    #[must_use]
    pub fn configs(&self, resource: &ConfigResource) -> &ConfigMap {
        static NONE: ConfigMap = ConfigMap::new();
        self.configs.get(resource).unwrap_or(&NONE)
    }

    /// A topic's configuration overrides, which may be empty.
    #[must_use]
    pub fn topic_configs(&self, topic: &str) -> &ConfigMap {
        self.configs(&ConfigResource::topic(topic))
    }

    /// The dynamic value of `key`, without fallback to a default.
    #[must_use]
    pub fn config(&self, resource: &ConfigResource, key: &str) -> Option<&str> {
        self.configs
            .get(resource)?
            .get(key)
            .map(|value| value.as_str())
    }

    /// All resources that have a dynamic configuration.
    pub fn configured(&self) -> btree_map::Iter<'_, ConfigResource, ConfigMap> {
        self.configs.iter()
    }

    /// The finalized levels of all enabled features, including `metadata.version`.
    #[must_use]
    pub const fn features(&self) -> &BTreeMap<Str, i16> {
        &self.features
    }

    /// The finalized level of a feature, or 0 if it is disabled.
    #[must_use]
    pub fn feature(&self, name: &str) -> i16 {
        self.features.get(name).copied().unwrap_or(0)
    }

    /// The level of `metadata.version`, or the lowest supported level if none is finalized.
    #[must_use]
    pub fn metadata_version(&self) -> i16 {
        self.features
            .get(features::METADATA_VERSION)
            .copied()
            .unwrap_or(features::METADATA_VERSION_MIN)
    }

    /// The first producer id that has not been allocated.
    #[must_use]
    pub fn next_producer_id(&self) -> i64 {
        self.next_producer_id.map_or(0, |(_, _, next)| next)
    }

    /// Whether eligible leader replicas are enabled (KIP-966).
    #[must_use]
    pub fn elr_enabled(&self) -> bool {
        self.feature(features::ELR_VERSION) > 0
    }

    /// Whether `metadata.version` supports controller registration (KIP-919).
    #[must_use]
    pub fn supports_controller_registration(&self) -> bool {
        self.metadata_version() >= features::CONTROLLERS_METADATA_VERSION_MIN
    }

    /// Whether `metadata.version` supports replica directory assignments (KIP-858).
    #[must_use]
    pub fn supports_directory_assignment(&self) -> bool {
        self.metadata_version() >= features::DIRECTORIES_METADATA_VERSION_MIN
    }

    /// Whether `metadata.version` supports cordoned log directories (KIP-1066).
    #[must_use]
    pub fn supports_cordoned_directories(&self) -> bool {
        self.metadata_version() >= features::CORDONED_METADATA_VERSION_MIN
    }
}
