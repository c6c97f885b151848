//! AddPartitionsToTxn (24). Up to version 3 a producer sends it. From version 4 on a partition's
//! leader does, to verify a write or to add its partition (KIP-890).

use std::sync::Arc;

use ottla_core::{
    partition::{Claim, ProducerIdAndEpoch},
    security::acl::{Operation, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{
        AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        add_partitions_to_txn_response::{
            AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult,
            AddPartitionsToTxnTopicResult,
        },
    },
};

use super::compatible;
use crate::{
    broker::Broker,
    context::RequestContext,
    handlers::{fan_out::fan_out, topics::internal_topics::is_internal},
    storage::TopicPartition,
    transactions::{
        challenge,
        delayed::{self, Step},
        verification::add_or_verify,
    },
};

/// The first version that only brokers send.
pub(crate) const FROM_BROKERS: i16 = 4;

pub(crate) async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let mut response = AddPartitionsToTxnResponse::default();
    if context.api_version < FROM_BROKERS {
        let claim = Claim {
            transactional_id: request.v3_and_below_transactional_id,
            producer: ProducerIdAndEpoch {
                id: request.v3_and_below_producer_id,
                epoch: request.v3_and_below_producer_epoch,
            },
            adds_partition: true,
        };
        response.results_by_topic_v3_and_below =
            add(broker, context, &claim, &request.v3_and_below_topics).await;
        return response;
    }
    let results = request.transactions.into_iter().map(|it| async move {
        let producer = ProducerIdAndEpoch {
            id: it.producer_id,
            epoch: it.producer_epoch,
        };
        let claim = Claim {
            transactional_id: it.transactional_id,
            producer,
            adds_partition: !it.verify_only,
        };
        AddPartitionsToTxnResult {
            topic_results: add(broker, context, &claim, &it.topics).await,
            transactional_id: claim.transactional_id,
            ..Default::default()
        }
    });
    response.results_by_transaction = fan_out(results).await;
    response
}

/// Adds all partitions or none.
async fn add<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    claim: &Claim,
    topics: &[AddPartitionsToTxnTopic],
) -> Vec<AddPartitionsToTxnTopicResult> {
    let is_from_broker = context.api_version >= FROM_BROKERS;
    let (mut partitions, mut rejected) = (Vec::new(), std::collections::BTreeMap::new());
    {
        let (access, image) = (broker.access(context), broker.metadata.cache.image());
        for topic in topics {
            let name: Arc<str> = Arc::from(&*topic.name);
            let may_write = is_from_broker
                || !is_internal(&name)
                    && access.allows_in(&image, Operation::WRITE, (ResourceType::TOPIC, &name));
            for partition in topic
                .partitions
                .iter()
                .map(|index| TopicPartition::new(Arc::clone(&name), *index))
            {
                match image.partition(&name, partition.partition) {
                    _ if !may_write => {
                        rejected.insert(partition, ErrorCode::TopicAuthorizationFailed);
                    }
                    None => {
                        rejected.insert(partition, ErrorCode::UnknownTopicOrPartition);
                    }
                    Some(_) => partitions.push(partition),
                }
            }
        }
    }
    let id = &claim.transactional_id;
    if !is_from_broker
        && let Err(code) = delayed::check(broker, context, claim.producer, Step::Add { id })
    {
        rejected.extend(partitions.drain(..).map(|it| (it, code)));
    }
    let codes = match rejected.is_empty() {
        true => add_or_verify(broker, claim, partitions, is_from_broker).await,
        false => rejected,
    };
    if !is_from_broker && codes.values().next() == Some(&ErrorCode::None) {
        challenge::on_added(broker, context, claim.producer, id);
    }
    let results = topics.iter().map(|topic| {
        let name: Arc<str> = Arc::from(&*topic.name);
        let partitions = topic.partitions.iter().map(|&partition_index| {
            let code = codes.get(&TopicPartition::new(Arc::clone(&name), partition_index));
            let code = code.copied().unwrap_or(ErrorCode::OperationNotAttempted);
            AddPartitionsToTxnPartitionResult {
                partition_index,
                partition_error_code: compatible(code, context.api_version >= 2),
                ..Default::default()
            }
        });
        AddPartitionsToTxnTopicResult {
            name: topic.name.clone(),
            results_by_partition: partitions.collect(),
            ..Default::default()
        }
    });
    results.collect()
}

/// Whether the request was delayed in the network.
pub(crate) fn is_stale(response: &AddPartitionsToTxnResponse) -> bool {
    let topics = response.results_by_topic_v3_and_below.iter();
    topics
        .flat_map(|it| &it.results_by_partition)
        .any(|it| delayed::is_stale(it.partition_error_code))
}
