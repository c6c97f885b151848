//! Asks coordinators to confirm transactional writes, on this broker or with AddPartitionsToTxn.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::{
    config::Value,
    group::partition_for,
    partition::{Claim, VerificationError},
    transaction::{Command, Reply, Request, TRANSACTION_STATE_TOPIC},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
        add_partitions_to_txn_request::{AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction},
    },
};

use super::{Codes, by_topic, call_coordinator};
use crate::{
    broker::Broker,
    buggify,
    channel::{Channel, Entry},
    storage::{TopicPartition, VerificationJob},
};

/// The most jobs that are grouped at once.
const JOBS_AT_ONCE_MAX: usize = 4096;

/// One transaction's partitions on this broker.
struct Partitions(Claim, Vec<TopicPartition>);

/// Whether a write must wait for the coordinator. In version 2 that adds the partition.
pub(crate) fn is_required<I: Io>(broker: &Broker<I>, adds_partition: bool) -> bool {
    let setting = || {
        broker
            .metadata
            .cache
            .broker_value("transaction.partition.verification.enable")
    };
    adds_partition || setting() != Some(Value::Boolean(false))
}

pub(super) fn start<I: Io>(broker: &Arc<Broker<I>>) {
    let Some(mut receiver) = broker.storage.verifications().take_receiver() else {
        return;
    };
    let (weak, channel) = (
        Arc::downgrade(broker),
        Channel::new(&broker.io, &broker.metadata),
    );
    let dispatch = async move {
        let mut jobs = Vec::new();
        while receiver.recv_many(&mut jobs, JOBS_AT_ONCE_MAX).await > 0
            && let Some(broker) = weak.upgrade()
        {
            // The partitions of one Produce request share a request, and the coordinator's record.
            let mut by_claim = BTreeMap::<_, Vec<_>>::new();
            jobs.drain(..)
                .for_each(|job| by_claim.entry(job.claim.clone()).or_default().push(job));
            for (claim, jobs) in by_claim {
                let verified = verify(Arc::clone(&broker), Arc::clone(&channel), claim, jobs);
                broker.io.spawn_detached("verification", Box::pin(verified));
            }
        }
    };
    broker
        .io
        .spawn_detached("verifications", Box::pin(dispatch));
}

async fn verify<I: Io>(
    broker: Arc<Broker<I>>,
    channel: Arc<Channel<I, Partitions>>,
    claim: Claim,
    jobs: Vec<VerificationJob>,
) {
    let mut partitions: Vec<_> = jobs.iter().map(|job| job.partition.clone()).collect();
    partitions.sort();
    partitions.dedup();
    let millis = |key| match broker.metadata.cache.broker_value(key) {
        Some(Value::Integer(millis)) => Duration::from_millis(millis.unsigned_abs()),
        _ => Duration::ZERO,
    };
    let started = broker.io.now().monotonic;
    let codes = loop {
        let codes = match coordinator_of(&broker, &claim.transactional_id) {
            Some(id) if id == broker.settings.node_id => {
                add_or_verify(&broker, &claim, partitions.clone(), true).await
            }
            Some(id) => {
                channel
                    .call(id, Partitions(claim.clone(), partitions.clone()))
                    .await
            }
            None => Codes::new(),
        };
        // Kafka's coordinator does not wait for the previous transaction to complete.
        let is_concurrent = codes
            .values()
            .any(|code| *code == ErrorCode::ConcurrentTransactions);
        if !is_concurrent
            || broker.io.now().monotonic.since(started)
                >= millis("add.partitions.to.txn.retry.backoff.max.ms")
        {
            break codes;
        }
        broker
            .io
            .sleep(millis("add.partitions.to.txn.retry.backoff.ms"))
            .await;
    };
    buggify::pause!(broker.io, LATE_VERIFICATION);
    for job in jobs {
        let code = codes.get(&job.partition).copied();
        (job.report)(code.map_or(
            Err(VerificationError::Unavailable),
            VerificationError::check,
        ));
    }
}

fn coordinator_of<I: Io>(broker: &Broker<I>, transactional_id: &str) -> Option<i32> {
    let image = broker.metadata.cache.image();
    let topic = image.topic(TRANSACTION_STATE_TOPIC)?;
    topic
        .partition(partition_for(transactional_id, topic.partition_count()))?
        .leader()
}

/// Handles a claim on this node's coordinator. `bumps_epoch` says whether added partitions are for
/// version 2.
pub(crate) async fn add_or_verify<I: Io>(
    broker: &Broker<I>,
    claim: &Claim,
    partitions: Vec<TopicPartition>,
    bumps_epoch: bool,
) -> Codes {
    let (id, producer) = (&claim.transactional_id, claim.producer);
    let request = match claim.adds_partition {
        true => Request::Change(
            id.clone(),
            Command::Add {
                producer,
                partitions: partitions.clone(),
                bumps_epoch,
            },
        ),
        false => Request::Describe(id.clone()),
    };
    let response = call_coordinator(broker, id, request).await;
    let code = |partition: &TopicPartition| match &response {
        Ok(Reply::Described(state)) => state.verify(producer, partition),
        Ok(_) => ErrorCode::None,
        Err(ErrorCode::TransactionalIdNotFound) => ErrorCode::InvalidProducerIdMapping,
        Err(code) => *code,
    };
    partitions
        .into_iter()
        .map(|partition| (code(&partition), partition))
        .map(|(code, partition)| (partition, code))
        .collect()
}

impl Entry for Partitions {
    type Request = AddPartitionsToTxnRequest;
    type Key = Str;
    type Outcome = Codes;

    fn key(&self) -> Str {
        self.0.transactional_id.clone()
    }

    fn partitions(&self) -> usize {
        self.1.len()
    }

    fn request(entries: Vec<Self>) -> AddPartitionsToTxnRequest {
        let topic = |(name, partitions)| AddPartitionsToTxnTopic {
            name,
            partitions,
            ..Default::default()
        };
        let transactions =
            entries
                .into_iter()
                .map(|Self(claim, partitions)| AddPartitionsToTxnTransaction {
                    transactional_id: claim.transactional_id,
                    producer_id: claim.producer.id,
                    producer_epoch: claim.producer.epoch,
                    verify_only: !claim.adds_partition,
                    topics: by_topic(&partitions).into_iter().map(topic).collect(),
                    ..Default::default()
                });
        AddPartitionsToTxnRequest {
            transactions: transactions.collect(),
            ..Default::default()
        }
    }

    fn results(response: AddPartitionsToTxnResponse) -> BTreeMap<Str, Codes> {
        let transactions = response
            .results_by_transaction
            .into_iter()
            .map(|transaction| {
                let codes = transaction.topic_results.iter().flat_map(|topic| {
                    let partitions = topic.results_by_partition.iter();
                    partitions.map(|it| {
                        (
                            TopicPartition::new(&*topic.name, it.partition_index),
                            it.partition_error_code.into(),
                        )
                    })
                });
                (transaction.transactional_id.clone(), codes.collect())
            });
        transactions.collect()
    }
}
