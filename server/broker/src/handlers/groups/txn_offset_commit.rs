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
    ErrorCode, Uuid,
    messages::{
        TxnOffsetCommitRequest, TxnOffsetCommitResponse,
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
            Uuid::ZERO,
            false,
        );
        let (mut partitions, mut rejected) = (Vec::new(), Vec::new());
        for it in topic.partitions {
            match (&resolved, image.partition(&topic.name, it.partition_index)) {
                (Err(code), _) => rejected.push(partition(it.partition_index, *code as i16)),
                (_, None) => rejected.push(partition(
                    it.partition_index,
                    ErrorCode::UnknownTopicOrPartition as i16,
                )),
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
        response.topics.push(TxnOffsetCommitResponseTopic {
            name: topic.name,
            partitions: rejected,
            ..Default::default()
        });
    }
    (topics, response)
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
