//! Leader elections, partition reassignments and broker unregistration.

use std::collections::BTreeMap;

use ottla_io::Io;
use ottla_wire::messages::{
    AlterPartitionReassignmentsRequest, ElectLeadersRequest, ListPartitionReassignmentsRequest,
    UnregisterBrokerRequest,
    alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
    elect_leaders_request::TopicPartitions,
};

use super::{Admin, AdminError};
use crate::{
    error::BrokerError,
    types::{TopicPartition, by_topic, numbers_by_topic},
};

/// The type of leader election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ElectionType {
    /// Elects the preferred replica, which is the first in the assignment.
    #[default]
    Preferred,
    /// Elects any live replica if no in-sync replica is available (KIP-460). Records that the new
    /// leader lacks are lost.
    Unclean,
}

/// A partition reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    /// All current replicas, old and new.
    pub replicas: Vec<i32>,
    /// The replicas being added.
    pub adding: Vec<i32>,
    /// The replicas that are removed when the reassignment completes.
    pub removing: Vec<i32>,
}

/// A result for each partition.
pub type PerPartition<T> = BTreeMap<TopicPartition, Result<T, BrokerError>>;

impl<I: Io> Admin<I> {
    /// Elects leaders for `partitions`. `None` selects all partitions; the result then lists only
    /// those that needed an election.
    pub async fn elect_leaders(
        &self,
        election: ElectionType,
        partitions: Option<&[TopicPartition]>,
    ) -> Result<PerPartition<()>, AdminError> {
        let requested = partitions.map(|partitions| {
            let topics = numbers_by_topic(partitions);
            let topics = topics.into_iter();
            let topic = |(topic, partitions)| TopicPartitions {
                topic,
                partitions,
                ..Default::default()
            };
            topics.map(topic).collect::<Vec<_>>()
        });
        let timeout_ms = self.timeout_ms();
        let request = |_| ElectLeadersRequest {
            election_type: match election {
                ElectionType::Preferred => 0,
                ElectionType::Unclean => 1,
            },
            topic_partitions: requested.clone(),
            timeout_ms,
            ..Default::default()
        };
        let response = self
            .call_controller::<ElectLeadersRequest>(request, |response| {
                let topics = response.replica_election_results.iter();
                let partitions = topics.flat_map(|topic| &topic.partition_result);
                let codes = partitions.map(|partition| partition.error_code);
                codes.chain([response.error_code]).collect()
            })
            .await?;
        BrokerError::check(response.error_code, None)?;
        let mut results = BTreeMap::new();
        for topic in &response.replica_election_results {
            for entry in &topic.partition_result {
                let outcome = BrokerError::check(entry.error_code, entry.error_message.as_deref());
                let name = TopicPartition::new(topic.topic.detach(), entry.partition_id);
                results.insert(name, outcome);
            }
        }
        Ok(results)
    }

    /// Reassigns partitions to the given replicas, preferred leader first. `None` cancels a
    /// reassignment in progress. Returns once the reassignments have started.
    pub async fn reassign_partitions(
        &self,
        moves: &BTreeMap<TopicPartition, Option<Vec<i32>>>,
    ) -> Result<PerPartition<()>, AdminError> {
        let partition =
            |name: &TopicPartition, replicas: &Option<Vec<i32>>| ReassignablePartition {
                partition_index: name.partition,
                replicas: replicas.clone(),
                ..Default::default()
            };
        let topics = by_topic(moves, partition);
        let topics: Vec<_> = topics
            .into_iter()
            .map(|(name, partitions)| ReassignableTopic {
                name,
                partitions,
                ..Default::default()
            })
            .collect();
        let timeout_ms = self.timeout_ms();
        let request = |_| AlterPartitionReassignmentsRequest {
            topics: topics.clone(),
            timeout_ms,
            ..Default::default()
        };
        let response = self
            .call_controller::<AlterPartitionReassignmentsRequest>(request, |response| {
                vec![response.error_code]
            })
            .await?;
        BrokerError::check(response.error_code, response.error_message.as_deref())?;
        let mut results = BTreeMap::new();
        for topic in &response.responses {
            for entry in &topic.partitions {
                let outcome = BrokerError::check(entry.error_code, entry.error_message.as_deref());
                let name = TopicPartition::new(topic.name.detach(), entry.partition_index);
                results.insert(name, outcome);
            }
        }
        Ok(results)
    }

    /// Lists the reassignments in progress.
    pub async fn list_reassignments(
        &self,
    ) -> Result<BTreeMap<TopicPartition, Reassignment>, AdminError> {
        let timeout_ms = self.timeout_ms();
        let request = |_| ListPartitionReassignmentsRequest {
            timeout_ms,
            ..Default::default()
        };
        let response = self
            .call_controller::<ListPartitionReassignmentsRequest>(request, |response| {
                vec![response.error_code]
            })
            .await?;
        BrokerError::check(response.error_code, response.error_message.as_deref())?;
        let mut moves = BTreeMap::new();
        for topic in &response.topics {
            for entry in &topic.partitions {
                let reassignment = Reassignment {
                    replicas: entry.replicas.clone(),
                    adding: entry.adding_replicas.clone(),
                    removing: entry.removing_replicas.clone(),
                };
                let name = TopicPartition::new(topic.name.detach(), entry.partition_index);
                moves.insert(name, reassignment);
            }
        }
        Ok(moves)
    }

    /// Unregisters a broker that has been permanently removed.
    pub async fn unregister_broker(&self, broker_id: i32) -> Result<(), AdminError> {
        let request = |_| UnregisterBrokerRequest {
            broker_id,
            ..Default::default()
        };
        let (_, response) = self.call_any_broker(request).await?;
        BrokerError::check(response.error_code, response.error_message.as_deref())?;
        Ok(())
    }
}
