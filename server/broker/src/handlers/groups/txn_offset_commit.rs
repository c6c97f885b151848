//! TxnOffsetCommit (28): commits offsets in a transaction.

use std::sync::Arc;

use ottla_core::{
    group::{
        GroupError, Request, Response,
        request::{CommitPartition, CommitTopic, OffsetCommit, TxnOffsetCommit},
    },
    partition::{Claim, ProducerIdAndEpoch},
    security::acl::Operation,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        TxnOffsetCommitRequest, TxnOffsetCommitResponse,
        txn_offset_commit_request::TxnOffsetCommitRequestTopic,
        txn_offset_commit_response::{
            TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
        },
    },
};

use super::shared::{client, resolve};
use crate::{
    broker::Broker,
    context::RequestContext,
    storage::PartitionHandle,
    transactions::{challenge, delayed, verification},
};

/// The first version that adds the group to the transaction (KIP-890).
const ADDS_PARTITION: i16 = 5;

/// The first version that identifies topics by id, and that knows GROUP_ID_NOT_FOUND and
/// STALE_MEMBER_EPOCH (KIP-1319).
const TOPIC_IDS: i16 = 6;

/// Rejects partitions that are not in the metadata or that the caller may not read, and passes the
/// rest to the coordinator.
pub(crate) async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    mut request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let (topics, mut response) = split(broker, context, &mut request);
    if topics.iter().all(|topic| topic.partitions.is_empty()) {
        return response;
    }
    let adds_partition = context.api_version >= ADDS_PARTITION;
    let producer = ProducerIdAndEpoch {
        id: request.producer_id,
        epoch: request.producer_epoch,
    };
    let names = (&*request.transactional_id, &*request.group_id);
    let digest = digest(&topics);
    let check = |to: Option<&PartitionHandle<I>>, returned| match adds_partition {
        true => Ok(()),
        false => challenge::check_offsets(broker, context, producer, names, digest, (to, returned)),
    };
    let commit = TxnOffsetCommit {
        commit: OffsetCommit {
            group_id: request.group_id.clone(),
            generation_id: request.generation_id,
            member_id: request.member_id,
            group_instance_id: request.group_instance_id,
            knows_group_id_not_found: context.api_version >= TOPIC_IDS,
            topics: topics.clone(),
            ..OffsetCommit::default()
        },
        claim: Claim {
            transactional_id: request.transactional_id.clone(),
            producer,
            adds_partition,
        },
        needs_verification: verification::is_required(broker, adds_partition),
    };
    let commit = Request::TxnOffsetCommit(commit);
    let handled = broker
        .groups
        .handle_checked(&request.group_id, client(context), commit, check);
    let code = |error| code(error, context.api_version);
    let result = match handled.await {
        Ok(Response::OffsetCommit(result)) => result.map_err(code),
        Ok(_) => unreachable!("the response type matches the request"),
        Err(rejection) => Err(rejection as i16),
    };
    for (at, (topic, results)) in topics.iter().zip(&mut response.topics).enumerate() {
        for (index, commit) in topic.partitions.iter().enumerate() {
            let error = match &result {
                Ok(topics) => topics[at].partitions[index].1.map_or(0, code),
                Err(error) => *error,
            };
            results.partitions.push(partition(commit.partition, error));
        }
    }
    response
}

/// Recognizes a retry, which may list its partitions in another order.
fn digest(topics: &[CommitTopic]) -> i64 {
    let partitions = topics.iter().flat_map(|it| &it.partitions);
    let digests = partitions.map(|it| it.offset ^ (i64::from(it.partition) << 40));
    digests.fold(0, i64::wrapping_add)
}

/// The topics with their known partitions, and a response with errors for the others.
fn split<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    request: &mut TxnOffsetCommitRequest,
) -> (Vec<CommitTopic>, TxnOffsetCommitResponse) {
    let (access, image) = (broker.access(context), broker.metadata.cache.image());
    let (mut topics, mut response) = (Vec::new(), TxnOffsetCommitResponse::default());
    for topic in request.topics.drain(..) {
        let resolved = resolve(
            &image,
            (&access, Operation::READ),
            &topic.name,
            topic.topic_id(),
            context.api_version >= TOPIC_IDS,
        );
        let (mut partitions, mut results) = (Vec::new(), response_topic(&topic));
        for it in topic.partitions {
            let index = it.partition_index;
            let mut reject =
                |code: ErrorCode| results.partitions.push(partition(index, code as i16));
            match &resolved {
                Err(code) => reject(*code),
                Ok(topic) if image.partition(&topic.name, index).is_none() => {
                    reject(ErrorCode::UnknownTopicOrPartition);
                }
                _ => partitions.push(CommitPartition {
                    partition: it.partition_index,
                    offset: it.committed_offset,
                    leader_epoch: it.committed_leader_epoch,
                    metadata: it.committed_metadata,
                }),
            }
        }
        topics.push(CommitTopic {
            topic: resolved.unwrap_or_default(),
            partitions,
        });
        response.topics.push(results);
    }
    (topics, response)
}

/// The response's entry for a topic, without partitions.
pub(crate) fn response_topic(topic: &TxnOffsetCommitRequestTopic) -> TxnOffsetCommitResponseTopic {
    let entry = TxnOffsetCommitResponseTopic {
        name: topic.name.clone(),
        ..Default::default()
    };
    entry.with_topic_id(topic.topic_id())
}

fn partition(partition_index: i32, error_code: i16) -> TxnOffsetCommitResponsePartition {
    TxnOffsetCommitResponsePartition {
        partition_index,
        error_code,
        ..Default::default()
    }
}

fn code(error: GroupError, version: i16) -> i16 {
    match error {
        // KAFKA-7296: these clients treat the other code as fatal.
        GroupError::CoordinatorLoadInProgress if version < 2 => {
            GroupError::CoordinatorNotAvailable.code()
        }
        GroupError::TransactionAbortable if version < 4 => ErrorCode::InvalidTxnState as i16,
        error => error.code(),
    }
}

/// Whether the request was delayed in the network.
pub(crate) fn is_stale(response: &TxnOffsetCommitResponse) -> bool {
    let topics = response.topics.iter();
    topics
        .flat_map(|it| &it.partitions)
        .any(|it| delayed::is_stale(it.error_code))
}
