//! Requests with long lists: those within the limits work, and the others name the limit.

use ottla_client::ErrorCode;
use ottla_core::limits::{
    DESCRIBED_NON_TOPIC_RESOURCES_MAX, INLINE_DATA_ENTRIES_MAX, REJECTED_ENTRIES_MAX,
    REPEATED_PARTITIONS_MAX, REQUEST_ENTRIES_MAX,
};
use ottla_wire::{
    Str,
    messages::{
        ApiKey, ApiVersionsRequest, CreateTopicsRequest, DescribeConfigsRequest,
        DescribeGroupsRequest, DescribeProducersRequest, OffsetCommitRequest, ProduceRequest,
        create_topics_request::CreatableTopic,
        describe_configs_request::DescribeConfigsResource,
        describe_producers_request::TopicRequest,
        offset_commit_request::OffsetCommitRequestTopic,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    records::BatchBuilder,
};

use crate::{
    broker::{Process, free_port},
    raw::{Raw, frame},
};

const INVALID: i16 = ErrorCode::InvalidRequest as i16;

fn start(dir: &tempfile::TempDir) -> (Process, Raw) {
    let broker = Process::start(&dir.path().join("data"), free_port(), &[]);
    let raw = Raw::connect(broker.port);
    (broker, raw)
}

fn describe_groups(count: usize) -> DescribeGroupsRequest {
    DescribeGroupsRequest {
        groups: (0..count)
            .map(|n| format!("a-group-with-a-realistic-name-{n}").into())
            .collect(),
        ..Default::default()
    }
}

fn describe_producers(name: &str, partitions: usize) -> DescribeProducersRequest {
    DescribeProducersRequest {
        topics: vec![TopicRequest {
            name: name.into(),
            partition_indexes: (0..).take(partitions).collect(),
            ..Default::default()
        }],
        ..Default::default()
    }
}

#[test]
fn a_request_within_the_limit_is_processed_and_one_above_it_names_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut raw) = start(&dir);
    let groups = raw.call(6, &describe_groups(50_000)).groups;
    assert_eq!(groups.len(), 50_000);
    assert!(
        groups
            .iter()
            .all(|group| group.error_code == ErrorCode::NotCoordinator as i16)
    );

    let groups = raw
        .call(6, &describe_groups(REQUEST_ENTRIES_MAX + 1))
        .groups;
    assert_eq!(groups.len(), REQUEST_ENTRIES_MAX + 1);
    assert!(groups.iter().all(|group| group.error_code == INVALID));
    let message = "The request exceeds the limit of 250000 list entries.";
    assert_eq!(groups[0].error_message.as_deref(), Some(message));
    let logged = "DescribeGroups version 6 is rejected: it has more than 250000 list entries";
    assert!(broker.errors().contains(logged), "{}", broker.errors());
    assert_eq!(raw.call(3, &describe_groups(1)).groups.len(), 1);
}

#[test]
fn lists_that_multiply_the_work_have_lower_limits() {
    let dir = tempfile::tempdir().unwrap();
    let (_broker, mut raw) = start(&dir);
    for (name_len, code) in [
        (249, ErrorCode::UnknownTopicOrPartition as i16),
        (32_000, INVALID),
    ] {
        let response = raw.call(0, &describe_producers(&"t".repeat(name_len), 3000));
        assert_eq!(response.topics[0].partitions[2999].error_code, code);
    }

    let repeating = |count| OffsetCommitRequest {
        group_id: "g".into(),
        topics: vec![OffsetCommitRequestTopic {
            name: "t".into(),
            partitions: vec![Default::default(); 1 + count],
            ..Default::default()
        }],
        ..Default::default()
    };
    let unknown = ErrorCode::UnknownTopicOrPartition as i16;
    for (count, code) in [
        (REPEATED_PARTITIONS_MAX, unknown),
        (REPEATED_PARTITIONS_MAX + 1, INVALID),
    ] {
        assert_eq!(
            raw.call(8, &repeating(count)).topics[0].partitions[count].error_code,
            code
        );
    }

    let group = |n: usize| DescribeConfigsResource {
        resource_type: 32,
        resource_name: format!("group-{n}").into(),
        ..Default::default()
    };
    let request = DescribeConfigsRequest {
        resources: (0..=DESCRIBED_NON_TOPIC_RESOURCES_MAX).map(group).collect(),
        ..Default::default()
    };
    let message = "The request exceeds the limit of 10000 resources other than topics.";
    assert_eq!(
        raw.call(4, &request).results[0].error_message.as_deref(),
        Some(message)
    );
}

#[test]
fn a_request_too_large_to_reject_closes_the_connection_after_earlier_responses() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut raw) = start(&dir);
    let mut frames = frame(ApiKey::ApiVersions, 0, 0, &ApiVersionsRequest::default());
    let request = describe_producers("t", REJECTED_ENTRIES_MAX);
    frames.extend(frame(ApiKey::DescribeProducers, 0, 0, &request));
    assert!(raw.send(&frames));
    assert_eq!(raw.response::<ApiVersionsRequest>(0).error_code, 0);
    raw.wait_for_close();
    assert!(
        broker.errors().contains("more than 250000 list entries"),
        "{}",
        broker.errors()
    );
}

#[test]
fn pipelined_produce_requests_keep_their_order_around_a_large_one() {
    let dir = tempfile::tempdir().unwrap();
    let (_broker, mut raw) = start(&dir);
    let name = Str::from("ordered");
    let create = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.clone(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        }],
        timeout_ms: 30_000,
        ..Default::default()
    };
    assert_eq!(raw.call(5, &create).topics[0].error_code, 0);
    let mut batch = BatchBuilder::new();
    batch.push(1_700_000_000_000, None, Some(b"x")).unwrap();
    let batch = batch.build();
    let partition = |index| PartitionProduceData {
        index,
        records: Some(batch.clone()),
        ..Default::default()
    };
    // Only partition 0 exists. The other entries make the request large.
    let sizes = [1, INLINE_DATA_ENTRIES_MAX, 1, INLINE_DATA_ENTRIES_MAX, 1];
    let frames = sizes.map(|partitions| {
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                name: name.clone(),
                partition_data: (0..).take(partitions).map(partition).collect(),
                ..Default::default()
            }],
            ..Default::default()
        };
        frame(ApiKey::Produce, 9, 9, &request)
    });
    assert!(raw.send(&frames.concat()));
    for offset in 0..5 {
        let response = raw.response::<ProduceRequest>(9);
        let first = &response.responses[0].partition_responses[0];
        assert_eq!((first.error_code, first.base_offset), (0, offset));
    }
}
