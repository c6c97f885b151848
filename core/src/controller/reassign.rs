//! Partition reassignment (`AlterPartitionReassignments`, `ListPartitionReassignments`, KIP-455).
//!
//! During a reassignment, the replica set is the union of the old and target replicas. Once the
//! adding replicas are in the ISR, the removing replicas are dropped. [`Target`] does this as part
//! of any change to the partition.

use alloc::{collections::BTreeSet, format, vec::Vec};

use ottla_wire::{
    ErrorCode,
    messages::{
        AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
        ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
        alter_partition_reassignments_response::{
            ReassignablePartitionResponse, ReassignableTopicResponse,
        },
        list_partition_reassignments_response::{
            OngoingPartitionReassignment, OngoingTopicReassignment,
        },
    },
    metadata::{MetadataRecord, PartitionChangeRecord},
};

use super::{
    Decision, Elector, RequestError, Response, check_count,
    leadership::{Election, Target},
    partitions::check_replicas,
    request::{ApiError, fields},
};
use crate::metadata::{PartitionImage, TopicImage};

impl Elector<'_> {
    pub(super) fn alter_reassignments(
        &self,
        request: &AlterPartitionReassignmentsRequest,
    ) -> Result<Decision, RequestError> {
        let (mut records, mut seen) = (Vec::new(), BTreeSet::new());
        let mut responses = Vec::new();
        for topic in &request.topics {
            let partitions = topic.partitions.iter().map(|partition| {
                let index = partition.partition_index;
                let replicas = partition.replicas.as_deref();
                let keeps_count = !request.allow_replication_factor_change;
                let outcome = match seen.insert((&topic.name, index)) {
                    true => self.reassign(&topic.name, index, replicas, keeps_count),
                    // A second change would have to be computed from the result of the first.
                    false => Err(ApiError::plain(ErrorCode::InvalidRequest)),
                };
                let (error_code, error_message) =
                    fields(outcome.map(|record| records.extend(record)));
                ReassignablePartitionResponse {
                    partition_index: index,
                    error_code,
                    error_message,
                    ..Default::default()
                }
            });
            responses.push(ReassignableTopicResponse {
                name: topic.name.clone(),
                partitions: partitions.collect(),
                ..Default::default()
            });
        }
        check_count(&records)?;
        let response = AlterPartitionReassignmentsResponse {
            allow_replication_factor_change: request.allow_replication_factor_change,
            responses,
            ..Default::default()
        };
        Ok(Decision {
            records,
            response: Response::AlterReassignments(response),
        })
    }

    /// Lists the ongoing reassignments of the requested partitions, or of all. Unknown partitions
    /// are omitted.
    pub(super) fn list_reassignments(
        &self,
        request: &ListPartitionReassignmentsRequest,
    ) -> Decision {
        let topics = match &request.topics {
            None => self
                .cluster
                .image
                .topics()
                .filter_map(|t| ongoing(t, None))
                .collect(),
            Some(topics) => {
                let known = topics.iter().filter_map(|topic| {
                    ongoing(
                        self.cluster.image.topic(&topic.name)?,
                        Some(&topic.partition_indexes),
                    )
                });
                known.collect()
            }
        };
        Decision {
            records: Vec::new(),
            response: Response::ListReassignments(ListPartitionReassignmentsResponse {
                topics,
                ..Default::default()
            }),
        }
    }

    /// Reassigns one partition to `replicas`, or cancels its reassignment if that is `None`.
    fn reassign(
        &self,
        name: &str,
        index: i32,
        replicas: Option<&[i32]>,
        keeps_count: bool,
    ) -> Result<Option<MetadataRecord>, ApiError> {
        let unknown = || ApiError::plain(ErrorCode::UnknownTopicOrPartition);
        let topic = self.cluster.image.topic(name).ok_or_else(unknown)?;
        let partition = topic.partition(index).ok_or_else(unknown)?;
        let target = match replicas {
            Some(replicas) => {
                let (from, to) = (partition.replication_factor(), replicas.len());
                if keeps_count && from != to {
                    return Err(ApiError::new(
                        ErrorCode::InvalidReplicationFactor,
                        format!("The replication factor is changed from {from} to {to}"),
                    ));
                }
                check_replicas(self.cluster.image, (replicas, &partition.replicas), None)?;
                start_reassignment(partition, replicas)
            }
            None => cancellation(partition)?,
        };
        if target.election == Election::Unclean && !self.cluster.is_unclean_allowed(topic) {
            return Err(ApiError::new(
                ErrorCode::InvalidReplicaAssignment,
                "The reassignment cannot be cancelled: none of the original replicas has all committed records.",
            ));
        }
        let needs_election = target.isr.is_empty();
        let record = self.change_partition(topic, index, target, |id| self.is_active(id));
        if let Some(MetadataRecord::PartitionChange(change)) = &record
            && needs_election
            && removes_isr_member(partition, change)
        {
            return Err(ApiError::new(
                ErrorCode::InvalidReplicaAssignment,
                "The change would remove the only in-sync replicas while no remaining replica can lead. Retry when one is online.",
            ));
        }
        if let Some(MetadataRecord::PartitionChange(change)) = &record
            && drops_needed_copy(partition, change, self.min_isr(topic))
            && !self.cluster.is_unclean_allowed(topic)
        {
            return Err(ApiError::new(
                ErrorCode::InvalidReplicaAssignment,
                "The change would leave committed records on fewer than min.insync.replicas replicas. Retry when more of the remaining replicas are in the ISR.",
            ));
        }
        Ok(record)
    }
}

/// Whether a change leaves a removed replica in the ISR. Without ELR, the last ISR stays until a
/// leader is elected.
fn removes_isr_member(partition: &PartitionImage, change: &PartitionChangeRecord) -> bool {
    let mut after = partition.clone();
    after.merge(change);
    !after.isr.iter().all(|id| after.has_replica(*id))
}

/// Whether a change deletes a copy on which acknowledgements relied. A remaining replica may have
/// lost its disk without the controller knowing yet.
fn drops_needed_copy(
    before: &PartitionImage,
    change: &PartitionChangeRecord,
    min_isr: usize,
) -> bool {
    let Some(replicas) = &change.replicas else {
        return false;
    };
    let copies = before.isr.iter().chain(&before.eligible_leader_replicas);
    let needed = copies.clone().count().min(min_isr).min(replicas.len());
    copies.filter(|id| replicas.contains(id)).count() < needed
}

/// The topic's ongoing reassignments, limited to `indexes` if given.
fn ongoing(topic: &TopicImage, indexes: Option<&[i32]>) -> Option<OngoingTopicReassignment> {
    let is_reassigning = |partition: &PartitionImage| {
        !partition.adding_replicas.is_empty() || !partition.removing_replicas.is_empty()
    };
    let indexes: BTreeSet<&i32> = match indexes {
        Some(indexes) => indexes.iter().collect(),
        None => topic.partitions.keys().collect(),
    };
    let partitions = indexes
        .into_iter()
        .filter_map(|it| topic.partitions.get_key_value(it));
    let partitions = partitions.filter(|(_, partition)| is_reassigning(partition));
    let partitions: Vec<_> = partitions
        .map(
            |(&partition_index, partition)| OngoingPartitionReassignment {
                partition_index,
                replicas: partition.replicas.to_vec(),
                adding_replicas: partition.adding_replicas.to_vec(),
                removing_replicas: partition.removing_replicas.to_vec(),
                ..Default::default()
            },
        )
        .collect();
    (!partitions.is_empty()).then(|| OngoingTopicReassignment {
        name: topic.name.clone(),
        partitions,
        ..Default::default()
    })
}

/// The target that starts a reassignment to `replicas`.
fn start_reassignment<'a>(partition: &'a PartitionImage, replicas: &[i32]) -> Target<'a> {
    let mut target = Target::of(partition);
    // An adding replica that is not in the new target is dropped immediately, unless the partition
    // may depend on its records. One that is kept counts as an original replica from then on,
    // because Apache Kafka never completes a reassignment that adds and removes the same replica.
    let is_abandoned = |id: &i32| partition.adding_replicas.contains(id) && !replicas.contains(id);
    let originals = partition.replicas.len() - partition.adding_replicas.len();
    let remaining = partition.isr.iter().filter(|id| !is_abandoned(id));
    let is_degraded = partition.leader().is_none() || remaining.count() < originals;
    let is_needed = |id: &i32| {
        !partition.adding_replicas.contains(id)
            || is_degraded && partition.is_in_sync(*id)
            || partition.eligible_leader_replicas.contains(id)
            || partition.last_known_elr.contains(id)
    };
    let removing = partition
        .replicas
        .iter()
        .filter(|id| !replicas.contains(id) && is_needed(id));
    target.removing = removing.copied().collect();
    let adding = replicas
        .iter()
        .filter(|id| !partition.replicas.contains(id));
    target.adding = adding.copied().collect();
    // A replica that was already being added stays so, and a cancellation removes it.
    let still_adding = partition.adding_replicas.iter();
    let still_adding = still_adding.filter(|id| replicas.contains(id));
    target.adding.extend(still_adding);
    target.adding.sort_unstable();
    target.removing.sort_unstable();
    target.replicas = [replicas, &target.removing].concat();
    target
        .isr
        .retain(|id| replicas.contains(id) || is_needed(id));
    target
}

/// The target that restores the replicas from before the reassignment.
fn cancellation(partition: &PartitionImage) -> Result<Target<'_>, ApiError> {
    if partition.adding_replicas.is_empty() && partition.removing_replicas.is_empty() {
        return Err(ApiError::new(
            ErrorCode::NoReassignmentInProgress,
            "No partition reassignment is in progress.",
        ));
    }
    let mut target = Target::of(partition);
    let stays = |id: &i32| !partition.adding_replicas.contains(id);
    target.replicas.retain(stays);
    target.isr.retain(stays);
    target.adding.clear();
    target.removing.clear();
    // The replicas known to have all committed records: the first non-empty of these sets.
    let complete_replicas = [
        &partition.isr,
        &partition.eligible_leader_replicas,
        &partition.last_known_elr,
    ];
    let complete_replicas = complete_replicas
        .into_iter()
        .find(|known| !known.is_empty());
    if complete_replicas.is_some_and(|known| !known.iter().any(stays)) {
        target.election = Election::Unclean;
    }
    Ok(target)
}

#[cfg(test)]
mod tests {
    use alloc::{boxed::Box, vec};

    use ottla_wire::Uuid;
    use proptest::{collection, prelude::*, sample::subsequence};

    use super::*;

    fn after(partition: &PartitionImage, target: Target<'_>) -> PartitionImage {
        let mut after = partition.clone();
        if let Some(change) = target.change(None, |_| true, |_| Uuid::UNASSIGNED_DIR) {
            after.merge(&change);
        }
        after
    }

    #[test]
    fn old_replicas_stay_until_the_new_ones_are_in_the_isr() {
        let before = PartitionImage::held_by(&[1, 2, 3]);
        let moving = after(&before, start_reassignment(&before, &[4, 2, 5]));
        assert_eq!(*moving.replicas, [4, 2, 5, 1, 3]);
        assert_eq!((*moving.adding_replicas).to_vec(), [4, 5]);
        assert_eq!((*moving.removing_replicas).to_vec(), [1, 3]);
        assert_eq!((moving.leader, moving.leader_epoch), (1, 0));
        let mut target = Target::of(&moving);
        target.isr = vec![1, 2, 3, 4];
        let half = after(&moving, target);
        assert_eq!(half.replicas, moving.replicas);
        let mut target = Target::of(&half);
        target.isr = vec![1, 2, 3, 4, 5];
        let done = after(&half, target);
        assert_eq!((*done.replicas).to_vec(), [4, 2, 5]);
        assert_eq!((*done.isr).to_vec(), [2, 4, 5]);
        assert_eq!(done.leader, 4);
        assert!(done.adding_replicas.is_empty() && done.removing_replicas.is_empty());
    }

    #[test]
    fn second_reassignment_still_waits_for_earlier_adding_replicas() {
        let before = PartitionImage::held_by(&[1, 2, 3]);
        let moving = after(&before, start_reassignment(&before, &[4, 5, 6]));
        let redirected = after(&moving, start_reassignment(&moving, &[4, 5, 7]));
        assert_eq!((*redirected.adding_replicas).to_vec(), [4, 5, 7]);
        assert!([1, 2, 3].iter().all(|id| redirected.has_replica(*id)));
    }

    #[test]
    fn cancelling_a_redirected_reassignment_restores_the_original_replicas() {
        let before = PartitionImage::held_by(&[1, 2, 3]);
        let moving = after(&before, start_reassignment(&before, &[4, 5, 6]));
        let mut target = Target::of(&moving);
        target.isr = vec![1, 2, 3, 4];
        let moving = after(&moving, target);
        assert_eq!(moving.replication_factor(), 3);
        let redirected = after(&moving, start_reassignment(&moving, &[4, 5, 7]));
        assert_eq!(redirected.replication_factor(), 3);
        let cancellation = after(&redirected, cancellation(&redirected).unwrap());
        assert_eq!(
            (&*cancellation.replicas, &*cancellation.isr),
            (&[1, 2, 3][..], &[1, 2, 3][..])
        );
        // The last known leader may have the only complete log.
        let mut lost = moving.clone();
        (lost.leader, lost.isr) = (-1, Box::new([]));
        lost.last_known_elr = Box::new([6]);
        assert!(start_reassignment(&lost, &[4, 5, 7]).replicas.contains(&6));
    }

    proptest! {
        #[test]
        fn cancelling_after_any_new_targets_restores_the_original_replicas(
            steps in collection::vec((subsequence(vec![5, 4, 3, 2, 1], 1..4), 3..6), 1..5),
        ) {
            let mut partition = PartitionImage::held_by(&[1, 2]);
            for (mut replicas, caught_up) in steps {
                // Broker 9 never catches up, so no reassignment completes.
                replicas.push(9);
                partition = after(&partition, start_reassignment(&partition, &replicas));
                prop_assert!(partition.is_in_sync(partition.leader) && !partition.recovering);
                prop_assert!(partition.isr.iter().all(|id| partition.has_replica(*id)));
                let mut target = Target::of(&partition);
                if replicas.contains(&caught_up) && !partition.is_in_sync(caught_up) {
                    target.isr.push(caught_up);
                }
                target.election = Election::Preferred;
                partition = after(&partition, target);
            }
            let mut restored = after(&partition, cancellation(&partition).unwrap());
            restored.replicas.sort_unstable();
            prop_assert_eq!(&*restored.replicas, [1, 2]);
        }
    }

    #[test]
    fn new_target_keeps_an_in_sync_adding_replica_while_an_original_one_lags() {
        let before = PartitionImage::held_by(&[1, 2]);
        let mut moving = after(&before, start_reassignment(&before, &[3, 4]));
        moving.isr = Box::new([1, 3]);
        let redirected = after(&moving, start_reassignment(&moving, &[1, 4]));
        assert_eq!(*redirected.isr, [1, 3]);
    }

    #[test]
    fn cancel_restores_the_replicas_and_reordering_completes_immediately() {
        let before = PartitionImage::held_by(&[1, 2, 3]);
        let moving = after(&before, start_reassignment(&before, &[4, 5, 6]));
        let mut target = Target::of(&moving);
        target.isr = vec![1, 2, 3, 4];
        for moving in [&moving, &after(&moving, target)] {
            let cancellation = after(moving, cancellation(moving).unwrap());
            assert_eq!(
                (&cancellation.replicas, &cancellation.isr),
                (&before.replicas, &before.isr)
            );
        }
        let reordered = after(&before, start_reassignment(&before, &[3, 2, 1]));
        assert_eq!((*reordered.replicas).to_vec(), [3, 2, 1]);
        assert_eq!(
            reordered.leader, 1,
            "the leader stays until a preferred election"
        );
    }

    #[test]
    fn unclean_cancellation_without_elr_needs_an_original_replica_that_can_lead() {
        let mut moving = PartitionImage::held_by(&[2, 1, 3]);
        moving.adding_replicas = Box::new([3]);
        (moving.isr, moving.leader) = (Box::new([3]), 3);
        for (online, is_rejected) in [(&[3][..], true), (&[], true), (&[1, 3], false)] {
            let target = cancellation(&moving).unwrap();
            assert!(target.isr.is_empty());
            let change = target.change(None, |id| online.contains(&id), |_| Uuid::UNASSIGNED_DIR);
            let removes = removes_isr_member(&moving, &change.unwrap());
            assert_eq!(removes, is_rejected, "{online:?}");
        }
    }

    #[test]
    fn cancelling_while_leaderless_does_not_elect_an_incomplete_replica() {
        let mut moving = PartitionImage::held_by(&[1, 2, 3]);
        moving.adding_replicas = Box::new([3]);
        moving.leader = -1;
        moving.isr = Box::new([]);
        moving.eligible_leader_replicas = Box::new([1]);
        let target = cancellation(&moving).unwrap();
        let change = target.change(Some(1), |id| id != 1, |_| Uuid::UNASSIGNED_DIR);
        moving.merge(&change.unwrap());
        assert_eq!((moving.leader, &*moving.replicas), (-1, &[1, 2][..]));
        assert_eq!((*moving.eligible_leader_replicas).to_vec(), [1]);
        // If only an adding replica has all records, or leads, cancelling needs an unclean
        // election.
        moving.adding_replicas = Box::new([1]);
        assert_eq!(cancellation(&moving).unwrap().election, Election::Unclean);
        moving.adding_replicas = Box::new([3]);
        (moving.isr, moving.leader) = (Box::new([3]), 3);
        assert_eq!(cancellation(&moving).unwrap().election, Election::Unclean);
    }
}
