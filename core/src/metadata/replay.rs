//! Applying a record to the image, and reverting it.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use ottla_wire::metadata::{
    BrokerRegistrationChangeRecord, ClearElrRecord, ConfigRecord, FeatureLevelRecord,
    MetadataRecord, PartitionChangeRecord, PartitionRecord, ProducerIdsRecord,
    RegisterControllerRecord, RemoveTopicRecord, TopicRecord,
};
use ottla_wire::{Str, Uuid};
use serde::{Deserialize, Serialize};

use super::brokers::{BrokerRegistration, SupportedVersions};
use super::copies::MIN_ISR;
use super::delta::MetadataDelta;
use super::features;
use super::image::{ConfigMap, ConfigResource, MetadataImage, ResourceType};
use super::security::SecurityChange;
use super::topics::{PartitionImage, TopicImage};
use crate::log::remote::ledger;

/// Why a record is inconsistent with the records before it. The log is corrupt, or was written by
/// an unsupported version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// A topic with that name or id already exists.
    #[error("cannot create topic {name} ({id}): it already exists with id {there}")]
    TopicExists {
        /// The name in the record.
        name: Str,
        /// The id in the record.
        id: Uuid,
        /// The id of the existing topic.
        there: Uuid,
    },
    /// No topic has that id.
    #[error("no topic has the id {id}")]
    UnknownTopic {
        /// The id in the record.
        id: Uuid,
    },
    /// The topic has no such partition.
    #[error("the topic {topic} has no partition {partition}")]
    UnknownPartition {
        /// The topic's id.
        topic: Uuid,
        /// The partition in the record.
        partition: i32,
    },
    /// The broker is not registered, or is registered with another epoch.
    #[error(
        "broker {id} is not registered with epoch {epoch} (current epoch: {})",
registered.map_or_else(|| "none".into(), |current| alloc::format!("{current}"))
    )]
    UnknownBroker {
        /// The broker in the record.
        id: i32,
        /// The epoch in the record.
        epoch: i64,
        /// The broker's current epoch, or `None` if it is not registered.
        registered: Option<i64>,
    },
    /// The configuration resource type is unknown.
    #[error("no configuration resource has the type {number}")]
    UnknownResourceType {
        /// The number in the record.
        number: i8,
    },
    /// The cluster has finalized a feature level that this release does not support.
    #[error(
        "the cluster runs {name} at level {level}, which this release does not support: {}",
        features::describe_support(name)
    )]
    UnsupportedFeature {
        /// The feature name in the record.
        name: Str,
        /// The level in the record.
        level: i16,
    },
}

/// Reverts one replayed record. Undos must be applied newest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Undo(Option<Box<UndoStep>>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum UndoStep {
    RemoveTopic(Uuid),
    #[serde(serialize_with = "crate::metadata::redact::deleted_topic")]
    RestoreTopic(TopicImage, Option<ConfigMap>),
    Partitions(Uuid, Vec<(i32, Option<PartitionImage>)>),
    ManyTopics(Vec<UndoStep>),
    #[serde(serialize_with = "crate::metadata::redact::config")]
    Config(ConfigResource, String, Option<String>),
    Broker(i32, Option<BrokerRegistration>),
    Controller(i32, Option<RegisterControllerRecord>),
    Feature(Str, Option<i16>),
    ProducerIds(Option<(i32, i64, i64)>),
    Security(SecurityChange),
}

impl Undo {
    fn step(step: UndoStep) -> Self {
        Self(Some(Box::new(step)))
    }
}

impl UndoStep {
    fn partitions(&self) -> Vec<&PartitionImage> {
        match self {
            Self::RestoreTopic(topic, _) => topic.partitions.values().collect(),
            Self::Partitions(_, all) => all.iter().filter_map(|it| it.1.as_ref()).collect(),
            Self::ManyTopics(steps) => steps.iter().flat_map(Self::partitions).collect(),
            _ => Vec::new(),
        }
    }

    fn partitions_mut(&mut self) -> Vec<&mut PartitionImage> {
        match self {
            Self::RestoreTopic(topic, _) => topic.partitions.values_mut().collect(),
            Self::Partitions(_, all) => all.iter_mut().filter_map(|it| it.1.as_mut()).collect(),
            Self::ManyTopics(steps) => steps.iter_mut().flat_map(Self::partitions_mut).collect(),
            _ => Vec::new(),
        }
    }
}

impl MetadataImage {
    /// All partitions, and then their earlier states in `undo`.
    pub(crate) fn partition_states<'a>(
        &'a self,
        undo: impl Iterator<Item = &'a Undo>,
    ) -> impl Iterator<Item = &'a PartitionImage> {
        let present = self.topics.values().flat_map(|it| it.partitions.values());
        let steps = undo.filter_map(|it| it.0.as_deref());
        present.chain(steps.flat_map(UndoStep::partitions))
    }

    /// The same states in the same order, for restoring a recording.
    pub(crate) fn partition_states_mut<'a>(
        &'a mut self,
        undo: impl Iterator<Item = &'a mut Undo>,
    ) -> impl Iterator<Item = &'a mut PartitionImage> {
        let topics = self.topics.values_mut();
        let present = topics.flat_map(|it| it.partitions.values_mut());
        let steps = undo.filter_map(|it| it.0.as_deref_mut());
        present.chain(steps.flat_map(UndoStep::partitions_mut))
    }

    /// Applies one record, marks its changes in `delta`, and returns the [`Undo`] for it. A record
    /// that fails leaves the image unchanged.
    ///
    /// Transaction markers have no effect here. [`super::TransactionBuffer`] handles them.
    pub fn replay(
        &mut self,
        record: &MetadataRecord,
        delta: &mut MetadataDelta,
    ) -> Result<Undo, ReplayError> {
        match record {
            MetadataRecord::Topic(r) => self.replay_topic(r, delta),
            MetadataRecord::RemoveTopic(r) => self.replay_remove_topic(r, delta),
            MetadataRecord::Partition(r) => self.replay_partition(r, delta),
            MetadataRecord::PartitionChange(r) => self.replay_partition_change(r, delta),
            MetadataRecord::ClearElr(r) => Ok(self.replay_clear_elr(r, delta)),
            MetadataRecord::Config(r) => self.replay_config(r, delta),
            MetadataRecord::RegisterBroker(r) => {
                let broker = BrokerRegistration::from_record(r);
                Ok(self.set_broker(r.broker_id, Some(broker), delta))
            }
            MetadataRecord::UnregisterBroker(r) => {
                self.registered_broker(r.broker_id, r.broker_epoch)?;
                Ok(self.set_broker(r.broker_id, None, delta))
            }
            MetadataRecord::BrokerRegistrationChange(r) => self.replay_change(r, delta),
            MetadataRecord::FenceBroker(r) => self.replay_fenced(r.id, r.epoch, true, delta),
            MetadataRecord::UnfenceBroker(r) => self.replay_fenced(r.id, r.epoch, false, delta),
            MetadataRecord::RegisterController(r) => Ok(self.replay_controller(r)),
            MetadataRecord::FeatureLevel(r) => self.replay_feature(r, delta),
            MetadataRecord::ProducerIds(r) => Ok(self.replay_producer_ids(r, delta)),
            MetadataRecord::NoOp(_) => Ok(self.replay_added(record)),
            MetadataRecord::BeginTransaction(_)
            | MetadataRecord::EndTransaction(_)
            | MetadataRecord::AbortTransaction(_)
            // Written by clusters that migrated from ZooKeeper. Kafka 4 also ignores it.
            | MetadataRecord::ZkMigrationState(_) => Ok(Undo::default()),
            record => Ok(match SecurityChange::of(record) {
                Some(change) => Undo::step(UndoStep::Security(self.security.apply(change))),
                None => Undo::default(),
            }),
        }
    }

    /// Reverts the most recently replayed record that has not been reverted yet.
    pub fn undo(&mut self, undo: Undo) {
        if let Some(step) = undo.0 {
            self.revert(*step);
        }
    }

    fn revert(&mut self, step: UndoStep) {
        match step {
            UndoStep::RemoveTopic(id) => {
                if let Some(name) = self.topic_names.remove(&id) {
                    self.topics.remove(name.as_str());
                }
            }
            UndoStep::RestoreTopic(topic, configs) => {
                if let Some(configs) = configs {
                    self.configs
                        .insert(ConfigResource::topic(topic.name.clone()), configs);
                }
                self.topic_names.insert(topic.id, topic.name.clone());
                self.topics.insert(topic.name.clone(), topic);
            }
            UndoStep::Partitions(topic, partitions) => {
                if let Some(topic) = self.topic_mut(topic) {
                    for (index, before) in partitions {
                        set(&mut topic.partitions, index, before);
                    }
                }
            }
            UndoStep::ManyTopics(steps) => steps.into_iter().for_each(|step| self.revert(step)),
            UndoStep::Config(resource, key, before) => {
                self.set_config(resource, key, before);
            }
            UndoStep::Broker(id, before) => {
                set(&mut self.brokers, id, before);
            }
            UndoStep::Controller(id, before) => {
                set(&mut self.controllers, id, before);
            }
            UndoStep::Feature(name, before) => {
                set(&mut self.features, name, before);
            }
            UndoStep::ProducerIds(before) => self.next_producer_id = before,
            UndoStep::Security(change) => drop(self.security.apply(change)),
        }
    }

    pub(super) fn topic_mut(&mut self, id: Uuid) -> Option<&mut TopicImage> {
        self.topics.get_mut(self.topic_names.get(&id)?.as_str())
    }

    fn replay_topic(
        &mut self,
        record: &TopicRecord,
        delta: &mut MetadataDelta,
    ) -> Result<Undo, ReplayError> {
        let id = record.topic_id;
        let there = self
            .topic_id(&record.name)
            .or(self.topic_names.contains_key(&id).then_some(id));
        if let Some(there) = there {
            return Err(ReplayError::TopicExists {
                name: record.name.detach(),
                id,
                there,
            });
        }
        let name = record.name.detach();
        delta.topic(id, &name).created = true;
        self.topic_names.insert(id, name.clone());
        let topic = TopicImage {
            name: name.clone(),
            id,
            partitions: Default::default(),
        };
        self.topics.insert(name, topic);
        Ok(Undo::step(UndoStep::RemoveTopic(id)))
    }

    fn replay_remove_topic(
        &mut self,
        record: &RemoveTopicRecord,
        delta: &mut MetadataDelta,
    ) -> Result<Undo, ReplayError> {
        let id = record.topic_id;
        let removed = self
            .topic_names
            .remove(&id)
            .and_then(|name| self.topics.remove(name.as_str()));
        let Some(topic) = removed else {
            return Err(ReplayError::UnknownTopic { id });
        };
        delta.mark_topic(&topic);
        delta.topic(id, &topic.name).deleted = true;
        let resource = ConfigResource::topic(topic.name.clone());
        let configs = self.configs.remove(&resource);
        if configs.is_some() {
            delta.configs.insert(resource);
        }
        Ok(Undo::step(UndoStep::RestoreTopic(topic, configs)))
    }

    fn replay_partition(
        &mut self,
        record: &PartitionRecord,
        delta: &mut MetadataDelta,
    ) -> Result<Undo, ReplayError> {
        let id = record.topic_id;
        let topic = self.topic_mut(id).ok_or(ReplayError::UnknownTopic { id })?;
        delta
            .topic(id, &topic.name)
            .partitions
            .insert(record.partition_id);
        let partition = PartitionImage::from_record(record);
        let before = topic.insert_partition(record.partition_id, partition);
        Ok(Undo::step(UndoStep::Partitions(
            id,
            Vec::from([(record.partition_id, before)]),
        )))
    }

    fn replay_partition_change(
        &mut self,
        record: &PartitionChangeRecord,
        delta: &mut MetadataDelta,
    ) -> Result<Undo, ReplayError> {
        let (id, index) = (record.topic_id, record.partition_id);
        let topic = self.topic_mut(id).ok_or(ReplayError::UnknownTopic { id })?;
        let unknown = ReplayError::UnknownPartition {
            topic: id,
            partition: index,
        };
        let partition = topic.partitions.get_mut(&index).ok_or(unknown)?;
        let before = partition.clone();
        partition.merge(record);
        delta.topic(id, &topic.name).partitions.insert(index);
        Ok(Undo::step(UndoStep::Partitions(
            id,
            Vec::from([(index, Some(before))]),
        )))
    }

    /// Clears the eligible leader replicas of one topic, or of all topics if the name is empty.
    fn replay_clear_elr(&mut self, record: &ClearElrRecord, delta: &mut MetadataDelta) -> Undo {
        let change = PartitionChangeRecord {
            eligible_leader_replicas: Some(Vec::new()),
            last_known_elr: Some(Vec::new()),
            ..Default::default()
        };
        let mut steps = Vec::new();
        let all = record.topic_name.is_empty();
        for topic in self
            .topics
            .values_mut()
            .filter(|t| all || t.name == record.topic_name)
        {
            let mut before = Vec::new();
            for (&index, partition) in &mut topic.partitions {
                if partition.eligible_leader_replicas.is_empty()
                    && partition.last_known_elr.is_empty()
                {
                    continue;
                }
                before.push((index, Some(partition.clone())));
                partition.merge(&change);
                delta.topic(topic.id, &topic.name).partitions.insert(index);
            }
            if !before.is_empty() {
                steps.push(UndoStep::Partitions(topic.id, before));
            }
        }
        Undo::step(UndoStep::ManyTopics(steps))
    }

    fn replay_config(
        &mut self,
        record: &ConfigRecord,
        delta: &mut MetadataDelta,
    ) -> Result<Undo, ReplayError> {
        let number = record.resource_type;
        let kind =
            ResourceType::from_number(number).ok_or(ReplayError::UnknownResourceType { number })?;
        let resource = ConfigResource {
            kind,
            name: record.resource_name.detach(),
        };
        delta.configs.insert(resource.clone());
        if record.name.as_str() == ledger::COPIED {
            // Like a default, the mark is part of every partition's configuration.
            delta.configs.insert(ConfigResource::broker_default());
        }
        let key = String::from(record.name.as_str());
        let min_isrs = match key == MIN_ISR {
            true => self.min_isrs_under(&resource),
            false => Vec::new(),
        };
        let before = self.set_config(
            resource.clone(),
            key.clone(),
            record.value.as_ref().map(|v| String::from(v.as_str())),
        );
        let config = UndoStep::Config(resource, key, before);
        let bounded = min_isrs.into_iter();
        let bounded = bounded.filter_map(|(id, before)| self.bound_copies(id, before));
        let mut steps = Vec::from_iter(bounded.map(|(id, it)| UndoStep::Partitions(id, it)));
        if steps.is_empty() {
            return Ok(Undo::step(config));
        }
        steps.push(config);
        Ok(Undo::step(UndoStep::ManyTopics(steps)))
    }

    /// Sets or removes one value, and returns the old one. Drops a resource that has no values
    /// left.
    fn set_config(
        &mut self,
        resource: ConfigResource,
        key: String,
        value: Option<String>,
    ) -> Option<String> {
        match value {
            Some(value) => self.configs.entry(resource).or_default().insert(key, value),
            None => {
                let map = self.configs.get_mut(&resource)?;
                let before = map.remove(key.as_str());
                if map.is_empty() {
                    self.configs.remove(&resource);
                }
                before
            }
        }
    }

    fn registered_broker(&self, id: i32, epoch: i64) -> Result<&BrokerRegistration, ReplayError> {
        let broker = self.brokers.get(&id);
        match broker {
            Some(broker) if broker.epoch == epoch => Ok(broker),
            broker => Err(ReplayError::UnknownBroker {
                id,
                epoch,
                registered: broker.map(|b| b.epoch),
            }),
        }
    }

    fn set_broker(
        &mut self,
        id: i32,
        broker: Option<BrokerRegistration>,
        delta: &mut MetadataDelta,
    ) -> Undo {
        delta.brokers.insert(id);
        Undo::step(UndoStep::Broker(id, set(&mut self.brokers, id, broker)))
    }

    fn replay_change(
        &mut self,
        record: &BrokerRegistrationChangeRecord,
        delta: &mut MetadataDelta,
    ) -> Result<Undo, ReplayError> {
        let mut broker = self
            .registered_broker(record.broker_id, record.broker_epoch)?
            .clone();
        broker.merge(record);
        Ok(self.set_broker(record.broker_id, Some(broker), delta))
    }

    fn replay_fenced(
        &mut self,
        id: i32,
        epoch: i64,
        fenced: bool,
        delta: &mut MetadataDelta,
    ) -> Result<Undo, ReplayError> {
        let broker = BrokerRegistration {
            fenced,
            ..self.registered_broker(id, epoch)?.clone()
        };
        Ok(self.set_broker(id, Some(broker), delta))
    }

    fn replay_added(&mut self, record: &MetadataRecord) -> Undo {
        let Some(ottla_wire::AddedRecord::UnregisterController(record)) = record.added() else {
            return Undo::default();
        };
        let id = record.controller_id;
        Undo::step(UndoStep::Controller(id, self.controllers.remove(&id)))
    }

    fn replay_controller(&mut self, record: &RegisterControllerRecord) -> Undo {
        let mut detached = record.clone();
        for endpoint in &mut detached.end_points {
            endpoint.name = endpoint.name.detach();
            endpoint.host = endpoint.host.detach();
        }
        for feature in &mut detached.features {
            feature.name = feature.name.detach();
        }
        let id = record.controller_id;
        Undo::step(UndoStep::Controller(
            id,
            self.controllers.insert(id, detached),
        ))
    }

    /// Fails on an unsupported level, because a node in any role must not apply the records that
    /// follow. Kafka's controllers also stop here.
    fn replay_feature(
        &mut self,
        record: &FeatureLevelRecord,
        delta: &mut MetadataDelta,
    ) -> Result<Undo, ReplayError> {
        let (name, level) = (record.name.detach(), record.feature_level);
        let supports = |levels: SupportedVersions| (levels.min..=levels.max).contains(&level);
        if level != 0 && !features::find(&name).is_some_and(|known| supports(known.supported)) {
            return Err(ReplayError::UnsupportedFeature { name, level });
        }
        delta.features.insert(name.clone());
        let level = (level != 0).then_some(level);
        let before = set(&mut self.features, name.clone(), level);
        Ok(Undo::step(UndoStep::Feature(name, before)))
    }

    fn replay_producer_ids(
        &mut self,
        record: &ProducerIdsRecord,
        delta: &mut MetadataDelta,
    ) -> Undo {
        delta.producer_ids = true;
        let next = (
            record.broker_id,
            record.broker_epoch,
            record.next_producer_id,
        );
        Undo::step(UndoStep::ProducerIds(self.next_producer_id.replace(next)))
    }
}

/// Inserts or removes a key, and returns the previous value.
pub(super) fn set<K: Ord, V>(
    map: &mut alloc::collections::BTreeMap<K, V>,
    key: K,
    value: Option<V>,
) -> Option<V> {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}
