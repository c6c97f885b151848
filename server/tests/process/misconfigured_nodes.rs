//! Nodes whose configuration or data does not match the cluster. Each is rejected and logs the
//! reason, and the cluster keeps running.

use std::{path::Path, time::Duration};

use ottla_client::{
    Peer,
    admin::{Admin, NewTopic},
};
use ottla_io::{
    Clock,
    real::{self, RealIo},
};
use ottla_wire::{
    ErrorCode,
    messages::{
        BeginQuorumEpochRequest, VoteRequest, begin_quorum_epoch_request, vote_request,
        vote_response,
    },
};

use crate::{
    broker::{Process, command, failed_start},
    cluster::{self, NODES, Ports, settings},
};

/// An upper bound on every wait in these tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a node of the cluster of `voters`, with the overrides in `other`.
fn start(dir: &Path, name: &str, voters: &[Ports], index: usize, other: &[&str]) -> Process {
    let mut settings = settings(voters, index);
    settings.extend(other.iter().map(|&line| line.to_owned()));
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let (data, port) = (dir.join(name), voters[index].clients);
    let child = command(&data, port, &settings).spawn().unwrap();
    Process::unready(child, &data, port)
}

/// Waits until the node's log contains `expected`.
pub(crate) async fn wait_for_log(io: &impl Clock, node: &Process, expected: &str) {
    let end = io.now().monotonic.after(TIMEOUT);
    while !node.errors().contains(expected) {
        let errors = node.errors();
        assert!(
            io.now().monotonic < end,
            "{expected:?} was not logged:\n{errors}"
        );
        io.sleep(Duration::from_millis(50)).await;
    }
}

/// Sends a Vote request from a node that is not in the voter set.
async fn request_vote(peer: &Peer<RealIo>) -> vote_response::PartitionData {
    let partition = vote_request::PartitionData {
        replica_epoch: 1000,
        replica_id: 3,
        last_offset_epoch: 999,
        last_offset: 1000,
        ..Default::default()
    };
    let request = VoteRequest {
        voter_id: -1,
        topics: vec![vote_request::TopicData {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    };
    let result = peer.call::<VoteRequest>(TIMEOUT, |_| request).await;
    result.unwrap().1.topics.remove(0).partitions.remove(0)
}

/// Sends BeginQuorumEpoch from a node that is not in the voter set. Returns the error code.
async fn begin_quorum_epoch(peer: &Peer<RealIo>) -> i16 {
    let partition = begin_quorum_epoch_request::PartitionData {
        leader_epoch: 1000,
        leader_id: 3,
        ..Default::default()
    };
    let request = BeginQuorumEpochRequest {
        voter_id: -1,
        topics: vec![begin_quorum_epoch_request::TopicData {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    };
    let result = peer.call::<BeginQuorumEpochRequest>(TIMEOUT, |_| request);
    result.await.unwrap().1.error_code
}

#[test]
fn node_with_wrong_cluster_id_wrong_voters_or_duplicate_id_is_rejected_and_logs_why() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let own = [Ports::free(), Ports::free()];
    let with_another = || [own[0], own[1], Ports::free()];
    let two = ["offsets.topic.replication.factor=2"];
    let nodes = [0, 1].map(|index| start(dir, &format!("node{index}"), &own, index, &two));
    real::run(|io| async move {
        let admin = Admin::new(io.clone(), nodes.iter().map(Process::address)).unwrap();
        let create = |name| admin.create_topic(NewTopic::new(name, 1, 2));
        let started = async {
            while create("before").await.is_err() {
                io.sleep(Duration::from_millis(50)).await;
            }
        };
        assert!(io.timeout(TIMEOUT, started).await.is_some());

        let other_cluster = ["ottla.cluster.id=another"];
        let foreign = start(dir, "foreign", &with_another(), 2, &other_cluster);
        let foreign_reason = "it belongs to another cluster";
        wait_for_log(&io, &foreign, foreign_reason).await;

        let mismatched = start(dir, "contrary", &with_another(), 2, &[]);
        let mismatched_reason = "differs between this node and the quorum leader";
        wait_for_log(&io, &mismatched, mismatched_reason).await;

        for (node, ports) in nodes.iter().zip(own) {
            let peer = Peer::new(io.clone(), "127.0.0.1", ports.controllers, "test", TIMEOUT);
            let error_code = begin_quorum_epoch(&peer).await;
            assert_eq!(error_code, ErrorCode::InconsistentVoterSet as i16);
            let response = request_vote(&peer).await;
            assert!(
                !response.vote_granted && response.leader_epoch < 1000,
                "{response:?}"
            );
            wait_for_log(&io, node, "rejected a vote request from an unknown voter").await;
        }

        let broker = |name| {
            let listeners = format!("listeners=PLAINTEXT://127.0.0.1:{}", Ports::free().clients);
            let timeout = "initial.broker.registration.timeout.ms=1000";
            let other = ["process.roles=broker", "node.id=7", &listeners, timeout];
            start(dir, name, &own, 0, &other)
        };
        let first = broker("first");
        let is_registered = async || {
            let cluster = admin.describe_cluster().await;
            cluster.is_ok_and(|it| it.brokers.iter().any(|broker| broker.id == 7))
        };
        let registered = async {
            while !is_registered().await {
                io.sleep(Duration::from_millis(50)).await;
            }
        };
        assert!(io.timeout(TIMEOUT, registered).await.is_some());
        let duplicate = broker("twin");
        wait_for_log(
            &io,
            &duplicate,
            "Another live broker is registered with this node.id",
        )
        .await;
        wait_for_log(&io, &duplicate, "fatal error; stopping this node").await;
        assert!(!duplicate.wait_for_exit().success());
        assert!(is_registered().await, "{}", first.errors());

        create("after").await.unwrap();
        // Both nodes have kept retrying, but logged the reason only once.
        for (node, reason) in [(&foreign, foreign_reason), (&mismatched, mismatched_reason)] {
            assert_eq!(
                node.errors().matches(reason).count(),
                1,
                "{}",
                node.errors()
            );
        }
    })
    .unwrap();
}

#[test]
fn a_broker_with_the_id_of_a_controller_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let all = [Ports::free(), Ports::free()];
    let mut settings = settings(&all, 1);
    settings.push(format!(
        "listeners=PLAINTEXT://127.0.0.1:{}",
        all[1].clients
    ));
    settings.push("process.roles=broker".to_owned());
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let (status, errors) = failed_start(&dir.path().join("data"), &settings);
    assert!(!status.success());
    assert!(errors.contains("give it a different node.id"), "{errors}");
}

/// Creates a topic, retrying until enough brokers are registered.
fn create_with_retries(address: String, topic: &str, replicas: i16) {
    let created = real::run(|io| async move {
        let admin = Admin::new(io.clone(), [address]).unwrap();
        let topic = NewTopic::new(topic, 1, replicas);
        let created = async {
            while admin.create_topic(topic.clone()).await.is_err() {
                io.sleep(Duration::from_millis(50)).await;
            }
        };
        io.timeout(TIMEOUT, created).await
    });
    assert!(created.unwrap().is_some());
}

#[test]
fn node_with_corrupt_metadata_log_exits_with_the_offset_and_the_cluster_continues() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let mut nodes: Vec<Process> = (0..NODES)
        .map(|index| cluster::start(dir.path(), &all, index))
        .collect();
    nodes.iter().for_each(cluster::wait_until_unfenced);
    create_with_retries(nodes[0].address(), "all-hold-it", 3);
    let corrupted = nodes.pop().unwrap();
    let data = corrupted.data.clone();
    assert!(corrupted.terminate().success());
    let log = data.join("__cluster_metadata-0/00000000000000000000.log");
    let mut bytes = std::fs::read(&log).unwrap();
    // This lands in the records of a batch, after its header.
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    std::fs::write(&log, bytes).unwrap();
    let settings = settings(&all, NODES - 1);
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let (status, errors) = failed_start(&data, &settings);
    assert!(!status.success() && errors.contains("offset"), "{errors}");
    create_with_retries(nodes[0].address(), "two-hold-it", 2);
}
