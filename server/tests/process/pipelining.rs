//! A request sees the results of those before it on its connection.

use ottla_wire::{
    Str,
    messages::{
        ApiKey, CreateTopicsRequest, FetchRequest, ListOffsetsRequest, ProduceRequest,
        create_topics_request::CreatableTopic,
        fetch_request::{FetchPartition, FetchTopic},
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    records::BatchBuilder,
};

use crate::{
    broker::{Process, free_port},
    raw::{Raw, frame},
};

const TOPIC: Str = Str::from_static("t");

fn produce() -> ProduceRequest {
    let mut batch = BatchBuilder::new();
    batch.push(1_700_000_000_000, None, Some(b"x")).unwrap();
    ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData {
            name: TOPIC,
            partition_data: vec![PartitionProduceData {
                records: Some(batch.build()),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Kafka Streams stops processing a task whose lag is negative.
#[test]
fn end_offset_is_not_below_the_records_of_an_earlier_response() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Process::start(&dir.path().join("data"), free_port(), &[]);
    let (mut consumer, mut producer) = (Raw::connect(broker.port), Raw::connect(broker.port));
    let create = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: TOPIC,
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        }],
        timeout_ms: 30_000,
        ..Default::default()
    };
    assert_eq!(producer.call(5, &create).topics[0].error_code, 0);
    let list = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: TOPIC,
            partitions: vec![ListOffsetsPartition {
                timestamp: -1,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let list = frame(ApiKey::ListOffsets, 2, 2, &list);
    let end = |raw: &mut Raw| raw.response::<ListOffsetsRequest>(2).topics[0].partitions[0].offset;
    for fetch_offset in (0..20).step_by(2) {
        let fetch = FetchRequest {
            max_wait_ms: 60_000,
            min_bytes: 1,
            topics: vec![FetchTopic {
                topic: TOPIC,
                partitions: vec![FetchPartition {
                    fetch_offset,
                    partition_max_bytes: 1000,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        assert!(consumer.send(&[frame(ApiKey::Fetch, 4, 4, &fetch), list.clone()].concat()));
        producer.call(7, &produce());
        consumer.response::<FetchRequest>(4);
        assert_eq!(end(&mut consumer), fetch_offset + 1);

        assert!(producer.send(&[frame(ApiKey::Produce, 7, 7, &produce()), list.clone()].concat()));
        producer.response::<ProduceRequest>(7);
        assert_eq!(end(&mut producer), fetch_offset + 2);
    }
}
