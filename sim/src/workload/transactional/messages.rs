//! The requests of a transactor, in both versions of the protocol.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use ottla_core::partition::ProducerIdAndEpoch;
use ottla_io::Clock as _;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        describe_producers_request::TopicRequest,
        produce_request::{PartitionProduceData, TopicProduceData},
        txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
        write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic},
        *,
    },
};

use super::{TIMEOUT, unanswered};
use crate::{
    event::TopicPartition,
    ground_truth,
    settings::INPUT,
    workload::{
        model_reader::ModelClient,
        raw::{RawClient, RawError},
    },
};

pub(super) const GROUP: &str = "transactors";
/// Enough to try every broker while a coordinator loads.
const ATTEMPTS_MAX: u32 = 60;

/// What a request does.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Creates the topic of a coordinator, by key type.
    FindCoordinator(i8),
    /// With `true` the producer names its current epoch.
    Init(bool),
    AddPartitions(Vec<TopicPartition>),
    Produce(TopicPartition, Bytes),
    AddOffsets,
    /// Commits an offset with this metadata.
    CommitOffset(String),
    /// With `true` it commits.
    End(bool),
    /// Repeats a marker that the coordinator has already written.
    Marker(TopicPartition, bool),
}

/// A request, which can be sent again at any time.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) id: Str,
    pub(crate) producer: ProducerIdAndEpoch,
    pub(crate) is_version_2: bool,
    pub(crate) step: Step,
}

/// A connection for each destination, so that each finds its broker once.
pub(super) struct Connections {
    client: ModelClient,
    open: BTreeMap<(String, bool), RawClient>,
}

impl Connections {
    pub(super) fn new(client: &ModelClient) -> Self {
        Self {
            client: client.clone(),
            open: BTreeMap::new(),
        }
    }

    fn connection(&mut self, message: &Message) -> &mut RawClient {
        let destination = match &message.step {
            Step::Produce(partition, _) | Step::Marker(partition, _) => partition.to_string(),
            Step::CommitOffset(_) => GROUP.to_owned(),
            _ => message.id.to_string(),
        };
        let ModelClient { io, bootstrap, .. } = &self.client;
        self.open
            .entry((destination, message.is_challenged()))
            .or_insert_with(|| RawClient::new(io.clone(), bootstrap.clone()))
    }

    /// Sends a request that its producer has given up on, and therefore does not retry.
    pub(super) async fn send_abandoned(&mut self, message: &Message) {
        drop(message.attempt(self.connection(message)).await);
    }

    /// Sends a request, with retries. Returns the producer id and epoch to use from now on.
    pub(super) async fn send(&mut self, message: &Message) -> Result<ProducerIdAndEpoch, RawError> {
        let io = self.client.io.clone();
        let raw = self.connection(message);
        for attempt in 0..ATTEMPTS_MAX {
            match message
                .attempt(raw)
                .await
                .and_then(|(code, next)| raw.checked(code).map(|()| next))
            {
                Err(RawError::Answered(code)) if !code.is_retriable() => {
                    return Err(RawError::Answered(code));
                }
                Err(_) => {
                    io.sleep(Duration::from_millis(2 * u64::from(attempt)))
                        .await
                }
                Ok(next) => return Ok(next),
            }
        }
        Err(RawError::Answered(ErrorCode::RequestTimedOut))
    }
}

impl std::fmt::Display for Message {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.step {
            Step::Produce(partition, _) => write!(f, "Produce({partition})")?,
            step => write!(f, "{step:?}")?,
        }
        write!(
            f,
            " of {} (producer {}, epoch {}, transaction version {})",
            self.id,
            self.producer.id,
            self.producer.epoch,
            1 + u8::from(self.is_version_2)
        )
    }
}

impl Message {
    /// Whether the producer names software that the broker challenges. Every other one does.
    pub(super) fn is_challenged(&self) -> bool {
        self.id.bytes().last().is_some_and(|it| it % 2 == 1)
    }

    async fn attempt(&self, raw: &mut RawClient) -> Result<(i16, ProducerIdAndEpoch), RawError> {
        if self.is_challenged() {
            raw.connect_as("librdkafka").await?;
        }
        let is_unfenced = matches!(self.step, Step::Init(_))
            || !self.is_version_2
                && matches!(
                    self.step,
                    Step::End(_) | Step::AddPartitions(_) | Step::AddOffsets
                );
        let number = is_unfenced
            .then(|| ground_truth::with(|it| it.ledger.on_unfenced_request(&self.id)))
            .flatten();
        let sent_before = raw.requests_sent();
        let response = self.send_once(raw).await;
        let is_over = response.is_ok() || raw.requests_sent() == sent_before;
        if let Some(number) = number.filter(|_| is_over) {
            unanswered(&self.id, |it| it.remove(&number));
        }
        response
    }

    pub(crate) async fn send_once(
        &self,
        raw: &mut RawClient,
    ) -> Result<(i16, ProducerIdAndEpoch), RawError> {
        let (
            transactional_id,
            ProducerIdAndEpoch {
                id: producer_id,
                epoch: producer_epoch,
            },
        ) = (self.id.clone(), self.producer);
        let later = i16::from(self.is_version_2);
        let code = match self.step.clone() {
            Step::FindCoordinator(key_type) => {
                let request = FindCoordinatorRequest {
                    key: transactional_id,
                    key_type,
                    ..Default::default()
                };
                raw.call(&request, 3).await?.error_code
            }
            Step::Init(names_epoch) => {
                let (producer_id, producer_epoch) = if names_epoch {
                    (producer_id, producer_epoch)
                } else {
                    (-1, -1)
                };
                let request = InitProducerIdRequest {
                    transactional_id: Some(transactional_id),
                    transaction_timeout_ms: TIMEOUT.as_millis() as i32,
                    producer_id,
                    producer_epoch,
                    ..Default::default()
                };
                let response = raw.call(&request, 4).await?;
                return Ok((
                    response.error_code,
                    ProducerIdAndEpoch {
                        id: response.producer_id,
                        epoch: response.producer_epoch,
                    },
                ));
            }
            Step::End(committed) => {
                let request = EndTxnRequest {
                    transactional_id,
                    producer_id,
                    producer_epoch,
                    committed,
                    ..Default::default()
                };
                let response = raw.call(&request, 4 + later).await?;
                let next = ProducerIdAndEpoch {
                    id: response.producer_id,
                    epoch: response.producer_epoch,
                };
                return Ok((
                    response.error_code,
                    if self.is_version_2 {
                        next
                    } else {
                        self.producer
                    },
                ));
            }
            Step::AddOffsets => {
                let request = AddOffsetsToTxnRequest {
                    transactional_id,
                    producer_id,
                    producer_epoch,
                    group_id: GROUP.into(),
                    ..Default::default()
                };
                raw.call(&request, 3).await?.error_code
            }
            Step::AddPartitions(partitions) => {
                let topics = raw
                    .call(&self.add_partitions(&partitions), 3)
                    .await?
                    .results_by_topic_v3_and_below;
                let codes = topics
                    .iter()
                    .flat_map(|it| &it.results_by_partition)
                    .map(|it| it.partition_error_code);
                codes
                    .max_by_key(|it| (*it != 0, *it != ErrorCode::OperationNotAttempted as i16))
                    .unwrap_or(-1)
            }
            Step::Produce(partition, batch) => {
                raw.call(&self.produce(&partition, batch), 11 + later)
                    .await?
                    .responses[0]
                    .partition_responses[0]
                    .error_code
            }
            Step::CommitOffset(metadata) => {
                raw.call(&self.commit_offset(&metadata), 4 + later)
                    .await?
                    .topics[0]
                    .partitions[0]
                    .error_code
            }
            Step::Marker(partition, commit) => self.repeat_marker(raw, &partition, commit).await?,
        };
        Ok((code, self.producer))
    }

    fn add_partitions(&self, partitions: &[TopicPartition]) -> AddPartitionsToTxnRequest {
        let topics =
            partitions
                .chunk_by(|a, b| a.topic == b.topic)
                .map(|topic| AddPartitionsToTxnTopic {
                    name: topic[0].name().into(),
                    partitions: topic.iter().map(|it| it.partition).collect(),
                    ..Default::default()
                });
        AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.clone(),
            v3_and_below_producer_id: self.producer.id,
            v3_and_below_producer_epoch: self.producer.epoch,
            v3_and_below_topics: topics.collect(),
            ..Default::default()
        }
    }

    fn produce(&self, partition: &TopicPartition, batch: Bytes) -> ProduceRequest {
        let data = PartitionProduceData {
            index: partition.partition,
            records: Some(batch),
            ..Default::default()
        };
        ProduceRequest {
            transactional_id: Some(self.id.clone()),
            acks: -1,
            timeout_ms: 5000,
            topic_data: vec![TopicProduceData {
                name: partition.name().into(),
                partition_data: vec![data],
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    fn commit_offset(&self, metadata: &str) -> TxnOffsetCommitRequest {
        let partition = TxnOffsetCommitRequestPartition {
            committed_metadata: Some(metadata.into()),
            ..Default::default()
        };
        TxnOffsetCommitRequest {
            transactional_id: self.id.clone(),
            group_id: GROUP.into(),
            producer_id: self.producer.id,
            producer_epoch: self.producer.epoch,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: INPUT.into(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    async fn repeat_marker(
        &self,
        raw: &mut RawClient,
        partition: &TopicPartition,
        commit: bool,
    ) -> Result<i16, RawError> {
        let (name, partition_indexes) = (Str::from(partition.name()), vec![partition.partition]);
        let topics = vec![TopicRequest {
            name: name.clone(),
            partition_indexes: partition_indexes.clone(),
            ..Default::default()
        }];
        let described = raw
            .call(
                &DescribeProducersRequest {
                    topics,
                    ..Default::default()
                },
                0,
            )
            .await?;
        let described = &described.topics[0].partitions[0];
        let mut producers = described.active_producers.iter();
        let Some(state) = producers.find(|it| {
            it.producer_id == self.producer.id && it.producer_epoch >= self.producer.epoch.into()
        }) else {
            return Ok(described.error_code);
        };
        let marker = WritableTxnMarker {
            producer_id: self.producer.id,
            producer_epoch: self.producer.epoch,
            transaction_result: commit,
            topics: vec![WritableTxnMarkerTopic {
                name,
                partition_indexes,
                ..Default::default()
            }],
            coordinator_epoch: state.coordinator_epoch,
            transaction_version: 2,
            ..Default::default()
        };
        let request = WriteTxnMarkersRequest {
            markers: vec![marker],
            ..Default::default()
        };
        Ok(raw.call(&request, 2).await?.markers[0].topics[0].partitions[0].error_code)
    }
}
