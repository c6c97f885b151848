//! The leader epochs in which replicas left the ISR. They had no part in the commits of later ones.
//!
//! Standby controllers track this too. A snapshot does not have it, and a replica without an entry
//! counts as a member of every ISR.

use alloc::collections::BTreeMap;

use ottla_wire::{Uuid, metadata::MetadataRecord};
use serde::{Deserialize, Serialize};

use crate::metadata::MetadataImage;

/// By topic id, and then by partition index and broker id.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Departures(BTreeMap<Uuid, BTreeMap<(i32, i32), i32>>);

impl Departures {
    /// Called before a record is applied to the image. If the record is reverted, its entry stays
    /// until the replica really leaves, so ask only about replicas outside the ISR.
    pub(super) fn track(&mut self, image: &MetadataImage, record: &MetadataRecord) {
        match record {
            MetadataRecord::RemoveTopic(topic) => drop(self.0.remove(&topic.topic_id)),
            MetadataRecord::Partition(partition) => drop(self.0.remove(&partition.topic_id)),
            MetadataRecord::PartitionChange(change) => {
                let index = change.partition_id;
                let before = image.partition_by_id(change.topic_id, index);
                let (Some(before), Some(isr)) = (before, &change.isr) else {
                    return;
                };
                let replicas = change.replicas.as_deref().unwrap_or(&before.replicas);
                let topic = self.0.entry(change.topic_id).or_default();
                for id in &before.replicas {
                    if isr.contains(id) || !replicas.contains(id) {
                        topic.remove(&(index, *id));
                    } else if before.is_in_sync(*id) {
                        topic.insert((index, *id), before.leader_epoch);
                    }
                }
                if topic.is_empty() {
                    self.0.remove(&change.topic_id);
                }
            }
            _ => {}
        }
    }

    pub(super) fn epoch(&self, (topic_id, index): (Uuid, i32), id: i32) -> Option<i32> {
        self.0.get(&topic_id)?.get(&(index, id)).copied()
    }
}
