//! The log directories in which replicas are created: cordons, and AlterReplicaLogDirs.

use std::path::Path;

use ottla_wire::{
    ErrorCode,
    messages::{
        AlterReplicaLogDirsRequest, CreateTopicsRequest, DeleteRecordsRequest,
        DescribeLogDirsRequest, IncrementalAlterConfigsRequest,
        alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic},
        create_topics_request::CreatableTopic,
        delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
        incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
    },
};

use crate::{
    broker::{Process, command, free_port},
    raw::Raw,
    separate_roles::{self, until},
};

const SET: i8 = 0;
const APPEND: i8 = 2;

/// Changes `cordoned.log.dirs` of broker 1.
fn cordon(client: &mut Raw, operation: i8, list: &str) -> ErrorCode {
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: 4,
            resource_name: "1".into(),
            configs: vec![AlterableConfig {
                name: "cordoned.log.dirs".into(),
                config_operation: operation,
                value: Some(list.into()),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    client.call(1, &request).responses[0].error_code.into()
}

fn create(client: &mut Raw, name: &str, validate_only: bool) -> ErrorCode {
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.into(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        }],
        validate_only,
        ..Default::default()
    };
    client.call(7, &request).topics[0].error_code.into()
}

/// Waits until the controller gives this result for a new topic.
fn await_placement(client: &mut Raw, expected: ErrorCode) {
    until("the controller's view of the cordons", || {
        (create(client, "probe", true) == expected).then_some(())
    });
}

fn move_to(client: &mut Raw, topic: &str, dir: &Path) -> ErrorCode {
    let request = AlterReplicaLogDirsRequest {
        dirs: vec![AlterReplicaLogDir {
            path: dir.to_str().unwrap().into(),
            topics: vec![AlterReplicaLogDirTopic {
                name: topic.into(),
                partitions: vec![0],
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = client.call(2, &request);
    response.results[0].partitions[0].error_code.into()
}

/// Starts a standalone node in `dir`, with the relative log directories `a` and `b`.
fn start_in(dir: &Path) -> (Process, Raw) {
    let (data, port) = (dir.join("a"), free_port());
    let mut command = command(&data, port, &["log.dirs=a,b"]);
    let node = Process::of(command.current_dir(dir).spawn().unwrap(), &data, port);
    (node, Raw::connect(port))
}

#[test]
fn replica_is_created_in_the_directory_that_was_named_by_its_absolute_path() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().canonicalize().unwrap();
    let (_node, mut client) = start_in(&root);
    let described = client.call(4, &DescribeLogDirsRequest::default()).results;
    let paths: Vec<_> = described.iter().map(|it| Path::new(&*it.log_dir)).collect();
    assert_eq!(paths, [root.join("a"), root.join("b")]);
    for topic in ["first", "second"] {
        let unknown = move_to(&mut client, topic, &root.join("b"));
        assert_eq!(unknown, ErrorCode::UnknownTopicOrPartition);
        assert_eq!(create(&mut client, topic, false), ErrorCode::None);
        assert!(root.join(format!("b/{topic}-0")).is_dir());
    }
}

#[test]
fn standalone_node_follows_dynamic_cordons_across_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().canonicalize().unwrap();
    let (node, mut client) = start_in(&root);
    assert_eq!(cordon(&mut client, SET, "c"), ErrorCode::InvalidRequest);
    assert_eq!(cordon(&mut client, SET, "a"), ErrorCode::None);
    assert_eq!(cordon(&mut client, APPEND, "*"), ErrorCode::InvalidRequest);
    for topic in ["first", "second"] {
        assert_eq!(create(&mut client, topic, false), ErrorCode::None);
        assert!(root.join(format!("b/{topic}-0")).is_dir());
    }
    let rejected = move_to(&mut client, "first", &root.join("a"));
    assert_eq!(rejected, ErrorCode::InvalidReplicaAssignment);
    assert_eq!(cordon(&mut client, APPEND, "b"), ErrorCode::None);
    await_placement(&mut client, ErrorCode::InvalidReplicationFactor);

    assert!(crate::dead_letters::doctor(&node).contains("cordoned log directories"));

    node.kill();
    let (_node, mut client) = start_in(&root);
    await_placement(&mut client, ErrorCode::InvalidReplicationFactor);
    assert_eq!(cordon(&mut client, SET, ""), ErrorCode::None);
    await_placement(&mut client, ErrorCode::None);
}

#[test]
fn only_its_own_broker_cordons_a_directory_and_any_node_uncordons_it() {
    let dir = tempfile::tempdir().unwrap();
    let (controller, brokers) = separate_roles::start(dir.path(), &[], &[&[]]);
    let (mut direct, mut client) = (Raw::connect(controller.port), Raw::connect(brokers[0].port));
    assert_eq!(cordon(&mut direct, SET, "*"), ErrorCode::InvalidConfig);
    assert_eq!(cordon(&mut client, SET, "*"), ErrorCode::None);
    await_placement(&mut client, ErrorCode::InvalidReplicationFactor);
    assert_eq!(cordon(&mut direct, SET, ""), ErrorCode::None);
    await_placement(&mut client, ErrorCode::None);
}

#[test]
fn delete_records_with_a_timeout_of_0_succeeds_without_followers() {
    let dir = tempfile::tempdir().unwrap();
    let (_node, mut client) = start_in(dir.path());
    assert_eq!(create(&mut client, "t", false), ErrorCode::None);
    let mut delete = |offset| {
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: "t".into(),
                partitions: vec![DeleteRecordsPartition {
                    offset,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            timeout_ms: 0,
            ..Default::default()
        };
        ErrorCode::from(client.call(2, &request).topics[0].partitions[0].error_code)
    };
    assert_eq!(delete(-1), ErrorCode::None);
    assert_eq!(delete(1), ErrorCode::OffsetOutOfRange);
}
