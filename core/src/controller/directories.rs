//! Replica directory assignments and log directory failures (`AssignReplicasToDirs`, KIP-858).
//!
//! A replica assigned to [`Uuid::LOST_DIR`] has unusable files or has lost records. It leaves the
//! ISR and cannot be elected until its broker assigns it to a directory again.

use alloc::{collections::BTreeSet, vec::Vec};

use bytes::Bytes;
use ottla_wire::{
    ErrorCode, RawTaggedField, Uuid,
    messages::{
        AssignReplicasToDirsRequest, AssignReplicasToDirsResponse,
        assign_replicas_to_dirs_response::{DirectoryData, PartitionData, TopicData},
    },
    metadata::{MetadataRecord, PartitionChangeRecord},
};

use super::{Decision, Elector, RequestError, Response, leadership::Target};

/// The tag of [`intact_replica_field`], far from the tags that Kafka assigns.
const INTACT_REPLICA_TAG: u32 = 0x6f75;

/// The error for a replica reported with [`intact_replica_field`] that is the last ISR member.
pub const LAST_IN_SYNC: ErrorCode = ErrorCode::NotEnoughReplicas;

/// A tagged field that marks a replica reported as lost as still having all its records. It only
/// cannot write or read at present, for example because its disk is full.
///
/// Leadership moves to another replica, and this one may join the ELR. The last ISR member stays in
/// the ISR while no other replica can be elected. Only the controller can determine which member is
/// last: all disks may fill at once, and a broker that cannot persist metadata does not learn of
/// the others.
///
/// The field is specific to Ottla. Apache Kafka's controllers ignore it and treat the replica as
/// lost.
#[must_use]
pub fn intact_replica_field() -> RawTaggedField {
    RawTaggedField {
        tag: INTACT_REPLICA_TAG,
        data: Bytes::new(),
    }
}

/// Like [`intact_replica_field`], for a replica that its broker has failed to create.
pub(crate) fn uncreated_replica_field() -> RawTaggedField {
    RawTaggedField {
        tag: INTACT_REPLICA_TAG,
        data: Bytes::from_static(&[1]),
    }
}

impl Elector<'_> {
    /// Rejects directory ids that are reserved, repeated or registered to another broker, as
    /// happens when a directory is copied or moved to another node. Apache Kafka's controllers
    /// crash on a log that registers a directory twice.
    pub(super) fn check_directories(
        &self,
        broker_id: i32,
        ids: &[Uuid],
    ) -> Result<(), RequestError> {
        let is_known = self.cluster.image.supports_directory_assignment();
        let others = self
            .cluster
            .image
            .brokers()
            .filter(|broker| broker.id != broker_id);
        let mut in_use = others.flat_map(|broker| &broker.log_dirs);
        let mut seen = BTreeSet::new();
        let is_fresh = |id: &Uuid| !id.is_reserved() && seen.insert(*id);
        match is_known && (in_use.any(|id| ids.contains(id)) || !ids.iter().all(is_fresh)) {
            true => Err(DUPLICATE_DIRECTORY),
            false => Ok(()),
        }
    }

    /// Moves leadership away from the offline log directories in a heartbeat, which is how Apache
    /// Kafka brokers report them. The directories are removed from the registration, so each is
    /// handled once.
    pub(super) fn on_directories_offline(
        &self,
        broker_id: i32,
        lost: &[Uuid],
    ) -> Vec<MetadataRecord> {
        let is_lost = |id: &Uuid| lost.contains(id);
        let current = self.cluster.image.broker(broker_id);
        let current = current.map_or(&[][..], |broker| &broker.log_dirs);
        if !self.cluster.image.supports_directory_assignment() || !current.iter().any(is_lost) {
            return Vec::new();
        }
        let mut records = Vec::new();
        for topic in self.cluster.image.topics() {
            for (&index, partition) in &topic.partitions {
                if partition
                    .directory(broker_id)
                    .is_some_and(|id| is_lost(&id))
                {
                    let partition_key = (topic.id, index);
                    let lost = self.assign_replica(broker_id, partition_key, Uuid::LOST_DIR, false);
                    records.extend(lost.ok().flatten());
                }
            }
        }
        let remaining: Vec<Uuid> = current.iter().copied().filter(|id| !is_lost(id)).collect();
        if !remaining.is_empty() {
            // A record cannot express an empty list, and a broker without directories is about to
            // exit.
            records.extend(
                self.cluster
                    .registration_change(broker_id, |change| change.log_dirs = remaining),
            );
        }
        records
    }

    /// Updates the broker's cordoned directories from its heartbeat (KIP-1066). A heartbeat without
    /// the field changes nothing.
    pub(super) fn cordon_directories(
        &self,
        broker_id: i32,
        cordoned: Option<&[Uuid]>,
    ) -> Option<MetadataRecord> {
        let own_cordoned = self.cluster.image.cordon_change(broker_id, cordoned?)?;
        self.cluster.registration_change(broker_id, |change| {
            change.cordoned_log_dirs = Some(own_cordoned)
        })
    }

    pub(super) fn assign_replicas(
        &self,
        request: &AssignReplicasToDirsRequest,
    ) -> Result<Decision, RequestError> {
        let broker = self.cluster.image.broker(request.broker_id);
        let broker = broker.filter(|broker| broker.epoch == request.broker_epoch);
        let broker = broker.ok_or(super::brokers::STALE_EPOCH)?;
        if !self.cluster.image.supports_directory_assignment() {
            return Err(TOO_OLD);
        }
        let (mut records, mut seen) = (Vec::new(), BTreeSet::new());
        let mut response = AssignReplicasToDirsResponse::default();
        for directory in &request.directories {
            // The broker may have reported this directory as failed since. A broker that registered
            // before the metadata had directories has none listed (KAFKA-16162).
            let is_known = directory.id.is_reserved()
                || broker.log_dirs.is_empty()
                || broker.log_dirs.contains(&directory.id);
            let id = if is_known {
                directory.id
            } else {
                Uuid::LOST_DIR
            };
            let mut result = DirectoryData {
                id: directory.id,
                ..Default::default()
            };
            for topic in &directory.topics {
                let partitions = topic.partitions.iter().map(|partition| {
                    let partition_key = (topic.topic_id, partition.partition_index);
                    let mut fields = partition.unknown_tagged_fields.iter();
                    let is_intact = fields.any(|field| field.tag == INTACT_REPLICA_TAG);
                    let broker_id = request.broker_id;
                    let outcome = match seen.insert(partition_key) {
                        true => self.assign_replica(broker_id, partition_key, id, is_intact),
                        false => Err(ErrorCode::InvalidRequest),
                    };
                    let error_code = outcome.as_ref().err().map_or(0, |code| *code as i16);
                    let record = outcome.ok().flatten();
                    if let Some(MetadataRecord::PartitionChange(change)) = &record
                        && id == Uuid::LOST_DIR
                        && (partition.unknown_tagged_fields).contains(&uncreated_replica_field())
                    {
                        records.extend(self.unassign_replica(broker_id, change));
                    }
                    records.extend(record);
                    PartitionData {
                        partition_index: partition.partition_index,
                        error_code,
                        ..Default::default()
                    }
                });
                result.topics.push(TopicData {
                    topic_id: topic.topic_id,
                    partitions: partitions.collect(),
                    ..Default::default()
                });
            }
            response.directories.push(result);
        }
        Ok(Decision {
            records,
            response: Response::AssignReplicas(response),
        })
    }

    /// Precedes `loss` for an ELR member that was never created, so that it is lost from no
    /// directory. After a restart, nothing else would show that its empty log lacks no record.
    fn unassign_replica(
        &self,
        broker: i32,
        loss: &PartitionChangeRecord,
    ) -> Option<MetadataRecord> {
        let (topic_id, partition_id) = (loss.topic_id, loss.partition_id);
        let current = self.cluster.image.partition_by_id(topic_id, partition_id)?;
        let eligible = loss.eligible_leader_replicas.as_deref();
        let eligible = eligible.unwrap_or(&current.eligible_leader_replicas);
        if current.directory(broker)?.is_reserved() || !eligible.contains(&broker) {
            return None;
        }
        let directories = current.replicas.iter().map(|&id| match id == broker {
            true => Some(Uuid::UNASSIGNED_DIR),
            false => current.directory(id),
        });
        let change = PartitionChangeRecord {
            topic_id,
            partition_id,
            directories: Some(directories.collect::<Option<_>>()?),
            ..Default::default()
        };
        Some(change.into())
    }

    fn assign_replica(
        &self,
        broker: i32,
        (topic_id, index): (Uuid, i32),
        directory: Uuid,
        is_intact: bool,
    ) -> Result<Option<MetadataRecord>, ErrorCode> {
        let topic = self.cluster.image.topic_by_id(topic_id);
        let topic = topic.ok_or(ErrorCode::UnknownTopicId)?;
        let current = topic.partition(index);
        let current = current.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        if !current.has_replica(broker) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let mut target = Target::of(current);
        target.moved = Some((broker, directory));
        if directory == Uuid::LOST_DIR {
            let may_lead =
                |id: &i32| self.is_active(*id) && current.directory(*id) != Some(Uuid::LOST_DIR);
            let mut eligible = current.eligible_leader_replicas.iter();
            if is_intact && *current.isr == [broker] && !eligible.any(may_lead) {
                return Err(LAST_IN_SYNC);
            }
            target.unclean_broker = (!is_intact).then_some(broker);
            target = target.without(broker);
        }
        Ok(self.change_partition(topic, index, target, |id| self.is_active(id)))
    }
}

const DUPLICATE_DIRECTORY: RequestError = RequestError {
    code: ErrorCode::InvalidRegistration,
    message: "Another broker is registered with one of these log directories, or one is named twice.",
};
const TOO_OLD: RequestError = RequestError {
    code: ErrorCode::UnsupportedVersion,
    message: "Directory assignment requires metadata.version 3.7-IV2 or later.",
};
