//! WriteTxnMarkers (27): ends transactions in partitions that this broker leads (KIP-98).
//!
//! Ottla has no transaction coordinator. A log from Apache Kafka may still have an open
//! transaction, which blocks `read_committed` consumers. `kafka-transactions.sh abort` ends it with
//! this API (KIP-664).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use ottla_core::group::OFFSETS_TOPIC;
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        WriteTxnMarkersRequest, WriteTxnMarkersResponse,
        write_txn_markers_request::WritableTxnMarker,
        write_txn_markers_response::{
            WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
        },
    },
    records::{BatchBuilder, ControlBuildError, ControlRecord},
    transaction::EndTxnMarker,
};

use crate::{
    broker::Broker,
    context::RequestContext,
    handlers::{errors, partition_lookup},
    storage::{Acks, Origin},
};

/// How long to wait for the ISR to replicate a marker: Kafka's `request.timeout.ms`.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes all markers concurrently, and returns an error code for each partition.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let mut writing = Vec::new();
    for marker in &request.markers {
        for topic in &marker.topics {
            for &partition in &topic.partition_indexes {
                writing.push(write(broker, marker, &topic.name, partition));
            }
        }
    }
    let mut codes = join_all(writing).await.into_iter();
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

/// Writes a marker to one partition, and waits until it is committed.
async fn write<I: Io>(
    broker: &Arc<Broker<I>>,
    marker: &WritableTxnMarker,
    topic: &Str,
    index: i32,
) -> ErrorCode {
    let partition = match partition_lookup::find(broker, topic, index) {
        Ok(partition) => partition,
        Err(code) => return code,
    };
    let Ok(batch) = batch_of(marker, broker.io.now().wall.0) else {
        return ErrorCode::UnknownServerError;
    };
    let written = async {
        if *topic == *OFFSETS_TOPIC {
            // The coordinator must also resolve the transaction's pending offset commits.
            let ended = (marker.producer_id, marker.transaction_result);
            return broker.groups.end_transaction(index, batch, ended).await;
        }
        let written = partition.append(batch, Acks::All, Origin::Coordinator);
        written.await.map(drop)
    };
    match broker.io.timeout(COMMIT_TIMEOUT, written).await {
        Some(Ok(())) => ErrorCode::None,
        Some(Err(error)) => errors::of_append(&error),
        None => ErrorCode::RequestTimedOut,
    }
}

fn batch_of(marker: &WritableTxnMarker, now: i64) -> Result<Bytes, ControlBuildError> {
    let end = EndTxnMarker {
        coordinator_epoch: marker.coordinator_epoch,
    };
    let record = match marker.transaction_result {
        true => ControlRecord::Commit(end),
        false => ControlRecord::Abort(end),
    };
    let mut batch = BatchBuilder::new()
        .producer(marker.producer_id, marker.producer_epoch, -1)
        .transactional(true);
    batch.push_control(now, &record)?;
    Ok(batch.build())
}
