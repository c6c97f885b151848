//! Decodes the parts of requests and responses that triggers and the report need.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use ottla_client::TopicPartition;
use ottla_wire::{
    Decoder, Message, Str, Uuid,
    messages::{
        ApiKey, EndTxnRequest, EndTxnResponse, FetchRequest, FetchResponse, InitProducerIdRequest,
        ListOffsetsResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
        OffsetFetchResponse, ProduceRequest, ProduceResponse, RequestHeader, ResponseHeader,
        SyncGroupRequest, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
    },
    records::{BatchView, Record, RecordIter, TimestampType, batches},
};

/// A batch that decompresses to more is not searched for duplicates.
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// Looks up the name of a topic id.
pub(super) type TopicNames<'a> = &'a dyn Fn(Uuid) -> Option<Str>;

/// Identifies a record by its partition, key, value and headers.
pub(super) type Fingerprint = u64;

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) api: ApiKey,
    version: i16,
    pub(super) client_id: Str,
    /// False for a Produce request with acks=0.
    pub(super) has_response: bool,
    pub(super) group: Option<Str>,
    /// Empty if the client is not a member of its group.
    pub(super) member_id: Str,
    pub(super) transactional_id: Option<Str>,
    pub(super) partitions: Vec<RequestPartition>,
}

#[derive(Clone, Debug)]
pub(super) struct RequestPartition {
    pub(super) name: TopicPartition,
    /// The fetch offset or the committed offset. For Produce, the number of records.
    pub(super) offset: i64,
    /// The records of a producer without idempotence, with their timestamps.
    pub(super) records: Vec<(Fingerprint, i64)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Response {
    pub(super) error: i16,
    pub(super) partitions: Vec<ResponsePartition>,
}

#[derive(Clone, Debug)]
pub(super) struct ResponsePartition {
    pub(super) name: TopicPartition,
    pub(super) error: i16,
    /// The base offset of a write, the end of the fetched records, or the offset that was looked
    /// up. Otherwise -1.
    pub(super) offset: i64,
    /// The group of an OffsetFetch response that may have several.
    pub(super) group: Option<Str>,
}

/// Calls `visit` with each record of a batch that has no producer id.
pub(super) fn for_each_plain_record(
    partition: &TopicPartition,
    batch: &BatchView,
    mut visit: impl FnMut(Fingerprint, &Record<'_>),
) {
    let mut header = *batch.header();
    if header.has_producer_id() {
        return;
    }
    let Ok(records) = batch.records(DECOMPRESSED_BYTES_MAX) else {
        return;
    };
    header.attributes = (header.attributes).with_timestamp_type(TimestampType::CreateTime);
    for record in RecordIter::new(&header, &records).map_while(Result::ok) {
        let mut hasher = DefaultHasher::new();
        (partition, record.key, record.value).hash(&mut hasher);
        (record.headers.iter()).for_each(|it| (it.key, it.value).hash(&mut hasher));
        visit(hasher.finish(), &record);
    }
}

/// A copy of the name that does not keep its frame alive.
fn topic_name(name: &Str, id: Uuid, names: TopicNames<'_>) -> Str {
    let by_id = name.is_empty().then(|| names(id)).flatten();
    by_id.unwrap_or_else(|| name.detach())
}

impl Request {
    pub(super) fn new(api: ApiKey, client_id: Str) -> Self {
        Self {
            api,
            version: 0,
            client_id,
            has_response: true,
            group: None,
            member_id: Str::new(),
            transactional_id: None,
            partitions: Vec::new(),
        }
    }

    /// Decodes a frame without its size. Without `names`, only as far as needed to know whether a
    /// response follows. A frame that cannot be decoded is the broker's to reject.
    pub(super) fn decode(frame: &Bytes, names: Option<TopicNames<'_>>) -> Option<Self> {
        let mut prefix = Decoder::new(frame.clone());
        let (api, version) = (prefix.i16().ok()?, prefix.i16().ok()?);
        let api = ApiKey::try_from(api).ok()?;
        let mut body = Decoder::new(frame.clone());
        let header = RequestHeader::decode(&mut body, api.request_header_version(version)).ok()?;
        let mut request = Self::new(api, header.client_id.unwrap_or_default().detach());
        request.version = version;
        if names.is_some() || api == ApiKey::Produce {
            // The header alone still identifies the request.
            let _ = request.decode_body(&mut body, names.unwrap_or(&|_| None));
        }
        Some(request)
    }

    fn decode_body(&mut self, body: &mut Decoder, names: TopicNames<'_>) -> Option<()> {
        let version = self.version;
        match self.api {
            ApiKey::Produce => {
                self.add_batches(&ProduceRequest::decode(body, version).ok()?, names)
            }
            ApiKey::Fetch => {
                for topic in FetchRequest::decode(body, version).ok()?.topics {
                    let name = topic_name(&topic.topic, topic.topic_id, names);
                    let partitions = topic.partitions.iter();
                    self.add(&name, partitions.map(|it| (it.partition, it.fetch_offset)));
                }
            }
            ApiKey::OffsetCommit => {
                let commit = OffsetCommitRequest::decode(body, version).ok()?;
                self.set_member(&commit.group_id, &commit.member_id);
                for topic in commit.topics {
                    let offsets = topic.partitions.iter();
                    let offsets = offsets.map(|it| (it.partition_index, it.committed_offset));
                    self.add(&topic_name(&topic.name, topic.topic_id, names), offsets);
                }
            }
            ApiKey::TxnOffsetCommit => {
                let commit = TxnOffsetCommitRequest::decode(body, version).ok()?;
                self.set_member(&commit.group_id, &commit.member_id);
                self.transactional_id = Some(commit.transactional_id.detach());
                for topic in commit.topics {
                    let offsets = topic.partitions.iter();
                    let offsets = offsets.map(|it| (it.partition_index, it.committed_offset));
                    self.add(&topic_name(&topic.name, topic.topic_id(), names), offsets);
                }
            }
            ApiKey::OffsetFetch => {
                let group = OffsetFetchRequest::decode(body, version).ok()?.group_id;
                self.group = Some(group.detach()).filter(|it| !it.is_empty());
            }
            ApiKey::SyncGroup => {
                let sync = SyncGroupRequest::decode(body, version).ok()?;
                self.set_member(&sync.group_id, &sync.member_id);
            }
            ApiKey::EndTxn => {
                let id = EndTxnRequest::decode(body, version).ok()?.transactional_id;
                self.transactional_id = Some(id.detach());
            }
            ApiKey::InitProducerId => {
                let id = InitProducerIdRequest::decode(body, version).ok()?;
                self.transactional_id = id.transactional_id.as_ref().map(Str::detach);
            }
            _ => {}
        }
        Some(())
    }

    fn set_member(&mut self, group: &Str, member_id: &Str) {
        (self.group, self.member_id) = (Some(group.detach()), member_id.detach());
    }

    pub(super) fn add(&mut self, topic: &Str, offsets: impl Iterator<Item = (i32, i64)>) {
        let partitions = offsets.map(|(index, offset)| RequestPartition {
            name: TopicPartition::new(topic.clone(), index),
            offset,
            records: Vec::new(),
        });
        self.partitions.extend(partitions);
    }

    fn add_batches(&mut self, produce: &ProduceRequest, names: TopicNames<'_>) {
        self.has_response = produce.acks != 0;
        self.transactional_id = produce.transactional_id.as_ref().map(Str::detach);
        for topic in &produce.topic_data {
            let topic_name = topic_name(&topic.name, topic.topic_id, names);
            for data in &topic.partition_data {
                let name = TopicPartition::new(topic_name.clone(), data.index);
                let (mut count, mut records) = (0, Vec::new());
                let bytes = data.records.clone().unwrap_or_default();
                for batch in batches(bytes).map_while(Result::ok) {
                    count += i64::from(batch.header().records_count);
                    for_each_plain_record(&name, &batch, |id, it| records.push((id, it.timestamp)));
                }
                self.partitions.push(RequestPartition {
                    name,
                    offset: count,
                    records,
                });
            }
        }
    }

    pub(super) fn partition(&self, name: &TopicPartition) -> Option<&RequestPartition> {
        self.partitions.iter().find(|it| it.name == *name)
    }
}

/// Adds the partitions of a response's topics. Each has an index, an error code and an offset.
macro_rules! add_topics {
    ($response:expr, $topics:expr, |$topic:ident| $name:expr, $list:ident, |$it:ident| $row:expr) => {
        for $topic in &$topics {
            $response.add(&$name, &mut $topic.$list.iter().map(|$it| $row));
        }
    };
}

impl Response {
    /// Decodes a frame without its size. The result is empty for most APIs.
    pub(super) fn decode(frame: &Bytes, request: &Request, names: TopicNames<'_>) -> Self {
        let (mut body, mut response) = (Decoder::new(frame.clone()), Self::default());
        let header_version = request.api.response_header_version(request.version);
        if ResponseHeader::decode(&mut body, header_version).is_ok() {
            // The broker's own responses always decode.
            let _ = response.decode_body(&mut body, (request.api, request.version), names);
        }
        response
    }

    #[rustfmt::skip]
    fn decode_body(
        &mut self,
        body: &mut Decoder,
        (api, version): (ApiKey, i16),
        names: TopicNames<'_>,
    ) -> Option<()> {
        match api {
            ApiKey::Produce => add_topics!(
                self, ProduceResponse::decode(body, version).ok()?.responses,
                |topic| topic_name(&topic.name, topic.topic_id, names),
                partition_responses, |it| (it.index, it.error_code, it.base_offset)
            ),
            ApiKey::Fetch => add_topics!(
                self, FetchResponse::decode(body, version).ok()?.responses,
                |topic| topic_name(&topic.topic, topic.topic_id, names),
                partitions, |it| (it.partition_index, it.error_code, end_of(it.records.as_ref()))
            ),
            ApiKey::OffsetCommit => add_topics!(
                self, OffsetCommitResponse::decode(body, version).ok()?.topics,
                |topic| topic_name(&topic.name, topic.topic_id, names),
                partitions, |it| (it.partition_index, it.error_code, -1)
            ),
            ApiKey::TxnOffsetCommit => add_topics!(
                self, TxnOffsetCommitResponse::decode(body, version).ok()?.topics,
                |topic| topic_name(&topic.name, topic.topic_id(), names),
                partitions, |it| (it.partition_index, it.error_code, -1)
            ),
            ApiKey::ListOffsets => add_topics!(
                self, ListOffsetsResponse::decode(body, version).ok()?.topics,
                |topic| topic.name.detach(),
                partitions, |it| (it.partition_index, it.error_code, it.offset)
            ),
            ApiKey::OffsetFetch => {
                let response = OffsetFetchResponse::decode(body, version).ok()?;
                add_topics!(
                    self, response.topics, |topic| topic.name.detach(),
                    partitions, |it| (it.partition_index, it.error_code, it.committed_offset)
                );
                for group in &response.groups {
                    let (first, id) = (self.partitions.len(), group.group_id.detach());
                    add_topics!(
                        self, group.topics, |topic| topic_name(&topic.name, topic.topic_id, names),
                        partitions, |it| (it.partition_index, it.error_code, it.committed_offset)
                    );
                    self.partitions[first..].iter_mut().for_each(|it| it.group = Some(id.clone()));
                }
            }
            ApiKey::EndTxn => self.error = EndTxnResponse::decode(body, version).ok()?.error_code,
            _ => {}
        }
        Some(())
    }

    pub(super) fn add(&mut self, topic: &Str, rows: &mut dyn Iterator<Item = (i32, i16, i64)>) {
        let partitions = rows.map(|(index, error, offset)| ResponsePartition {
            name: TopicPartition::new(topic.clone(), index),
            error,
            offset,
            group: None,
        });
        self.partitions.extend(partitions);
    }

    /// Whether the request had an effect or returned records. Only then does the loss of its
    /// response matter to an application.
    pub(super) fn is_significant(&self, api: ApiKey) -> bool {
        let mut successes = self.partitions.iter().filter(|it| it.error == 0);
        match api {
            ApiKey::Fetch => successes.any(|it| it.offset >= 0),
            ApiKey::Produce | ApiKey::OffsetCommit | ApiKey::TxnOffsetCommit => {
                successes.next().is_some()
            }
            _ => self.error == 0,
        }
    }
}

/// The offset after the last whole batch, or -1.
fn end_of(records: Option<&Bytes>) -> i64 {
    let whole = batches(records.cloned().unwrap_or_default()).map_while(Result::ok);
    whole.last().map_or(-1, |batch| batch.next_offset())
}
