//! `AlterPartition`: ISR changes proposed by leaders (KIP-497).
//!
//! The request names each member's broker epoch (KIP-903), because a replica that has restarted
//! since may have lost records.

use alloc::vec::Vec;

use ottla_wire::{
    ErrorCode,
    messages::{
        AlterPartitionRequest, AlterPartitionResponse,
        alter_partition_request::{self as wire, BrokerState},
        alter_partition_response::{PartitionData, TopicData},
    },
    metadata::{MetadataRecord, PartitionChangeRecord},
};

use super::{Decision, Elector, RequestError, Response, leadership::Target};
use crate::{
    log::remote::ledger::Ledger,
    metadata::{PartitionImage, TopicImage},
};

impl Elector<'_> {
    /// `with_epochs`: whether the request version carries broker epochs.
    pub(super) fn alter_partitions(
        &self,
        request: &AlterPartitionRequest,
        with_epochs: bool,
    ) -> Result<Decision, RequestError> {
        let fields = &request.unknown_tagged_fields;
        if let Some(records) =
            Ledger::of(self.cluster.image).decide(fields, self.cluster.settings.node_id)
        {
            let response = Response::AlterPartition(AlterPartitionResponse::default());
            return Ok(Decision { records, response });
        }
        let broker = self.cluster.image.broker(request.broker_id);
        if broker.is_none_or(|broker| broker.epoch != request.broker_epoch) {
            return Err(super::brokers::STALE_EPOCH);
        }
        let mut records = Vec::new();
        let mut response = AlterPartitionResponse::default();
        for topic in &request.topics {
            let topic_image = self.cluster.image.topic_by_id(topic.topic_id);
            let partitions = topic.partitions.iter().map(|partition| {
                let outcome = match topic_image {
                    None => Err(ErrorCode::UnknownTopicId),
                    Some(topic_image) => {
                        self.alter_partition(request.broker_id, topic_image, partition, with_epochs)
                    }
                };
                let (record, data) = match outcome {
                    Ok(altered) => altered,
                    Err(code) => (None, error_result(partition.partition_index, code)),
                };
                records.extend(record);
                data
            });
            response.topics.push(TopicData {
                topic_id: topic.topic_id,
                partitions: partitions.collect(),
                ..Default::default()
            });
        }
        Ok(Decision {
            records,
            response: Response::AlterPartition(response),
        })
    }

    fn alter_partition(
        &self,
        leader: i32,
        topic: &TopicImage,
        proposed: &wire::PartitionData,
        with_epochs: bool,
    ) -> Result<(Option<MetadataRecord>, PartitionData), ErrorCode> {
        let index = proposed.partition_index;
        let current = topic
            .partition(index)
            .ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let isr: Vec<BrokerState> = match with_epochs {
            true => proposed.new_isr_with_epochs.clone(),
            false => proposed
                .new_isr
                .iter()
                .map(|&broker_id| BrokerState {
                    broker_id,
                    ..Default::default()
                })
                .collect(),
        };
        match self.validate_isr_change(leader, current, proposed, &isr) {
            // The leader now drops the new members from its maximal ISR. An earlier attempt of this
            // request may still be in the network and become eligible, so void its partition epoch.
            Err(code @ ErrorCode::IneligibleReplica)
                if isr.iter().any(|it| !current.is_in_sync(it.broker_id)) =>
            {
                let unchanged = PartitionChangeRecord {
                    partition_id: index,
                    topic_id: topic.id,
                    ..Default::default()
                };
                return Ok((Some(unchanged.into()), error_result(index, code)));
            }
            validated => validated?,
        }
        let mut target = Target::of(current);
        target.isr = isr.iter().map(|member| member.broker_id).collect();
        target.recovering = proposed.leader_recovery_state == 1;
        let record = self.change_partition(topic, index, target, |id| self.is_active(id));
        let mut updated = current.clone();
        if let Some(MetadataRecord::PartitionChange(change)) = &record {
            updated.merge(change);
        }
        // The change may complete a reassignment that removes the current leader.
        let data = match updated.leader == leader {
            true => PartitionData {
                partition_index: index,
                leader_id: updated.leader,
                leader_epoch: updated.leader_epoch,
                isr: updated.isr.to_vec(),
                leader_recovery_state: i8::from(updated.recovering),
                partition_epoch: updated.partition_epoch,
                ..Default::default()
            },
            false => error_result(index, ErrorCode::NewLeaderElected),
        };
        Ok((record, data))
    }

    fn validate_isr_change(
        &self,
        leader: i32,
        current: &PartitionImage,
        proposed: &wire::PartitionData,
        isr: &[BrokerState],
    ) -> Result<(), ErrorCode> {
        let (epoch, partition_epoch) = (proposed.leader_epoch, proposed.partition_epoch);
        // A newer epoch than this controller's means that another controller is active.
        if epoch > current.leader_epoch || partition_epoch > current.partition_epoch {
            return Err(ErrorCode::NotController);
        }
        if epoch < current.leader_epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if leader != current.leader {
            return Err(ErrorCode::InvalidRequest);
        }
        if partition_epoch < current.partition_epoch {
            return Err(ErrorCode::InvalidUpdateVersion);
        }
        let ids = || isr.iter().map(|member| member.broker_id);
        // A request may list millions of ids, so avoid comparing them pairwise.
        let is_duplicate = |id: &i32| ids().filter(|other| other == id).nth(1).is_some();
        let recovering = proposed.leader_recovery_state == 1;
        let is_valid = ids().all(|id| current.has_replica(id))
            && ids().any(|id| id == leader)
            && !current.replicas.iter().any(is_duplicate)
            && !(recovering && (isr.len() > 1 || !current.recovering));
        if !is_valid {
            return Err(ErrorCode::InvalidRequest);
        }
        let is_eligible = |member: &BrokerState| {
            let broker = self.cluster.image.broker(member.broker_id);
            broker.is_some_and(|broker| {
                let same = member.broker_epoch == -1 || member.broker_epoch == broker.epoch;
                same && broker.is_active() && !current.is_lost(member.broker_id)
            })
        };
        match isr.iter().all(is_eligible) {
            true => Ok(()),
            false => Err(ErrorCode::IneligibleReplica),
        }
    }
}

fn error_result(partition_index: i32, code: ErrorCode) -> PartitionData {
    PartitionData {
        partition_index,
        error_code: code as i16,
        ..Default::default()
    }
}
