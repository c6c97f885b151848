//! A broker with one topic, for tests: it gives what it has, damage included.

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

use crate::{scripted, sync::lock};

pub(crate) const TOPIC: &str = "t";

/// What it speaks: the last versions in which a fetch names topics.
const VERSIONS: [(ApiKey, i16); 7] = [
    (ApiKey::ApiVersions, 4),
    (ApiKey::Metadata, 12),
    (ApiKey::ListOffsets, 7),
    (ApiKey::Fetch, 12),
    (ApiKey::FindCoordinator, 3),
    (ApiKey::OffsetFetch, 7),
    (ApiKey::JoinGroup, 5),
];

/// What a fetch gets that begins below this offset, and not below the one before.
pub(crate) type Piece = (i64, Result<Bytes, ErrorCode>);

/// The topic, which has the same log in each of its partitions.
pub(crate) struct Topic {
    pub(crate) partitions: i32,
    pub(crate) log: Vec<Piece>,
    /// Transactions that were aborted: each one's producer, and the offsets from its first record to its marker.
    pub(crate) aborted: Vec<(i64, Range<i64>)>,
    /// Where a transaction begins that is still open. Whoever reads what is committed gets nothing of what is behind it.
    pub(crate) open: Option<i64>,
    /// What is written while somebody looks for the first record of some time, of which there is none.
    pub(crate) late: Option<Piece>,
    /// What is said in place of it, as when it is not there.
    pub(crate) refused: Option<ErrorCode>,
    /// Offsets of which the first fetch gets no partitions, as from a broker that slows its clients down.
    pub(crate) throttled: BTreeSet<i64>,
    /// Partitions of which no fetch gets anything.
    pub(crate) silent: BTreeSet<i32>,
    /// Answers that are left until one says that there is no such topic, as a broker does that has just started.
    pub(crate) unknown_topic_after: Option<usize>,
    /// Answers that are left which tell of a former topic of the name, with a partition less.
    pub(crate) stale_metadata_responses: usize,
    /// Fetches of single batches.
    pub(crate) looks: usize,
    /// Answers that told of the topic.
    pub(crate) told: usize,
    /// Where a group loads partitions to that it does not load into memory.
    pub(crate) places: BTreeMap<i32, &'static str>,
    /// How often it was asked what a group has committed.
    pub(crate) offset_fetches: usize,
    /// Which of those times the group was not ready.
    pub(crate) coordinator_loading: Range<usize>,
    /// What whoever would join the group is told: it takes no members here.
    pub(crate) join_error: ErrorCode,
}

impl Topic {
    /// Up to where it can be read.
    fn end(&self) -> i64 {
        let end = self.log.last().map_or(0, |(end, _)| *end);
        self.open.unwrap_or(end)
    }
}

/// Clones are the same broker.
#[derive(Clone)]
pub(crate) struct Broker {
    pub(crate) port: u16,
    topic: Arc<Mutex<Topic>>,
}

/// A batch of records from one offset on and below another.
pub(crate) fn batch(from: i64, end: i64) -> Piece {
    let mut batch = BatchBuilder::new().base_offset(from);
    for offset in from..end {
        let added = batch.push_at(offset, 5, None, Some(b"value"), &[]);
        added.unwrap();
    }
    (end, Ok(batch.build()))
}

/// A batch that claims to be longer than it is.
pub(crate) fn stretched(from: i64, end: i64) -> Piece {
    let (end, batch) = batch(from, end);
    let mut bytes = batch.unwrap().to_vec();
    // The third byte of its length.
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
            looks: 0,
            told: 0,
            places: BTreeMap::new(),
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
                // It ends with the client.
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
            let (answer, waits) = self.answer(frame.into());
            if waits {
                io.sleep(Duration::from_millis(20)).await;
            }
            stream.write_all(&answer).await?;
        }
    }

    /// An answer, and whether it is one that a broker waits with.
    fn answer(&self, frame: Bytes) -> (Bytes, bool) {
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
                let waits = data.all(|data| data.records.is_none());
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
        topic.told += 1;
        let forgotten = topic.unknown_topic_after.take_if(|left| *left == 0);
        topic.unknown_topic_after = topic.unknown_topic_after.map(|left| left - 1);
        let refused = forgotten.map(|_| ErrorCode::UnknownTopicOrPartition);
        let partition = |partition_index| MetadataResponsePartition {
            partition_index,
            leader_id: 1,
            leader_epoch: 0,
            ..Default::default()
        };
        let mut told = MetadataResponseTopic {
            name: Some(TOPIC.into()),
            ..Default::default()
        };
        let is_former = topic.stale_metadata_responses > 0;
        topic.stale_metadata_responses -= usize::from(is_former);
        match refused.or(topic.refused) {
            None if is_former => {
                told.topic_id = Uuid::from_parts(1, 2);
                told.partitions = (0..topic.partitions - 1).map(partition).collect();
            }
            None => {
                told.topic_id = Uuid::from_parts(1, 1);
                told.partitions = (0..topic.partitions).map(partition).collect();
            }
            Some(code) => told.error_code = code as i16,
        }
        MetadataResponse {
            brokers: scripted::alone(1, self.port),
            topics: vec![told],
            ..Default::default()
        }
    }

    /// What any group has committed: that everything is loaded.
    fn committed(&self) -> OffsetFetchResponse {
        let mut topic = self.topic();
        let is_away = topic.coordinator_loading.contains(&topic.offset_fetches);
        topic.offset_fetches += 1;
        if is_away {
            return OffsetFetchResponse {
                error_code: ErrorCode::CoordinatorLoadInProgress as i16,
                ..Default::default()
            };
        }
        let loaded = |partition_index| OffsetFetchResponsePartition {
            partition_index,
            committed_offset: topic.end(),
            metadata: Some((*topic.places.get(&partition_index).unwrap_or(&"memory")).into()),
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
        let asked = request.topics.iter().flat_map(|topic| &topic.partitions);
        let partitions = asked.map(|asked| ListOffsetsPartitionResponse {
            partition_index: asked.partition_index,
            offset: match asked.timestamp {
                // The end and the beginning.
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
        topic.looks += usize::from(request.max_bytes == 1);
        let end = topic.end();
        let asked = request.topics.iter().flat_map(|topic| &topic.partitions);
        if asked
            .clone()
            .any(|asked| topic.throttled.remove(&asked.fetch_offset))
        {
            return FetchResponse::default();
        }
        let partitions = asked.map(|asked| {
            let from = asked.fetch_offset;
            let is_given = from < end && !topic.silent.contains(&asked.partition);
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
                partition_index: asked.partition,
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
