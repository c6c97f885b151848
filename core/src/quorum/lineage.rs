//! Relates two metadata logs that have no batch to compare, by the random ids in their records.
//!
//! | this node | the leader's records must name |
//! | --- | --- |
//! | knows no topic | nothing |
//! | stores partitions | a known topic, or a directory or an incarnation of this node |
//! | stores none | a known topic, or a known directory or incarnation of any broker |
//!
//! Other brokers prove less, because Apache Kafka's register with a foreign controller too. A
//! restored controller shares ids with the history that it has left, so a snapshot must also agree
//! with the committed epoch and broker registrations.

use alloc::collections::{BTreeMap, BTreeSet};

use ottla_wire::{Uuid, metadata::MetadataRecord};

use super::LogEnd;

/// What this node knows of its cluster's history.
#[derive(Debug)]
pub struct Lineage {
    node_id: i32,
    committed: LogEnd,
    stores_partitions: bool,
    topics: BTreeSet<Uuid>,
    /// The directory and incarnation ids that count as proof.
    brokers: BTreeSet<Uuid>,
    /// The last committed incarnation of each broker.
    incarnations: BTreeMap<i32, Uuid>,
}

impl Lineage {
    /// Starts from the ids of the node's log directories, and of the topics that are stored there.
    #[must_use]
    pub fn new(
        node_id: i32,
        committed: LogEnd,
        directories: BTreeSet<Uuid>,
        topics: BTreeSet<Uuid>,
    ) -> Self {
        Self {
            node_id,
            committed,
            stores_partitions: !topics.is_empty(),
            topics,
            brokers: directories,
            incarnations: BTreeMap::new(),
        }
    }

    /// Adds the next record of the local snapshot and log.
    pub fn add(&mut self, record: &MetadataRecord) {
        match record {
            MetadataRecord::Topic(topic) => self.topics.extend([topic.topic_id]),
            MetadataRecord::RegisterBroker(broker) => {
                if broker.broker_epoch < self.committed.offset {
                    self.incarnations
                        .insert(broker.broker_id, broker.incarnation_id);
                }
                if !self.stores_partitions || broker.broker_id == self.node_id {
                    self.brokers.insert(broker.incarnation_id);
                    self.brokers.extend(&broker.log_dirs);
                }
            }
            _ => {}
        }
    }

    /// Whether this node follows only a leader with a record that it [shares](Lineage::shares).
    #[must_use]
    pub fn needs_proof(&self) -> bool {
        !self.topics.is_empty()
    }

    /// Whether a record of the leader proves a common origin.
    #[must_use]
    pub fn shares(&self, record: &MetadataRecord) -> bool {
        match record {
            MetadataRecord::Topic(topic) => self.topics.contains(&topic.topic_id),
            MetadataRecord::RegisterBroker(broker) => {
                let mut ids = broker.log_dirs.iter().chain([&broker.incarnation_id]);
                ids.any(|id| self.brokers.contains(id))
            }
            _ => false,
        }
    }

    /// Whether the leader's snapshot, which ends at `end` and holds `record`, cannot be of a log
    /// that has the committed records.
    #[must_use]
    pub fn contradicts(&self, end: LogEnd, record: &MetadataRecord) -> bool {
        let LogEnd { epoch, offset } = self.committed;
        if end.offset < offset {
            return end.epoch > epoch;
        }
        // A broker's epoch is the offset of its registration.
        end.epoch < epoch
            || matches!(record, MetadataRecord::RegisterBroker(broker)
                if broker.broker_epoch < offset
                    && self.incarnations.get(&broker.broker_id) != Some(&broker.incarnation_id))
    }
}
