//! Invariant: while the ISR is below `min.insync.replicas`, nothing is committed, so a replica that
//! could be elected stays eligible (KIP-966). Dropping it leaves the partition without a leader if
//! the others fail, or leads to an unclean election.

use std::collections::BTreeMap;

use ottla_core::metadata::{ConfigResource, MetadataImage, PartitionImage};
use ottla_wire::Uuid;

use crate::comparisons;

pub(super) const NAME: &str = "forgotten_eligible_replica";
pub(super) const PROMISE: &str = "While the ISR is below min.insync.replicas, a replica that leaves it or is in the ELR stays eligible, unless it may have lost records.";

const MIN_ISR: &str = "min.insync.replicas";

pub(super) fn min_isr(image: &MetadataImage, topic: &str) -> Option<usize> {
    let of_topic = image.config(&ConfigResource::topic(topic), MIN_ISR);
    let configured = of_topic.or(image.config(&ConfigResource::broker_default(), MIN_ISR));
    configured?.parse().ok()
}

/// The replica that one change of a partition has dropped without a reason. `broker_epochs` are
/// those from before the change.
pub(super) fn find(
    image: &MetadataImage,
    topic: &str,
    broker_epochs: &BTreeMap<i32, i64>,
    (before, now): (&PartitionImage, &PartitionImage),
) -> Option<i32> {
    let minimum = min_isr(image, topic)?.min(now.replicas.len());
    // Between two changes the ISR may have been large enough.
    let is_one_change = now.partition_epoch == before.partition_epoch + 1;
    if !image.elr_enabled() || !is_one_change || now.isr.len() >= minimum {
        return None;
    }
    let is_candidate = |partition: &PartitionImage, id: i32| {
        partition.is_in_sync(id) || partition.eligible_leader_replicas.contains(&id)
    };
    if now
        .leader()
        .is_some_and(|leader| !is_candidate(before, leader))
    {
        // After an unclean election, the other logs may differ from the leader's.
        return None;
    }
    comparisons::count(NAME);
    let is_unchanged = |id: i32| {
        image.broker(id).map(|broker| broker.epoch) == broker_epochs.get(&id).copied()
            && image.broker(id).is_some()
            && now.directory(id) == before.directory(id)
            // A broker reports a lost directory again if the replica turns out to be incomplete.
            && now.directory(id) != Some(Uuid::LOST_DIR)
            && !now.last_known_elr.contains(&id)
    };
    // Without ELR, the ISR of a leaderless partition keeps a member that has restarted uncleanly.
    let is_trusted = |id: &i32| before.leader().is_some() || !before.is_in_sync(*id);
    let mut replicas = now.replicas.iter().copied().filter(is_trusted);
    replicas.find(|id| is_candidate(before, *id) && !is_candidate(now, *id) && is_unchanged(*id))
}

pub(super) fn describe(id: i32, dir: &str, now: &PartitionImage) -> String {
    let (isr, elr) = (&now.isr, &now.eligible_leader_replicas);
    format!(
        "broker {id} has every committed record of {dir}, but the ISR is {isr:?} and the ELR {elr:?}"
    )
}
