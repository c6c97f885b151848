//! Writes transaction markers, on this broker or with WriteTxnMarkers.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use futures_util::future::{join, join_all};
use ottla_core::{
    group::{GroupError, OFFSETS_TOPIC},
    partition::{Input, Marker, TransactionInput},
    transaction::MarkerResult,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        WriteTxnMarkersRequest, WriteTxnMarkersResponse,
        write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic},
    },
};

use super::{Codes, attempt::Attempt, by_topic, challenge};
use crate::{
    broker::Broker,
    channel::{Channel, Entry},
    storage::{PartitionHandle, TopicPartition},
};

/// How long to wait for a marker or a metadata record to be committed. The coordinator retries.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// One transaction's marker for the partitions of one leader.
pub(super) struct Markers(Marker, Vec<TopicPartition>, Attempt);

/// Makes one attempt to write the marker to each partition.
pub(super) async fn send<I: Io>(
    broker: &Broker<I>,
    channel: &Arc<Channel<I, Markers>>,
    marker: Marker,
    partitions: Vec<TopicPartition>,
) -> Vec<(TopicPartition, MarkerResult)> {
    let (mut unknown, mut by_leader) = (Vec::new(), BTreeMap::<_, (Vec<_>, Vec<_>)>::new());
    {
        let image = broker.metadata.cache.image();
        for name in partitions {
            let partition = image.partition(&name.topic, name.partition);
            match partition.map(|it| (it.leader(), it.leader_epoch)) {
                None => unknown.push(name),
                Some((Some(leader), epoch)) => {
                    by_leader.entry(leader).or_default().extend([(name, epoch)])
                }
                Some((None, _)) => {}
            }
        }
    }
    let (local, _) = by_leader
        .remove(&broker.settings.node_id)
        .unwrap_or_default();
    let written = join_all(local.iter().map(|name| write(broker, name, marker)));
    let number = broker.io.now().monotonic.0;
    let sent = by_leader
        .into_iter()
        .map(|(leader, (names, leader_epochs))| {
            let attempt = Attempt {
                number,
                leader_epochs,
            };
            channel.call(leader, Markers(marker, names, attempt))
        });
    let (written, sent) = join(written, join_all(sent)).await;
    let deleted = deleted(broker, unknown).await.into_iter();
    let mut results: Vec<_> = deleted.map(|name| (name, MarkerResult::Deleted)).collect();
    let codes = local
        .into_iter()
        .zip(written)
        .chain(sent.into_iter().flatten());
    results.extend(codes.map(|(name, code)| (name, MarkerResult::Response(code))));
    results
}

/// The partitions that are proven to be deleted. The previous coordinator may have added one that
/// this broker's metadata does not have yet.
async fn deleted<I: Io>(
    broker: &Broker<I>,
    mut unknown: Vec<TopicPartition>,
) -> Vec<TopicPartition> {
    if unknown.is_empty() {
        return unknown;
    }
    let barrier = Box::pin(broker.metadata.controller.read_barrier());
    let Some(Ok(())) = broker.io.timeout(COMMIT_TIMEOUT, barrier).await else {
        return Vec::new();
    };
    let image = broker.metadata.cache.image();
    unknown.retain(|name| image.partition(&name.topic, name.partition).is_none());
    unknown
}

/// Appends a marker to a partition of this broker, and waits until it is committed. Kafka's
/// coordinator crashes on a code that it does not expect.
pub(crate) async fn write<I: Io>(
    broker: &Broker<I>,
    name: &TopicPartition,
    marker: Marker,
) -> ErrorCode {
    let topic_id = {
        let image = broker.metadata.cache.image();
        let exists = image.partition(&name.topic, name.partition).is_some();
        image.topic_id(&name.topic).filter(|_| exists)
    };
    let Some(partition) = broker
        .storage
        .get(name)
        .filter(|it| topic_id.is_none_or(|id| id == it.topic_id()))
    else {
        return if topic_id.is_some() {
            ErrorCode::NotLeaderOrFollower
        } else {
            ErrorCode::UnknownTopicOrPartition
        };
    };
    let record = |history| challenge::on_marker(broker, name, history, marker);
    if *name.topic == *OFFSETS_TOPIC {
        // The group coordinator must also resolve the transaction's offsets.
        let before = |it: &PartitionHandle<I>| _ = it.marker_history(marker.producer).map(record);
        return match broker
            .groups
            .write_marker(name.partition, marker, before)
            .await
        {
            Ok(()) => ErrorCode::None,
            Err(GroupError::InvalidProducerEpoch) => ErrorCode::InvalidProducerEpoch,
            Err(GroupError::TransactionCoordinatorFenced) => {
                ErrorCode::TransactionCoordinatorFenced
            }
            Err(_) => ErrorCode::NotLeaderOrFollower,
        };
    }
    let before = |history| {
        record(history);
        Ok::<_, Infallible>(())
    };
    let Ok(appended) = partition.checked_append(marker.producer, before, |from| {
        Input::Transaction(Box::new(TransactionInput::Marker {
            from,
            marker,
            expected_leader_epoch: None,
        }))
    });
    match broker.io.timeout(COMMIT_TIMEOUT, appended).await {
        Some(Ok(_)) => ErrorCode::None,
        Some(Err(error)) => error.code(),
        None => ErrorCode::RequestTimedOut,
    }
}

impl Entry for Markers {
    type Request = WriteTxnMarkersRequest;
    type Key = i64;
    type Outcome = Codes;

    fn key(&self) -> i64 {
        self.0.producer.id
    }

    fn partitions(&self) -> usize {
        self.1.len()
    }

    fn request(entries: Vec<Self>) -> WriteTxnMarkersRequest {
        let topic = |(name, partition_indexes)| WritableTxnMarkerTopic {
            name,
            partition_indexes,
            ..Default::default()
        };
        let markers = entries
            .into_iter()
            .map(|Self(marker, partitions, attempt)| WritableTxnMarker {
                producer_id: marker.producer.id,
                producer_epoch: marker.producer.epoch,
                transaction_result: marker.commit,
                topics: by_topic(&partitions).into_iter().map(topic).collect(),
                coordinator_epoch: marker.coordinator_epoch,
                transaction_version: if marker.bumps_epoch { 2 } else { 0 },
                unknown_tagged_fields: Vec::from_iter(
                    (!marker.bumps_epoch).then(|| attempt.encode()),
                ),
            });
        WriteTxnMarkersRequest {
            markers: markers.collect(),
            ..Default::default()
        }
    }

    fn results(response: WriteTxnMarkersResponse) -> BTreeMap<i64, Codes> {
        let markers = response.markers.into_iter().map(|marker| {
            let codes = marker.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|it| {
                    (
                        TopicPartition::new(&*topic.name, it.partition_index),
                        it.error_code.into(),
                    )
                })
            });
            (marker.producer_id, codes.collect())
        });
        markers.collect()
    }
}
