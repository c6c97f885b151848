//! Keeps a higher `min.insync.replicas` from vouching for records that were committed before it.

use alloc::{vec, vec::Vec};

use ottla_wire::{
    Str,
    metadata::{MetadataRecord, PartitionChangeRecord},
};

use crate::{
    controller::{ClusterView, features::MIN_ISR},
    metadata::{ConfigResource, IsrHistory},
};

impl ClusterView<'_> {
    /// The changes that record how few replicas may have a partition's committed records, when
    /// `min.insync.replicas` of a topic, or else its default, becomes `min_isr`. That is `None` if
    /// it is unknown.
    pub(in crate::controller) fn bound_copies(
        &self,
        topic: Option<&Str>,
        min_isr: Option<usize>,
    ) -> Vec<MetadataRecord> {
        let is_affected = |name: &Str| match topic {
            Some(topic) => name == topic,
            None => !self.image.topic_configs(name).contains_key(MIN_ISR),
        };
        let mut records = Vec::new();
        for topic in self.image.topics().filter(|it| is_affected(&it.name)) {
            for (&partition_id, partition) in &topic.partitions {
                let copies = partition.isr.len().max(1);
                if copies < partition.replicas.len().min(min_isr.unwrap_or(usize::MAX)) {
                    records.push(MetadataRecord::from(PartitionChangeRecord {
                        partition_id,
                        topic_id: topic.id,
                        unknown_tagged_fields: vec![IsrHistory::copies_field(copies)],
                        ..Default::default()
                    }));
                }
            }
        }
        records
    }

    /// Whether the topic's `min.insync.replicas` is in the metadata. A node's file may have had
    /// another value when the records were committed.
    pub(super) fn has_recorded_min_isr(&self, topic: &str) -> bool {
        let resources = [
            ConfigResource::topic(topic),
            ConfigResource::broker_default(),
        ];
        resources
            .iter()
            .any(|it| self.image.config(it, MIN_ISR).is_some())
    }
}
