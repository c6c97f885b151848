//! Delayed requests of transaction version 1, reused sequence numbers, and deleted partitions.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use ottla_client::admin::{Admin, NewTopic};
use ottla_io::{Clock as _, real::RealStream};
use ottla_wire::{
    ApiRequest, ErrorCode,
    codec::RawTaggedField,
    messages::{
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        produce_request::{PartitionProduceData, TopicProduceData},
        txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
        write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic},
        *,
    },
    records::{BatchBuilder, Compression},
};
use tokio::io::AsyncWriteExt;

use super::connections::{TIMEOUT, TestBroker, decode, frame, with_broker};

const SMALL: [&str; 2] = [
    "transaction.state.log.num.partitions=1",
    "offsets.topic.num.partitions=1",
];

const LOADING: i16 = ErrorCode::CoordinatorLoadInProgress as i16;
const CHALLENGED: (ErrorCode, i64) = (ErrorCode::NotEnoughReplicas, -1);

struct Link<'a>(&'a TestBroker, RealStream);

impl<'a> Link<'a> {
    async fn open(env: &'a TestBroker) -> Self {
        Self::open_as(env, "librdkafka").await
    }

    async fn open_as(env: &'a TestBroker, software: &'static str) -> Self {
        let mut link = Self(env, env.connect().await);
        let request = ApiVersionsRequest {
            client_software_name: software.into(),
            client_software_version: "1".into(),
            ..Default::default()
        };
        link.call(3, &request).await;
        link
    }

    async fn call<Q: ApiRequest>(&mut self, version: i16, request: &Q) -> Q::Response {
        self.1
            .write_all(&frame(Q::KEY, version, 1, request))
            .await
            .unwrap();
        decode(Q::KEY, version, self.0.response(&mut self.1).await).1
    }

    /// Waits for a coordinator that is loading, or completing a transaction.
    async fn succeed<Q: ApiRequest>(
        &mut self,
        request: &Q,
        code: fn(&Q::Response) -> i16,
    ) -> Q::Response {
        let started = self.0.io.now().monotonic;
        loop {
            let waited = self.0.io.now().monotonic.since(started);
            assert!(waited < TIMEOUT, "{} keeps failing", Q::KEY);
            let response = self.call(3, request).await;
            match ErrorCode::from(code(&response)) {
                ErrorCode::None => return response,
                code => assert!(code.is_retriable(), "{code:?}"),
            }
        }
    }

    async fn expect_close<Q: ApiRequest>(mut self, version: i16, request: &Q) {
        self.1
            .write_all(&frame(Q::KEY, version, 1, request))
            .await
            .unwrap();
        self.0.closes(&mut self.1).await;
    }

    /// Creates the topic, and returns a producer id.
    async fn set_up(&mut self) -> i64 {
        let admin = Admin::new(self.0.io.clone(), [self.0.address.to_string()]).unwrap();
        admin.create_topic(NewTopic::new("t", 1, 1)).await.unwrap();
        let find = FindCoordinatorRequest {
            key: "id".into(),
            key_type: 1,
            ..Default::default()
        };
        self.succeed(&find, |it| it.error_code).await;
        let init = InitProducerIdRequest {
            transactional_id: Some("id".into()),
            transaction_timeout_ms: 600_000,
            ..Default::default()
        };
        self.succeed(&init, |it| it.error_code).await.producer_id
    }

    async fn begin(&mut self, producer_id: i64) {
        self.succeed(&add(producer_id), |it| {
            it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        })
        .await;
    }

    /// Starts a transaction with the partition and the group, ends it, and starts another.
    async fn begin_second(&mut self, id: i64, commits: bool) {
        self.begin(id).await;
        self.succeed(&add_offsets(id), |it| it.error_code).await;
        self.succeed(&end(id, commits), |it| it.error_code).await;
        self.begin(id).await;
        self.succeed(&add_offsets(id), |it| it.error_code).await;
    }

    async fn commit_offsets(&mut self, version: i16, id: i64) -> i16 {
        self.call(version, &commit_offsets(id)).await.topics[0].partitions[0].error_code
    }

    async fn write(&mut self, request: &ProduceRequest) -> (ErrorCode, i64) {
        let response = self.call(7, request).await;
        let result = &response.responses[0].partition_responses[0];
        (result.error_code.into(), result.base_offset)
    }
}

fn add(producer_id: i64) -> AddPartitionsToTxnRequest {
    let topic = AddPartitionsToTxnTopic {
        name: "t".into(),
        partitions: vec![0],
        ..Default::default()
    };
    AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "id".into(),
        v3_and_below_producer_id: producer_id,
        v3_and_below_topics: vec![topic],
        ..Default::default()
    }
}

fn add_offsets(producer_id: i64) -> AddOffsetsToTxnRequest {
    AddOffsetsToTxnRequest {
        transactional_id: "id".into(),
        producer_id,
        group_id: "g".into(),
        ..Default::default()
    }
}

fn commit_offsets(producer_id: i64) -> TxnOffsetCommitRequest {
    let partitions = vec![TxnOffsetCommitRequestPartition::default()];
    let topics = vec![TxnOffsetCommitRequestTopic {
        name: "t".into(),
        partitions,
        ..Default::default()
    }];
    TxnOffsetCommitRequest {
        transactional_id: "id".into(),
        producer_id,
        group_id: "g".into(),
        topics,
        ..Default::default()
    }
}

fn end(producer_id: i64, committed: bool) -> EndTxnRequest {
    EndTxnRequest {
        transactional_id: "id".into(),
        producer_id,
        committed,
        ..Default::default()
    }
}

fn produce(mut batch: BatchBuilder, records: &[(i64, &str)]) -> ProduceRequest {
    for (timestamp, value) in records {
        batch
            .push(*timestamp, None, Some(value.as_bytes()))
            .unwrap();
    }
    let records = Some(batch.build_compressed(Compression::Gzip, None).unwrap());
    let partition_data = vec![PartitionProduceData {
        records,
        ..Default::default()
    }];
    let topic_data = vec![TopicProduceData {
        name: "t".into(),
        partition_data,
        ..Default::default()
    }];
    ProduceRequest {
        transactional_id: Some("id".into()),
        acks: -1,
        timeout_ms: 20_000,
        topic_data,
        ..Default::default()
    }
}

#[test]
fn requests_on_a_replaced_connection_do_not_affect_the_next_transaction() {
    with_broker(&SMALL, |env| async move {
        let mut abandoned = Vec::new();
        for _ in 0..5 {
            abandoned.push(Link::open(&env).await);
        }
        // The producer's own connections need no order among themselves.
        let (mut leader, mut group) = (Link::open(&env).await, Link::open(&env).await);
        let mut link = Link::open(&env).await;
        let id = link.set_up().await;
        let write = |sequence| {
            let batch = BatchBuilder::new().producer(id, 0, sequence);
            produce(batch.transactional(true), &[(1, "a")])
        };
        link.begin(id).await;
        link.succeed(&end(id, true), |it| it.error_code).await;
        link.begin(id).await;
        link.succeed(&add_offsets(id), |it| it.error_code).await;
        group
            .succeed(&commit_offsets(id), |it| {
                it.topics[0].partitions[0].error_code
            })
            .await;
        assert_eq!(leader.write(&write(0)).await, (ErrorCode::None, 1));
        abandoned.remove(0).expect_close(3, &end(id, true)).await;
        abandoned.remove(0).expect_close(3, &add(id)).await;
        abandoned.remove(0).expect_close(3, &add_offsets(id)).await;
        abandoned
            .remove(0)
            .expect_close(3, &commit_offsets(id))
            .await;
        abandoned.remove(0).expect_close(7, &write(1)).await;
        // Flink ends a transaction from another process.
        let mut resumed = Link::open(&env).await;
        for code in [LOADING, 0] {
            assert_eq!(resumed.call(3, &end(id, false)).await.error_code, code);
        }
        env
    });
}

fn batch(id: i64, sequence: i32) -> BatchBuilder {
    BatchBuilder::new()
        .producer(id, 0, sequence)
        .transactional(true)
}

#[test]
fn abandoned_requests_do_not_join_the_next_transaction_and_retried_ones_do() {
    with_broker(&SMALL, |env| async move {
        let (abandoned, mut link) = (Link::open(&env).await, Link::open(&env).await);
        let id = link.set_up().await;
        link.begin_second(id, false).await;
        let proxied = Link::open(&env).await;
        for mut old in [abandoned, proxied] {
            for sequence in 0..5 {
                let request = produce(batch(id, sequence), &[(1, "old")]);
                assert_eq!(old.write(&request).await, CHALLENGED);
            }
            assert_eq!(old.commit_offsets(3, id).await, LOADING);
        }
        let (mut leader, mut group) = (Link::open(&env).await, Link::open(&env).await);
        for result in [CHALLENGED, (ErrorCode::None, 1)] {
            assert_eq!(
                leader.write(&produce(batch(id, 0), &[(1, "new")])).await,
                result
            );
        }
        for code in [LOADING, 0] {
            assert_eq!(group.commit_offsets(3, id).await, code);
        }
        env
    });
}

#[test]
fn old_requests_on_a_newer_connection_are_challenged_and_the_producers_own_are_not() {
    for commits in [false, true] {
        with_broker(&SMALL, move |env| async move {
            let mut link = Link::open(&env).await;
            let id = link.set_up().await;
            link.begin_second(id, commits).await;
            let mut proxied = Link::open(&env).await;
            assert_eq!(proxied.commit_offsets(3, id).await, LOADING);
            assert_eq!(proxied.call(3, &end(id, true)).await.error_code, LOADING);
            let request = produce(batch(id, 0), &[(1, "new")]);
            assert_eq!(link.write(&request).await, (ErrorCode::None, 1));
            assert_eq!(link.commit_offsets(3, id).await, 0);
            assert_eq!(link.call(3, &end(id, false)).await.error_code, 0);
            env
        });
    }
}

#[test]
fn other_clients_are_not_challenged_and_their_abandoned_batch_fails_the_next_transaction() {
    with_broker(&SMALL, |env| async move {
        let (mut leader, mut link) = (Link::open_as(&env, "sarama").await, Link::open(&env).await);
        let id = link.set_up().await;
        link.begin_second(id, false).await;
        assert_eq!(leader.commit_offsets(1, id).await, 0);
        for (value, code) in [
            ("old", ErrorCode::None),
            ("new", ErrorCode::OutOfOrderSequenceNumber),
        ] {
            let request = produce(batch(id, 0), &[(1, value)]);
            assert_eq!(leader.write(&request).await.0, code);
        }
        env
    });
}

#[test]
fn unknown_producer_is_challenged_if_its_abort_could_have_expired() {
    const SETTINGS: [&str; 3] = [SMALL[0], SMALL[1], "producer.id.expiration.ms=60000"];
    with_broker(&SETTINGS, |env| async move {
        let (mut leader, mut link) = (Link::open(&env).await, Link::open(&env).await);
        let id = link.set_up().await;
        link.begin(id).await;
        let request = produce(batch(id, 0), &[(1, "a")]);
        for result in [CHALLENGED, (ErrorCode::None, 0)] {
            assert_eq!(leader.write(&request).await, result);
        }
        env
    });
}

#[test]
fn marker_of_an_earlier_attempt_is_rejected_on_any_connection() {
    let request = |attempt: u64| {
        let topics = vec![WritableTxnMarkerTopic {
            name: "t".into(),
            partition_indexes: vec![0],
            ..Default::default()
        }];
        let data = attempt.to_be_bytes().into_iter().chain([0; 4]).collect();
        let unknown_tagged_fields = vec![RawTaggedField { tag: 20_001, data }];
        let markers = vec![WritableTxnMarker {
            topics,
            unknown_tagged_fields,
            ..Default::default()
        }];
        WriteTxnMarkersRequest {
            markers,
            ..Default::default()
        }
    };
    with_broker(&SMALL, |env| async move {
        let mut link = Link::open(&env).await;
        link.set_up().await;
        let response = link.call(1, &request(2)).await;
        assert_eq!(response.markers[0].topics[0].partitions[0].error_code, 0);
        Link::open(&env).await.expect_close(1, &request(1)).await;
        env
    });
}

#[test]
fn reused_sequence_is_acknowledged_only_for_the_same_records() {
    with_broker(&SMALL, |env| async move {
        let mut link = Link::open(&env).await;
        let id = link.set_up().await;
        for (records, expected) in [
            ([(1, "a"), (1, "b")], (ErrorCode::None, 0)),
            ([(5, "a"), (9, "b")], (ErrorCode::None, 0)),
            (
                [(1, "a"), (1, "c")],
                (ErrorCode::OutOfOrderSequenceNumber, -1),
            ),
        ] {
            let request = produce(BatchBuilder::new().producer(id, 0, 0), &records);
            assert_eq!(link.write(&request).await, expected);
        }
        env
    });
}

#[test]
fn batch_behind_a_rejected_one_gets_the_same_error_once() {
    with_broker(&SMALL, |env| async move {
        let (mut link, mut other) = (Link::open(&env).await, Link::open(&env).await);
        let at = |sequence| produce(BatchBuilder::new().producer(7, 0, sequence), &[(1, "a")]);
        let unknown = (ErrorCode::UnknownTopicOrPartition, -1);
        assert_eq!(link.write(&at(1)).await, unknown);
        other.set_up().await;
        assert_eq!(other.write(&at(0)).await, (ErrorCode::None, 0));
        assert_eq!(link.write(&at(2)).await, unknown);
        let gap = (ErrorCode::OutOfOrderSequenceNumber, -1);
        assert_eq!(link.write(&at(2)).await, gap);
        assert_eq!(link.write(&at(1)).await, (ErrorCode::None, 1));
        env
    });
}

#[test]
fn transaction_completes_after_its_topic_was_deleted() {
    with_broker(&SMALL, |env| async move {
        let mut link = Link::open(&env).await;
        let id = link.set_up().await;
        link.begin(id).await;
        let delete = DeleteTopicsRequest {
            topic_names: vec!["t".into()],
            timeout_ms: 20_000,
            ..Default::default()
        };
        link.succeed(&delete, |it| it.responses[0].error_code).await;
        link.succeed(&end(id, true), |it| it.error_code).await;
        // The next transaction starts only when this one is complete.
        link.succeed(&add_offsets(id), |it| it.error_code).await;
        assert_eq!(link.call(3, &end(id, false)).await.error_code, 0);
        env
    });
}
