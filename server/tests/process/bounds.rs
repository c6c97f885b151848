//! Clients that stall while sending or reading use bounded memory and do not block other clients.

use std::time::Instant;

use bytes::Bytes;
use ottla_client::{
    ErrorCode,
    admin::{Admin, NewTopic},
};
use ottla_core::limits::RESPONSE_BYTES_MAX;
use ottla_io::real;
use ottla_wire::{
    messages::{
        ApiKey, FetchRequest, FetchResponse, JoinGroupRequest, ProduceRequest, ProduceResponse,
        fetch_request::{FetchPartition, FetchTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    records::BatchBuilder,
};

use crate::{
    broker::{Process, free_port},
    raw::{Raw, frame},
};

/// Versions that use topic names instead of topic ids.
const PRODUCE: i16 = 3;
const FETCH: i16 = 11;

const TOPIC: &str = "bounds";

/// A broker with a topic of one partition.
fn start_broker(dir: &tempfile::TempDir) -> Process {
    let broker = Process::start(&dir.path().join("data"), free_port(), &[]);
    let address = broker.address();
    real::run(|io| async move {
        let admin = Admin::new(io, [address]).unwrap();
        admin
            .create_topic(NewTopic::new(TOPIC, 1, 1))
            .await
            .unwrap();
    })
    .unwrap();
    broker
}

fn produce(raw: &mut Raw, bytes: usize, acks: i16, timeout_ms: i32) -> ErrorCode {
    let mut builder = BatchBuilder::new();
    builder
        .push(1_700_000_000_000, None, Some(&vec![b'x'; bytes]))
        .unwrap();
    let request = ProduceRequest {
        acks,
        timeout_ms,
        topic_data: vec![TopicProduceData {
            name: TOPIC.into(),
            partition_data: vec![PartitionProduceData {
                records: Some(builder.build()),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response: ProduceResponse = raw.call(PRODUCE, &request);
    ErrorCode::from(response.responses[0].partition_responses[0].error_code)
}

fn fetch(max_bytes: i32) -> FetchRequest {
    FetchRequest {
        max_wait_ms: 100,
        min_bytes: 1,
        max_bytes,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic: TOPIC.into(),
            partitions: vec![FetchPartition {
                partition_max_bytes: max_bytes,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn records(response: &FetchResponse) -> Bytes {
    let [topic] = &response.responses[..] else {
        panic!("{response:?}")
    };
    topic.partitions[0].records.clone().unwrap_or_default()
}

#[test]
fn stalled_partial_frames_do_not_block_a_producer() {
    const CONNECTIONS: usize = 300;
    const DECLARED: i32 = 1 << 20;
    const SENT: usize = 20 << 10;

    let dir = tempfile::tempdir().unwrap();
    let broker = start_broker(&dir);
    let mut partial = frame(
        ApiKey::Produce,
        PRODUCE,
        PRODUCE,
        &ProduceRequest::default(),
    );
    partial[..4].copy_from_slice(&DECLARED.to_be_bytes());
    partial.resize(SENT, 0);
    let held: Vec<Raw> = (0..CONNECTIONS)
        .map(|_| {
            let mut raw = Raw::connect(broker.port);
            assert!(raw.send(&partial));
            raw
        })
        .collect();
    let start = Instant::now();
    let mut producer = Raw::connect(broker.port);
    for _ in 0..20 {
        assert_eq!(
            produce(&mut producer, 100 << 10, -1, 10_000),
            ErrorCode::None
        );
    }
    // A producer that had to wait for the stalled connections to close would take 30 s.
    let took = start.elapsed();
    assert!(took.as_secs() < 20, "the producer waited {took:?}");
    drop(held);
    assert!(broker.terminate().success());
}

#[test]
fn stalled_consumers_use_bounded_memory_and_do_not_block_another_fetch() {
    const CONSUMERS: usize = 30;
    const MEBIBYTES: usize = 48;

    let dir = tempfile::tempdir().unwrap();
    let broker = start_broker(&dir);
    let mut producer = Raw::connect(broker.port);
    for _ in 0..MEBIBYTES {
        let code = produce(&mut producer, 1_000_000, 1, 10_000);
        assert_eq!(code, ErrorCode::None);
    }
    // Once an acks=all write is acknowledged, it and all earlier records are visible to consumers.
    assert_eq!(produce(&mut producer, 10, -1, 10_000), ErrorCode::None);
    let request = frame(ApiKey::Fetch, FETCH, FETCH, &fetch(50 << 20));
    let mut consumers: Vec<Raw> = (0..CONSUMERS)
        .map(|_| {
            let mut raw = Raw::connect(broker.port);
            assert!(raw.send(&request));
            raw
        })
        .collect();
    let response_sizes: Vec<usize> = consumers.iter_mut().map(Raw::read_response_len).collect();
    let all: usize = response_sizes.iter().sum();
    assert!(
        all <= RESPONSE_BYTES_MAX + CONSUMERS * 1024,
        "{response_sizes:?}"
    );
    let response: FetchResponse = Raw::connect(broker.port).call(FETCH, &fetch(50 << 20));
    assert!(!records(&response).is_empty());
    drop(consumers);
    assert!(broker.terminate().success());
}

#[test]
fn produce_with_zero_timeout_is_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_broker(&dir);
    let mut raw = Raw::connect(broker.port);
    for acks in [1, -1] {
        for _ in 0..10 {
            assert_eq!(produce(&mut raw, 10, acks, 0), ErrorCode::None, "{acks}");
        }
    }
    assert!(broker.terminate().success());
}

#[test]
fn string_over_kafkas_length_limit_closes_only_its_connection() {
    let dir = tempfile::tempdir().unwrap();
    let broker = start_broker(&dir);
    let request = JoinGroupRequest {
        group_id: "x".repeat(100).as_str().into(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer".into(),
        ..Default::default()
    };
    let short = frame(ApiKey::JoinGroup, 6, 6, &request);
    let name = [&[101][..], &[b'x'; 100]].concat();
    let at = short
        .windows(name.len())
        .position(|bytes| bytes == name)
        .unwrap();
    // The same request with a group id of 40,000 bytes.
    let mut long = short[..at].to_vec();
    long.extend([0xc1, 0xb8, 0x02]);
    long.resize(long.len() + 40_000, b'x');
    long.extend(&short[at + name.len()..]);
    let len = u32::try_from(long.len() - 4).unwrap();
    long[..4].copy_from_slice(&len.to_be_bytes());
    let mut raw = Raw::connect(broker.port);
    assert!(raw.send(&long));
    raw.wait_for_close();
    let mut other = Raw::connect(broker.port);
    assert_eq!(produce(&mut other, 10, -1, 10_000), ErrorCode::None);
    assert!(broker.terminate().success());
}
