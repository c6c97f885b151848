//! A minimal client: one request at a time, no retries of its own.
//!
//! What the checkers call the ground truth is read with it, so that a fault of the real client
//! cannot hide one of the broker.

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

use super::{consumer::noted, payload};
use crate::{
    event::{Contents, TopicPartition, Work},
    io::SimIo,
    net::SimStream,
};

/// The newest version that names topics rather than numbering them.
const FETCH_VERSION: i16 = 12;
/// The version with leader epochs; later ones add special times.
const LIST_OFFSETS_VERSION: i16 = 7;
/// The last version that names topics.
const COMMIT_VERSION: i16 = 9;
/// A version that names topics.
const PRODUCE_VERSION: i16 = 9;
/// The version in which producers may go on in another epoch.
const PRODUCER_ID_VERSION: i16 = 3;
/// The version that knows topics by their ids.
const DELETE_TOPICS_VERSION: i16 = 6;
/// The version that tells topics' ids.
const METADATA_VERSION: i16 = 12;
/// In place of a time: the log's start, and its end.
pub const EARLIEST: i64 = -2;
/// See [`EARLIEST`].
pub const LATEST: i64 = -1;
const TIMEOUT: Duration = Duration::from_secs(10);
/// As much as an answer holds.
pub(super) const MAX_BYTES: i32 = 256 * 1024;

/// Connections to brokers, made when they are needed.
#[derive(Debug)]
pub struct RawClient {
    io: SimIo,
    brokers: Vec<Broker>,
    /// Which of them is asked.
    at: usize,
    /// Which of them is asked about a partition. Without it a reader of several would ask about each in its turn, and
    /// could miss the leader of every one for ever.
    leaders: BTreeMap<TopicPartition, usize>,
    correlation: i32,
}

#[derive(Debug)]
struct Broker {
    address: String,
    stream: Option<SimStream>,
}

/// A record as it was read.
#[derive(Clone, Copy, Debug)]
pub struct Fetched {
    /// Its offset.
    pub offset: i64,
    /// Its time, in milliseconds.
    pub timestamp: i64,
    /// What it holds.
    pub contents: Contents,
}

/// A commit of a member's, as the member was then.
#[derive(Clone, Debug)]
pub(super) struct OldCommit {
    pub(super) group: Str,
    pub(super) generation: i32,
    pub(super) member_id: Str,
    pub(super) partition: TopicPartition,
    pub(super) offset: i64,
}

/// Why a request came to nothing. Whatever it is, the same may be asked again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RawError {
    /// The broker answered with an error.
    #[error("{}", .0.name())]
    Answered(ErrorCode),
    /// There was no answer that could be read.
    #[error("{0}")]
    Unanswered(String),
}

/// What a broker says of a batch that it has written.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    /// Its first offset.
    pub offset: i64,
    /// When it was appended, in milliseconds, where that is its records' time; -1 where they have their own.
    pub append_time: i64,
}

/// What a fetch gave.
#[derive(Debug)]
pub struct Page {
    /// The records from the wanted offset on.
    pub records: Vec<Fetched>,
    /// Where the next page begins.
    pub next_offset: i64,
    /// The partition's high watermark.
    pub high_watermark: i64,
    /// What is wrong with the batch behind them, if it is damaged.
    pub damage: Option<String>,
    /// Where the first batch ends, if that is before the wanted offset.
    pub unwanted: Option<i64>,
}

impl Page {
    /// Nothing yet, from an offset on.
    pub(super) fn at(offset: i64) -> Self {
        Self {
            records: Vec::new(),
            next_offset: offset,
            high_watermark: -1,
            damage: None,
            unwanted: None,
        }
    }

    /// What is to be told of a page that was wanted from an offset on and begins too early.
    pub(super) fn told(&self, partition: &TopicPartition, wanted: i64) -> Option<Work> {
        self.unwanted.map(|got| Work::Unwanted {
            partition: partition.clone(),
            wanted,
            got,
        })
    }
}

impl RawClient {
    /// A client of these brokers, with commas between them. It asks one of them until that does not answer, or does not lead.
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
            at: 0,
            leaders: BTreeMap::new(),
            correlation: 0,
        }
    }

    /// Whether there is only one to ask.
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
        let response = self.call_about(partition, &request, FETCH_VERSION).await?;
        check(response.error_code)?;
        let topic = response.responses.into_iter().next();
        let data = topic.and_then(|topic| topic.partitions.into_iter().next());
        let data = data.ok_or_else(left_out)?;
        self.checked_about(partition, data.error_code)?;
        let mut page = Page::at(offset);
        page.high_watermark = data.high_watermark;
        read(data.records.unwrap_or_default(), partition, &mut page);
        Ok(page)
    }

    /// The first offset at or behind a time, with that record's time; or the end that
    /// [`EARLIEST`] or [`LATEST`] asks for. -1 where there is no such record.
    pub async fn list_offset(
        &mut self,
        partition: &TopicPartition,
        time: i64,
    ) -> Result<(i64, i64), RawError> {
        let request = list_request(partition, time);
        let response = self.call_about(partition, &request, LIST_OFFSETS_VERSION);
        let topic = response.await?.topics.into_iter().next();
        let found = topic.and_then(|topic| topic.partitions.into_iter().next());
        let found = found.ok_or_else(left_out)?;
        self.checked_about(partition, found.error_code)?;
        Ok((found.offset, found.timestamp))
    }

    /// An id for an idempotent producer.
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

    /// Writes a batch as it is, with acks=all.
    pub(super) async fn produce(
        &mut self,
        partition: &TopicPartition,
        batch: Bytes,
    ) -> Result<Written, RawError> {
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
            .call_about(partition, &request, PRODUCE_VERSION)
            .await?;
        let topic = response.responses.into_iter().next();
        let answer = topic.and_then(|topic| topic.partition_responses.into_iter().next());
        let answer = answer.ok_or_else(left_out)?;
        self.checked_about(partition, answer.error_code)?;
        Ok(Written {
            offset: answer.base_offset,
            append_time: answer.log_append_time_ms,
        })
    }

    /// The id of the topic that now has a name; none if there is no such topic, as far as the broker knows.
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

    /// Deletes the topic with an id, and nothing else, however late the request comes.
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
        let answer = response.responses.first().ok_or_else(left_out)?;
        Ok(ErrorCode::from(answer.error_code))
    }

    /// Takes a controller out of those that vote.
    pub(super) async fn remove_voter(&mut self, voter: &QuorumReplica) -> Result<(), RawError> {
        let request = RemoveRaftVoterRequest {
            cluster_id: None,
            voter_id: voter.id,
            voter_directory_id: voter.directory_id,
            ..RemoveRaftVoterRequest::default()
        };
        check(self.call(&request, 0).await?.error_code)
    }

    /// Moves the voters from the configuration into the metadata log, with the level of `kraft.version` that has them there.
    pub(super) async fn write_voters_down(&mut self) -> Result<(), RawError> {
        let update = FeatureUpdateKey {
            feature: Str::from_static("kraft.version"),
            max_version_level: 1,
            upgrade_type: 1,
            ..FeatureUpdateKey::default()
        };
        let request = UpdateFeaturesRequest {
            feature_updates: vec![update],
            ..UpdateFeaturesRequest::default()
        };
        check(self.call(&request, 1).await?.error_code)
    }

    /// One fetch of an incremental session (KIP-227), as it is.
    pub(super) async fn fetch_in_session(
        &mut self,
        request: &FetchRequest,
    ) -> Result<FetchResponse, RawError> {
        let response = self.call(request, FETCH_VERSION).await?;
        check(response.error_code)?;
        Ok(response)
    }

    /// The same, but hangs up before the answer.
    pub(super) async fn leave_a_fetch_in_session(&mut self, request: &FetchRequest) {
        let io = self.io.clone();
        let _ = io.timeout(TIMEOUT, self.send(request, FETCH_VERSION)).await;
        // Long enough for it to be served, mostly.
        let wait = u64::try_from(request.max_wait_ms).unwrap_or(0);
        io.sleep(Duration::from_millis(wait + 20)).await;
        self.brokers[self.at].stream = None;
    }

    /// Says hello to the broker that is asked next, as clients do before anything else: what follows comes over a connection that
    /// the broker has accepted.
    pub(super) async fn greet(&mut self) -> Result<(), RawError> {
        let answer = self.call(&ApiVersionsRequest::default(), 0).await?;
        check(answer.error_code)
    }

    /// Commits an offset as somebody who may be a member no more.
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
                    committed_metadata: Some(noted(commit.offset).metadata.into()),
                    ..OffsetCommitRequestPartition::default()
                }],
                ..OffsetCommitRequestTopic::default()
            }],
            ..OffsetCommitRequest::default()
        };
        let response = self.call(&request, COMMIT_VERSION).await?;
        let topic = response.topics.into_iter().next();
        let answer = topic.and_then(|topic| topic.partitions.into_iter().next());
        self.checked(answer.ok_or_else(left_out)?.error_code)
    }

    /// Sends `count` requests and one more at once, the first of which waits for records that may not come, and
    /// says for each answer whose turn it was and whose it is.
    pub async fn answers_in_turn(
        &mut self,
        partition: &TopicPartition,
        wait: Duration,
        count: u32,
    ) -> Result<Vec<(i32, i32)>, RawError> {
        let (end, _) = self.list_offset(partition, LATEST).await?;
        let fetch = fetch_request(partition, end, wait);
        let look_up = list_request(partition, EARLIEST);
        let io = self.io.clone();
        let turns = async {
            let first = self.send(&fetch, FETCH_VERSION).await?;
            let mut last = first;
            for _ in 0..count {
                last = self.send(&look_up, LIST_OFFSETS_VERSION).await?;
            }
            let mut turns = Vec::new();
            for expected in first..=last {
                let frame = self.receive().await?;
                let number = frame.first_chunk().ok_or("an answer without a number")?;
                turns.push((expected, i32::from_be_bytes(*number)));
            }
            Ok(turns)
        };
        let turns = io.timeout(TIMEOUT, turns).await;
        self.kept_if_answered(turns)
    }

    /// Asks the broker that led a partition when it was last asked about, or the next one if that did not.
    async fn call_about<R: ApiRequest + Sync>(
        &mut self,
        partition: &TopicPartition,
        request: &R,
        version: i16,
    ) -> Result<R::Response, RawError>
    where
        R::Response: Send,
    {
        self.at = self.leaders.get(partition).copied().unwrap_or(self.at);
        let answer = self.call(request, version).await;
        self.leaders.insert(partition.clone(), self.at);
        answer
    }

    fn checked_about(&mut self, partition: &TopicPartition, code: i16) -> Result<(), RawError> {
        let checked = self.checked(code);
        self.leaders.insert(partition.clone(), self.at);
        checked
    }

    async fn call<R: ApiRequest + Sync>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, RawError>
    where
        R::Response: Send,
    {
        let io = self.io.clone();
        let answer = io.timeout(TIMEOUT, self.exchange(request, version)).await;
        self.kept_if_answered(answer)
    }

    /// A connection on which something failed is not used again.
    fn kept_if_answered<T>(&mut self, answer: Option<Result<T, String>>) -> Result<T, RawError> {
        let answer = answer.unwrap_or_else(|| Err("no answer in time".to_owned()));
        if answer.is_err() {
            self.ask_the_next();
        }
        answer.map_err(RawError::Unanswered)
    }

    fn ask_the_next(&mut self) {
        self.brokers[self.at].stream = None;
        self.at = (self.at + 1) % self.brokers.len();
    }

    /// As [`check`]; whoever says that he is the wrong one to ask is not asked again.
    fn checked(&mut self, code: i16) -> Result<(), RawError> {
        let is_another = matches!(
            ErrorCode::from(code),
            ErrorCode::NotLeaderOrFollower
                | ErrorCode::NotCoordinator
                | ErrorCode::UnknownTopicOrPartition
        );
        if is_another && self.brokers.len() > 1 {
            self.ask_the_next();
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
            .map_err(|error| format!("unreadable answer: {error}"))
    }

    /// Sends a request, and gives its number on the connection.
    async fn send<R: ApiRequest + Sync>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<i32, String> {
        let broker = &mut self.brokers[self.at];
        if broker.stream.is_none() {
            let address = broker.address.parse();
            let address = address.map_err(|_| "not an address".to_owned())?;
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
        let stream = self.brokers[self.at].stream.as_mut();
        let stream = stream.ok_or("not connected")?;
        let sent = stream.write_all(&encoder.finish().into_bytes()).await;
        sent.map_err(|error| error.to_string())?;
        Ok(self.correlation)
    }

    /// The next answer, from its header on.
    async fn receive(&mut self) -> Result<Bytes, String> {
        let stream = self.brokers[self.at].stream.as_mut();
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
            partitions: vec![wanted(partition, offset)],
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

/// A partition as a fetch names it.
pub(super) fn wanted(partition: &TopicPartition, offset: i64) -> FetchPartition {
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

fn left_out() -> RawError {
    RawError::Unanswered("the answer leaves the partition out".to_owned())
}

/// The records from the page's offset on, up to a batch that is damaged by its own checksum. One that
/// cannot be read although the checksum holds counts as one changed record.
pub(super) fn read(bytes: Bytes, partition: &TopicPartition, page: &mut Page) {
    let from = page.next_offset;
    for batch in batches(bytes) {
        // A last batch may be cut off by the size limit.
        let Ok(batch) = batch else { break };
        if batch.check_crc().is_err() {
            page.damage = Some(format!(
                "the checksum of the batch at {} does not hold",
                batch.base_offset()
            ));
            return;
        }
        let changed = Fetched {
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
            page.records.push(changed);
            continue;
        };
        for record in RecordIter::new(batch.header(), &body) {
            let Ok(record) = record else {
                page.records.push(changed);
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
