//! Clusters with a dedicated controller, whose file differs from the brokers'.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use ottla_io::{Clock as _, real};
use ottla_wire::{
    ErrorCode,
    messages::{
        DescribeProducersRequest, ListOffsetsRequest, MetadataRequest, describe_producers_request,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        metadata_request::MetadataRequestTopic,
        metadata_response::{MetadataResponsePartition, MetadataResponseTopic},
    },
};

use crate::{
    broker::{Process, command, free_port},
    cluster::wait_until_unfenced,
    dead_letters::ottla,
    misconfigured_nodes::TIMEOUT,
    raw::Raw,
    share_leader::create,
};

/// Retries `attempt` until it has a result.
pub(crate) fn until<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(start.elapsed() < TIMEOUT, "timed out: {what}");
        real::run(|io| async move { io.sleep(Duration::from_millis(20)).await }).unwrap();
    }
}

/// Starts the controller 9 with the keys `own`, and a broker for each of `files`, from id 1.
pub(crate) fn start(dir: &Path, own: &[&str], files: &[&[&str]]) -> (Process, Vec<Process>) {
    let port = free_port();
    let voters = format!("controller.quorum.voters=9@127.0.0.1:{port}");
    let common = [
        voters.as_str(),
        "controller.listener.names=CONTROLLER",
        "ottla.cluster.id=separate",
    ];
    let listener = format!("listeners=CONTROLLER://127.0.0.1:{port}");
    let role = ["process.roles=controller", "node.id=9", &listener];
    let data = dir.join("controller");
    let child = command(&data, port, &[&common, &role, own].concat()).spawn();
    let controller = Process::unready(child.unwrap(), &data, port);
    let brokers: Vec<_> = (1..)
        .zip(files)
        .map(|(id, file)| {
            let (data, id) = (dir.join(format!("broker{id}")), format!("node.id={id}"));
            let settings = [&common[..], &["process.roles=broker", &id], file].concat();
            Process::start(&data, free_port(), &settings)
        })
        .collect();
    brokers.iter().for_each(wait_until_unfenced);
    (controller, brokers)
}

#[test]
fn first_response_of_a_new_broker_lists_that_broker() {
    for _ in 0..5 {
        let dir = tempfile::tempdir().unwrap();
        let (_controller, brokers) = start(dir.path(), &[], &[&[]]);
        let metadata = Raw::connect(brokers[0].port).call(12, &MetadataRequest::default());
        assert_eq!(
            Vec::from_iter(metadata.brokers.iter().map(|it| it.node_id)),
            [1]
        );
    }
}

#[test]
fn broker_has_the_change_when_it_responds_to_a_forwarded_request() {
    let dir = tempfile::tempdir().unwrap();
    let (_controller, brokers) = start(dir.path(), &[], &[&[]]);
    let mut client = Raw::connect(brokers[0].port);
    let all = MetadataRequest {
        topics: None,
        ..Default::default()
    };
    for count in 1..=40 {
        let start = Instant::now();
        create(&mut client, &format!("jobs{count}"), &[1]);
        let may_have_given_up = start.elapsed() >= Duration::from_millis(250);
        assert!(client.call(12, &all).topics.len() == count || may_have_given_up);
    }
}

#[test]
fn last_broker_to_stop_lists_all_that_may_return() {
    let dir = tempfile::tempdir().unwrap();
    let (controller, mut brokers) = start(dir.path(), &[], &[&[], &[]]);
    assert!(brokers.remove(0).terminate().success());
    let last = brokers.remove(0);
    let mut client = Raw::connect(last.port);
    let mut listed = || client.call(12, &MetadataRequest::default()).brokers.len();
    until("the fencing", || (listed() == 1).then_some(()));
    // The shutdown waits for the controller.
    controller.freeze();
    let stopping = std::thread::spawn(move || last.terminate());
    until("the list of both", || (listed() == 2).then_some(()));
    controller.resume();
    assert!(stopping.join().unwrap().success());
}

#[test]
fn broker_hands_over_its_leaderships_unless_controlled_shutdown_is_disabled() {
    let dir = tempfile::tempdir().unwrap();
    let (controller, brokers) = start(
        dir.path(),
        &[],
        &[&["controlled.shutdown.enable=false"], &[]],
    );
    create(&mut Raw::connect(brokers[0].port), "jobs", &[1, 2]);
    for broker in brokers.into_iter().rev() {
        assert!(broker.terminate().success());
    }
    let has_expired = |id| {
        controller
            .errors()
            .contains(&format!("fencing the broker broker={id}"))
    };
    until("the end of the session", || has_expired(1).then_some(()));
    assert!(!has_expired(2));
}

#[test]
fn producer_finds_the_broker_that_has_ids_left_without_a_controller() {
    let dir = tempfile::tempdir().unwrap();
    let (controller, brokers) = start(dir.path(), &[], &[&[], &[]]);
    create(&mut Raw::connect(brokers[0].port), "jobs", &[1]);
    ottla(&brokers[0], "produce jobs", "first\n").unwrap();
    until("the second broker's metadata", || {
        ottla(&brokers[1], "topic describe jobs", "").ok()
    });
    controller.kill();
    for broker in brokers.iter().cycle().take(4) {
        ottla(broker, "produce jobs", "later\n").unwrap();
    }
}

#[test]
fn replica_without_a_leader_is_not_described_as_complete() {
    let dir = tempfile::tempdir().unwrap();
    let (_controller, mut brokers) = start(dir.path(), &["min.insync.replicas=1"], &[&[], &[]]);
    create(&mut Raw::connect(brokers[0].port), "jobs", &[1, 2]);
    let (follower, leader) = (brokers.remove(1), brokers.remove(0));
    let describe = |broker: &Process, key: &str| {
        let text = ottla(broker, "topic describe jobs --json", "").ok()?;
        let json: serde_json::Value = serde_json::from_str(&text).unwrap();
        Some(json["partitions"][0][key].to_string())
    };
    follower.freeze();
    until("the smaller ISR", || {
        (partitions(&leader, 12, "jobs")[0].isr_nodes == [1]).then_some(())
    });
    ottla(&leader, "produce jobs", "unreplicated\n").unwrap();
    assert!(leader.terminate().success());
    follower.resume();
    until("the follower's return", || {
        let partition = partitions(&follower, 12, "jobs").remove(0);
        (partition.leader_id == -1 && partition.offline_replicas == [1]).then_some(())
    });
    assert_eq!(describe(&follower, "lag").as_deref(), Some("{}"));
}

/// The partitions of a topic, which the broker creates if it is missing.
/// Requests the topic's metadata, and its creation if it is missing.
fn topic(broker: &Process, version: i16, name: &str) -> MetadataResponseTopic {
    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic {
            name: Some(name.into()),
            ..Default::default()
        }]),
        allow_auto_topic_creation: true,
        ..Default::default()
    };
    Raw::connect(broker.port)
        .call(version, &request)
        .topics
        .remove(0)
}

fn partitions(broker: &Process, version: i16, name: &str) -> Vec<MetadataResponsePartition> {
    until("the topic's creation", || {
        let topic = topic(broker, version, name);
        (topic.error_code == 0).then_some(topic.partitions)
    })
}

#[test]
fn automatic_topic_takes_the_brokers_defaults_before_the_controllers() {
    let dir = tempfile::tempdir().unwrap();
    let first = [
        "default.replication.factor=2",
        "num.partitions=3",
        "min.insync.replicas=2",
    ];
    let files: [&[&str]; 3] = [&first, &["num.partitions=1"], &[]];
    let (_controller, brokers) = start(dir.path(), &["num.partitions=4"], &files);
    for (broker, name, expected) in [(0, "a", (3, 2)), (1, "b", (1, 1)), (2, "c", (4, 1))] {
        let first = topic(&brokers[broker], 12, name);
        assert_eq!(first.error_code, ErrorCode::UnknownTopicOrPartition as i16);
        let created = partitions(&brokers[broker], 12, name);
        assert_eq!((created.len(), created[0].replica_nodes.len()), expected);
    }
    let lowered = "min.insync.replicas=2 in this node's file has no effect";
    until(lowered, || {
        brokers[0].errors().contains(lowered).then_some(())
    });
    assert!(!brokers[1].errors().contains("min.insync.replicas"));
}

#[test]
fn follower_answers_debugging_requests_and_metadata_version_0_omits_it_once_it_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let file: &[&str] = &["default.replication.factor=2"];
    let (_controller, mut brokers) = start(dir.path(), &[], &[file, file]);
    let leader = partitions(&brokers[0], 12, "t")[0].leader_id;
    let follower = brokers.remove(usize::from(leader == 1));
    let mut client = Raw::connect(follower.port);
    let mut latest = |replica_id| {
        let request = ListOffsetsRequest {
            replica_id,
            topics: vec![ListOffsetsTopic {
                name: "t".into(),
                partitions: vec![ListOffsetsPartition {
                    timestamp: -1,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        let listed = client.call(7, &request).topics[0].partitions.remove(0);
        (ErrorCode::from(listed.error_code), listed.offset)
    };
    until("the follower's log", || {
        (latest(-2) == (ErrorCode::None, 0)).then_some(())
    });
    for replica_id in [-1, leader] {
        assert_eq!(latest(replica_id), (ErrorCode::NotLeaderOrFollower, -1));
    }
    let request = DescribeProducersRequest {
        topics: vec![describe_producers_request::TopicRequest {
            name: "t".into(),
            partition_indexes: vec![0],
            ..Default::default()
        }],
        ..Default::default()
    };
    assert_eq!(
        client.call(0, &request).topics[0].partitions[0].error_code,
        0
    );

    assert!(follower.terminate().success());
    let old = until("the follower's fencing", || {
        let partition = partitions(&brokers[0], 0, "t").remove(0);
        (partition.replica_nodes == [leader]).then_some(partition)
    });
    assert_eq!(old.error_code, ErrorCode::ReplicaNotAvailable as i16);
    let new = partitions(&brokers[0], 1, "t").remove(0);
    assert_eq!((new.error_code, new.replica_nodes.len()), (0, 2));
}
