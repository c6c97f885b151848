//! Requests whose entries or patterns multiply the broker's work.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

use ottla_client::producer::Producer;
use ottla_core::limits::{REPEATED_PARTITIONS_MAX, REPEATED_RESOURCES_MAX};
use ottla_wire::{
    ErrorCode,
    messages::{
        DeleteRecordsRequest, DescribeConfigsRequest, ListTransactionsRequest,
        WriteTxnMarkersRequest,
        delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
        describe_configs_request::DescribeConfigsResource,
        write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic},
    },
};

use super::{
    connections::with_broker,
    responses::{call, create},
};

#[test]
fn delete_records_reports_each_of_many_partitions_and_spares_internal_topics() {
    with_broker(&[], |env| async move {
        create(&env, "t").await;
        let expected = [
            ("missing", 5000, ErrorCode::UnknownTopicOrPartition),
            ("__share_group_state", 2, ErrorCode::InvalidTopicException),
            ("t", 1, ErrorCode::None),
        ];
        let partition = |partition_index| DeleteRecordsPartition {
            partition_index,
            ..Default::default()
        };
        let topics = expected.map(|(name, count, _)| DeleteRecordsTopic {
            name: name.into(),
            partitions: (0..count).map(partition).collect(),
            ..Default::default()
        });
        let request = DeleteRecordsRequest {
            topics: topics.into(),
            timeout_ms: 30_000,
            ..Default::default()
        };
        let response = call(&env, &mut env.connect().await, 2, &request).await;
        for (at, (name, count, code)) in expected.into_iter().enumerate() {
            let results = response.topics[at]
                .partitions
                .iter()
                .map(|it| (it.partition_index, it.error_code));
            assert!(results.eq((0..count).map(|it| (it, code as i16))), "{name}");
        }
        env
    });
}

#[test]
fn repeated_markers_and_resources_are_rejected_above_their_limits() {
    with_broker(&[], |env| async move {
        let mut stream = env.connect().await;
        for (more, code) in [
            (1, ErrorCode::UnknownTopicOrPartition),
            (2, ErrorCode::InvalidRequest),
        ] {
            let topic = WritableTxnMarkerTopic {
                name: "t".into(),
                partition_indexes: vec![0; REPEATED_PARTITIONS_MAX + more],
                ..Default::default()
            };
            let marker = WritableTxnMarker {
                topics: vec![topic],
                ..Default::default()
            };
            let request = WriteTxnMarkersRequest {
                markers: vec![marker],
                ..Default::default()
            };
            let response = call(&env, &mut stream, 1, &request).await;
            assert_eq!(
                response.markers[0].topics[0].partitions[0].error_code,
                code as i16
            );

            let resource = |n: usize| DescribeConfigsResource {
                resource_type: 2,
                resource_name: "t".into(),
                configuration_keys: Some(vec![n.to_string().into()]),
                ..Default::default()
            };
            let request = DescribeConfigsRequest {
                resources: (0..REPEATED_RESOURCES_MAX + more).map(resource).collect(),
                ..Default::default()
            };
            let response = call(&env, &mut stream, 4, &request).await;
            assert_eq!(response.results[0].error_code, code as i16);
        }
        env
    });
}

#[test]
fn describe_configs_rejects_the_resources_for_which_its_response_has_no_room() {
    with_broker(&[], |env| async move {
        let resource = |name: String, resource_type| DescribeConfigsResource {
            resource_type,
            resource_name: name.into(),
            configuration_keys: None,
            ..Default::default()
        };
        // Each name is another spelling of this broker's id.
        let brokers = (1..3000).map(|width| resource(format!("{:0width$}", 1), 4));
        let request = DescribeConfigsRequest {
            resources: brokers.collect(),
            include_synonyms: true,
            include_documentation: true,
            ..Default::default()
        };
        let response = call(&env, &mut env.connect().await, 4, &request).await;
        let mut codes = Vec::from_iter(response.results.iter().map(|it| it.error_code));
        assert_eq!(codes.len(), request.resources.len());
        codes.dedup();
        assert_eq!(codes, [0, ErrorCode::InvalidRequest as i16]);
        env
    });
}

#[test]
fn list_transactions_matches_a_large_pattern_in_several_turns() {
    with_broker(
        &["transaction.state.log.num.partitions=1"],
        |env| async move {
            let ids = ["a", "b", "c", "é"].map(|it| it.repeat(300));
            for id in &ids {
                let builder = Producer::builder(env.io.clone(), [env.address.to_string()]);
                builder
                    .transactional(id.as_str(), Duration::from_secs(60))
                    .await
                    .unwrap();
            }
            let listing = |pattern: &str| ListTransactionsRequest {
                transactional_id_pattern: Some(pattern.into()),
                ..Default::default()
            };
            let mut stream = env.connect().await;
            let request = listing("a{300}|b{299}|c{300}|é+|(x{1000}){20}");
            let found = call(&env, &mut stream, 2, &request)
                .await
                .transaction_states;
            let found: Vec<&str> = found.iter().map(|it| &*it.transactional_id).collect();
            assert_eq!(found, [&ids[0], &ids[2], &ids[3]]);
            let response = call(&env, &mut stream, 2, &listing("(")).await;
            assert_eq!(
                response.error_code,
                ErrorCode::InvalidRegularExpression as i16
            );
            env
        },
    );
}
