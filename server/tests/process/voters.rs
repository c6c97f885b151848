//! Voter set changes in a dynamic quorum (KIP-853).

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
    cluster::{NODES, Ports, joining, quorum, start, start_joining, wait_for_all_voters},
    misconfigured_nodes::{TIMEOUT, wait_for_log},
};

fn open(io: &RealIo, port: u16) -> Peer<RealIo> {
    Peer::new(io.clone(), "127.0.0.1", port, "test", TIMEOUT)
}

/// Starts an additional node, with the overrides in `other`.
fn start_another(dir: &Path, all: &[Ports], index: usize, other: &[String]) -> Process {
    let mut settings = joining(all, index);
    settings.extend_from_slice(other);
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let (data, port) = (dir.join("another"), all[index].clients);
    let child = command(&data, port, &settings).spawn().unwrap();
    Process::unready(child, &data, port)
}

#[test]
fn controller_with_a_duplicate_id_does_not_replace_the_live_voter() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes = start_joining(dir.path(), &all);
    real::run(|io| async move {
        let peer = open(&io, all[0].clients);
        let joined = io
            .timeout(TIMEOUT, wait_for_all_voters(&io, &peer, -1))
            .await;
        let (leader, voters) = joined.unwrap();
        let taken = (0..NODES).find(|index| index + 1 != leader as usize);
        let Ports {
            clients,
            controllers,
        } = Ports::free();
        let elsewhere = format!(
            "listeners=PLAINTEXT://127.0.0.1:{clients},CONTROLLER://127.0.0.1:{controllers}"
        );
        let duplicate = start_another(dir.path(), &all, taken.unwrap(), &[elsewhere]);
        wait_for_log(&io, &duplicate, "another controller with this node.id").await;
        assert_eq!(quorum(&peer).await.unwrap().1, voters);
    })
    .unwrap();
    drop(nodes);
}

#[test]
fn update_raft_voter_with_a_wrong_leader_epoch_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes = start_joining(dir.path(), &all);
    real::run(|io| async move {
        let peer = open(&io, all[0].clients);
        let joined = io
            .timeout(TIMEOUT, wait_for_all_voters(&io, &peer, -1))
            .await;
        let (leader, voters) = joined.unwrap();
        let controller = open(&io, all[leader as usize - 1].controllers);
        let mut codes = Vec::new();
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
            let result = controller.call::<UpdateRaftVoterRequest>(TIMEOUT, |_| request);
            codes.push(ErrorCode::from(result.await.unwrap().1.error_code));
        }
        let expected = [ErrorCode::FencedLeaderEpoch, ErrorCode::UnknownLeaderEpoch];
        assert_eq!(codes, expected);
    })
    .unwrap();
    drop(nodes);
}

#[test]
fn add_raft_voter_fails_promptly_on_a_follower_and_when_the_leader_resigns() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes = start_joining(dir.path(), &all);
    real::run(|io| async move {
        let peer = open(&io, all[0].clients);
        let joined = io
            .timeout(TIMEOUT, wait_for_all_voters(&io, &peer, -1))
            .await;
        let leader = joined.unwrap().0 as usize - 1;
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
            let result = controller.call::<AddRaftVoterRequest>(TIMEOUT, |_| request);
            ErrorCode::from(result.await.unwrap().1.error_code)
        };
        let other = (leader + 1) % NODES;
        assert_eq!(add(other).await, ErrorCode::NotLeaderOrFollower);
        // With its followers paused, the leader resigns while the request is pending.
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
fn controller_unreachable_at_its_advertised_address_is_not_added_as_a_voter() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..=NODES).map(|_| Ports::free()).collect();
    let nodes = start_joining(dir.path(), &all);
    real::run(|io| async move {
        let peer = open(&io, all[0].clients);
        let joined = io
            .timeout(TIMEOUT, wait_for_all_voters(&io, &peer, -1))
            .await;
        let (_, voters) = joined.unwrap();
        let clients = all[NODES].clients;
        // Nothing listens on the advertised controller port.
        let wrong = format!(
            "advertised.listeners=PLAINTEXT://127.0.0.1:{clients},CONTROLLER://127.0.0.1:1"
        );
        let unreachable = start_another(dir.path(), &all, NODES, &[wrong]);
        wait_for_log(&io, &unreachable, "The new voter is not reachable").await;
        assert_eq!(quorum(&peer).await.unwrap().1, voters);
    })
    .unwrap();
    drop(nodes);
}

/// Upgrades to `kraft.version` 1, which stores the voter set in the log. Retries until all nodes
/// are up.
async fn upgrade_kraft_version(io: &RealIo, peer: &Peer<RealIo>) {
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
        let result = peer.call::<UpdateFeaturesRequest>(TIMEOUT, |_| request);
        let response = result.await.unwrap().1;
        match ErrorCode::from(response.error_code) {
            ErrorCode::None => return,
            ErrorCode::InvalidUpdateVersion => io.sleep(Duration::from_millis(50)).await,
            _ => panic!("{response:?}"),
        }
    }
}

#[test]
fn static_quorum_upgrades_to_dynamic_survives_kills_and_allows_voter_removal() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    real::run(|io| async move {
        let start = |index| start(dir.path(), &all, index);
        let mut nodes: Vec<Process> = (0..NODES).map(start).collect();
        let peer = open(&io, all[0].clients);
        let run = async {
            upgrade_kraft_version(&io, &peer).await;
            let (_, voters) = wait_for_all_voters(&io, &peer, -1).await;
            assert!(
                voters.iter().all(|(_, directory)| !directory.is_zero()),
                "{voters:?}"
            );
            for index in 0..NODES {
                // The first entry is always the oldest process.
                nodes.remove(0).kill();
                nodes.push(start(index));
            }
            assert_eq!(wait_for_all_voters(&io, &peer, -1).await.1, voters);
            let (voter_id, voter_directory_id) = voters[2];
            let request = RemoveRaftVoterRequest {
                cluster_id: None,
                voter_id,
                voter_directory_id,
                ..Default::default()
            };
            let removed = peer.call::<RemoveRaftVoterRequest>(TIMEOUT, |_| request);
            assert_eq!(removed.await.unwrap().1.error_code, 0);
        };
        let ended = io.timeout(2 * TIMEOUT, run).await;
        ended.expect("the upgrade and the voter removal finish in time");
    })
    .unwrap();
}
