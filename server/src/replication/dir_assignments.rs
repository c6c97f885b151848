//! Reports to the controller which log directory holds each replica, and which replicas are offline
//! (AssignReplicasToDirs, KIP-858).
//!
//! A leader whose disk is failed, full or unreadable would stay leader for as long as its broker
//! sends heartbeats. A follower in that state would block acks=all writes. The broker therefore
//! assigns such a replica to the lost directory, and the controller elects another leader. When the
//! replica is usable again, the broker reports its real directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_core::{
    controller::{LAST_IN_SYNC, Request, Response, intact_replica_field},
    limits::REPLICA_RETRY_MIN,
    metadata::MetadataImage,
    partition::TopicPartition,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        AssignReplicasToDirsRequest, AssignReplicasToDirsResponse,
        assign_replicas_to_dirs_request::{DirectoryData, PartitionData, TopicData},
        assign_replicas_to_dirs_response::PartitionData as PartitionResponse,
    },
};

use super::{
    Shared, is_metadata,
    recovery_election::{RecoveredReplicas, request_election},
};
use crate::storage::{DISK_FAULT_EXPIRY, PartitionHandle, ReplicaFault};

/// The partitions of a request, by directory id and topic id.
type PartitionsByDirectory = BTreeMap<Uuid, BTreeMap<Uuid, Vec<i32>>>;

/// The last assignment that the controller accepted, by topic id and partition.
type ReportedAssignments = BTreeMap<(Uuid, i32), Assignment>;

/// A replica's directory as this broker reports it.
#[derive(Clone, Copy, Debug)]
struct Assignment {
    directory: Uuid,
    /// The partition epoch at the time of the report. Until this broker sees a newer one, the
    /// report is the controller's current view. That can last long if the metadata log cannot be
    /// written either.
    partition_epoch: i32,
    /// The replica has had no other disk, so an empty log does not mean lost records.
    stayed_on_disk: bool,
    /// The replica has all its records although it cannot lead now. It may become an eligible
    /// leader replica, and the last ISR member stays in the ISR.
    is_intact: bool,
}

/// The maximum back-off before a failed request is retried.
const RETRY_MAX: Duration = Duration::from_millis(200);

/// Reports assignments until the storage is closed.
pub(super) async fn run<I: Io>(shared: Arc<Shared<I>>) {
    let outbox = Arc::clone(shared.storage.outbox());
    let mut reported = ReportedAssignments::default();
    // Replicas with a transient fault. They are polled, because a disk can recover without any I/O
    // that would reveal it.
    let mut transient = BTreeSet::default();
    let mut backoff = REPLICA_RETRY_MIN;
    loop {
        let dirty = outbox.placing.next();
        let dirty = match transient.is_empty() {
            true => dirty.await,
            false => {
                let dirty = shared.io.timeout(DISK_FAULT_EXPIRY, dirty).await;
                dirty.unwrap_or_else(|| Some(BTreeSet::default()))
            }
        };
        let Some(mut names) = dirty else {
            return;
        };
        names.append(&mut transient);
        let is_transient = |name: &&TopicPartition| {
            let replica = shared.storage.get(name);
            let fault = replica.and_then(|replica| replica.fault());
            fault.is_some_and(ReplicaFault::is_transient)
        };
        transient = names.iter().filter(is_transient).cloned().collect();
        let mut changes = changed_assignments(&shared, &reported, &names);
        let by_dir = by_directory(&changes);
        if by_dir.is_empty() {
            continue;
        }
        log_assignments(&by_dir);
        let request = Request::AssignReplicas(request(&shared, by_dir, &changes));
        match shared.metadata.submit(request).await {
            Ok(Response::AssignReplicas(response))
                if response.error_code == ErrorCode::None as i16 =>
            {
                let last_in_isr = last_in_isr(&response);
                changes.retain(|change| !last_in_isr.contains(&change.key));
                let recovered = recovered_replicas(&changes);
                if !recovered.is_empty() {
                    let election = Box::pin(request_election(Arc::clone(&shared), recovered));
                    shared.io.spawn_detached("recovery-election", election);
                }
                for change in changes {
                    if change.assignment.directory == Uuid::LOST_DIR
                        && let Some(replica) = shared.storage.get(&change.name)
                    {
                        // If the metadata log cannot be written either, this broker will not learn
                        // of the new leader.
                        replica.resign();
                    }
                    reported.insert(change.key, change.assignment);
                }
                let image = shared.metadata.image();
                reported.retain(|(topic_id, _), _| image.topic_by_id(*topic_id).is_some());
                backoff = REPLICA_RETRY_MIN;
            }
            _ => {
                shared.io.sleep(backoff).await;
                backoff = (backoff * 2).min(RETRY_MAX);
                names
                    .iter()
                    .for_each(|name| outbox.placing.mark_dirty(name));
            }
        }
    }
}

/// An assignment that the controller does not have yet.
struct AssignmentChange {
    name: TopicPartition,
    /// The topic id and the partition index.
    key: (Uuid, i32),
    assignment: Assignment,
    /// Other replicas depend on this one, which cannot serve them.
    blocks_others: bool,
    has_leader: bool,
}

/// The assignments of these partitions that differ from the controller's view.
fn changed_assignments<I: Io>(
    shared: &Shared<I>,
    reported: &ReportedAssignments,
    names: &BTreeSet<TopicPartition>,
) -> Vec<AssignmentChange> {
    let image = shared.metadata.image();
    let names = names.iter().filter(|name| !is_metadata(name));
    let changes = names.filter_map(|name| changed_assignment(shared, &image, reported, name));
    let mut changes: Vec<AssignmentChange> = changes.collect();
    if !image.supports_directory_assignment() {
        // This metadata version cannot mark a single replica as offline.
        if changes.iter().any(|change| change.blocks_others) {
            shared.metadata.request_reregistration();
        }
        changes.clear();
    }
    changes
}

fn changed_assignment<I: Io>(
    shared: &Shared<I>,
    image: &MetadataImage,
    reported: &ReportedAssignments,
    name: &TopicPartition,
) -> Option<AssignmentChange> {
    let me = shared.metadata.node_id();
    let topic = image.topic(&name.topic)?;
    let partition = topic.partition(name.partition)?;
    let partition_epoch = partition.partition_epoch;
    let key = (topic.id, name.partition);
    let before = partition.directory(me)?;
    let reported = reported.get(&key);
    let assignment = reported.filter(|assignment| partition_epoch <= assignment.partition_epoch);
    let assignment = assignment.map_or(before, |assignment| assignment.directory);
    shared.storage.confirm_move_target(name, assignment);
    let replica = shared.storage.get(name);
    let replica = replica.filter(|replica| replica.topic_id() == topic.id);
    let fault = match &replica {
        Some(replica) => replica.fault(),
        None => Some(ReplicaFault::Broken),
    };
    // The disk was full or failed before the replica could be created.
    let never_created = shared.storage.was_never_created(name, before);
    let had_records = replica.as_ref().is_some_and(PartitionHandle::had_records);
    let changed_disk = may_have_changed_disk(
        before,
        shared.storage.directory_of(name),
        !had_records && reported.is_some_and(|assignment| assignment.stayed_on_disk),
        replica.as_ref().is_none_or(PartitionHandle::is_new),
        shared.storage.is_moving_from(name, before),
    );
    let stayed_on_disk = never_created || replica.is_some() && !changed_disk;
    let has_other_isr_members = partition.isr.iter().any(|id| *id != me);
    let is_lost = match fault {
        // There is no other replica.
        _ if partition.replicas.len() < 2 => false,
        // The disk was replaced and there is no leader to fetch from. The empty replica must not
        // become a candidate.
        None => {
            changed_disk
                && partition.leader().is_none()
                && replica.is_some_and(|replica| replica.log_end() == 0)
        }
        // It never had records, and other brokers may have disk space.
        _ if never_created => true,
        Some(ReplicaFault::Broken | ReplicaFault::HasLost) => true,
        // The last ISR member can still serve its records.
        Some(ReplicaFault::Full | ReplicaFault::Unreadable) => has_other_isr_members,
    };
    let directory = match is_lost {
        true => Uuid::LOST_DIR,
        false => shared.storage.directory_of(name)?,
    };
    let is_intact =
        never_created || matches!(fault, Some(ReplicaFault::Full | ReplicaFault::Unreadable));
    // For example, the disk was full and then failed.
    let was_intact = is_lost
        && assignment == directory
        && reported.is_some_and(|assignment| assignment.is_intact);
    (directory != assignment || was_intact && !is_intact).then(|| AssignmentChange {
        name: name.clone(),
        key,
        assignment: Assignment {
            directory,
            partition_epoch,
            stayed_on_disk,
            is_intact,
        },
        blocks_others: is_lost
            && (fault == Some(ReplicaFault::HasLost)
                || has_other_isr_members && partition.is_in_sync(me)),
        has_leader: partition.leader().is_some(),
    })
}

/// The replicas that were reported as lost but stay in the ISR as its last member.
fn last_in_isr(response: &AssignReplicasToDirsResponse) -> BTreeSet<(Uuid, i32)> {
    let topics = response.directories.iter().flat_map(|one| &one.topics);
    let partitions = topics.flat_map(|topic| {
        let is_last_in_isr = |one: &&PartitionResponse| one.error_code == LAST_IN_SYNC as i16;
        let last_in_isr = topic.partitions.iter().filter(is_last_in_isr);
        last_in_isr.map(|one| (topic.topic_id, one.partition_index))
    });
    partitions.collect()
}

/// The usable replicas of partitions that have no leader.
fn recovered_replicas(changes: &[AssignmentChange]) -> RecoveredReplicas {
    let can_lead = |change: &&AssignmentChange| {
        !change.has_leader && change.assignment.directory != Uuid::LOST_DIR
    };
    let recovered = changes.iter().filter(can_lead);
    let recovered = recovered.map(|change| (change.name.clone(), change.assignment.directory));
    recovered.collect()
}

/// Whether a replica may have had records on another disk than its current one.
///
/// - `stayed_on_disk`: it had no other disk at this process's last report.
/// - `is_new`: this process created its partition directory.
/// - `is_moving`: it is moving between directories with all its records. Those may be none, if the
///   source disk was replaced.
fn may_have_changed_disk(
    before: Uuid,
    here: Option<Uuid>,
    stayed_on_disk: bool,
    is_new: bool,
    is_moving: bool,
) -> bool {
    match before {
        _ if here == Some(before) => false,
        Uuid::UNASSIGNED_DIR => false,
        // This broker may have reported that itself, after a disk failure.
        Uuid::LOST_DIR => !stayed_on_disk,
        // The metadata predates directory assignments.
        Uuid::MIGRATING_DIR => is_new && !is_moving,
        // A move to that directory may have failed.
        _ => !stayed_on_disk && !is_moving,
    }
}

fn log_assignments(by_dir: &PartitionsByDirectory) {
    for (directory, topics) in by_dir {
        let replicas: usize = topics.values().map(Vec::len).sum();
        if *directory == Uuid::LOST_DIR {
            tracing::info!(replicas, "reporting offline replicas to the controller");
        } else {
            tracing::info!(replicas, %directory, "reporting directory assignments to the controller");
        }
    }
}

fn by_directory(changes: &[AssignmentChange]) -> PartitionsByDirectory {
    let mut by_dir = PartitionsByDirectory::default();
    for change in changes {
        let (topic_id, partition) = change.key;
        let topics = by_dir.entry(change.assignment.directory).or_default();
        topics.entry(topic_id).or_default().push(partition);
    }
    by_dir
}

fn request<I: Io>(
    shared: &Shared<I>,
    by_dir: PartitionsByDirectory,
    changes: &[AssignmentChange],
) -> AssignReplicasToDirsRequest {
    let intact = changes.iter().filter(|change| change.assignment.is_intact);
    let intact: BTreeSet<_> = intact.map(|change| change.key).collect();
    let partition = |topic_id, partition_index| {
        let is_intact = intact.contains(&(topic_id, partition_index));
        PartitionData {
            partition_index,
            unknown_tagged_fields: is_intact.then(intact_replica_field).into_iter().collect(),
        }
    };
    let topic = |(topic_id, partitions): (Uuid, Vec<i32>)| TopicData {
        topic_id,
        partitions: partitions
            .into_iter()
            .map(|index| partition(topic_id, index))
            .collect(),
        ..Default::default()
    };
    let directory = |(id, topics): (Uuid, BTreeMap<Uuid, Vec<i32>>)| DirectoryData {
        id,
        topics: topics.into_iter().map(topic).collect(),
        ..Default::default()
    };
    AssignReplicasToDirsRequest {
        broker_id: shared.metadata.node_id(),
        broker_epoch: shared.metadata.broker_epoch(),
        directories: by_dir.into_iter().map(directory).collect(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_log_counts_as_replaced_disk_only_if_the_directory_may_have_changed() {
        let (here, elsewhere) = (Uuid::from_parts(7, 1), Uuid::from_parts(7, 2));
        let changed_disk = |before, stayed_on_disk, is_new| {
            may_have_changed_disk(before, Some(here), stayed_on_disk, is_new, false)
        };
        for is_new in [false, true] {
            assert!(!changed_disk(here, false, is_new));
            assert!(!changed_disk(Uuid::UNASSIGNED_DIR, false, is_new));
            assert!(changed_disk(elsewhere, false, is_new));
            assert!(!changed_disk(elsewhere, true, is_new), "a move that failed");
            assert!(
                changed_disk(Uuid::LOST_DIR, false, is_new),
                "lost before the restart"
            );
            assert!(
                !changed_disk(Uuid::LOST_DIR, true, is_new),
                "truncated after a failed sync"
            );
        }
        assert!(!changed_disk(Uuid::MIGRATING_DIR, false, false));
        assert!(changed_disk(Uuid::MIGRATING_DIR, false, true));
        // A moving replica keeps its records, but not those of a replaced disk.
        let moves = |before| may_have_changed_disk(before, Some(here), false, true, true);
        assert!(!moves(elsewhere) && !moves(Uuid::MIGRATING_DIR) && moves(Uuid::LOST_DIR));
    }
}
