//! Responses to unusual requests and in unusual broker states, and the memory that a pending
//! request holds.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ottla::{
    context::ConnectionInfo,
    dispatch,
    storage::{Acks, Isolation, Leadership, Origin, PartitionConfig, TopicPartition},
};
use ottla_client::admin::{Admin, ConfigAlteration, ConfigResource, NewTopic};
use ottla_core::time::Instant;
use ottla_io::real::RealStream;
use ottla_wire::{
    ApiRequest, ErrorCode, Str, Uuid,
    messages::{
        AlterClientQuotasRequest, AlterUserScramCredentialsRequest, ApiKey, ApiVersionsRequest,
        CreateAclsRequest, DeleteAclsRequest, DeleteGroupsRequest, DescribeAclsRequest,
        DescribeClientQuotasRequest, DescribeConfigsRequest, DescribeGroupsRequest,
        DescribeTransactionsRequest, DescribeUserScramCredentialsRequest, ElectLeadersRequest,
        FetchRequest, ListTransactionsRequest, MetadataRequest, OffsetCommitRequest,
        OffsetFetchRequest, ProduceRequest, WriteTxnMarkersRequest,
        alter_user_scram_credentials_request::ScramCredentialDeletion,
        describe_configs_request::DescribeConfigsResource,
        elect_leaders_request::TopicPartitions,
        fetch_request::{FetchPartition, FetchTopic},
        metadata_request::MetadataRequestTopic,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics},
        write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic},
    },
    records::{BatchBuilder, batches},
};
use tokio::{io::AsyncWriteExt, sync::oneshot};

use super::{
    connections::{TestBroker, decode, frame, with_broker},
    records::{plain, produce_request_for},
};

pub(super) async fn call<Q: ApiRequest>(
    env: &TestBroker,
    stream: &mut RealStream,
    version: i16,
    request: &Q,
) -> Q::Response {
    call_raw::<Q>(env, stream, version, frame(Q::KEY, version, 1, request)).await
}

async fn call_raw<Q: ApiRequest>(
    env: &TestBroker,
    stream: &mut RealStream,
    version: i16,
    request: Vec<u8>,
) -> Q::Response {
    stream.write_all(&request).await.unwrap();
    decode(Q::KEY, version, env.response(stream).await).1
}

/// Encodes a request, and overwrites the first occurrence of `text` with `bytes`.
fn garbled<Q: ApiRequest>(version: i16, request: &Q, text: &[u8], bytes: &[u8]) -> Vec<u8> {
    let mut frame = frame(Q::KEY, version, 1, request);
    let at = frame.windows(text.len()).position(|it| it == text).unwrap();
    frame[at..at + bytes.len()].copy_from_slice(bytes);
    frame
}

pub(super) async fn create(env: &TestBroker, topic: &'static str) {
    let admin = Admin::new(env.io.clone(), [env.address.to_string()]).unwrap();
    let created = admin.create_topic(NewTopic::new(topic, 1, 1)).await;
    created.unwrap();
    admin.close().await;
}

/// A frame that closes a channel when its last reference is dropped.
struct TrackedFrame {
    frame: Vec<u8>,
    _held: oneshot::Sender<()>,
}

impl AsRef<[u8]> for TrackedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

#[test]
fn appended_produce_releases_its_frame_while_it_waits_for_a_follower() {
    with_broker(&[], |env| async move {
        create(&env, "t").await;
        let broker = env.broker();
        let follower_never_fetches = Leadership::Here {
            epoch: 1,
            version: 1,
            members: vec![(broker.metadata.cache.node_id(), true), (99, true)],
        };
        let name = TopicPartition::new("t", 0);
        let storage = &broker.storage;
        assert!(storage.set_leadership(&name, follower_never_fetches));
        let info = ConnectionInfo {
            id: 0,
            since: Instant::default(),
            listener: "PLAINTEXT".into(),
            is_for_controllers: false,
            broker_id: OnceLock::new(),
            peer: env.address,
            local: env.address,
            client_software: OnceLock::new(),
            client: Default::default(),
            fetch_answered: Default::default(),
        };
        let (held, mut released) = oneshot::channel();
        let frame = Bytes::from_owner(TrackedFrame {
            frame: frame(ApiKey::Produce, 9, 1, &produce_request_for("t", plain()))[4..].to_vec(),
            _held: held,
        });
        let request = dispatch::read_header(frame, &Arc::new(info)).unwrap();
        let mut pending = ottla_node::handle(broker, request);
        tokio::select! {
            biased;
            reply = &mut pending => panic!("completed without a follower fetch: {reply:?}"),
            _ = &mut released => {}
        }
        drop(pending);
        env
    });
}

#[test]
fn failed_acks_0_produce_closes_the_connection_after_earlier_responses() {
    with_broker(&[], |env| async move {
        create(&env, "t").await;
        let mut stream = env.connect().await;
        let mut bytes = frame(ApiKey::Produce, 9, 1, &produce_request_for("t", plain()));
        let mut unacknowledged = produce_request_for("missing", plain());
        unacknowledged.acks = 0;
        bytes.extend(frame(ApiKey::Produce, 9, 2, &unacknowledged));
        bytes.extend(frame(
            ApiKey::Produce,
            9,
            3,
            &produce_request_for("t", plain()),
        ));
        stream.write_all(&bytes).await.unwrap();
        let response = env.response(&mut stream).await;
        let (first, response) =
            decode::<<ProduceRequest as ApiRequest>::Response>(ApiKey::Produce, 9, response);
        assert_eq!(first, 1);
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        env.closes(&mut stream).await;
        env
    });
}

#[test]
fn produce_to_an_unopened_partition_returns_not_leader() {
    with_broker(&[], |env| async move {
        create(&env, "t").await;
        let name = TopicPartition::new("t", 0);
        assert!(env.broker().storage.delete(&name).await.unwrap());
        let mut stream = env.connect().await;
        let response = call(&env, &mut stream, 9, &produce_request_for("t", plain())).await;
        let code = response.responses[0].partition_responses[0].error_code;
        assert_eq!(code, ErrorCode::NotLeaderOrFollower as i16);
        env
    });
}

#[test]
fn request_by_topic_id_does_not_match_an_older_topic_of_the_same_name() {
    with_broker(&[], |env| async move {
        create(&env, "t").await;
        let (broker, name) = (env.broker(), TopicPartition::new("t", 0));
        // The metadata image has the new topic, but the local partitions do not reflect it yet.
        assert!(broker.storage.delete(&name).await.unwrap());
        let (former, config) = (Uuid::from_parts(7, 7), PartitionConfig::default());
        let created = broker.storage.create(name, former, config, 0);
        created.await.unwrap();
        let new = broker.metadata.cache.image().topic_id("t").unwrap();
        let mut stream = env.connect().await;
        for (topic_id, expected) in [
            (new, ErrorCode::NotLeaderOrFollower),
            (former, ErrorCode::None),
        ] {
            let mut produce = produce_request_for("", plain());
            produce.topic_data[0].topic_id = topic_id;
            let produced = call(&env, &mut stream, 13, &produce).await;
            let code = produced.responses[0].partition_responses[0].error_code;
            assert_eq!(ErrorCode::from(code), expected);
            let partition = FetchPartition {
                partition_max_bytes: 1000,
                ..Default::default()
            };
            let fetch = FetchRequest {
                max_bytes: 1000,
                topics: vec![FetchTopic {
                    topic_id,
                    partitions: vec![partition],
                    ..Default::default()
                }],
                session_epoch: -1,
                ..Default::default()
            };
            let fetched = call(&env, &mut stream, 13, &fetch).await;
            let code = fetched.responses[0].partitions[0].error_code;
            assert_eq!(ErrorCode::from(code), expected);
        }
        env
    });
}

#[test]
fn recreated_topic_is_not_served_from_the_old_topics_partition() {
    with_broker(&[], |env| async move {
        create(&env, "t").await;
        let topic_id = env.broker().metadata.cache.image().topic("t").unwrap().id;
        let (storage, name) = (&env.broker().storage, TopicPartition::new("t", 0));
        let config = storage.get(&name).unwrap().config();
        // Simulates a broker that has just seen the deletion and the re-creation, and has not yet
        // deleted the old topic's partition directories.
        let former = storage.create(name, Uuid::from_parts(7, 7), config, 0);
        former.await.unwrap();
        let mut stream = env.connect().await;
        let mut produce = produce_request_for("t", plain());
        produce.topic_data[0].topic_id = topic_id;
        let fetch = FetchRequest {
            topics: vec![FetchTopic {
                topic: "t".into(),
                topic_id,
                partitions: vec![FetchPartition::default()],
                ..Default::default()
            }],
            session_epoch: -1,
            ..Default::default()
        };
        // Version 12 uses the topic name, and version 13 the topic id.
        for version in [12, 13] {
            let produced = call(&env, &mut stream, version, &produce).await;
            let fetched = call(&env, &mut stream, version, &fetch).await;
            let codes = [
                produced.responses[0].partition_responses[0].error_code,
                fetched.responses[0].partitions[0].error_code,
            ];
            assert_eq!(codes, [ErrorCode::NotLeaderOrFollower as i16; 2]);
        }
        env
    });
}

#[test]
fn acl_requests_return_security_disabled() {
    with_broker(&[], |env| async move {
        let mut stream = env.connect().await;
        let disabled = ErrorCode::SecurityDisabled as i16;
        let described = call(&env, &mut stream, 3, &DescribeAclsRequest::default()).await;
        assert_eq!(described.error_code, disabled);
        let create = CreateAclsRequest {
            creations: vec![Default::default(); 2],
            ..Default::default()
        };
        let created = call(&env, &mut stream, 3, &create).await.results;
        let codes: Vec<i16> = created.iter().map(|it| it.error_code).collect();
        assert_eq!(codes, [disabled; 2]);
        let delete = DeleteAclsRequest {
            filters: vec![Default::default(); 2],
            ..Default::default()
        };
        let deleted = call(&env, &mut stream, 3, &delete).await.filter_results;
        let codes: Vec<i16> = deleted.iter().map(|it| it.error_code).collect();
        assert_eq!(codes, [disabled; 2]);
        env
    });
}

#[test]
fn invalid_quota_and_credential_changes_get_an_error_for_each_entity() {
    with_broker(&[], |env| async move {
        let mut stream = env.connect().await;
        let described = call(
            &env,
            &mut stream,
            1,
            &DescribeClientQuotasRequest::default(),
        )
        .await;
        assert_eq!(described.entries, Some(Vec::new()));
        let request = DescribeUserScramCredentialsRequest::default();
        let described = call(&env, &mut stream, 0, &request).await;
        assert_eq!(described.results, Vec::new());
        let alter = AlterClientQuotasRequest {
            entries: vec![Default::default(); 2],
            ..Default::default()
        };
        let altered = call(&env, &mut stream, 1, &alter).await.entries;
        let codes: Vec<i16> = altered.iter().map(|it| it.error_code).collect();
        assert_eq!(codes, [ErrorCode::InvalidRequest as i16; 2]);
        let deletion = |name: &str| ScramCredentialDeletion {
            name: name.into(),
            ..Default::default()
        };
        let alter = AlterUserScramCredentialsRequest {
            deletions: vec![deletion("bob"), deletion("ann"), deletion("bob")],
            ..Default::default()
        };
        let altered = call(&env, &mut stream, 0, &alter).await.results;
        let users: Vec<_> = altered
            .iter()
            .map(|it| (&*it.user, it.error_code))
            .collect();
        let unknown = ErrorCode::UnsupportedSaslMechanism as i16;
        assert_eq!(users, [("ann", unknown), ("bob", unknown)]);
        env
    });
}

#[test]
fn transaction_requests_before_the_state_topic_exists_find_nothing() {
    with_broker(&[], |env| async move {
        let mut stream = env.connect().await;
        let list = ListTransactionsRequest {
            state_filters: vec!["Ongoing".into(), "Lost".into()],
            ..Default::default()
        };
        let listed = call(&env, &mut stream, 2, &list).await;
        assert_eq!((listed.error_code, listed.transaction_states.len()), (0, 0));
        assert_eq!(listed.unknown_state_filters, ["Lost"]);
        let describe = DescribeTransactionsRequest {
            transactional_ids: vec!["payments".into()],
            ..Default::default()
        };
        let described = call(&env, &mut stream, 0, &describe).await;
        let code = described.transaction_states[0].error_code;
        assert_eq!(ErrorCode::from(code), ErrorCode::NotCoordinator);
        env
    });
}

#[test]
fn replication_throttle_rate_is_described_as_set() {
    const RATE: &str = "leader.replication.throttled.rate";
    /// `ConfigType` of a long.
    const LONG: i8 = 5;
    with_broker(&[], |env| async move {
        let id = env.broker().metadata.cache.node_id();
        let admin = Admin::new(env.io.clone(), [env.address.to_string()]).unwrap();
        let (broker, rate) = (
            ConfigResource::broker(id),
            ConfigAlteration::set(RATE, "1000000"),
        );
        admin.alter_configs(&broker, &[rate], false).await.unwrap();
        admin.close().await;
        let mut stream = env.connect().await;
        let request = DescribeConfigsRequest {
            resources: vec![DescribeConfigsResource {
                resource_type: 4,
                resource_name: id.to_string().into(),
                configuration_keys: Some(vec![Str::from_static(RATE)]),
                ..Default::default()
            }],
            ..Default::default()
        };
        let described = call(&env, &mut stream, 4, &request).await;
        let config = &described.results[0].configs[0];
        assert_eq!(config.value.as_deref(), Some("1000000"));
        assert_eq!((config.is_sensitive, config.config_type), (false, LONG));
        env
    });
}

#[test]
fn invalid_utf8_in_client_id_and_commit_metadata_is_accepted() {
    with_broker(&[], |env| async move {
        create(&env, "t").await;
        let admin = Admin::new(env.io.clone(), [env.address.to_string()]).unwrap();
        // This creates the offsets topic, so that the group has a coordinator.
        admin.list_group_offsets("g", None).await.unwrap();
        admin.close().await;
        let mut stream = env.connect().await;
        let hello = garbled(0, &ApiVersionsRequest::default(), b"test", b"M\xfcll");
        let served = call_raw::<ApiVersionsRequest>(&env, &mut stream, 0, hello).await;
        assert_eq!(served.error_code, 0);
        for version in [2, 8] {
            let partition = OffsetCommitRequestPartition {
                committed_offset: version.into(),
                committed_metadata: Some("#\0A".into()),
                ..Default::default()
            };
            let request = OffsetCommitRequest {
                group_id: "g".into(),
                topics: vec![OffsetCommitRequestTopic {
                    name: "t".into(),
                    partitions: vec![partition],
                    ..Default::default()
                }],
                ..Default::default()
            };
            let request = garbled(version, &request, b"#\0A", &[0xff]);
            let committed =
                call_raw::<OffsetCommitRequest>(&env, &mut stream, version, request).await;
            assert_eq!(committed.topics[0].partitions[0].error_code, 0);
            let all = OffsetFetchRequest {
                group_id: "g".into(),
                topics: None,
                ..Default::default()
            };
            let fetched = call(&env, &mut stream, 7, &all).await;
            let stored = &fetched.topics[0].partitions[0];
            assert_eq!(stored.committed_offset, i64::from(version));
            assert_eq!(stored.metadata.as_deref(), Some("\u{fffd}\0A"));
        }
        env
    });
}

#[test]
fn duplicate_group_in_a_request_is_returned_once() {
    with_broker(&[], |env| async move {
        let mut stream = env.connect().await;
        let describe = DescribeGroupsRequest {
            groups: vec!["g".into(); 1000],
            ..Default::default()
        };
        let described = call(&env, &mut stream, 5, &describe).await;
        assert_eq!(described.groups.len(), 1);
        let group = OffsetFetchRequestGroup {
            group_id: "g".into(),
            topics: None,
            ..Default::default()
        };
        let fetch = OffsetFetchRequest {
            groups: vec![group; 1000],
            ..Default::default()
        };
        let fetched = call(&env, &mut stream, 8, &fetch).await;
        assert_eq!(fetched.groups.len(), 1);
        env
    });
}

#[test]
fn topic_id_requested_under_many_names_is_described_once() {
    with_broker(&[], |env| async move {
        create(&env, "t").await;
        let topic_id = env.broker().metadata.cache.image().topic("t").unwrap().id;
        let topic = |number: i32| MetadataRequestTopic {
            topic_id,
            name: Some(number.to_string().into()),
            ..Default::default()
        };
        let request = MetadataRequest {
            topics: Some((0..1000).map(topic).collect()),
            ..Default::default()
        };
        let mut stream = env.connect().await;
        let described = call(&env, &mut stream, 12, &request).await;
        assert_eq!(described.topics.len(), 1);
        assert_eq!(described.topics[0].partitions.len(), 1);
        env
    });
}

#[test]
fn delete_groups_batches_its_appends_to_the_offsets_topic() {
    with_broker(&["offsets.topic.num.partitions=1"], |env| async move {
        create(&env, "t").await;
        let admin = Admin::new(env.io.clone(), [env.address.to_string()]).unwrap();
        // This creates the offsets topic, so that the groups have a coordinator.
        admin.list_group_offsets("g", None).await.unwrap();
        admin.close().await;
        let mut stream = env.connect().await;
        let groups: Vec<Str> = (0..50).map(|n| format!("g{n}").into()).collect();
        for group_id in &groups {
            let request = OffsetCommitRequest {
                group_id: group_id.clone(),
                topics: vec![OffsetCommitRequestTopic {
                    name: "t".into(),
                    partitions: vec![OffsetCommitRequestPartition::default()],
                    ..Default::default()
                }],
                ..Default::default()
            };
            let committed = call(&env, &mut stream, 8, &request).await;
            assert_eq!(committed.topics[0].partitions[0].error_code, 0);
        }
        let name = TopicPartition::new("__consumer_offsets", 0);
        let log = env.broker().storage.get(&name).unwrap();
        let before = log.log_end();
        let request = DeleteGroupsRequest {
            groups_names: groups,
            ..Default::default()
        };
        let deleted = call(&env, &mut stream, 2, &request).await;
        assert_eq!(deleted.results.len(), 50);
        assert!(deleted.results.iter().all(|it| it.error_code == 0));
        let written = log.read_from(before, 1 << 20, Isolation::LogEnd).await;
        let appends = batches(written.unwrap()).count();
        assert!(appends < 25, "{appends} appends for 50 groups");
        env
    });
}

#[test]
fn duplicate_partition_in_offset_fetch_is_returned_once() {
    with_broker(&[], |env| async move {
        let admin = Admin::new(env.io.clone(), [env.address.to_string()]).unwrap();
        // This creates the offsets topic, so that the group has a coordinator.
        admin.list_group_offsets("g", None).await.unwrap();
        admin.close().await;
        let mut stream = env.connect().await;
        let topic = OffsetFetchRequestTopics {
            name: "t".into(),
            partition_indexes: vec![0; 1000],
            ..Default::default()
        };
        let group = OffsetFetchRequestGroup {
            group_id: "g".into(),
            topics: Some(vec![topic; 2]),
            ..Default::default()
        };
        let fetch = OffsetFetchRequest {
            groups: vec![group],
            ..Default::default()
        };
        let fetched = call(&env, &mut stream, 8, &fetch).await;
        let topics = &fetched.groups[0].topics;
        assert_eq!((topics.len(), topics[0].partitions.len()), (1, 1));
        env
    });
}

#[test]
fn fetch_with_unreachable_min_bytes_returns_without_waiting() {
    with_broker(&[], |env| async move {
        let admin = Admin::new(env.io.clone(), [env.address.to_string()]).unwrap();
        let mut new = NewTopic::new("t", 1, 1);
        let smallest = Some((1 << 20).to_string().into());
        new.configs.insert("segment.bytes".into(), smallest);
        admin.create_topic(new).await.unwrap();
        admin.close().await;
        let mut stream = env.connect().await;
        // Each batch fills a segment.
        for _ in 0..3 {
            let mut batch = BatchBuilder::new();
            batch.push(0, None, Some(&vec![0; 700_000])).unwrap();
            let produced = call(
                &env,
                &mut stream,
                9,
                &produce_request_for("t", batch.build()),
            )
            .await;
            assert_eq!(produced.responses[0].partition_responses[0].error_code, 0);
        }
        let in_a_full_segment = (0, i32::MAX, 1_000);
        let in_the_last_one = (2, 1_000, i32::MAX);
        for (fetch_offset, max_bytes, partition_max_bytes) in [in_a_full_segment, in_the_last_one] {
            let partition = FetchPartition {
                fetch_offset,
                partition_max_bytes,
                ..Default::default()
            };
            let fetch = FetchRequest {
                // Longer than the test's timeout.
                max_wait_ms: 300_000,
                min_bytes: 10 << 20,
                max_bytes,
                topics: vec![FetchTopic {
                    topic: "t".into(),
                    partitions: vec![partition],
                    ..Default::default()
                }],
                session_epoch: -1,
                ..Default::default()
            };
            let fetched = call(&env, &mut stream, 12, &fetch).await;
            let records = fetched.responses[0].partitions[0].records.as_ref();
            assert!(records.is_some_and(|records| records.len() > 700_000));
        }
        env
    });
}

#[test]
fn rejected_elect_leaders_returns_an_error_for_each_partition() {
    with_broker(&[], |env| async move {
        let mut stream = env.connect().await;
        let request = ElectLeadersRequest {
            election_type: 9,
            topic_partitions: Some(vec![TopicPartitions {
                topic: "t".into(),
                partitions: vec![0, 1],
                ..Default::default()
            }]),
            ..Default::default()
        };
        let rejected = call(&env, &mut stream, 2, &request).await;
        let invalid = ErrorCode::InvalidRequest as i16;
        assert_eq!(rejected.error_code, invalid);
        let topics = rejected.replica_election_results.iter();
        let partitions = topics.flat_map(|topic| &topic.partition_result);
        let codes: Vec<_> = partitions
            .map(|it| (it.partition_id, it.error_code))
            .collect();
        assert_eq!(codes, [(0, invalid), (1, invalid)]);
        env
    });
}

#[test]
fn marker_for_a_hanging_transaction_advances_the_last_stable_offset() {
    with_broker(&[], |env| async move {
        create(&env, "t").await;
        let name = TopicPartition::new("t", 0);
        let partition = env.broker().storage.get(&name).unwrap();
        let mut batch = BatchBuilder::new().producer(7, 2, 0).transactional(true);
        batch.push(0, None, Some(b"value")).unwrap();
        let written = partition.append(batch.build(), Acks::All, Origin::Client);
        written.await.unwrap();
        let mut stream = env.connect().await;
        for (producer_epoch, index, expected, last_stable) in [
            (1, 0, ErrorCode::InvalidProducerEpoch, 0),
            (2, 9, ErrorCode::UnknownTopicOrPartition, 0),
            (2, 0, ErrorCode::None, 2),
        ] {
            let topic = WritableTxnMarkerTopic {
                name: "t".into(),
                partition_indexes: vec![index],
                ..Default::default()
            };
            let marker = WritableTxnMarker {
                producer_id: 7,
                producer_epoch,
                topics: vec![topic],
                ..Default::default()
            };
            let request = WriteTxnMarkersRequest {
                markers: vec![marker],
                ..Default::default()
            };
            let ended = call(&env, &mut stream, 1, &request).await;
            let result = &ended.markers[0].topics[0].partitions[0];
            assert_eq!(ErrorCode::from(result.error_code), expected);
            assert_eq!(partition.offsets().last_stable, last_stable);
        }
        env
    });
}
