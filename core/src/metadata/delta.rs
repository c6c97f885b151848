//! The changes made by a sequence of metadata records.

use alloc::collections::{BTreeMap, BTreeSet};

use ottla_wire::{Str, Uuid};

use super::image::{ConfigResource, MetadataImage};
use super::topics::TopicImage;

/// The changes to one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicChange {
    /// The topic's name.
    pub name: Str,
    /// Whether the topic was created within the delta.
    pub created: bool,
    /// Whether the topic was deleted within the delta.
    pub deleted: bool,
    /// The indexes of new and changed partitions, or of all partitions if the topic was deleted.
    /// The image has their current state.
    pub partitions: BTreeSet<i32>,
}

/// The parts of the image that a sequence of records changed. A delta holds only keys, and the
/// current values are in the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataDelta {
    /// Created, deleted and changed topics, by id. A topic that was created and then deleted has
    /// both flags.
    pub topics: BTreeMap<Uuid, TopicChange>,
    /// Resources whose configuration changed, including deleted topics.
    pub configs: BTreeSet<ConfigResource>,
    /// Brokers whose registration was added, changed or removed.
    pub brokers: BTreeSet<i32>,
    /// Features whose finalized level changed.
    pub features: BTreeSet<Str>,
    /// Whether a block of producer ids was allocated.
    pub producer_ids: bool,
}

impl MetadataDelta {
    /// Whether nothing that a broker could act on changed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
            && self.configs.is_empty()
            && self.brokers.is_empty()
            && self.features.is_empty()
            && !self.producer_ids
    }

    /// The deleted topics that existed before the delta.
    pub fn deleted_topics(&self) -> impl Iterator<Item = (Uuid, &TopicChange)> {
        self.topics
            .iter()
            .filter(|(_, c)| c.deleted && !c.created)
            .map(|(&id, c)| (id, c))
    }

    /// The topics that exist with new or changed partitions.
    pub fn changed_topics(&self) -> impl Iterator<Item = (Uuid, &TopicChange)> {
        self.topics
            .iter()
            .filter(|(_, c)| !c.deleted)
            .map(|(&id, c)| (id, c))
    }

    /// Marks all of a topic's partitions as changed.
    pub fn mark_topic(&mut self, topic: &TopicImage) {
        let change = self.topic(topic.id, &topic.name);
        change.partitions.extend(topic.partitions.keys());
    }

    /// Marks one of a topic's partitions as changed.
    pub fn mark_partition(&mut self, topic: &TopicImage, index: i32) {
        let change = self.topic(topic.id, &topic.name);
        change.partitions.insert(index);
    }

    /// Unmarks a partition. The topic is removed from the delta with its last partition.
    pub fn unmark_partition(&mut self, topic_id: Uuid, index: i32) {
        if let Some(change) = self.topics.get_mut(&topic_id) {
            change.partitions.remove(&index);
            if change.partitions.is_empty() {
                self.topics.remove(&topic_id);
            }
        }
    }

    /// Marks everything in `image` as new, for a listener that has not seen any metadata yet.
    pub fn mark_all(&mut self, image: &MetadataImage) {
        for topic in image.topics() {
            self.mark_topic(topic);
            self.topic(topic.id, &topic.name).created = true;
        }
        self.configs
            .extend(image.configured().map(|(resource, _)| resource.clone()));
        self.brokers.extend(image.brokers().map(|broker| broker.id));
        self.features.extend(image.features().keys().cloned());
    }

    /// A conservative delta for a listener that has applied `old` and must now apply `new`.
    #[must_use]
    pub fn between(old: &MetadataImage, new: &MetadataImage) -> Self {
        let mut delta = Self::default();
        delta.mark_all(old);
        for change in delta.topics.values_mut() {
            (change.created, change.deleted) = (false, true);
        }
        for topic in new.topics() {
            let is_new = old.topic_by_id(topic.id).is_none();
            delta.mark_topic(topic);
            let change = delta.topic(topic.id, &topic.name);
            (change.created, change.deleted) = (is_new, false);
        }
        let of_new = {
            let mut of_new = Self::default();
            of_new.mark_all(new);
            of_new
        };
        delta.configs.extend(of_new.configs);
        delta.brokers.extend(of_new.brokers);
        delta.features.extend(of_new.features);
        delta.producer_ids = old.next_producer_id() != new.next_producer_id();
        delta
    }

    pub(super) fn topic(&mut self, id: Uuid, name: &Str) -> &mut TopicChange {
        self.topics.entry(id).or_insert_with(|| TopicChange {
            name: name.clone(),
            created: false,
            deleted: false,
            partitions: BTreeSet::new(),
        })
    }
}
