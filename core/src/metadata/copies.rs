//! How many replicas have had each committed record of a partition, as far as the metadata shows.
//!
//! Unclean recovery counts on this number. `min.insync.replicas` gives it, with two exceptions. A
//! value in a node's file may have been another when a record was committed, so it counts as 1. And
//! a raised value says nothing about earlier records, so every node bounds the number in the
//! [`IsrHistory`](super::IsrHistory) when it replays the change, whichever controller wrote it.

use alloc::vec::Vec;

use ottla_wire::Uuid;

use super::{ConfigResource, MetadataImage, PartitionImage, ResourceType, TopicImage};

pub(super) const MIN_ISR: &str = "min.insync.replicas";

/// The earlier states of some partitions of one topic.
pub(super) type Replaced = (Uuid, Vec<(i32, Option<PartitionImage>)>);

impl MetadataImage {
    /// At least this many replicas have had each committed record, if the partition has as many.
    pub(crate) fn committed_copies(&self, topic: &str, partition: &PartitionImage) -> usize {
        let bound = partition.isr_history.copies().unwrap_or(usize::MAX);
        self.recorded_min_isr(topic).min(bound)
    }

    /// The lowest `min.insync.replicas` that a leader of the topic can have.
    fn recorded_min_isr(&self, topic: &str) -> usize {
        let number = |value: &str| value.trim().parse().unwrap_or(1).max(1);
        if let Some(value) = self.topic_configs(topic).get(MIN_ISR) {
            return number(value);
        }
        let default = ConfigResource::broker_default();
        let brokers = self.configs.range(&default..);
        let brokers = brokers.take_while(|it| it.0.kind == ResourceType::Broker);
        let values = brokers.filter_map(|it| it.1.get(MIN_ISR));
        let default = self.config(&default, MIN_ISR).map_or(1, number);
        values.map(|it| number(it)).fold(default, usize::min)
    }

    /// The topics that a configuration of `resource` applies to, with their recorded minimum.
    pub(super) fn min_isrs_under(&self, resource: &ConfigResource) -> Vec<(Uuid, usize)> {
        let entry = |it: &TopicImage| (it.id, self.recorded_min_isr(&it.name));
        match resource.kind {
            ResourceType::Topic => Vec::from_iter(self.topic(&resource.name).map(entry)),
            ResourceType::Broker => self.topics().map(entry).collect(),
            _ => Vec::new(),
        }
    }

    /// Bounds the copies where the topic's minimum has risen from `before` to more than the ISR.
    pub(super) fn bound_copies(&mut self, id: Uuid, before: usize) -> Option<Replaced> {
        let after = self.recorded_min_isr(self.topic_name(id)?);
        let mut replaced = Vec::new();
        for (&index, partition) in &mut self.topic_mut(id)?.partitions {
            let bound = partition.isr_history.copies().unwrap_or(usize::MAX);
            let copies = partition.isr.len().max(before);
            if copies < after.min(bound).min(partition.replicas.len()) {
                replaced.push((index, Some(partition.clone())));
                partition.isr_history.set_copies(copies);
            }
        }
        (!replaced.is_empty()).then_some((id, replaced))
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::metadata::{ConfigRecord, MetadataRecord, PartitionChangeRecord, TopicRecord};

    use super::*;
    use crate::metadata::MetadataDelta;

    const ID: Uuid = Uuid([7; 16]);

    fn image_of(records: &[MetadataRecord]) -> MetadataImage {
        let mut image = MetadataImage::new();
        for record in records {
            image.replay(record, &mut MetadataDelta::default()).unwrap();
        }
        image
    }

    fn topic() -> Vec<MetadataRecord> {
        let topic = TopicRecord {
            name: "t".into(),
            topic_id: ID,
            ..Default::default()
        };
        let partition = PartitionImage::held_by(&[1, 2, 3]).to_record(ID, 0, 0);
        Vec::from([topic.into(), partition.into()])
    }

    fn isr(ids: &[i32]) -> MetadataRecord {
        MetadataRecord::from(PartitionChangeRecord {
            topic_id: ID,
            partition_id: 0,
            isr: Some(ids.into()),
            ..Default::default()
        })
    }

    /// Sets the key for the topic `t`, for a broker, or as the default.
    fn set(name: &'static str, value: Option<&'static str>) -> MetadataRecord {
        let kind = match name {
            "t" => ResourceType::Topic,
            _ => ResourceType::Broker,
        };
        MetadataRecord::from(ConfigRecord {
            resource_type: kind as i8,
            resource_name: name.into(),
            name: MIN_ISR.into(),
            value: value.map(Into::into),
            ..Default::default()
        })
    }

    fn copies(image: &MetadataImage) -> usize {
        image.committed_copies("t", image.partition("t", 0).unwrap())
    }

    #[test]
    fn copies_follow_the_lowest_minimum_that_a_record_can_have_had() {
        let steps = [
            (isr(&[1, 2, 3]), 1),
            (set("", Some("2")), 2),
            (isr(&[1]), 2),
            (set("t", Some("3")), 2),
            (set("t", Some("1")), 1),
            (set("t", None), 1),
            (set("", Some("3")), 1),
            (isr(&[1, 2]), 2),
            (isr(&[1]), 2),
            (isr(&[1, 2, 3]), 3),
            (set("2", Some("1")), 1),
            (isr(&[2]), 1),
            (set("2", None), 1),
            (isr(&[1, 2, 3]), 3),
            (set("", None), 1),
        ];
        let mut image = image_of(&topic());
        for (step, (record, expected)) in steps.iter().enumerate() {
            let before = image.clone();
            let undo = image.replay(record, &mut MetadataDelta::default()).unwrap();
            assert_eq!(copies(&image), *expected, "step {step}");
            assert_eq!(
                copies(&image_of(&image.to_records())),
                *expected,
                "step {step}"
            );
            let mut undone = image.clone();
            undone.undo(undo);
            assert_eq!(undone, before, "step {step}");
        }
    }

    #[test]
    fn kafkas_snapshot_vouches_only_for_the_isr() {
        for (members, expected) in [(&[1][..], 1), (&[1, 2], 2), (&[1, 2, 3], 3)] {
            let records = [topic(), Vec::from([isr(members), set("t", Some("3"))])];
            assert_eq!(copies(&image_of(&records.concat())), expected);
        }
    }
}
