//! WriteTxnMarkers (27): ends transactions in partitions that this broker leads (KIP-98).
//!
//! Coordinators send it, and so does an operator who aborts a hanging transaction (KIP-664).

use std::sync::Arc;

use ottla_core::partition::{Marker, ProducerIdAndEpoch};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        WriteTxnMarkersRequest, WriteTxnMarkersResponse,
        write_txn_markers_request::WritableTxnMarker,
        write_txn_markers_response::{
            WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
        },
    },
};

use crate::{
    broker::Broker,
    context::RequestContext,
    handlers::fan_out::fan_out,
    storage::TopicPartition,
    transactions::{
        attempt::Attempt,
        delayed::{self, Step},
        markers,
    },
};

/// Writes the markers concurrently, and returns an error code for each partition.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let writing = fan_out(request.markers.iter().flat_map(|marker| {
        let attempt = Attempt::decode(&marker.unknown_tagged_fields).map(Arc::new);
        let partitions = marker.topics.iter().flat_map(|topic| {
            let indexes = topic.partition_indexes.iter();
            indexes.map(|index| TopicPartition::new(&*topic.name, *index))
        });
        partitions
            .enumerate()
            .map(move |it| write(broker, context, marker, attempt.clone(), it))
    }));
    let mut codes = writing.await.into_iter();
    let mut response = WriteTxnMarkersResponse::default();
    for marker in request.markers {
        let mut result = WritableTxnMarkerResult {
            producer_id: marker.producer_id,
            ..Default::default()
        };
        for topic in marker.topics {
            let partitions = topic.partition_indexes.into_iter().zip(&mut codes);
            let partitions =
                partitions.map(|(partition_index, code)| WritableTxnMarkerPartitionResult {
                    partition_index,
                    error_code: code as i16,
                    ..Default::default()
                });
            result.topics.push(WritableTxnMarkerTopicResult {
                partitions: partitions.collect(),
                name: topic.name,
                ..Default::default()
            });
        }
        response.markers.push(result);
    }
    response
}

async fn write<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    marker: &WritableTxnMarker,
    attempt: Option<Arc<Attempt>>,
    (position, partition): (usize, TopicPartition),
) -> ErrorCode {
    let marker = Marker {
        producer: ProducerIdAndEpoch {
            id: marker.producer_id,
            epoch: marker.producer_epoch,
        },
        commit: marker.transaction_result,
        coordinator_epoch: marker.coordinator_epoch,
        bumps_epoch: marker.transaction_version >= 2,
    };
    if let Some(attempt) = attempt {
        let step = Step::Marker {
            coordinator_epoch: marker.coordinator_epoch,
            attempt: attempt.number,
            to: &partition,
        };
        if let Err(code) = delayed::check(broker, context, marker.producer, step) {
            return code;
        }
        let image = broker.metadata.cache.image();
        let current = image.partition(&partition.topic, partition.partition);
        if current.is_some_and(|it| attempt.is_outdated(position, it.leader_epoch)) {
            return ErrorCode::NotLeaderOrFollower;
        }
    }
    markers::write(broker, &partition, marker).await
}

/// Whether the request was delayed in the network.
pub(crate) fn is_stale(response: &WriteTxnMarkersResponse) -> bool {
    let topics = response.markers.iter().flat_map(|it| &it.topics);
    topics
        .flat_map(|it| &it.partitions)
        .any(|it| delayed::is_stale(it.error_code))
}
