//! Nodes that are not set up for the cluster that they find: each is refused, says why, and the
//! cluster goes on.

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
    broker::{Process, command, refused},
    cluster::{self, NODES, Ports, settings},
};

/// Nothing that is waited for here takes so long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A node of the cluster of `voters`, with these settings in place of some of its own.
fn start(folder: &Path, name: &str, voters: &[Ports], index: usize, other: &[&str]) -> Process {
    let mut settings = settings(voters, index);
    settings.extend(other.iter().map(|&line| line.to_owned()));
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let (data, port) = (folder.join(name), voters[index].clients);
    let child = command(&data, port, &settings).spawn().unwrap();
    Process::unready(child, &data, port)
}

/// Waits until a node has said this.
pub(crate) async fn says(io: &impl Clock, node: &Process, wanted: &str) {
    let end = io.now().monotonic.after(PATIENCE);
    while !node.errors().contains(wanted) {
        let errors = node.errors();
        assert!(
            io.now().monotonic < end,
            "{wanted:?} is not said:\n{errors}"
        );
        io.sleep(Duration::from_millis(50)).await;
    }
}

/// Asks a controller for its vote, as one that no other names.
async fn ask_for_vote(peer: &Peer<RealIo>) -> vote_response::PartitionData {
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
    let answered = peer.call::<VoteRequest>(PATIENCE, |_| request).await;
    answered.unwrap().1.topics.remove(0).partitions.remove(0)
}

/// Says to a controller that the same one leads. Gives the error.
async fn claim_to_lead(peer: &Peer<RealIo>) -> i16 {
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
    let answered = peer.call::<BeginQuorumEpochRequest>(PATIENCE, |_| request);
    answered.await.unwrap().1.error_code
}

#[test]
fn a_node_of_another_cluster_with_other_voters_or_with_a_used_id_is_refused_and_says_why() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let own = [Ports::free(), Ports::free()];
    let with_another = || [own[0], own[1], Ports::free()];
    let two = ["offsets.topic.replication.factor=2"];
    let nodes = [0, 1].map(|index| start(folder, &format!("node{index}"), &own, index, &two));
    real::run(|io| async move {
        let admin = Admin::new(io.clone(), nodes.iter().map(Process::address)).unwrap();
        let create = |name| admin.create_topic(NewTopic::new(name, 1, 2));
        let started = async {
            while create("before").await.is_err() {
                io.sleep(Duration::from_millis(50)).await;
            }
        };
        assert!(io.timeout(PATIENCE, started).await.is_some());

        let other_cluster = ["ottla.cluster.id=another"];
        let foreign = start(folder, "foreign", &with_another(), 2, &other_cluster);
        let why_foreign = "it belongs to another cluster";
        says(&io, &foreign, why_foreign).await;

        let contrary = start(folder, "contrary", &with_another(), 2, &[]);
        let why_contrary = "differs between this node and the quorum leader";
        says(&io, &contrary, why_contrary).await;

        for (node, ports) in nodes.iter().zip(own) {
            let peer = Peer::new(io.clone(), "127.0.0.1", ports.controllers, "test", PATIENCE);
            let refused = claim_to_lead(&peer).await;
            assert_eq!(refused, ErrorCode::InconsistentVoterSet as i16);
            let answer = ask_for_vote(&peer).await;
            assert!(
                !answer.vote_granted && answer.leader_epoch < 1000,
                "{answer:?}"
            );
            says(&io, node, "rejected a vote request from an unknown voter").await;
        }

        let broker = |name| {
            let listeners = format!("listeners=PLAINTEXT://127.0.0.1:{}", Ports::free().clients);
            let patience = "initial.broker.registration.timeout.ms=1000";
            let other = ["process.roles=broker", "node.id=7", &listeners, patience];
            start(folder, name, &own, 0, &other)
        };
        let first = broker("first");
        let is_there = async || {
            let cluster = admin.describe_cluster().await;
            cluster.is_ok_and(|it| it.brokers.iter().any(|broker| broker.id == 7))
        };
        let registered = async {
            while !is_there().await {
                io.sleep(Duration::from_millis(50)).await;
            }
        };
        assert!(io.timeout(PATIENCE, registered).await.is_some());
        let twin = broker("twin");
        says(
            &io,
            &twin,
            "Another live broker is registered with this node.id",
        )
        .await;
        says(&io, &twin, "this node cannot go on, and ends").await;
        assert!(!twin.ended().success());
        assert!(is_there().await, "{}", first.errors());

        create("after").await.unwrap();
        // They have asked again all the while.
        for (node, why) in [(&foreign, why_foreign), (&contrary, why_contrary)] {
            assert_eq!(node.errors().matches(why).count(), 1, "{}", node.errors());
        }
    })
    .unwrap();
}

#[test]
fn a_broker_with_the_id_of_a_controller_does_not_start() {
    let folder = tempfile::tempdir().unwrap();
    let all = [Ports::free(), Ports::free()];
    let mut settings = settings(&all, 1);
    settings.push(format!(
        "listeners=PLAINTEXT://127.0.0.1:{}",
        all[1].clients
    ));
    settings.push("process.roles=broker".to_owned());
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let (status, errors) = refused(&folder.path().join("data"), &settings);
    assert!(!status.success());
    assert!(errors.contains("give it a different node.id"), "{errors}");
}

/// Makes a topic as soon as there are so many brokers.
fn make(address: String, topic: &str, replicas: i16) {
    let made = real::run(|io| async move {
        let admin = Admin::new(io.clone(), [address]).unwrap();
        let topic = NewTopic::new(topic, 1, replicas);
        let made = async {
            while admin.create_topic(topic.clone()).await.is_err() {
                io.sleep(Duration::from_millis(50)).await;
            }
        };
        io.timeout(PATIENCE, made).await
    });
    assert!(made.unwrap().is_some());
}

#[test]
fn a_node_whose_metadata_log_has_rotted_ends_and_says_where_and_the_others_go_on() {
    let folder = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let mut nodes: Vec<Process> = (0..NODES)
        .map(|index| cluster::start(folder.path(), &all, index))
        .collect();
    make(nodes[0].address(), "all-hold-it", 3);
    let rotten = nodes.pop().unwrap();
    let data = rotten.data.clone();
    assert!(rotten.terminate().success());
    let log = data.join("__cluster_metadata-0/00000000000000000000.log");
    let mut bytes = std::fs::read(&log).unwrap();
    // Within the records of some batch, behind its header.
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    std::fs::write(&log, bytes).unwrap();
    let settings = settings(&all, NODES - 1);
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let (status, told) = refused(&data, &settings);
    assert!(!status.success() && told.contains("offset"), "{told}");
    make(nodes[0].address(), "two-hold-it", 2);
}
