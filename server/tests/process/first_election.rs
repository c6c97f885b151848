//! What a voter learns from others before its first election.

use std::net::TcpStream;

use ottla_wire::{
    Uuid,
    messages::{
        BeginQuorumEpochRequest, FetchRequest,
        begin_quorum_epoch_request::{PartitionData, TopicData},
        fetch_request::{FetchPartition, FetchTopic},
    },
};

use crate::{
    broker::{Process, command},
    cluster::{NODES, Ports, settings},
    raw::Raw,
    share_leader::wait_for,
};

#[test]
fn starting_voter_enters_the_epoch_of_a_voters_fetch_but_not_of_an_observers() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let (settings, data) = (settings(&all, 0), dir.path().join("node"));
    let settings = Vec::from_iter(settings.iter().map(String::as_str));
    let child = command(&data, all[0].clients, &settings).spawn().unwrap();
    let _node = Process::unready(child, &data, all[0].clients);
    wait_for(|| TcpStream::connect(("127.0.0.1", all[0].controllers)).ok());
    let mut peer = Raw::connect(all[0].controllers);
    let mut epoch_after_fetch = |replica_id, current_leader_epoch| {
        let request = FetchRequest {
            replica_id,
            topics: vec![FetchTopic {
                topic_id: Uuid::METADATA_TOPIC,
                partitions: vec![FetchPartition {
                    current_leader_epoch,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        let response = peer.call(13, &request);
        response.responses[0].partitions[0]
            .current_leader
            .leader_epoch
    };
    epoch_after_fetch(9, 20);
    let epoch = wait_for(|| Some(epoch_after_fetch(2, 7)).filter(|it| *it > 0));
    assert_eq!(epoch, 7);
    // The first election lasts beyond the news of a leader that never responds.
    let announcement = BeginQuorumEpochRequest {
        topics: vec![TopicData {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![PartitionData {
                leader_id: 3,
                leader_epoch: 8,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    Raw::connect(all[0].controllers).call(0, &announcement);
    wait_for(|| (epoch_after_fetch(9, 0) == 8).then_some(()));
    wait_for(|| (epoch_after_fetch(2, 12) == 12).then_some(()));
}
