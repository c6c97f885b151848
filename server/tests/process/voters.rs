//! Who votes in a quorum that is named in its log, and who does not.

use std::{path::Path, time::Duration};

use ottla_client::Peer;
use ottla_io::{
    Clock,
    real::{self, RealIo},
};
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        AddRaftVoterRequest, RemoveRaftVoterRequest, UpdateFeaturesRequest, UpdateRaftVoterRequest,
        add_raft_voter_request, update_features_request::FeatureUpdateKey,
        update_raft_voter_request,
    },
};

use crate::{
    broker::{Process, command},
    cluster::{NODES, Ports, all_vote, joining, quorum, start, start_joining},
    strangers::{PATIENCE, says},
};

fn open(io: &RealIo, port: u16) -> Peer<RealIo> {
    Peer::new(io.clone(), "127.0.0.1", port, "test", PATIENCE)
}

/// Starts one node more, with these settings in place of some of its own.
fn start_another(folder: &Path, all: &[Ports], index: usize, other: &[String]) -> Process {
    let mut settings = joining(all, index);
    settings.extend_from_slice(other);
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let (data, port) = (folder.join("another"), all[index].clients);
    let child = command(&data, port, &settings).spawn().unwrap();
    Process::unready(child, &data, port)
}

#[test]
fn a_controller_with_the_id_of_one_that_is_there_does_not_take_its_vote() {
    let folder = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes = start_joining(folder.path(), &all);
    real::run(|io| async move {
        let peer = open(&io, all[0].clients);
        let all_vote = io.timeout(PATIENCE, all_vote(&io, &peer, -1)).await;
        let (leader, voters) = all_vote.unwrap();
        let taken = (0..NODES).find(|index| index + 1 != leader as usize);
        let Ports {
            clients,
            controllers,
        } = Ports::free();
        let elsewhere = format!(
            "listeners=PLAINTEXT://127.0.0.1:{clients},CONTROLLER://127.0.0.1:{controllers}"
        );
        let twin = start_another(folder.path(), &all, taken.unwrap(), &[elsewhere]);
        says(&io, &twin, "another controller with this node.id").await;
        assert_eq!(quorum(&peer).await.unwrap().1, voters);
    })
    .unwrap();
    drop(nodes);
}

#[test]
fn a_voter_that_moves_is_heard_by_the_leader_of_the_epoch_that_it_names_alone() {
    let folder = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes = start_joining(folder.path(), &all);
    real::run(|io| async move {
        let peer = open(&io, all[0].clients);
        let all_vote = io.timeout(PATIENCE, all_vote(&io, &peer, -1)).await;
        let (leader, voters) = all_vote.unwrap();
        let controller = open(&io, all[leader as usize - 1].controllers);
        let mut told = Vec::new();
        for current_leader_epoch in [0, 1_000_000] {
            let (voter_id, voter_directory_id) = voters[0];
            let request = UpdateRaftVoterRequest {
                cluster_id: None,
                current_leader_epoch,
                voter_id,
                voter_directory_id,
                listeners: vec![update_raft_voter_request::Listener {
                    name: "CONTROLLER".into(),
                    host: "localhost".into(),
                    port: 1,
                    ..Default::default()
                }],
                ..Default::default()
            };
            let answered = controller.call::<UpdateRaftVoterRequest>(PATIENCE, |_| request);
            told.push(ErrorCode::from(answered.await.unwrap().1.error_code));
        }
        let expected = [ErrorCode::FencedLeaderEpoch, ErrorCode::UnknownLeaderEpoch];
        assert_eq!(told, expected);
    })
    .unwrap();
    drop(nodes);
}

#[test]
fn who_adds_a_voter_hears_at_once_that_a_controller_does_not_lead_or_leads_no_more() {
    let folder = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes = start_joining(folder.path(), &all);
    real::run(|io| async move {
        let peer = open(&io, all[0].clients);
        let all_vote = io.timeout(PATIENCE, all_vote(&io, &peer, -1)).await;
        let leader = all_vote.unwrap().0 as usize - 1;
        let add = async |index: usize| {
            let request = AddRaftVoterRequest {
                cluster_id: None,
                timeout_ms: 600_000,
                voter_id: 9,
                voter_directory_id: Uuid::from_parts(9, 9),
                listeners: vec![add_raft_voter_request::Listener {
                    name: "CONTROLLER".into(),
                    host: "localhost".into(),
                    port: 1,
                    ..Default::default()
                }],
                ..Default::default()
            };
            let controller = open(&io, all[index].controllers);
            let answered = controller.call::<AddRaftVoterRequest>(PATIENCE, |_| request);
            ErrorCode::from(answered.await.unwrap().1.error_code)
        };
        let other = (leader + 1) % NODES;
        assert_eq!(add(other).await, ErrorCode::NotLeaderOrFollower);
        // Nobody follows it any more: it resigns while it waits.
        let others = nodes
            .iter()
            .enumerate()
            .filter(|(index, _)| *index != leader);
        others.for_each(|(_, node)| node.freeze());
        assert_eq!(add(leader).await, ErrorCode::NotLeaderOrFollower);
    })
    .unwrap();
}

#[test]
fn a_controller_that_cannot_be_reached_where_it_says_does_not_vote() {
    let folder = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..=NODES).map(|_| Ports::free()).collect();
    let nodes = start_joining(folder.path(), &all);
    real::run(|io| async move {
        let peer = open(&io, all[0].clients);
        let all_vote = io.timeout(PATIENCE, all_vote(&io, &peer, -1)).await;
        let (_, voters) = all_vote.unwrap();
        let clients = all[NODES].clients;
        // Nothing listens there.
        let wrong = format!(
            "advertised.listeners=PLAINTEXT://127.0.0.1:{clients},CONTROLLER://127.0.0.1:1"
        );
        let lost = start_another(folder.path(), &all, NODES, &[wrong]);
        says(&io, &lost, "does not answer where").await;
        assert_eq!(quorum(&peer).await.unwrap().1, voters);
    })
    .unwrap();
    drop(nodes);
}

/// Has the voters stand in the metadata log, once all are there.
async fn write_voters_down(io: &RealIo, peer: &Peer<RealIo>) {
    loop {
        let update = FeatureUpdateKey {
            feature: "kraft.version".into(),
            max_version_level: 1,
            upgrade_type: 1,
            ..Default::default()
        };
        let request = UpdateFeaturesRequest {
            feature_updates: vec![update],
            ..Default::default()
        };
        let answered = peer.call::<UpdateFeaturesRequest>(PATIENCE, |_| request);
        let answer = answered.await.unwrap().1;
        match ErrorCode::from(answer.error_code) {
            ErrorCode::None => return,
            ErrorCode::InvalidUpdateVersion => io.sleep(Duration::from_millis(50)).await,
            _ => panic!("{answer:?}"),
        }
    }
}

#[test]
fn configured_voters_move_into_the_log_where_kills_leave_them_and_one_can_be_removed() {
    let folder = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    real::run(|io| async move {
        let start = |index| start(folder.path(), &all, index);
        let mut nodes: Vec<Process> = (0..NODES).map(start).collect();
        let peer = open(&io, all[0].clients);
        let run = async {
            write_voters_down(&io, &peer).await;
            let (_, voters) = all_vote(&io, &peer, -1).await;
            assert!(
                voters.iter().all(|(_, directory)| !directory.is_zero()),
                "{voters:?}"
            );
            for index in 0..NODES {
                // The first of them has been there for longest.
                nodes.remove(0).kill();
                nodes.push(start(index));
            }
            assert_eq!(all_vote(&io, &peer, -1).await.1, voters);
            let (voter_id, voter_directory_id) = voters[2];
            let request = RemoveRaftVoterRequest {
                cluster_id: None,
                voter_id,
                voter_directory_id,
                ..Default::default()
            };
            let removed = peer.call::<RemoveRaftVoterRequest>(PATIENCE, |_| request);
            assert_eq!(removed.await.unwrap().1.error_code, 0);
        };
        let ended = io.timeout(2 * PATIENCE, run).await;
        ended.expect("the voters are in the log, and one goes");
    })
    .unwrap();
}
