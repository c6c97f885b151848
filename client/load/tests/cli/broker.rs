//! A read-only broker for one topic. A real broker cannot create a topic with a fixture's ID.

use std::{
    io::{self, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use bytes::Bytes;
use ottla_wire::{
    Decoder, Encoder, Message, Uuid,
    messages::{
        ApiKey, ApiVersionsResponse, FetchRequest, FetchResponse, ListOffsetsRequest,
        ListOffsetsResponse, MetadataResponse, RequestHeader, ResponseHeader,
        api_versions_response::ApiVersion,
        fetch_response::{FetchableTopicResponse, PartitionData},
        list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
        metadata_response::{
            MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
        },
    },
    records::BatchBuilder,
};
use serde::Deserialize;

pub(crate) const TOPIC: &str = "orders";
/// The ID in the fixtures' `_ottla/load`.
const TOPIC_ID: &str = "zUhAwfESTXWrUBtbtmr4cA";
const PARTITIONS: i32 = 2;
const LATEST_TIMESTAMP: i64 = -1;

const MAX_VERSIONS: [(ApiKey, i16); 4] = [
    (ApiKey::ApiVersions, 4),
    (ApiKey::Metadata, 12),
    (ApiKey::ListOffsets, 7),
    (ApiKey::Fetch, 12),
];

#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Record {
    /// The load that first sees the record.
    pub(crate) run: u32,
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) key: Option<String>,
    pub(crate) value: Option<String>,
}

struct Broker {
    port: u16,
    records: Vec<Record>,
}

/// Serves the records on loopback until the test process exits, and returns the address.
pub(crate) fn serve(records: &[Record]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let broker = Arc::new(Broker {
        port: address.port(),
        records: records.to_vec(),
    });
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let broker = Arc::clone(&broker);
            thread::spawn(move || broker.serve(stream));
        }
    });
    address.to_string()
}

impl Broker {
    fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let mut length = [0; 4];
            stream.read_exact(&mut length)?;
            let mut request = vec![0; u32::from_be_bytes(length) as usize];
            stream.read_exact(&mut request)?;
            stream.write_all(&self.respond(request.into()))?;
        }
    }

    fn respond(&self, request: Bytes) -> Bytes {
        let api = ApiKey::try_from(i16::from_be_bytes([request[0], request[1]])).unwrap();
        let version = i16::from_be_bytes([request[2], request[3]]);
        let mut input = Decoder::new(request);
        let header = RequestHeader::decode(&mut input, api.request_header_version(version));
        let header = ResponseHeader {
            correlation_id: header.unwrap().correlation_id,
            ..Default::default()
        };
        let mut output = Encoder::framed();
        let header_version = api.response_header_version(version);
        header.encode(&mut output, header_version).unwrap();
        let encoded = match api {
            ApiKey::ApiVersions => api_versions().encode(&mut output, version),
            ApiKey::Metadata => self.metadata().encode(&mut output, version),
            ApiKey::ListOffsets => {
                let request = ListOffsetsRequest::decode(&mut input, version).unwrap();
                self.list_offsets(&request).encode(&mut output, version)
            }
            ApiKey::Fetch => {
                let request = FetchRequest::decode(&mut input, version).unwrap();
                self.fetch(&request).encode(&mut output, version)
            }
            other => panic!("unexpected request {other:?}"),
        };
        encoded.unwrap();
        output.finish().into_bytes()
    }

    fn log(&self, partition: i32) -> impl Iterator<Item = &Record> {
        let records = self.records.iter();
        records.filter(move |record| record.partition == partition)
    }

    fn high_watermark(&self, partition: i32) -> i64 {
        self.log(partition).last().map_or(0, |last| last.offset + 1)
    }

    fn metadata(&self) -> MetadataResponse {
        let mut response = MetadataResponse::default();
        response.brokers.push(MetadataResponseBroker {
            host: "127.0.0.1".into(),
            port: self.port.into(),
            ..Default::default()
        });
        let partitions = (0..PARTITIONS).map(|partition_index| MetadataResponsePartition {
            partition_index,
            leader_epoch: 0,
            ..Default::default()
        });
        response.topics.push(MetadataResponseTopic {
            name: Some(TOPIC.into()),
            topic_id: TOPIC_ID.parse::<Uuid>().unwrap(),
            partitions: partitions.collect(),
            ..Default::default()
        });
        response
    }

    fn list_offsets(&self, request: &ListOffsetsRequest) -> ListOffsetsResponse {
        let mut topic = ListOffsetsTopicResponse {
            name: TOPIC.into(),
            ..Default::default()
        };
        for wanted in &request.topics[0].partitions {
            let is_latest = wanted.timestamp == LATEST_TIMESTAMP;
            let end = self.high_watermark(wanted.partition_index);
            topic.partitions.push(ListOffsetsPartitionResponse {
                partition_index: wanted.partition_index,
                offset: if is_latest { end } else { 0 },
                ..Default::default()
            });
        }
        let mut response = ListOffsetsResponse::default();
        response.topics.push(topic);
        response
    }

    fn fetch(&self, request: &FetchRequest) -> FetchResponse {
        let mut topic = FetchableTopicResponse {
            topic: TOPIC.into(),
            ..Default::default()
        };
        for wanted in request.topics.iter().flat_map(|topic| &topic.partitions) {
            let from = wanted.fetch_offset;
            let mut batch = BatchBuilder::new().base_offset(from).leader_epoch(0);
            for record in self.log(wanted.partition).filter(|it| it.offset >= from) {
                let key = record.key.as_deref().map(str::as_bytes);
                let value = record.value.as_deref().map(str::as_bytes);
                batch.push(record.timestamp, key, value).unwrap();
            }
            let end = self.high_watermark(wanted.partition);
            topic.partitions.push(PartitionData {
                partition_index: wanted.partition,
                high_watermark: end,
                last_stable_offset: end,
                records: (!batch.is_empty()).then(|| batch.build()),
                ..Default::default()
            });
        }
        let mut response = FetchResponse::default();
        response.responses.push(topic);
        response
    }
}

fn api_versions() -> ApiVersionsResponse {
    let mut response = ApiVersionsResponse::default();
    for (api, max_version) in MAX_VERSIONS {
        response.api_keys.push(ApiVersion {
            api_key: api.code(),
            max_version,
            ..Default::default()
        });
    }
    response
}
