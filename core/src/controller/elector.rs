//! Changes of leaders and ISRs, and those that follow from a change in a broker's state.

use alloc::vec::Vec;

use ottla_wire::{
    Uuid,
    metadata::{MetadataRecord, PartitionChangeRecord, UnregisterBrokerRecord},
};

use super::{
    ClusterView, Decision, RequestError, Response,
    leadership::{Election, Target},
    placement::default_directory,
    recovery::Recovery,
    registration::NOT_REGISTERED,
    sessions::Sessions,
};
use crate::{config::Value, metadata::TopicImage};

/// Decides all that can move a partition's leadership. An election may have to compare the
/// replicas' logs, so it also reads the brokers' sessions and reports.
#[derive(Clone, Copy)]
pub(super) struct Elector<'a> {
    pub(super) cluster: ClusterView<'a>,
    pub(super) sessions: &'a Sessions,
    pub(super) recovery: &'a Recovery,
}

/// A change in a broker's state that affects its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BrokerChange {
    /// The broker may be elected from now on.
    Activated(i32),
    /// The broker is fenced or in controlled shutdown, and leaves the ISR.
    Deactivated(i32),
    /// Like `Deactivated`, but the broker also leaves the ELR, because it may have lost committed
    /// records.
    Removed(i32),
}

impl Elector<'_> {
    pub(super) fn leads_any(&self, id: i32) -> bool {
        let mut partitions = self
            .cluster
            .image
            .topics()
            .flat_map(|topic| topic.partitions.values());
        partitions.any(|partition| partition.leader == id)
    }

    pub(super) fn fence(&self, id: i32) -> Vec<MetadataRecord> {
        let mut records = self.partition_changes(BrokerChange::Deactivated(id));
        records.extend(
            self.cluster
                .registration_change(id, |change| change.fenced = 1),
        );
        records
    }

    pub(super) fn unfence(&self, id: i32) -> Vec<MetadataRecord> {
        let mut records: Vec<_> = self
            .cluster
            .registration_change(id, |change| change.fenced = -1)
            .into_iter()
            .collect();
        records.extend(self.partition_changes(BrokerChange::Activated(id)));
        records
    }

    pub(super) fn begin_controlled_shutdown(&self, id: i32) -> Vec<MetadataRecord> {
        let is_first_request = self
            .cluster
            .image
            .broker(id)
            .is_some_and(|broker| !broker.in_controlled_shutdown);
        let change = self
            .cluster
            .registration_change(id, |change| change.in_controlled_shutdown = 1);
        let mut records: Vec<_> = change.filter(|_| is_first_request).into_iter().collect();
        records.extend(self.partition_changes(BrokerChange::Deactivated(id)));
        records
    }

    /// Removes a broker's registration. A later broker with the same id is treated as new, with
    /// unknown data.
    pub(super) fn unregister_broker(&self, broker_id: i32) -> Result<Decision, RequestError> {
        let broker = self.cluster.image.broker(broker_id).ok_or(NOT_REGISTERED)?;
        let record = UnregisterBrokerRecord {
            broker_id,
            broker_epoch: broker.epoch,
            ..Default::default()
        };
        let mut records = self.partition_changes(BrokerChange::Removed(broker_id));
        records.push(record.into());
        Ok(Decision {
            records,
            response: Response::Done,
        })
    }

    /// The partition changes for a broker that registers again, which removes it from the ISR.
    ///
    /// After an unclean shutdown it leaves the ELR too, even if it syncs every write: its disk may
    /// be an older copy. A replica whose directory is missing has no records.
    pub(super) fn changes_on_registration(
        &self,
        id: i32,
        clean_shutdown: bool,
        log_dirs: &[Uuid],
    ) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        for topic in self.cluster.image.topics() {
            for (&index, partition) in &topic.partitions {
                let directory = partition
                    .directory(id)
                    .filter(|_| self.cluster.image.supports_directory_assignment());
                // A replica with a full disk is recorded as lost, so its directory cannot be
                // verified.
                let was_full = directory == Some(Uuid::LOST_DIR)
                    && partition.eligible_leader_replicas.contains(&id);
                let is_dir_missing = was_full
                    || directory.is_some_and(|id| !id.is_reserved() && !log_dirs.contains(&id));
                // The last known leader is not checked here, because it may be elected when it
                // returns.
                let is_unsafe_elr_member =
                    !clean_shutdown && partition.eligible_leader_replicas.contains(&id);
                if !is_dir_missing && !partition.is_in_sync(id) && !is_unsafe_elr_member {
                    continue;
                }
                let mut target = Target::of(partition).without(id);
                if is_dir_missing || !clean_shutdown {
                    target.unclean_broker = Some(id);
                }
                if is_dir_missing {
                    target.moved = Some((id, Uuid::LOST_DIR));
                }
                let may_lead = |replica: i32| replica != id && self.is_active(replica);
                records.extend(self.change_partition(topic, index, target, may_lead));
            }
        }
        records
    }

    /// The partition changes that follow from a broker's state change.
    fn partition_changes(&self, change: BrokerChange) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        for topic in self.cluster.image.topics() {
            for (&index, partition) in &topic.partitions {
                let mut target = Target::of(partition);
                let is_affected = match change {
                    BrokerChange::Activated(id) => {
                        partition.leader().is_none() && partition.has_replica(id)
                    }
                    BrokerChange::Deactivated(id) => partition.is_in_sync(id),
                    BrokerChange::Removed(id) => {
                        target.unclean_broker = Some(id);
                        partition.is_in_sync(id) || partition.eligible_leader_replicas.contains(&id)
                    }
                };
                if !is_affected {
                    continue;
                }
                if let BrokerChange::Deactivated(id) | BrokerChange::Removed(id) = change {
                    target = target.without(id);
                }
                let may_lead = |replica: i32| match change {
                    BrokerChange::Activated(id) if id == replica => true,
                    BrokerChange::Deactivated(id) | BrokerChange::Removed(id) if id == replica => {
                        false
                    }
                    _ => self.is_active(replica),
                };
                records.extend(self.change_partition(topic, index, target, may_lead));
            }
        }
        records
    }

    pub(super) fn is_active(&self, id: i32) -> bool {
        self.cluster
            .image
            .broker(id)
            .is_some_and(|broker| broker.is_active())
    }

    /// The record that moves a partition to `target` under its topic's configuration, or `None` if
    /// nothing changes.
    pub(super) fn change_partition(
        &self,
        topic: &TopicImage,
        index: i32,
        mut target: Target<'_>,
        may_lead: impl Fn(i32) -> bool,
    ) -> Option<MetadataRecord> {
        if target.election == Election::Online && self.cluster.is_unclean_allowed(topic) {
            target.election = Election::Unclean;
        }
        let min_isr = self.min_isr(topic).clamp(1, target.replicas.len().max(1));
        let compare = |target: &Target<'_>| self.compare_logs(topic, index, target, &may_lead);
        let min_isr = self.cluster.image.elr_enabled().then_some(min_isr);
        let directory = |id| default_directory(self.cluster.image, id);
        let mut change = target.comparing_change(min_isr, &may_lead, directory, compare)?;
        if !self.cluster.image.supports_directory_assignment() {
            // This record version has no directories field.
            change.directories = None;
        }
        Some(MetadataRecord::from(PartitionChangeRecord {
            partition_id: index,
            topic_id: topic.id,
            ..change
        }))
    }

    pub(super) fn min_isr(&self, topic: &TopicImage) -> usize {
        let configs = self.cluster.image.topic_configs(&topic.name);
        let min_isr = self
            .cluster
            .with_layers(|layers| layers.topic_value("min.insync.replicas", configs));
        match min_isr {
            Some(Value::Integer(min)) => usize::try_from(min).unwrap_or(1),
            _ => 1,
        }
    }
}
