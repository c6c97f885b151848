//! Invariant: the committed metadata obeys the rules that Kafka's controller and brokers rely on.

use ottla_core::metadata::{MetadataImage, PartitionImage};

use super::Cluster;
use crate::comparisons;

pub(super) const NAME: &str = "invalid_metadata";
pub(super) const PROMISE: &str = "A partition's leader is an unfenced ISR member, its ISR and ELR are disjoint sets of its replicas, and each change raises its epochs. Its replicas change only as a client or self-balancing asked, and a new one must join the ISR first. A deleted topic leaves no configuration.";

/// The first rule that a partition breaks.
pub(super) fn broken_rule(
    image: &MetadataImage,
    before: Option<&PartitionImage>,
    now: &PartitionImage,
) -> Option<&'static str> {
    let (isr, elr) = (&now.isr, &now.eligible_leader_replicas);
    let is_fenced = |id: i32| image.broker(id).is_none_or(|broker| broker.fenced);
    // The history is derived, also from a change of the configuration.
    let with_history = |before: &PartitionImage| PartitionImage {
        isr_history: now.isr_history.clone(),
        ..before.clone()
    };
    let before = before.filter(|before| *before != now && with_history(before) != *now);
    let rules = [
        (
            now.leader().is_some_and(|id| !isr.contains(&id)),
            "the leader is not in the ISR",
        ),
        (now.leader().is_some_and(is_fenced), "the leader is fenced"),
        (
            !isr.iter().chain(elr).all(|id| now.replicas.contains(id)),
            "an ISR or ELR member is not a replica",
        ),
        (
            isr.iter().any(|id| elr.contains(id)),
            "the ISR and the ELR overlap",
        ),
        (
            before.is_some_and(|it| it.partition_epoch >= now.partition_epoch),
            "a change kept the partition epoch",
        ),
        (
            before.is_some_and(|it| it.leader != now.leader && it.leader_epoch >= now.leader_epoch),
            "a leader change kept the leader epoch",
        ),
    ];
    comparisons::count(NAME);
    let mut broken = rules.into_iter().filter(|(is_broken, _)| *is_broken);
    broken.next().map(|(_, rule)| rule)
}

/// A new topic of the same name would inherit what a deleted one has left.
pub(super) fn check_deleted(cluster: &mut Cluster, image: &MetadataImage, topic: &str) {
    if image.topic(topic).is_none() && !image.topic_configs(topic).is_empty() {
        cluster.report(
            NAME,
            -1,
            format!("the deleted topic {topic} still has a configuration"),
        );
    }
}

pub(super) fn report(cluster: &mut Cluster, dir: &str, now: &PartitionImage, rule: &str) {
    let (replicas, leader, isr) = (&now.replicas, now.leader, &now.isr);
    let detail =
        format!("{dir} has replicas {replicas:?}, leader {leader} and ISR {isr:?}: {rule}");
    cluster.report(NAME, -1, detail);
}
