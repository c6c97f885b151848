//! Builds a Fetch response from the results of the read path.

use bytes::Bytes;
use ottla_core::{fetch::PartitionResponseSummary, partition::leadership::Unconfirmed};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        FetchRequest, FetchResponse,
        fetch_response::{
            AbortedTransaction, EpochEndOffset, FetchableTopicResponse, PartitionData,
        },
    },
};

use super::{
    Fetch,
    follower::Replica,
    read::{Delivery, PartitionFetch, PartitionRead},
    session,
};
use crate::{
    context::RequestContext,
    file_records::{FileRecords, Piece},
    handlers::errors,
};

/// One partition of a response, and its summary for the fetch session.
pub(super) struct PartitionResponse {
    pub(super) data: PartitionData,
    pub(super) summary: PartitionResponseSummary,
    /// The records, if `data` does not hold them.
    file: Option<Box<FileRecords>>,
    /// Replaces this result once leadership is confirmed.
    pub(super) withheld: Option<Unconfirmed<Box<Self>>>,
}

impl PartitionResponse {
    /// A deposed leader's `OFFSET_OUT_OF_RANGE` or diverging epoch would make a consumer reset its
    /// position. Such a result is withheld behind `NOT_LEADER_OR_FOLLOWER`.
    pub(super) fn new<I: Io>(
        fetch: &PartitionFetch<I>,
        read: Result<PartitionRead, ErrorCode>,
    ) -> Self {
        let result = Self::of_read(fetch.delivery, read);
        let is_out_of_range = result.has_error(ErrorCode::OffsetOutOfRange)
            || result.data.diverging_epoch.end_offset >= 0;
        if is_out_of_range && fetch.visibility.isolation.needs_leader() {
            return Self {
                withheld: Some(Unconfirmed::new(Box::new(result))),
                ..Self::error(ErrorCode::NotLeaderOrFollower)
            };
        }
        result
    }

    fn of_read(delivery: Delivery, read: Result<PartitionRead, ErrorCode>) -> Self {
        let read = match read {
            Ok(read) => read,
            Err(code) => return Self::error(code),
        };
        let mut summary = PartitionResponseSummary {
            record_bytes: read.records.len(),
            high_watermark: read.offsets.high_watermark,
            log_start: read.offsets.log_start,
            // The follower may have missed the previous response.
            notable: read.diverging.is_some() || read.has_stale_high_watermark,
            error: false,
        };
        let (records, file) = match read.records {
            Piece::Memory(bytes) => (bytes, None),
            Piece::File(file) => (Bytes::new(), Some(file)),
        };
        let mut data = PartitionData {
            high_watermark: read.offsets.high_watermark,
            last_stable_offset: read.offsets.last_stable,
            log_start_offset: read.offsets.log_start,
            records: Some(records),
            ..Default::default()
        };
        if let Delivery::Redirect(replica) = delivery {
            data.preferred_read_replica = replica;
            summary.notable = true;
            return Self {
                data,
                summary,
                file,
                withheld: None,
            };
        }
        data.aborted_transactions = read.aborted.map(|aborted| {
            let transactions = aborted.into_iter().map(|transaction| AbortedTransaction {
                producer_id: transaction.producer_id,
                first_offset: transaction.first_offset,
                ..Default::default()
            });
            transactions.collect()
        });
        if let Some(diverging) = read.diverging {
            data.diverging_epoch = EpochEndOffset {
                epoch: diverging.leader_epoch,
                end_offset: diverging.end_offset,
                ..Default::default()
            };
        }
        Self {
            data,
            summary,
            file,
            withheld: None,
        }
    }

    pub(super) fn error(code: ErrorCode) -> Self {
        let data = PartitionData {
            error_code: code as i16,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            records: Some(Bytes::new()),
            ..Default::default()
        };
        let summary = PartitionResponseSummary {
            record_bytes: 0,
            high_watermark: -1,
            log_start: -1,
            notable: true,
            error: true,
        };
        Self {
            data,
            summary,
            file: None,
            withheld: None,
        }
    }

    pub(super) fn has_error(&self, code: ErrorCode) -> bool {
        self.data.error_code == code as i16
    }
}

/// Builds the response: omits partitions that are unchanged in the session, and groups the rest by
/// topic.
pub(super) fn build<I: Io>(fetch: &Fetch<'_, I>, results: Vec<PartitionResponse>) -> FetchResponse {
    build_with_omitted(fetch, results).0
}

/// Like [`build`]. Also returns the omitted results of a follower, with their positions.
pub(super) fn build_with_omitted<I: Io>(
    fetch: &Fetch<'_, I>,
    results: Vec<PartitionResponse>,
) -> (FetchResponse, Vec<(usize, PartitionResponseSummary)>) {
    let summaries: Vec<_> = results.iter().map(|result| result.summary).collect();
    let bytes: usize = summaries.iter().map(|summary| summary.record_bytes).sum();
    fetch
        .broker
        .metrics
        .records
        .fetched_bytes
        .inc_by(bytes as u64);
    let finished = match session::finish(fetch.broker, &fetch.session, &summaries) {
        Ok(finished) => finished,
        Err(code) => return (failed(code), Vec::new()),
    };
    let is_follower = Replica::of(fetch.request).is_some();
    let summaries = summaries.into_iter().enumerate();
    let omitted = Vec::from_iter(summaries.filter(|(at, _)| is_follower && !finished.sent[*at]));
    let mut responses: Vec<FetchableTopicResponse> = Vec::new();
    let partitions = fetch.session.partitions.iter().zip(results);
    let sent = partitions.enumerate().filter(|(at, _)| finished.sent[*at]);
    for (field, (at, ((key, _), PartitionResponse { mut data, file, .. }))) in sent.enumerate() {
        // The records of the partitions are the only byte fields of the message, and never null.
        if let Some(file) = file {
            fetch.context.connection.client.files.add(field, file);
        }
        data.partition_index = key.partition;
        data.error_code = errors::for_fetch_version(fetch.context.api_version, data.error_code);
        match responses.last_mut() {
            Some(last) if last.topic == key.topic && last.topic_id == key.topic_id => {
                last.partitions.push(data);
            }
            _ => {
                // A list that grows by doubling would take twice the memory.
                let rest = fetch.session.partitions[at..]
                    .iter()
                    .zip(&finished.sent[at..]);
                let own = rest.take_while(|((it, _), _)| {
                    it.topic == key.topic && it.topic_id == key.topic_id
                });
                let mut partitions = Vec::with_capacity(own.filter(|(_, sent)| **sent).count());
                partitions.push(data);
                responses.push(FetchableTopicResponse {
                    topic: key.topic.clone(),
                    topic_id: key.topic_id,
                    partitions,
                    ..Default::default()
                });
            }
        }
    }
    let response = FetchResponse {
        session_id: finished.session_id,
        responses,
        ..Default::default()
    };
    (response, omitted)
}

/// The response for an error of the whole request.
pub(super) fn failed(code: ErrorCode) -> FetchResponse {
    FetchResponse {
        error_code: code as i16,
        ..Default::default()
    }
}

/// The response to a replica without ClusterAction. It has no session.
pub(super) fn denied(context: &RequestContext, request: &FetchRequest) -> FetchResponse {
    let mut response = FetchResponse::default();
    let code = match context.connection.is_for_controllers {
        true if context.api_version >= super::TOPIC_IDS => {
            return failed(ErrorCode::ClusterAuthorizationFailed);
        }
        true => {
            response.error_code = ErrorCode::ClusterAuthorizationFailed as i16;
            ErrorCode::ClusterAuthorizationFailed
        }
        false => ErrorCode::TopicAuthorizationFailed,
    };
    for topic in &request.topics {
        let partitions = topic.partitions.iter().map(|requested| PartitionData {
            partition_index: requested.partition,
            ..PartitionResponse::error(code).data
        });
        response.responses.push(FetchableTopicResponse {
            topic: topic.topic.clone(),
            topic_id: topic.topic_id,
            partitions: partitions.collect(),
            ..Default::default()
        });
    }
    response
}
