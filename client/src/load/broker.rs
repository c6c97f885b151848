//! A mock broker with one topic. It serves its log unchanged, including corrupt batches.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use ottla_io::{
    Clock as _, Io as _, Spawn as _,
    net::{Listener as _, Net as _},
    real::RealIo,
};
use ottla_wire::{
    Decoder, Encoder, ErrorCode, Message, Uuid,
    messages::{
        ApiKey, ApiVersionsResponse, FetchRequest, FetchResponse, FindCoordinatorResponse,
        JoinGroupResponse, ListOffsetsRequest, ListOffsetsResponse, MetadataResponse,
        OffsetFetchResponse, RequestHeader, ResponseHeader,
        api_versions_response::ApiVersion,
        fetch_response::{AbortedTransaction, FetchableTopicResponse, PartitionData},
        list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
        metadata_response::{MetadataResponsePartition, MetadataResponseTopic},
        offset_fetch_response::{OffsetFetchResponsePartition, OffsetFetchResponseTopic},
    },
    records::BatchBuilder,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{mock_broker, sync::lock};

pub(crate) const TOPIC: &str = "t";

/// The supported API versions. Fetch v12 is the last that identifies topics by name.
const VERSIONS: [(ApiKey, i16); 7] = [
    (ApiKey::ApiVersions, 4),
    (ApiKey::Metadata, 12),
    (ApiKey::ListOffsets, 7),
    (ApiKey::Fetch, 12),
    (ApiKey::FindCoordinator, 3),
    (ApiKey::OffsetFetch, 7),
    (ApiKey::JoinGroup, 5),
];

/// An end offset, and the result of a fetch between the previous piece's end and that offset.
pub(crate) type Piece = (i64, Result<Bytes, ErrorCode>);

/// The topic's state. All partitions have the same log.
pub(crate) struct Topic {
    pub(crate) partitions: i32,
    pub(crate) log: Vec<Piece>,
    /// Aborted transactions: the producer ID, and the offsets from the first record to the marker.
    pub(crate) aborted: Vec<(i64, Range<i64>)>,
    /// The first offset of an open transaction, which is the last stable offset.
    pub(crate) open: Option<i64>,
    /// A batch that is appended during a ListOffsets by timestamp that finds no record.
    pub(crate) late: Option<Piece>,
    /// The error that Metadata and Fetch return for the topic.
    pub(crate) refused: Option<ErrorCode>,
    /// Offsets whose first fetch gets a response without partitions, as from a throttling broker.
    pub(crate) throttled: BTreeSet<i64>,
    /// Partitions whose fetches return no records.
    pub(crate) silent: BTreeSet<i32>,
    /// The number of Metadata responses before one reports an unknown topic, as a broker does right
    /// after start-up.
    pub(crate) unknown_topic_after: Option<usize>,
    /// The number of remaining Metadata responses that describe an earlier topic with the same name
    /// and one partition fewer.
    pub(crate) stale_metadata_responses: usize,
    /// The number of single-batch fetches.
    pub(crate) probes: usize,
    /// The number of Metadata requests.
    pub(crate) metadata_requests: usize,
    /// The target committed with a partition's offset, if it is not `memory`.
    pub(crate) committed_targets: BTreeMap<i32, &'static str>,
    /// The number of OffsetFetch requests.
    pub(crate) offset_fetches: usize,
    /// The indexes of the OffsetFetch requests that get `COORDINATOR_LOAD_IN_PROGRESS`.
    pub(crate) coordinator_loading: Range<usize>,
    /// The error for every JoinGroup. The mock never accepts members.
    pub(crate) join_error: ErrorCode,
}

impl Topic {
    /// The last stable offset.
    fn end(&self) -> i64 {
        let end = self.log.last().map_or(0, |(end, _)| *end);
        self.open.unwrap_or(end)
    }
}

/// Clones share the topic.
#[derive(Clone)]
pub(crate) struct Broker {
    pub(crate) port: u16,
    topic: Arc<Mutex<Topic>>,
}

/// A batch with the offsets `from..end`.
pub(crate) fn batch(from: i64, end: i64) -> Piece {
    let mut batch = BatchBuilder::new().base_offset(from);
    for offset in from..end {
        let added = batch.push_at(offset, 5, None, Some(b"value"), &[]);
        added.unwrap();
    }
    (end, Ok(batch.build()))
}

/// A batch whose length field is too large.
pub(crate) fn stretched(from: i64, end: i64) -> Piece {
    let (end, batch) = batch(from, end);
    let mut bytes = batch.unwrap().to_vec();
    // The third byte of the length field.
    bytes[10] ^= 0x40;
    (end, Ok(bytes.into()))
}

impl Broker {
    pub(crate) async fn start(io: &RealIo, partitions: i32, log: Vec<Piece>) -> Self {
        let any = ([127, 0, 0, 1], 0).into();
        let listener = io.net().listen(any).await.unwrap();
        let topic = Topic {
            partitions,
            log,
            aborted: Vec::new(),
            open: None,
            late: None,
            refused: None,
            throttled: BTreeSet::new(),
            silent: BTreeSet::new(),
            unknown_topic_after: None,
            stale_metadata_responses: 0,
            probes: 0,
            metadata_requests: 0,
            committed_targets: BTreeMap::new(),
            offset_fetches: 0,
            coordinator_loading: 0..0,
            join_error: ErrorCode::CoordinatorLoadInProgress,
        };
        let broker = Self {
            port: listener.local_addr().unwrap().port(),
            topic: Arc::new(Mutex::new(topic)),
        };
        let (served, spawner) = (broker.clone(), io.clone());
        let accept = async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (served, io) = (served.clone(), spawner.clone());
                // The task ends when the client disconnects.
                let serve = async move { drop(served.serve(&io, stream).await) };
                spawner.spawn_detached("connection", Box::pin(serve));
            }
        };
        io.spawn_detached("broker", Box::pin(accept));
        broker
    }

    pub(crate) fn topic(&self) -> MutexGuard<'_, Topic> {
        lock(&self.topic)
    }

    async fn serve(&self, io: &RealIo, mut stream: impl ottla_io::net::Stream) -> io::Result<()> {
        loop {
            let mut frame = vec![0; stream.read_u32().await? as usize];
            stream.read_exact(&mut frame).await?;
            let (respond, waits) = self.respond(frame.into());
            if waits {
                io.sleep(Duration::from_millis(20)).await;
            }
            stream.write_all(&respond).await?;
        }
    }

    /// Returns the response, and whether to delay it like an empty fetch.
    fn respond(&self, frame: Bytes) -> (Bytes, bool) {
        let short = |at: usize| i16::from_be_bytes([frame[at], frame[at + 1]]);
        let (api, version) = (ApiKey::try_from(short(0)).unwrap(), short(2));
        let mut body = Decoder::new(frame.clone());
        let header = RequestHeader::decode(&mut body, api.request_header_version(version));
        let to = (api, version, header.unwrap().correlation_id);
        match api {
            ApiKey::Metadata => (encode(to, &self.metadata()), false),
            ApiKey::ListOffsets => {
                let request = ListOffsetsRequest::decode(&mut body, version).unwrap();
                (encode(to, &self.list_offsets(&request)), false)
            }
            ApiKey::Fetch => {
                let request = FetchRequest::decode(&mut body, version).unwrap();
                let response = self.fetch(&request);
                let mut data = response.responses.iter().flat_map(|it| &it.partitions);
                let waits = request.max_wait_ms > 0 && data.all(|data| data.records.is_none());
                (encode(to, &response), waits)
            }
            ApiKey::FindCoordinator => {
                let response = FindCoordinatorResponse {
                    node_id: 1,
                    host: "127.0.0.1".into(),
                    port: self.port.into(),
                    ..Default::default()
                };
                (encode(to, &response), false)
            }
            ApiKey::OffsetFetch => (encode(to, &self.committed()), false),
            ApiKey::JoinGroup => {
                let response = JoinGroupResponse {
                    error_code: self.topic().join_error as i16,
                    ..Default::default()
                };
                (encode(to, &response), false)
            }
            _ => {
                let version = |&(api, max_version): &(ApiKey, i16)| ApiVersion {
                    api_key: api.code(),
                    max_version,
                    ..Default::default()
                };
                let response = ApiVersionsResponse {
                    api_keys: VERSIONS.iter().map(version).collect(),
                    ..Default::default()
                };
                (encode(to, &response), false)
            }
        }
    }

    fn metadata(&self) -> MetadataResponse {
        let mut topic = self.topic();
        topic.metadata_requests += 1;
        let forgotten = topic.unknown_topic_after.take_if(|left| *left == 0);
        topic.unknown_topic_after = topic.unknown_topic_after.map(|left| left - 1);
        let refused = forgotten.map(|_| ErrorCode::UnknownTopicOrPartition);
        let partition = |partition_index| MetadataResponsePartition {
            partition_index,
            leader_id: 1,
            leader_epoch: 0,
            ..Default::default()
        };
        let mut described = MetadataResponseTopic {
            name: Some(TOPIC.into()),
            ..Default::default()
        };
        let is_stale = topic.stale_metadata_responses > 0;
        topic.stale_metadata_responses -= usize::from(is_stale);
        match refused.or(topic.refused) {
            None if is_stale => {
                described.topic_id = Uuid::from_parts(1, 2);
                described.partitions = (0..topic.partitions - 1).map(partition).collect();
            }
            None => {
                described.topic_id = Uuid::from_parts(1, 1);
                described.partitions = (0..topic.partitions).map(partition).collect();
            }
            Some(code) => described.error_code = code as i16,
        }
        MetadataResponse {
            brokers: mock_broker::single_broker(1, self.port),
            topics: vec![described],
            ..Default::default()
        }
    }

    /// Reports every partition as fully loaded, for any group.
    fn committed(&self) -> OffsetFetchResponse {
        let mut topic = self.topic();
        let is_loading = topic.coordinator_loading.contains(&topic.offset_fetches);
        topic.offset_fetches += 1;
        if is_loading {
            return OffsetFetchResponse {
                error_code: ErrorCode::CoordinatorLoadInProgress as i16,
                ..Default::default()
            };
        }
        let loaded = |partition_index| OffsetFetchResponsePartition {
            partition_index,
            committed_offset: topic.end(),
            metadata: Some(
                (*topic
                    .committed_targets
                    .get(&partition_index)
                    .unwrap_or(&"memory"))
                .into(),
            ),
            ..Default::default()
        };
        OffsetFetchResponse {
            topics: vec![OffsetFetchResponseTopic {
                name: TOPIC.into(),
                partitions: (0..topic.partitions).map(loaded).collect(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    fn list_offsets(&self, request: &ListOffsetsRequest) -> ListOffsetsResponse {
        let mut known = self.topic();
        let end = known.end();
        let requested = request.topics.iter().flat_map(|topic| &topic.partitions);
        let partitions = requested.map(|requested| ListOffsetsPartitionResponse {
            partition_index: requested.partition_index,
            offset: match requested.timestamp {
                // The latest and earliest offsets.
                -1 => end,
                -2 => 0,
                _ => {
                    let late = known.late.take();
                    known.log.extend(late);
                    -1
                }
            },
            ..Default::default()
        });
        ListOffsetsResponse {
            topics: vec![ListOffsetsTopicResponse {
                name: TOPIC.into(),
                partitions: partitions.collect(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    fn fetch(&self, request: &FetchRequest) -> FetchResponse {
        let mut topic = self.topic();
        topic.probes += usize::from(request.max_bytes == 1);
        let end = topic.end();
        let requested = request.topics.iter().flat_map(|topic| &topic.partitions);
        if requested
            .clone()
            .any(|requested| topic.throttled.remove(&requested.fetch_offset))
        {
            return FetchResponse::default();
        }
        let partitions = requested.map(|requested| {
            let from = requested.fetch_offset;
            let is_given = from < end && !topic.silent.contains(&requested.partition);
            let mut pieces = topic.log.iter().filter(|_| is_given);
            let piece = pieces.find(|(end, _)| *end > from);
            let aborted = topic.aborted.iter().filter(|(_, of)| of.end > from);
            let aborted = aborted.map(|(producer_id, of)| AbortedTransaction {
                producer_id: *producer_id,
                first_offset: of.start,
                ..Default::default()
            });
            let found = match (topic.refused, piece) {
                (Some(code), _) => Err(code),
                (None, Some((_, piece))) => piece.clone().map(Some),
                (None, None) => Ok(None),
            };
            PartitionData {
                partition_index: requested.partition,
                error_code: found.as_ref().err().map_or(0, |code| *code as i16),
                high_watermark: end,
                last_stable_offset: end,
                aborted_transactions: Some(aborted.collect()),
                records: found.ok().flatten().filter(|records| !records.is_empty()),
                ..Default::default()
            }
        });
        FetchResponse {
            responses: vec![FetchableTopicResponse {
                topic: TOPIC.into(),
                partitions: partitions.collect(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }
}

fn encode<M: Message>((api, version, correlation_id): (ApiKey, i16, i32), response: &M) -> Bytes {
    let header = ResponseHeader {
        correlation_id,
        ..Default::default()
    };
    let mut encoder = Encoder::framed();
    let head = header.encode(&mut encoder, api.response_header_version(version));
    head.unwrap();
    response.encode(&mut encoder, version).unwrap();
    encoder.finish().into_bytes()
}
