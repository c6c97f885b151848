//! A minimal client that sends one request at a time and never retries.
//!
//! The checkers' ground truth is read with it, so that a bug in the production client cannot hide a
//! bug in the broker.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use ottla_client::admin::QuorumReplica;
use ottla_io::{Clock, Io, Net};
use ottla_wire::{
    ApiRequest, Decoder, Encoder, ErrorCode, Message, Str, Uuid,
    messages::{
        ApiVersionsRequest, DeleteTopicsRequest, FetchRequest, FetchResponse,
        InitProducerIdRequest, ListOffsetsRequest, MetadataRequest, OffsetCommitRequest,
        ProduceRequest, RemoveRaftVoterRequest, RequestHeader, ResponseHeader,
        UpdateFeaturesRequest,
        delete_topics_request::DeleteTopicState,
        fetch_request::{FetchPartition, FetchTopic},
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        metadata_request::MetadataRequestTopic,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
        update_features_request::FeatureUpdateKey,
    },
    records::{RecordIter, batches},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{consumer::with_offset_metadata, payload};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::workload_raw::*;
use crate::{
    event::{Contents, TopicPartition, WorkloadEvent},
    io::SimIo,
    net::SimStream,
};

/// The last version that identifies topics by name.
const FETCH_VERSION: i16 = 12;
/// Supports leader epochs. Later versions add special timestamps.
const LIST_OFFSETS_VERSION: i16 = 7;
/// The last version that identifies topics by name.
const COMMIT_VERSION: i16 = 9;
/// Identifies topics by name.
const PRODUCE_VERSION: i16 = 9;
/// The first version that supports producer epoch bumps.
const PRODUCER_ID_VERSION: i16 = 3;
/// The first version that accepts topic ids.
const DELETE_TOPICS_VERSION: i16 = 6;
/// Returns topic ids.
const METADATA_VERSION: i16 = 12;
/// The ListOffsets timestamp that requests the log start offset.
pub const EARLIEST: i64 = -2;
/// The ListOffsets timestamp that requests the latest offset.
pub const LATEST: i64 = -1;
const TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of a fetch response.
pub(super) const MAX_BYTES: i32 = 256 * 1024;

/// A client with one lazily opened connection per broker.
#[derive(Debug)]
pub struct RawClient {
    io: SimIo,
    brokers: Vec<Broker>,
    /// The index of the broker that receives the next request.
    current: usize,
    /// The index of each partition's presumed leader. With only the shared index, a consumer of
    /// several partitions could rotate past every leader forever.
    leaders: BTreeMap<TopicPartition, usize>,
    correlation: i32,
}

#[derive(Debug)]
struct Broker {
    address: String,
    stream: Option<SimStream>,
}

/// A fetched record.
#[derive(Clone, Copy, Debug)]
pub struct Fetched {
    /// The record's offset in its partition.
    pub offset: i64,
    /// The record's timestamp in milliseconds, or -1 if its batch could not be decoded.
    pub timestamp: i64,
    /// The record's identity, or the digest of a corrupt value.
    pub contents: Contents,
}

/// An earlier offset commit, with the member id and generation that it had.
#[derive(Clone, Debug)]
pub(super) struct OldCommit {
    pub(super) group: Str,
    pub(super) generation: i32,
    pub(super) member_id: Str,
    pub(super) partition: TopicPartition,
    pub(super) offset: i64,
}

/// The reason why a request failed. The caller may retry after any of them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RawError {
    /// The broker returned an error code.
    #[error("{}", .0.name())]
    Answered(ErrorCode),
    /// No valid response arrived.
    #[error("{0}")]
    Unanswered(String),
}

/// The broker's response to a successfully produced batch.
#[derive(Clone, Copy, Debug)]
pub struct AppendResult {
    /// The batch's base offset.
    pub offset: i64,
    /// The log append time in milliseconds, or -1 if the topic uses `CreateTime`.
    pub append_time: i64,
}

/// The result of one fetch from one partition.
#[derive(Debug)]
pub struct Page {
    /// The records at or after the fetch offset.
    pub records: Vec<Fetched>,
    /// The offset for the next fetch.
    pub next_offset: i64,
    /// The partition's high watermark.
    pub high_watermark: i64,
    /// Describes the corruption, if the fetch met a corrupt batch.
    pub damage: Option<String>,
    /// The end offset of the first batch that lies entirely before the fetch offset, if any.
    pub unwanted: Option<i64>,
}

impl Page {
    /// An empty page for a fetch at `offset`.
    pub(crate) fn at(offset: i64) -> Self {
        Self {
            records: Vec::new(),
            next_offset: offset,
            high_watermark: -1,
            damage: None,
            unwanted: None,
        }
    }

    /// The event to record if the response contained a batch before the fetch offset.
    pub(super) fn unrequested_batch_event(
        &self,
        partition: &TopicPartition,
        wanted: i64,
    ) -> Option<WorkloadEvent> {
        self.unwanted.map(|got| WorkloadEvent::Unwanted {
            partition: partition.clone(),
            wanted,
            got,
        })
    }
}

impl RawClient {
    /// Creates a client for comma-separated broker addresses. It uses one broker until that broker
    /// fails to respond or is not the leader.
    #[must_use]
    pub fn new(io: SimIo, bootstrap: String) -> Self {
        Self {
            io,
            brokers: bootstrap
                .split(',')
                .map(|address| Broker {
                    address: address.to_owned(),
                    stream: None,
                })
                .collect(),
            current: 0,
            leaders: BTreeMap::new(),
            correlation: 0,
        }
    }

    /// The id of the broker that gets the next request, if the client knows all brokers.
    pub(super) fn current_broker(&self) -> i32 {
        self.current as i32 + 1
    }

    /// The number of requests that were written to a connection.
    pub(super) fn requests_sent(&self) -> i32 {
        self.correlation
    }

    pub(super) fn has_one_broker(&self) -> bool {
        self.brokers.len() == 1
    }

    /// Reads a partition from `offset` on, waiting up to `wait` for data.
    pub async fn fetch(
        &mut self,
        partition: &TopicPartition,
        offset: i64,
        wait: Duration,
    ) -> Result<Page, RawError> {
        let request = fetch_request(partition, offset, wait);
        let response = self.call_leader(partition, &request, FETCH_VERSION).await?;
        check(response.error_code)?;
        let topic = response.responses.into_iter().next();
        let data = topic.and_then(|topic| topic.partitions.into_iter().next());
        let data = data.ok_or_else(missing_partition)?;
        self.check_leader_error(partition, data.error_code)?;
        let mut page = Page::at(offset);
        page.high_watermark = data.high_watermark;
        read(data.records.unwrap_or_default(), partition, &mut page);
        Ok(page)
    }

    /// Returns the offset and timestamp of the first record at or after `time`, or -1 if there is
    /// none. `time` may also be [`EARLIEST`] or [`LATEST`].
    pub async fn list_offset(
        &mut self,
        partition: &TopicPartition,
        time: i64,
    ) -> Result<(i64, i64), RawError> {
        let request = list_request(partition, time);
        let response = self.call_leader(partition, &request, LIST_OFFSETS_VERSION);
        let topic = response.await?.topics.into_iter().next();
        let found = topic.and_then(|topic| topic.partitions.into_iter().next());
        let found = found.ok_or_else(missing_partition)?;
        self.check_leader_error(partition, found.error_code)?;
        Ok((found.offset, found.timestamp))
    }

    /// Allocates a producer id with InitProducerId.
    pub(super) async fn producer_id(&mut self) -> Result<i64, RawError> {
        let request = InitProducerIdRequest {
            transactional_id: None,
            transaction_timeout_ms: i32::MAX,
            producer_id: -1,
            producer_epoch: -1,
            ..InitProducerIdRequest::default()
        };
        let response = self.call(&request, PRODUCER_ID_VERSION).await?;
        check(response.error_code)?;
        Ok(response.producer_id)
    }

    /// Produces the batch unchanged, with `acks=all`.
    pub(super) async fn produce(
        &mut self,
        partition: &TopicPartition,
        batch: Bytes,
    ) -> Result<AppendResult, RawError> {
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 5000,
            topic_data: vec![TopicProduceData {
                name: partition.name().into(),
                partition_data: vec![PartitionProduceData {
                    index: partition.partition,
                    records: Some(batch),
                    ..PartitionProduceData::default()
                }],
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        let response = self
            .call_leader(partition, &request, PRODUCE_VERSION)
            .await?;
        let topic = response.responses.into_iter().next();
        let result = topic.and_then(|topic| topic.partition_responses.into_iter().next());
        let result = result.ok_or_else(missing_partition)?;
        self.check_leader_error(partition, result.error_code)?;
        Ok(AppendResult {
            offset: result.base_offset,
            append_time: result.log_append_time_ms,
        })
    }

    /// The current id of the topic called `name`, or `None` if the broker knows no such topic.
    pub(super) async fn topic_id(&mut self, name: &str) -> Result<Option<Uuid>, RawError> {
        let topic = MetadataRequestTopic {
            name: Some(Str::from(name)),
            ..MetadataRequestTopic::default()
        };
        let request = MetadataRequest {
            topics: Some(vec![topic]),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let response = self.call(&request, METADATA_VERSION).await?;
        let mut topics = response.topics.into_iter();
        let found = topics.find(|topic| topic.error_code == ErrorCode::None as i16);
        Ok(found.map(|topic| topic.topic_id))
    }

    /// Deletes a topic by id, so that a delayed request cannot delete another topic.
    pub(super) async fn delete_topic(&mut self, topic_id: Uuid) -> Result<ErrorCode, RawError> {
        let request = DeleteTopicsRequest {
            topics: vec![DeleteTopicState {
                topic_id,
                ..DeleteTopicState::default()
            }],
            timeout_ms: 5000,
            ..DeleteTopicsRequest::default()
        };
        let response = self.call(&request, DELETE_TOPICS_VERSION).await?;
        let result = response.responses.first().ok_or_else(missing_partition)?;
        Ok(ErrorCode::from(result.error_code))
    }

    /// Removes a controller from the voter set.
    pub(super) async fn remove_voter(&mut self, voter: &QuorumReplica) -> Result<(), RawError> {
        let request = RemoveRaftVoterRequest {
            cluster_id: None,
            voter_id: voter.id,
            voter_directory_id: voter.directory_id,
            ..RemoveRaftVoterRequest::default()
        };
        check(self.call(&request, 0).await?.error_code)
    }

    /// The finalized level of each feature that is enabled, as far as the broker knows.
    pub(super) async fn feature_levels(&mut self) -> Result<BTreeMap<String, i16>, RawError> {
        let request = ApiVersionsRequest {
            client_software_name: "simulator".into(),
            client_software_version: "1".into(),
            ..Default::default()
        };
        let finalized = self.call(&request, 3).await?.finalized_features;
        Ok(finalized
            .iter()
            .map(|it| (it.name.to_string(), it.max_version_level))
            .collect())
    }

    /// Raises a finalized feature level.
    pub(super) async fn upgrade_feature(
        &mut self,
        name: &'static str,
        level: i16,
    ) -> Result<(), RawError> {
        let update = FeatureUpdateKey {
            feature: Str::from_static(name),
            max_version_level: level,
            upgrade_type: 1,
            ..FeatureUpdateKey::default()
        };
        let request = UpdateFeaturesRequest {
            feature_updates: vec![update],
            ..UpdateFeaturesRequest::default()
        };
        check(self.call(&request, 1).await?.error_code)
    }

    /// Sends a caller-built request of an incremental fetch session (KIP-227).
    pub(super) async fn fetch_in_session(
        &mut self,
        request: &FetchRequest,
    ) -> Result<FetchResponse, RawError> {
        let response = self.call(request, FETCH_VERSION).await?;
        check(response.error_code)?;
        Ok(response)
    }

    /// Sends a fetch request and disconnects without reading the response.
    pub(super) async fn fetch_and_disconnect(&mut self, request: &FetchRequest) {
        let io = self.io.clone();
        let _ = io.timeout(TIMEOUT, self.send(request, FETCH_VERSION)).await;
        // This is usually long enough for the broker to serve the request.
        let wait = u64::try_from(request.max_wait_ms).unwrap_or(0);
        io.sleep(Duration::from_millis(wait + 20)).await;
        self.brokers[self.current].stream = None;
    }

    /// Sends ApiVersions, as real clients do first. The next request then uses a connection that
    /// the broker has already accepted.
    pub(super) async fn api_versions(&mut self) -> Result<(), RawError> {
        let result = self.call(&ApiVersionsRequest::default(), 0).await?;
        check(result.error_code)
    }

    /// Tells the broker the client's software, unless the connection is already open.
    pub(super) async fn connect_as(&mut self, software: &'static str) -> Result<(), RawError> {
        if self.brokers[self.current].stream.is_some() {
            return Ok(());
        }
        let request = ApiVersionsRequest {
            client_software_name: software.into(),
            client_software_version: "1".into(),
            ..ApiVersionsRequest::default()
        };
        check(self.call(&request, 3).await?.error_code)
    }

    /// Commits an offset with a member id and generation that may be stale.
    pub(super) async fn commit(&mut self, commit: &OldCommit) -> Result<(), RawError> {
        let request = OffsetCommitRequest {
            group_id: commit.group.clone(),
            generation_id_or_member_epoch: commit.generation,
            member_id: commit.member_id.clone(),
            topics: vec![OffsetCommitRequestTopic {
                name: commit.partition.name().into(),
                partitions: vec![OffsetCommitRequestPartition {
                    partition_index: commit.partition.partition,
                    committed_offset: commit.offset,
                    committed_metadata: Some(with_offset_metadata(commit.offset).metadata.into()),
                    ..OffsetCommitRequestPartition::default()
                }],
                ..OffsetCommitRequestTopic::default()
            }],
            ..OffsetCommitRequest::default()
        };
        let response = self.call(&request, COMMIT_VERSION).await?;
        let topic = response.topics.into_iter().next();
        let result = topic.and_then(|topic| topic.partitions.into_iter().next());
        self.checked(result.ok_or_else(missing_partition)?.error_code)
    }

    /// Pipelines a fetch at the log end, which may block for `wait`, followed by `count`
    /// Metadata requests. Returns the expected and actual correlation id of each response.
    pub async fn pipeline_requests(
        &mut self,
        partition: &TopicPartition,
        wait: Duration,
        count: u32,
    ) -> Result<Vec<(i32, i32)>, RawError> {
        let (end, _) = self.list_offset(partition, LATEST).await?;
        let fetch = fetch_request(partition, end, wait);
        let look_up = MetadataRequest {
            topics: Some(Vec::new()),
            ..MetadataRequest::default()
        };
        let io = self.io.clone();
        let ids = async {
            let first = self.send(&fetch, FETCH_VERSION).await?;
            let mut last = first;
            for _ in 0..count {
                last = self.send(&look_up, METADATA_VERSION).await?;
            }
            let mut ids = Vec::new();
            for expected in first..=last {
                let frame = self.receive().await?;
                let number = frame
                    .first_chunk()
                    .ok_or("response has no correlation id")?;
                ids.push((expected, i32::from_be_bytes(*number)));
            }
            Ok(ids)
        };
        let ids = io.timeout(TIMEOUT, ids).await;
        self.rotate_on_failure(ids)
    }

    /// Sends a request to the partition's presumed leader.
    async fn call_leader<R: ApiRequest + Sync>(
        &mut self,
        partition: &TopicPartition,
        request: &R,
        version: i16,
    ) -> Result<R::Response, RawError>
    where
        R::Response: Send,
    {
        self.current = self.leaders.get(partition).copied().unwrap_or(self.current);
        let result = self.call(request, version).await;
        self.leaders.insert(partition.clone(), self.current);
        result
    }

    fn check_leader_error(
        &mut self,
        partition: &TopicPartition,
        code: i16,
    ) -> Result<(), RawError> {
        let checked = self.checked(code);
        self.leaders.insert(partition.clone(), self.current);
        checked
    }

    pub(super) async fn call<R: ApiRequest + Sync>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, RawError>
    where
        R::Response: Send,
    {
        let io = self.io.clone();
        let result = io.timeout(TIMEOUT, self.exchange(request, version)).await;
        self.rotate_on_failure(result)
    }

    /// After a timeout or an I/O error, drops the connection and moves to the next broker.
    fn rotate_on_failure<T>(&mut self, result: Option<Result<T, String>>) -> Result<T, RawError> {
        let result = result.unwrap_or_else(|| Err("request timed out".to_owned()));
        if result.is_err() {
            self.next_broker();
        }
        result.map_err(RawError::Unanswered)
    }

    pub(super) fn next_broker(&mut self) {
        self.brokers[self.current].stream = None;
        self.current = (self.current + 1) % self.brokers.len();
    }

    /// Like [`check`], but moves to the next broker if this one is not the leader or coordinator.
    pub(super) fn checked(&mut self, code: i16) -> Result<(), RawError> {
        let is_wrong_broker = matches!(
            ErrorCode::from(code),
            ErrorCode::NotLeaderOrFollower
                | ErrorCode::NotCoordinator
                | ErrorCode::UnknownTopicOrPartition
        );
        if is_wrong_broker && self.brokers.len() > 1 {
            self.next_broker();
        }
        check(code)
    }

    async fn exchange<R: ApiRequest + Sync>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, String>
    where
        R::Response: Send,
    {
        self.send(request, version).await?;
        let mut decoder = Decoder::new(self.receive().await?);
        ResponseHeader::decode(&mut decoder, R::KEY.response_header_version(version))
            .and_then(|_| R::Response::decode(&mut decoder, version))
            .map_err(|error| format!("cannot decode the response: {error}"))
    }

    /// Sends a request and returns its correlation id.
    async fn send<R: ApiRequest + Sync>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<i32, String> {
        let broker = &mut self.brokers[self.current];
        if broker.stream.is_none() {
            let address = broker.address.parse();
            let address = address.map_err(|_| "invalid broker address".to_owned())?;
            let connected = self.io.net().connect(address).await;
            broker.stream = Some(connected.map_err(|error| error.to_string())?);
        }
        self.correlation += 1;
        let header = RequestHeader {
            request_api_key: R::KEY.code(),
            request_api_version: version,
            correlation_id: self.correlation,
            client_id: Some("raw".into()),
            ..RequestHeader::default()
        };
        let mut encoder = Encoder::framed();
        let encoded = header
            .encode(&mut encoder, R::KEY.request_header_version(version))
            .and_then(|()| request.encode(&mut encoder, version));
        encoded.map_err(|error| error.to_string())?;
        let stream = self.brokers[self.current].stream.as_mut();
        let stream = stream.ok_or("not connected")?;
        let sent = stream.write_all(&encoder.finish().into_bytes()).await;
        sent.map_err(|error| error.to_string())?;
        Ok(self.correlation)
    }

    /// Reads the next response frame, without its length prefix.
    async fn receive(&mut self) -> Result<Bytes, String> {
        let stream = self.brokers[self.current].stream.as_mut();
        let stream = stream.ok_or("not connected")?;
        let len = stream.read_u32().await.map_err(|error| error.to_string())?;
        let mut frame = vec![0; usize::try_from(len).unwrap_or(0).min(64 << 20)];
        stream
            .read_exact(&mut frame)
            .await
            .map_err(|error| error.to_string())?;
        Ok(Bytes::from(frame))
    }
}

fn fetch_request(partition: &TopicPartition, offset: i64, wait: Duration) -> FetchRequest {
    FetchRequest {
        max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(0),
        min_bytes: 1,
        max_bytes: MAX_BYTES,
        topics: vec![FetchTopic {
            topic: partition.name().into(),
            partitions: vec![fetch_partition(partition, offset)],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    }
}

fn list_request(partition: &TopicPartition, time: i64) -> ListOffsetsRequest {
    ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: partition.name().into(),
            partitions: vec![ListOffsetsPartition {
                partition_index: partition.partition,
                timestamp: time,
                ..ListOffsetsPartition::default()
            }],
            ..ListOffsetsTopic::default()
        }],
        ..ListOffsetsRequest::default()
    }
}

/// Builds one partition's entry of a fetch request.
pub(super) fn fetch_partition(partition: &TopicPartition, offset: i64) -> FetchPartition {
    FetchPartition {
        partition: partition.partition,
        fetch_offset: offset,
        partition_max_bytes: MAX_BYTES,
        ..FetchPartition::default()
    }
}

pub(super) fn check(code: i16) -> Result<(), RawError> {
    match ErrorCode::from(code) {
        ErrorCode::None => Ok(()),
        code => Err(RawError::Answered(code)),
    }
}

pub(super) fn missing_partition() -> RawError {
    RawError::Unanswered("the response omits the partition".to_owned())
}

/// Decodes the records from the page's offset on, and stops at a batch with an invalid CRC. A batch
/// with a valid CRC that cannot be decoded counts as one corrupt record.
pub(crate) fn read(bytes: Bytes, partition: &TopicPartition, page: &mut Page) {
    let from = page.next_offset;
    for batch in batches(bytes) {
        // The size limit may have truncated the last batch.
        let Ok(batch) = batch else { break };
        if batch.check_crc().is_err() {
            page.damage = Some(format!(
                "the batch at offset {} has an invalid CRC",
                batch.base_offset()
            ));
            return;
        }
        let corrupt = Fetched {
            offset: batch.base_offset(),
            timestamp: -1,
            contents: Contents::Changed {
                digest: crate::hash::digest(&[batch.bytes()]),
            },
        };
        page.next_offset = batch.next_offset();
        if page.next_offset <= from {
            page.unwanted.get_or_insert(page.next_offset);
        }
        let Ok(body) = batch.records(64 << 20) else {
            page.records.push(corrupt);
            continue;
        };
        for record in RecordIter::new(batch.header(), &body) {
            let Ok(record) = record else {
                page.records.push(corrupt);
                break;
            };
            if record.timestamp > batch.header().max_timestamp {
                let offset = record.offset;
                page.damage = Some(format!(
                    "record {offset} is newer than its batch's max timestamp"
                ));
            }
            if record.offset >= from {
                page.records.push(Fetched {
                    offset: record.offset,
                    timestamp: record.timestamp,
                    contents: payload::decode(record.value.unwrap_or_default(), partition),
                });
            }
        }
    }
}
