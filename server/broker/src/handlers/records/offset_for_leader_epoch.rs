//! OffsetForLeaderEpoch (23): the end offset of a leader epoch (KIP-101, KIP-320).

use std::sync::Arc;

use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
        offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult},
    },
};

use crate::{
    broker::Broker,
    context::RequestContext,
    handlers::{errors, partition_lookup},
};

/// Returns each requested epoch's end offset, which fetchers use to detect truncation.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|requested| {
            let known =
                (requested.current_leader_epoch >= 0).then_some(requested.current_leader_epoch);
            let end = partition_lookup::find(broker, &topic.topic, requested.partition).and_then(
                |partition| {
                    let end = partition.epoch_end_offset(known, requested.leader_epoch);
                    end.map_err(|error| errors::of_query(&error))
                },
            );
            EpochEndOffset {
                partition: requested.partition,
                error_code: end.err().unwrap_or(ErrorCode::None) as i16,
                leader_epoch: end.map_or(-1, |end| end.leader_epoch),
                end_offset: end.map_or(-1, |end| end.end_offset),
                ..Default::default()
            }
        });
        OffsetForLeaderTopicResult {
            partitions: partitions.collect(),
            topic: topic.topic,
            ..Default::default()
        }
    });
    OffsetForLeaderEpochResponse {
        topics: topics.collect(),
        ..Default::default()
    }
}
