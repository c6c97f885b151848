//! The client's consumer and producer against a broker on loopback.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    io::ErrorKind,
    time::Duration,
};

use ottla::{BrokerSettings, config::BrokerConfig};
use ottla_client::{
    ClientConfig, OffsetAndMetadata, OffsetSpec, TopicPartition,
    admin::{Admin, NewTopic},
    consumer::{Assignor, AutoOffsetReset, Consumer, ConsumerConfig, ConsumerRecord},
    producer::{Producer, Record},
};
use ottla_io::host::HostIo;
use ottla_io::{
    Clock, Io, Listener, Net, Spawn,
    real::{self, RealIo},
};
use ottla_node::Node;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const TIMEOUT: Duration = Duration::from_secs(60);

fn with_broker<F: Future<Output = ()>>(test: impl FnOnce(RealIo, String) -> F) {
    let dir = tempfile::tempdir().unwrap();
    let settings = [
        "listeners=PLAINTEXT://127.0.0.1:0".to_owned(),
        format!("log.dirs={}", dir.path().display()),
        "group.initial.rebalance.delay.ms=0".to_owned(),
    ];
    let settings = BrokerSettings::new(&BrokerConfig::single_node(&settings).unwrap());
    real::run(|io| async move {
        let running = Node::start(HostIo::new(io.clone()), settings)
            .await
            .unwrap();
        let address = running.addresses()[0].to_string();
        test(io, address).await;
        running.shutdown().await;
    })
    .unwrap();
}

fn new_consumer(io: &RealIo, address: &str) -> Consumer<RealIo> {
    let mut config = ConsumerConfig {
        group_id: Some("g".into()),
        assignors: vec![Assignor::CooperativeSticky],
        auto_offset_reset: AutoOffsetReset::Earliest,
        ..ConsumerConfig::default()
    };
    config.client.metadata_max_age = Duration::from_millis(100);
    Consumer::new(io.clone(), [address], config).unwrap()
}

async fn create(io: &RealIo, address: &str, topic: NewTopic) {
    let admin = Admin::new(io.clone(), [address]).unwrap();
    admin.create_topic(topic).await.unwrap();
    admin.close().await;
}

async fn produce(io: &RealIo, address: &str, topic: &str) {
    let producer = Producer::builder(io.clone(), [address]).build().unwrap();
    let mut record = Record::to(topic);
    record.value = Some("x".into());
    producer.queue(record).await.unwrap().await.unwrap();
    producer.close().await;
}

/// The topic of the next record.
async fn next(io: &RealIo, consumer: &mut Consumer<RealIo>) -> String {
    next_record(io, consumer).await.topic.to_string()
}

async fn next_record(io: &RealIo, consumer: &mut Consumer<RealIo>) -> ConsumerRecord {
    let deadline = io.now().monotonic.after(TIMEOUT);
    while io.now().monotonic < deadline {
        let records = consumer.poll(Duration::from_millis(100)).await.unwrap();
        if let Some(record) = records.into_iter().next() {
            return record;
        }
    }
    panic!("timed out waiting for a record");
}

#[test]
fn group_consumes_a_topic_created_after_its_rebalance_before_metadata_max_age() {
    with_broker(|io, address| async move {
        let mut config = ConsumerConfig {
            group_id: Some("early".into()),
            auto_offset_reset: AutoOffsetReset::Earliest,
            ..ConsumerConfig::default()
        };
        config.client.allow_auto_create_topics = false;
        assert!(config.client.metadata_max_age > TIMEOUT * 2);
        let mut consumer = Consumer::new(io.clone(), [&address], config).unwrap();
        consumer.subscribe(["later"]).unwrap();
        while consumer
            .group_metadata()
            .is_none_or(|group| group.generation < 1)
        {
            consumer.poll(Duration::from_millis(10)).await.unwrap();
        }
        create(&io, &address, NewTopic::new("later", 1, 1)).await;
        produce(&io, &address, "later").await;
        assert_eq!(next(&io, &mut consumer).await, "later");
        consumer.close().await.unwrap();
    });
}

#[test]
fn timed_out_connection_is_reset_so_that_no_request_arrives_late() {
    real::run(|io| async move {
        let any = "127.0.0.1:0".parse().unwrap();
        let listener = io.net().listen(any).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let client = ClientConfig {
            connect_timeout: Duration::from_millis(50),
            ..ClientConfig::default()
        };
        let producer = Producer::builder(io.clone(), [&address]).client(client);
        let producer = producer.build().unwrap();
        let sending = io.spawn("send", async move {
            let _ = producer.queue(Record::to("t").value("x")).await;
        });
        let (mut silent, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        let end = io.timeout(TIMEOUT, silent.read_to_end(&mut request)).await;
        let end = end.expect("the connection ends").unwrap_err();
        assert_eq!(end.kind(), ErrorKind::ConnectionReset);
        assert!(!request.is_empty(), "the client sent ApiVersions");
        sending.abort();
    })
    .unwrap();
}

#[test]
fn closing_a_consumer_that_was_assigned_a_partition_commits_for_its_group() {
    with_broker(|io, address| async move {
        create(&io, &address, NewTopic::new("t", 1, 1)).await;
        produce(&io, &address, "t").await;
        let partition = TopicPartition::new("t", 0);
        let mut consumer = new_consumer(&io, &address);
        consumer.assign([partition.clone()]);
        next(&io, &mut consumer).await;
        consumer.close().await.unwrap();
        let other = new_consumer(&io, &address);
        let committed = other
            .committed(std::slice::from_ref(&partition))
            .await
            .unwrap();
        assert_eq!(committed[&partition].offset, 1);
        other.close().await.unwrap();
    });
}

#[test]
fn cooperative_member_resumes_consuming_after_resubscribing() {
    with_broker(|io, address| async move {
        create(&io, &address, NewTopic::new("t", 1, 1)).await;
        produce(&io, &address, "t").await;
        let mut consumer = new_consumer(&io, &address);
        consumer.subscribe(["t"]).unwrap();
        next(&io, &mut consumer).await;
        consumer.unsubscribe();
        consumer.subscribe(["t"]).unwrap();
        produce(&io, &address, "t").await;
        next(&io, &mut consumer).await;
        consumer.close().await.unwrap();
    });
}

#[test]
fn pattern_subscription_includes_topics_created_later() {
    with_broker(|io, address| async move {
        for topic in ["a1", "b1"] {
            create(&io, &address, NewTopic::new(topic, 1, 1)).await;
            produce(&io, &address, topic).await;
        }
        let mut consumer = new_consumer(&io, &address);
        consumer
            .subscribe_matching(|topic| topic.starts_with('a'))
            .unwrap();
        assert_eq!(next(&io, &mut consumer).await, "a1");
        create(&io, &address, NewTopic::new("a2", 1, 1)).await;
        produce(&io, &address, "a2").await;
        assert_eq!(next(&io, &mut consumer).await, "a2");
        let topics: BTreeSet<_> = consumer.assignment().into_iter().map(|p| p.topic).collect();
        assert_eq!(topics, ["a1".into(), "a2".into()].into());
        consumer.close().await.unwrap();
    });
}

#[test]
fn a_batch_that_is_too_large_for_its_topic_is_split_and_keeps_its_order() {
    with_broker(|io, address| async move {
        let small = NewTopic::new("t", 1, 1).config("max.message.bytes", "300");
        create(&io, &address, small).await;
        let producer = Producer::builder(io.clone(), [&address])
            .linger(Duration::from_millis(50))
            .build()
            .unwrap();
        let mut deliveries = Vec::new();
        for _ in 0..100 {
            let mut record = Record::to("t");
            record.value = Some(vec![b'x'; 50].into());
            deliveries.push(producer.queue(record).await.unwrap());
        }
        producer.flush().await;
        for (delivery, offset) in deliveries.into_iter().zip(0..) {
            assert_eq!(delivery.await.unwrap().offset, offset);
        }
        producer.close().await;
    });
}

#[test]
fn missing_partition_does_not_block_other_assigned_partitions() {
    with_broker(|io, address| async move {
        create(&io, &address, NewTopic::new("t", 1, 1)).await;
        produce(&io, &address, "t").await;
        let mut config = ConsumerConfig {
            auto_offset_reset: AutoOffsetReset::Earliest,
            ..ConsumerConfig::default()
        };
        config.client.allow_auto_create_topics = false;
        config.client.api_timeout = TIMEOUT * 10;
        let mut consumer = Consumer::new(io.clone(), [&address], config).unwrap();
        consumer.assign(["missing", "t"].map(|topic| TopicPartition::new(topic, 0)));
        assert_eq!(next(&io, &mut consumer).await, "t");
        consumer.close().await.unwrap();
    });
}

#[test]
fn seek_to_a_timestamp_after_the_last_record_positions_at_the_end() {
    with_broker(|io, address| async move {
        create(&io, &address, NewTopic::new("t", 1, 1)).await;
        produce(&io, &address, "t").await;
        let partition = TopicPartition::new("t", 0);
        let mut consumer = new_consumer(&io, &address);
        consumer.assign([partition.clone()]);
        let late = OffsetSpec::AtTimestamp(i64::MAX);
        consumer.seek_to(&partition, late).unwrap();
        while consumer.position(&partition).unwrap().is_none() {
            assert_eq!(
                consumer.poll(Duration::from_millis(10)).await,
                Ok(Vec::new())
            );
        }
        assert_eq!(consumer.position(&partition), Ok(Some(1)));
        consumer.close().await.unwrap();
    });
}

#[test]
fn recreated_topic_is_consumed_from_its_first_record() {
    with_broker(|io, address| async move {
        create(&io, &address, NewTopic::new("t", 1, 1)).await;
        produce(&io, &address, "t").await;
        let mut consumer = new_consumer(&io, &address);
        consumer.assign([TopicPartition::new("t", 0)]);
        assert_eq!(next_record(&io, &mut consumer).await.offset, 0);
        let admin = Admin::new(io.clone(), [&address]).unwrap();
        admin.delete_topic("t").await.unwrap();
        admin.close().await;
        create(&io, &address, NewTopic::new("t", 1, 1)).await;
        for _ in 0..2 {
            produce(&io, &address, "t").await;
        }
        assert_eq!(next_record(&io, &mut consumer).await.offset, 0);
        consumer.close().await.unwrap();
    });
}

#[test]
fn commit_for_a_missing_topic_fails_promptly_and_other_offsets_are_committed() {
    with_broker(|io, address| async move {
        create(&io, &address, NewTopic::new("t", 1, 1)).await;
        let mut config = ConsumerConfig {
            group_id: Some("g".into()),
            ..ConsumerConfig::default()
        };
        config.client.api_timeout = TIMEOUT * 10;
        let consumer = Consumer::new(io.clone(), [&address], config).unwrap();
        let [missing, existing] = ["gone", "t"].map(|topic| TopicPartition::new(topic, 0));
        let offsets = [missing, existing.clone()].map(|p| (p, OffsetAndMetadata::new(1)));
        let commit = consumer.commit_offsets(offsets.into());
        let committed = io.timeout(TIMEOUT, commit).await;
        committed
            .expect("the commit completes in time")
            .unwrap_err();
        let committed = consumer.committed(std::slice::from_ref(&existing)).await;
        let expected = BTreeMap::from([(existing, OffsetAndMetadata::new(1))]);
        assert_eq!(committed, Ok(expected));
        consumer.close().await.unwrap();
    });
}

#[test]
fn manual_assignment_survives_leaving_the_group_and_is_cleared_by_subscribe() {
    with_broker(|io, address| async move {
        create(&io, &address, NewTopic::new("t", 1, 1)).await;
        produce(&io, &address, "t").await;
        let mut consumer = new_consumer(&io, &address);
        consumer.subscribe(["t"]).unwrap();
        next(&io, &mut consumer).await;
        consumer.unsubscribe();
        let partition = TopicPartition::new("t", 0);
        consumer.assign([partition.clone()]);
        while consumer.group_metadata().unwrap().generation >= 0 {
            consumer.poll(Duration::from_millis(10)).await.unwrap();
        }
        assert_eq!(consumer.assignment(), [partition].into());
        consumer.subscribe(["t"]).unwrap();
        assert_eq!(consumer.assignment(), BTreeSet::new());
        consumer.close().await.unwrap();
    });
}

#[test]
fn metadata_request_for_another_topic_does_not_recreate_a_deleted_topic() {
    with_broker(|io, address| async move {
        for topic in ["t", "u"] {
            create(&io, &address, NewTopic::new(topic, 1, 1)).await;
        }
        let producer = Producer::builder(io.clone(), [&address]).build().unwrap();
        producer.partitions("t").await.unwrap();
        let admin = Admin::new(io.clone(), [&address]).unwrap();
        admin.delete_topic("t").await.unwrap();
        producer.partitions("u").await.unwrap();
        let names = admin.list_topics().await.unwrap().into_iter();
        let names: Vec<_> = names.map(|topic| topic.name.to_string()).collect();
        assert_eq!(names, ["u"]);
        admin.close().await;
        producer.close().await;
    });
}

#[test]
fn idle_producer_closes_while_the_broker_is_unresponsive() {
    real::run(|io| async move {
        let any = "127.0.0.1:0".parse().unwrap();
        let listener = io.net().listen(any).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let client = ClientConfig {
            connect_timeout: TIMEOUT * 10,
            metadata_max_age: Duration::ZERO,
            ..ClientConfig::default()
        };
        let producer = Producer::builder(io.clone(), [&address]).client(client);
        let producer = producer.build().unwrap();
        // The producer connects to refresh its metadata.
        let (mut silent, _) = listener.accept().await.unwrap();
        silent.read_u32().await.unwrap();
        let closed = io.timeout(TIMEOUT, producer.close()).await;
        closed.expect("close returns without waiting for the broker");
    })
    .unwrap();
}

/// Forwards one frame.
async fn forward(from: &mut (impl AsyncReadExt + Unpin), to: &mut (impl AsyncWriteExt + Unpin)) {
    let length = from.read_u32().await.unwrap();
    let mut frame = vec![0; length as usize];
    from.read_exact(&mut frame).await.unwrap();
    to.write_u32(length).await.unwrap();
    to.write_all(&frame).await.unwrap();
}

#[test]
fn unresponsive_connection_is_replaced_even_if_callers_cancel_before_the_timeout() {
    with_broker(|io, address| async move {
        create(&io, &address, NewTopic::new("t", 1, 1)).await;
        let any = "127.0.0.1:0".parse().unwrap();
        let listener = io.net().listen(any).await.unwrap();
        let mut config = ConsumerConfig::default();
        config.client.request_timeout = Duration::from_millis(500);
        let proxy = listener.local_addr().unwrap().to_string();
        let consumer = Consumer::new(io.clone(), [proxy], config).unwrap();
        let lookup = io.spawn("lookup", {
            let io = io.clone();
            async move {
                let short = Duration::from_millis(200);
                while io.timeout(short, consumer.partitions("t")).await.is_none() {}
            }
        });
        // The first connection completes ApiVersions and then stops responding.
        let (mut silent, _) = listener.accept().await.unwrap();
        let mut broker = io.net().connect(address.parse().unwrap()).await.unwrap();
        forward(&mut silent, &mut broker).await;
        forward(&mut broker, &mut silent).await;
        let second = io.timeout(TIMEOUT, listener.accept()).await;
        second.expect("another connection").unwrap();
        lookup.abort();
    });
}
