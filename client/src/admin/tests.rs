//! Tests the admin client against mock brokers that behave like ZooKeeper-mode Apache Kafka.

use bytes::Bytes;
use ottla_io::real;
use ottla_wire::messages::{
    ApiKey, CreateTopicsResponse, MetadataResponse, create_topics_response::CreatableTopicResult,
};

use super::*;
use crate::{
    load::broker::{Broker, TOPIC, batch},
    mock_broker::{self, ReceivedRequest},
    types::{IsolationLevel, OffsetSpec, TopicPartition},
};

/// The versions that Apache Kafka 2.1 supports.
const APIS: mock_broker::Apis = &[(ApiKey::Metadata, 7), (ApiKey::CreateTopics, 3)];

/// A Metadata response with one broker, which is the controller and listens on `port`.
fn metadata_with_controller(received: &ReceivedRequest, port: u16) -> Bytes {
    received.respond(&MetadataResponse {
        brokers: mock_broker::single_broker(2, port),
        cluster_id: Some("c".into()),
        controller_id: 2,
        ..Default::default()
    })
}

fn created(received: &ReceivedRequest, code: ErrorCode) -> Bytes {
    received.respond(&CreateTopicsResponse {
        topics: vec![CreatableTopicResult {
            name: "t".into(),
            error_code: code.code(),
            ..Default::default()
        }],
        ..Default::default()
    })
}

#[test]
fn create_topic_retries_on_the_controller_after_not_controller() {
    real::run(|io| async move {
        let accept = |received: &ReceivedRequest| created(received, ErrorCode::None);
        let controller = mock_broker::start(&io, APIS, accept).await;
        let other = mock_broker::start(&io, APIS, move |received| match received.api {
            ApiKey::Metadata => metadata_with_controller(received, controller),
            _ => created(received, ErrorCode::NotController),
        })
        .await;
        let address = format!("127.0.0.1:{other}");
        let admin = Admin::new(io, [address]).unwrap();
        let created = admin.create_topic(NewTopic::new("t", 1, 1)).await;
        assert!(created.is_ok(), "{created:?}");
    })
    .unwrap();
}

#[test]
fn describe_cluster_falls_back_to_metadata_on_old_brokers() {
    real::run(|io| async move {
        let port = mock_broker::start(&io, APIS, |received| {
            metadata_with_controller(received, received.port)
        })
        .await;
        let admin = Admin::new(io, [format!("127.0.0.1:{port}")]).unwrap();
        let cluster = admin.describe_cluster().await.unwrap();
        assert_eq!((&*cluster.cluster_id, cluster.controller), ("c", Some(2)));
        let brokers = cluster.brokers.iter().map(|one| (one.id, one.port));
        assert_eq!(brokers.collect::<Vec<_>>(), [(2, port)]);
    })
    .unwrap();
}

#[test]
fn next_operation_refreshes_metadata_after_topic_authorization_failure() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 3)]).await;
        let address = format!("127.0.0.1:{}", broker.port);
        let admin = Admin::new(io, [address]).unwrap();
        let partition = TopicPartition::new(TOPIC, 0);
        let requested = BTreeMap::from([(partition.clone(), OffsetSpec::Latest)]);
        for error in [Some(ErrorCode::TopicAuthorizationFailed), None] {
            broker.topic().refused = error;
            let results = admin.list_offsets(&requested, IsolationLevel::default());
            let end = results.await.remove(&partition).unwrap();
            assert_eq!(end.is_err(), error.is_some(), "{end:?}");
        }
    })
    .unwrap();
}
