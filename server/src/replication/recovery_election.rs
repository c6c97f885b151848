//! Requests a leader election for leaderless partitions when this broker's replica is back online.
//!
//! Ottla's controller elects a leader when it receives the replica's directory assignment. Apache
//! Kafka's controller records the assignment but elects no leader, because it still considers the
//! previous, lost directory. It would elect one only at the next leader rebalance, up to five
//! minutes later (`leader.imbalance.check.interval.seconds`).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::{controller::Request, metadata::MetadataImage, partition::TopicPartition};
use ottla_io::Io;
use ottla_wire::{
    Str, Uuid,
    messages::{ElectLeadersRequest, elect_leaders_request::TopicPartitions},
};
use tokio::sync::broadcast::error::RecvError;

use super::Shared;

/// A generous bound on the time until an acknowledged change appears in the local metadata image.
const METADATA_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Local replicas, each with the directory that was reported to the controller.
pub(super) type RecoveredReplicas = BTreeMap<TopicPartition, Uuid>;

/// Sends ElectLeaders for the partitions for which the controller did not elect a leader itself.
pub(super) async fn request_election<I: Io>(shared: Arc<Shared<I>>, recovered: RecoveredReplicas) {
    let me = shared.metadata.node_id();
    let mut updates = shared.metadata.subscribe();
    let is_in_image = || {
        let image = shared.metadata.image();
        let mut all = recovered.iter();
        all.all(|(name, directory)| {
            let partition = image.partition(&name.topic, name.partition);
            partition.is_none_or(|partition| {
                partition.leader().is_some() || partition.directory(me) == Some(*directory)
            })
        })
    };
    let propagated = async {
        while !is_in_image() {
            if let Err(RecvError::Closed) = updates.recv().await {
                return;
            }
        }
    };
    shared
        .io
        .timeout(METADATA_PROPAGATION_TIMEOUT, propagated)
        .await;
    let leaderless = leaderless(&shared.metadata.image(), me, &recovered);
    if leaderless.is_empty() {
        return;
    }
    for topic in &leaderless {
        let (partitions, topic) = (topic.partitions.len(), topic.topic.as_str());
        tracing::info!(
            topic,
            partitions,
            "requesting an election for leaderless partitions"
        );
    }
    let request = ElectLeadersRequest {
        topic_partitions: Some(leaderless),
        ..Default::default()
    };
    // If this fails, the controller elects a leader at its next leader rebalance.
    if let Err(error) = shared.metadata.submit(Request::ElectLeaders(request)).await {
        tracing::debug!(%error, "ElectLeaders failed");
    }
}

/// The partitions that have no leader although the controller has this replica's directory.
fn leaderless(
    image: &MetadataImage,
    me: i32,
    recovered: &RecoveredReplicas,
) -> Vec<TopicPartitions> {
    let mut topics: Vec<TopicPartitions> = Vec::new();
    for (name, directory) in recovered {
        let partition = image.partition(&name.topic, name.partition);
        let is_leaderless = partition.is_some_and(|partition| {
            partition.leader().is_none() && partition.directory(me) == Some(*directory)
        });
        if !is_leaderless {
            continue;
        }
        match topics.last_mut().filter(|last| last.topic == *name.topic) {
            Some(last) => last.partitions.push(name.partition),
            None => topics.push(TopicPartitions {
                topic: Str::from(&*name.topic),
                partitions: vec![name.partition],
                ..Default::default()
            }),
        }
    }
    topics
}

#[cfg(test)]
mod tests {
    use ottla_core::metadata::MetadataDelta;
    use ottla_wire::metadata::{MetadataRecord, PartitionRecord, TopicRecord};

    use super::*;

    #[test]
    fn election_is_requested_only_for_leaderless_partitions_with_an_assigned_directory() {
        let (topic_id, here) = (Uuid::from_parts(1, 1), Uuid::from_parts(7, 1));
        let topic = TopicRecord {
            name: "t".into(),
            topic_id,
            ..Default::default()
        };
        let mut image = MetadataImage::default();
        let mut records: Vec<MetadataRecord> = vec![topic.into()];
        for (partition_id, leader, directory) in [
            (0, -1, here),
            (1, 2, here),
            (2, -1, Uuid::LOST_DIR),
            (3, -1, here),
        ] {
            let partition = PartitionRecord {
                partition_id,
                topic_id,
                replicas: [2].into(),
                isr: [2].into(),
                directories: [directory].into(),
                leader,
                ..Default::default()
            };
            records.push(partition.into());
        }
        for record in &records {
            image.replay(record, &mut MetadataDelta::default()).unwrap();
        }
        // The last partition has been deleted since.
        let recovered = (0..5).map(|partition| (TopicPartition::new("t", partition), here));
        let found = leaderless(&image, 2, &recovered.collect());
        let found = found
            .iter()
            .map(|topic| (&*topic.topic, &topic.partitions[..]));
        assert_eq!(found.collect::<Vec<_>>(), [("t", &[0, 3][..])]);
    }
}
