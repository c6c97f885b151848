//! DescribeTransactions (65), KIP-664.

use std::sync::Arc;

use ottla_core::{
    security::acl::{Operation, ResourceType},
    transaction::{Reply, Request},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        DescribeTransactionsRequest, DescribeTransactionsResponse,
        describe_transactions_response::{TopicData, TransactionState},
    },
};

use crate::{
    broker::Broker,
    context::RequestContext,
    transactions::{by_topic, call_coordinator},
};

/// Returns the state of each transactional id, with the topics that the caller may describe. A
/// repeated id is described once.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let (mut response, mut seen) = (
        DescribeTransactionsResponse::default(),
        std::collections::BTreeSet::new(),
    );
    for id in request
        .transactional_ids
        .into_iter()
        .filter(|id| seen.insert(id.clone()))
    {
        let described = match call_coordinator(broker, &id, Request::Describe(id.clone())).await {
            Ok(Reply::Described(state)) => {
                let (access, mut topics) =
                    (broker.access(context), by_topic(state.partitions.iter()));
                topics.retain(|(name, _)| {
                    access.allows(Operation::DESCRIBE, (ResourceType::TOPIC, name))
                });
                let topics = topics.into_iter().map(|(topic, partitions)| TopicData {
                    topic,
                    partitions,
                    ..Default::default()
                });
                TransactionState {
                    transaction_state: state.status.name().into(),
                    transaction_timeout_ms: state.timeout_ms,
                    transaction_start_time_ms: state.started.0,
                    producer_id: state.producer.id,
                    producer_epoch: state.producer.epoch,
                    topics: topics.collect(),
                    ..Default::default()
                }
            }
            other => TransactionState {
                error_code: other.err().unwrap_or(ErrorCode::UnknownServerError) as i16,
                ..Default::default()
            },
        };
        response.transaction_states.push(TransactionState {
            transactional_id: id,
            ..described
        });
    }
    response
}
