//! Requests that list a partition twice.

use ottla_wire::messages::{
    AlterPartitionReassignmentsRequest, ElectLeadersRequest,
    alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
    elect_leaders_request::TopicPartitions,
};

use super::{cluster::Cluster, *};

#[test]
fn duplicate_partition_in_a_reassignment_is_rejected() {
    let mut cluster = Cluster::new("1");
    let partition = |replicas: &[i32]| ReassignablePartition {
        partition_index: 0,
        replicas: Some(replicas.to_vec()),
        ..Default::default()
    };
    let request = AlterPartitionReassignmentsRequest {
        topics: vec![ReassignableTopic {
            name: "t".into(),
            partitions: vec![partition(&[2, 3, 4]), partition(&[5])],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = cluster.fixture.call(Request::AlterReassignments(request));
    let Ok(Response::AlterReassignments(response)) = response else {
        panic!("{response:?}");
    };
    let codes = response.responses[0].partitions.iter();
    let codes: Vec<ErrorCode> = codes.map(|entry| entry.error_code.into()).collect();
    assert_eq!(codes, [ErrorCode::None, ErrorCode::InvalidRequest]);
}

#[test]
fn elect_leaders_errors_do_not_repeat_a_long_topic_name() {
    let mut cluster = Cluster::new("1");
    let request = ElectLeadersRequest {
        topic_partitions: Some(vec![TopicPartitions {
            topic: "x".repeat(30_000).into(),
            partitions: vec![0, 1, 0],
            ..Default::default()
        }]),
        ..Default::default()
    };
    let response = cluster.fixture.call(Request::ElectLeaders(request));
    let Ok(Response::ElectLeaders(response)) = response else {
        panic!("{response:?}");
    };
    let results = &response.replica_election_results[0].partition_result;
    let codes: Vec<ErrorCode> = results
        .iter()
        .map(|entry| entry.error_code.into())
        .collect();
    let unknown = ErrorCode::UnknownTopicOrPartition;
    assert_eq!(codes, [unknown, unknown, ErrorCode::InvalidRequest]);
    let mut messages = results
        .iter()
        .filter_map(|entry| entry.error_message.as_ref());
    assert!(messages.all(|message| message.len() < 100));
}
