//! Three combined broker and controller nodes: kills under load, reassignment and quorum changes.

use std::{path::Path, process::Command, time::Duration};

use ottla_client::{
    Peer, TopicPartition,
    admin::{Admin, ElectionType, NewTopic},
};
use ottla_io::{
    Clock,
    real::{self, RealIo},
};
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        AddRaftVoterRequest, ApiVersionsRequest, DescribeQuorumRequest, FetchRequest,
        FindCoordinatorRequest, MetadataRequest, RemoveRaftVoterRequest, UpdateFeaturesRequest,
        add_raft_voter_request::Listener,
        describe_quorum_request::{PartitionData, TopicData},
        fetch_request::{FetchPartition, FetchTopic, ReplicaState},
        metadata_request::MetadataRequestTopic,
        update_features_request::FeatureUpdateKey,
    },
};
use rand::{RngExt, SeedableRng};

use crate::{
    broker::{Process, binary, errors_of, free_port},
    dead_letters::ottla,
    kills::{Load, Rng, TOPIC, kills_and_seed},
    raw::Raw,
    separate_roles::until,
};

pub(crate) const NODES: usize = 3;

/// The ports of a node's client listener and controller listener.
#[derive(Clone, Copy)]
pub(crate) struct Ports {
    pub(crate) clients: u16,
    pub(crate) controllers: u16,
}

impl Ports {
    pub(crate) fn free() -> Self {
        Self {
            clients: free_port(),
            controllers: free_port(),
        }
    }
}

/// The configuration of node `index` in a static quorum.
pub(crate) fn settings(all: &[Ports], index: usize) -> Vec<String> {
    let voter =
        |(index, ports): (usize, &Ports)| format!("{}@127.0.0.1:{}", index + 1, ports.controllers);
    let voters: Vec<String> = all.iter().enumerate().map(voter).collect();
    let Ports {
        clients,
        controllers,
    } = all[index];
    vec![
        format!("listeners=PLAINTEXT://127.0.0.1:{clients},CONTROLLER://127.0.0.1:{controllers}"),
        format!("node.id={}", index + 1),
        format!("controller.quorum.voters={}", voters.join(",")),
        "controller.listener.names=CONTROLLER".to_owned(),
        "ottla.cluster.id=three".to_owned(),
        "min.insync.replicas=2".to_owned(),
        "offsets.topic.replication.factor=3".to_owned(),
        "group.initial.rebalance.delay.ms=0".to_owned(),
    ]
}

pub(crate) fn start(dir: &Path, all: &[Ports], index: usize) -> Process {
    let settings = settings(all, index);
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let data = dir.join(format!("node{}", index + 1));
    Process::start(&data, all[index].clients, &settings)
}

/// A broker prints its `listening` line before it registers, but responds only once it is unfenced.
pub(crate) fn wait_until_unfenced(broker: &Process) {
    Raw::connect(broker.port).call(0, &ApiVersionsRequest::default());
}

#[test]
fn last_broker_lists_itself_until_it_has_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let all = [Ports::free()];
    let node = start(dir.path(), &all, 0);
    let mut client = Raw::connect(node.port);
    crate::share_leader::create(&mut client, "jobs", &[1]);
    let request = MetadataRequest::default();
    let mut response = Some(client.call(12, &request));
    let stopping = std::thread::spawn(move || node.terminate());
    while let Some(metadata) = response {
        assert_eq!(metadata.brokers.len(), 1);
        response = client.try_call(12, &request);
    }
    assert!(stopping.join().unwrap().success());
}

#[test]
fn node_without_a_quorum_shows_its_roles_and_serves_a_given_offset() {
    let dir = tempfile::tempdir().unwrap();
    let all = [Ports::free(), Ports::free()];
    let [node, other] = std::thread::scope(|scope| {
        let (dir, all) = (dir.path(), &all);
        let started = [0, 1].map(|index| scope.spawn(move || start(dir, all, index)));
        started.map(|it| it.join().unwrap())
    });
    [&node, &other].into_iter().for_each(wait_until_unfenced);
    crate::share_leader::create(&mut Raw::connect(node.port), "jobs", &[1, 2]);
    ottla(&node, "produce jobs", "a\nb\n").unwrap();
    other.kill();
    let health = ["cluster", "health", "--json", "-b", &node.address()];
    let health = until("the loss of the quorum", || {
        let output = Command::new(binary()).args(health).output();
        let health: serde_json::Value = serde_json::from_slice(&output.unwrap().stdout).ok()?;
        health["quorum"].is_null().then_some(health)
    });
    assert_eq!(
        health["nodes"][0]["roles"],
        serde_json::json!(["broker", "controller"])
    );
    assert_eq!(ottla(&node, "consume jobs -o 1 -n 1", "").unwrap(), "b\n");
}

#[test]
fn killing_one_of_three_brokers_at_a_time_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let (kills, seed) = kills_and_seed();
    real::run(|io| async move {
        let nodes = (0..NODES).map(|index| Some(start(dir.path(), &all, index)));
        let run = kill_in_turn(
            &io,
            dir.path(),
            &all,
            nodes.collect(),
            kills,
            Rng::seed_from_u64(seed),
        );
        let within = Duration::from_secs(90 + 5 * kills);
        // Pin the future here, so that the brokers that it owns are still alive after a timeout.
        let mut run = std::pin::pin!(run);
        if io.timeout(within, run.as_mut()).await.is_none() {
            panic!("the run timed out\n{}", state(dir.path(), &all));
        }
    })
    .unwrap();
}

/// Each node's description of the cluster and the topic, and its last log lines.
fn state(dir: &Path, all: &[Ports]) -> String {
    let mut text = String::new();
    for (index, ports) in (1..).zip(all) {
        let address = format!("127.0.0.1:{}", ports.clients);
        for arguments in [&["cluster", "describe"][..], &["topic", "describe", TOPIC]] {
            let mut command = Command::new("timeout");
            command.arg("5").arg(binary()).args(arguments);
            let output = command
                .args(["--bootstrap-server", &address])
                .output()
                .unwrap();
            let output = [output.stdout, output.stderr].concat();
            text.push_str(&format!(
                "node {index}: {}\n",
                String::from_utf8_lossy(&output)
            ));
        }
        let errors = errors_of(&dir.join(format!("node{index}")));
        let errors = std::fs::read_to_string(errors).unwrap_or_default();
        let lines: Vec<&str> = errors.lines().collect();
        let last = &lines[lines.len().saturating_sub(30)..];
        text.push_str(&format!("last log lines:\n{}\n", last.join("\n")));
    }
    text
}

async fn kill_in_turn(
    io: &RealIo,
    dir: &Path,
    all: &[Ports],
    mut nodes: Vec<Option<Process>>,
    kills: u64,
    mut rng: Rng,
) {
    let addresses: Vec<String> = all
        .iter()
        .map(|p| format!("127.0.0.1:{}", p.clients))
        .collect();
    nodes.iter().flatten().for_each(wait_until_unfenced);
    let mut load = Load::start(io, addresses.join(","), 3).await;
    let admin = Admin::new(io.clone(), &addresses).unwrap();
    for _ in 0..kills {
        for _ in 0..rng.random_range(0..500) {
            load.acknowledged.recv().await.unwrap();
        }
        wait_for_full_isr(io, &admin).await;
        let index = rng.random_range(0..NODES);
        nodes[index].take().unwrap().kill();
        // Earlier acknowledgements do not show that the surviving brokers make progress.
        while load.acknowledged.try_recv().is_ok() {}
        for _ in 0..rng.random_range(0..500) {
            load.acknowledged.recv().await.unwrap();
        }
        nodes[index] = Some(start(dir, all, index));
    }
    load.finish(io).await;
    for node in nodes.into_iter().flatten() {
        assert!(node.terminate().success());
    }
}

/// Waits until the last killed broker has rejoined every ISR. If a partition's only ISR member is
/// killed, no other replica may become leader, and nothing is acknowledged until it restarts.
/// Acknowledgements cannot replace this check, because those from before a kill may arrive long
/// after it.
async fn wait_for_full_isr(io: &RealIo, admin: &Admin<RealIo>) {
    loop {
        let topic = admin.describe_topic(TOPIC).await;
        if topic.is_ok_and(|it| it.partitions.iter().all(|p| p.isr.len() == NODES)) {
            return;
        }
        io.sleep(Duration::from_millis(20)).await;
    }
}

/// The leader id and node endpoints in the Fetch response of a broker that is not the leader.
async fn leader_hint(io: &RealIo, port: u16, topic_id: Uuid) -> (i32, Vec<(i32, i32)>) {
    let peer = Peer::new(
        io.clone(),
        "127.0.0.1",
        port,
        "test",
        Duration::from_secs(5),
    );
    let request = FetchRequest {
        max_bytes: 1 << 20,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic_id,
            partitions: vec![FetchPartition {
                partition_max_bytes: 1 << 20,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let result = peer.call::<FetchRequest>(Duration::from_secs(5), |_| request);
    let response = result.await.unwrap().1;
    let leader = &response.responses[0].partitions[0].current_leader;
    let nodes = response.node_endpoints.iter();
    (
        leader.leader_id,
        nodes.map(|node| (node.node_id, node.port)).collect(),
    )
}

#[test]
fn removed_replica_returns_a_leader_hint_after_reassignment() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes: Vec<Process> = (0..NODES)
        .map(|index| start(dir.path(), &all, index))
        .collect();
    nodes.iter().for_each(wait_until_unfenced);
    real::run(|io| async move {
        let bootstrap = format!("127.0.0.1:{}", all[0].clients);
        let admin = Admin::new(io.clone(), [&bootstrap]).unwrap();
        let mut topic = NewTopic::new("moves", -1, -1);
        topic.assignments.insert(0, vec![1]);
        let id = admin.create_topic(topic).await.unwrap().id;
        let partition = TopicPartition::new("moves", 0);
        let moves = [(partition.clone(), Some(vec![3, 2]))].into();
        let results = admin.reassign_partitions(&moves).await.unwrap();
        assert_eq!(results[&partition], Ok(()));
        while !admin.list_reassignments().await.unwrap().is_empty() {
            io.sleep(Duration::from_millis(20)).await;
        }
        // A remaining replica stays leader until a preferred election is requested.
        admin
            .elect_leaders(ElectionType::Preferred, None)
            .await
            .unwrap();
        let port = i32::from(all[2].clients);
        // Query the removed broker. The follower would serve the fetch itself, because it has a
        // replica.
        while leader_hint(&io, all[0].clients, id).await != (3, vec![(3, port)]) {
            io.sleep(Duration::from_millis(20)).await;
        }
    })
    .unwrap();
    drop(nodes);
}

#[test]
fn auto_creation_fails_promptly_while_the_controllers_are_unresponsive() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes: Vec<Process> = (0..NODES)
        .map(|index| start(dir.path(), &all, index))
        .collect();
    real::run(|io| async move {
        let bootstrap = format!("127.0.0.1:{}", all[0].clients);
        let admin = Admin::new(io.clone(), [&bootstrap]).unwrap();
        let created = admin.create_topic(NewTopic::new("old", 1, 1)).await;
        created.unwrap();
        // Requests to paused nodes are not rejected; they get no response.
        nodes[1..].iter().for_each(Process::freeze);
        let within = Duration::from_secs(5);
        let peer = Peer::new(io, "127.0.0.1", all[0].clients, "test", within);
        let request = MetadataRequest {
            topics: Some(vec![MetadataRequestTopic {
                name: Some("new".into()),
                ..Default::default()
            }]),
            allow_auto_topic_creation: true,
            ..Default::default()
        };
        let result = peer.call::<MetadataRequest>(within, |_| request).await;
        let unknown = ErrorCode::UnknownTopicOrPartition as i16;
        assert_eq!(result.unwrap().1.topics[0].error_code, unknown);
        let request = FindCoordinatorRequest {
            coordinator_keys: vec!["one".into(), "two".into()],
            ..Default::default()
        };
        let result = peer
            .call::<FindCoordinatorRequest>(within, |_| request)
            .await;
        let missing = ErrorCode::CoordinatorNotAvailable as i16;
        let found = result.unwrap().1.coordinators;
        assert!(found.iter().all(|found| found.error_code == missing));
    })
    .unwrap();
}

/// The configuration of a node that auto-joins a dynamic quorum.
pub(crate) fn joining(all: &[Ports], index: usize) -> Vec<String> {
    let mut settings = settings(all, index);
    settings.retain(|line| !line.starts_with("controller.quorum.voters"));
    let servers = all
        .iter()
        .map(|ports| format!("127.0.0.1:{}", ports.controllers));
    let servers: Vec<String> = servers.collect();
    settings.push(format!(
        "controller.quorum.bootstrap.servers={}",
        servers.join(",")
    ));
    settings.push("controller.quorum.auto.join.enable=true".to_owned());
    settings
}

fn describe_quorum() -> DescribeQuorumRequest {
    DescribeQuorumRequest {
        topics: vec![TopicData {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![PartitionData::default()],
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// The quorum's leader id, and the id and directory id of each voter.
pub(crate) async fn quorum(peer: &Peer<RealIo>) -> Option<(i32, Vec<(i32, Uuid)>)> {
    let request = describe_quorum();
    let result = peer.call::<DescribeQuorumRequest>(Duration::from_secs(5), |_| request);
    let response = result.await.ok()?.1;
    let partition = response.topics.first()?.partitions.first()?;
    let voters = partition.current_voters.iter();
    let voters = voters.map(|voter| (voter.replica_id, voter.replica_directory_id));
    Some((partition.leader_id, voters.collect()))
}

/// Fetches the metadata log like a replica that is discovering the quorum leader.
async fn send_discovery_fetch(peer: &Peer<RealIo>, (replica_id, directory_id): (i32, Uuid)) {
    let partition = FetchPartition {
        current_leader_epoch: -1,
        last_fetched_epoch: -1,
        partition_max_bytes: 1 << 20,
        replica_directory_id: directory_id,
        ..Default::default()
    };
    let request = FetchRequest {
        replica_state: ReplicaState {
            replica_id,
            replica_epoch: -1,
            ..Default::default()
        },
        max_bytes: 1 << 20,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic_id: Uuid::METADATA_TOPIC,
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    };
    let result = peer.call::<FetchRequest>(Duration::from_secs(5), |_| request);
    let partition = &result.await.unwrap().1.responses[0].partitions[0];
    assert_eq!(partition.error_code, 0);
}

/// Adds an unreachable voter, and describes the quorum while that request is pending. Both requests
/// go through a broker that is not the quorum leader, on separate connections.
async fn describe_during_add_voter(io: &RealIo, adding: &Peer<RealIo>, describing: &Peer<RealIo>) {
    let request = AddRaftVoterRequest {
        cluster_id: None,
        timeout_ms: 3000,
        voter_id: 9,
        voter_directory_id: Uuid::from_parts(9, 9),
        listeners: vec![Listener {
            name: "CONTROLLER".into(),
            host: "127.0.0.1".into(),
            port: 9,
            ..Default::default()
        }],
        ..Default::default()
    };
    let added = adding.call::<AddRaftVoterRequest>(Duration::from_secs(60), |_| request);
    let described = async {
        while quorum(describing).await.is_some() {
            io.sleep(Duration::from_millis(50)).await;
        }
    };
    let added = tokio::select! {
        biased;
        added = added => added.unwrap().1,
        () = described => panic!("DescribeQuorum failed while AddRaftVoter was pending"),
    };
    let timed_out = ErrorCode::RequestTimedOut;
    assert_eq!(ErrorCode::from(added.error_code), timed_out);
}

/// Waits until all nodes are voters and the leader differs from `not`.
pub(crate) async fn wait_for_all_voters(
    io: &RealIo,
    peer: &Peer<RealIo>,
    not: i32,
) -> (i32, Vec<(i32, Uuid)>) {
    loop {
        match quorum(peer).await {
            Some((leader, voters)) if voters.len() == NODES && leader != not => {
                return (leader, voters);
            }
            _ => io.sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Formats the first node as a standalone controller, and starts all nodes with auto-join.
pub(crate) fn start_joining(dir: &Path, all: &[Ports]) -> Vec<Process> {
    let data = |index: usize| dir.join(format!("node{}", index + 1));
    let file = dir.join("first.properties");
    let mut first = joining(all, 0);
    first.push(format!("log.dirs={}", data(0).display()));
    std::fs::write(&file, first.join("\n")).unwrap();
    let formatted = Command::new(binary())
        .args([
            "storage",
            "format",
            "--cluster-id",
            "three",
            "--standalone",
            "--config",
        ])
        .arg(&file)
        .output()
        .unwrap();
    assert!(formatted.status.success(), "{formatted:?}");
    let start = |index: usize| {
        let settings = joining(all, index);
        let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
        Process::start(&data(index), all[index].clients, &settings)
    };
    (0..NODES).map(start).collect()
}

#[test]
fn controllers_auto_join_and_removing_the_leader_elects_another() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes = start_joining(dir.path(), &all);
    real::run(|io| async move {
        let timeout = Duration::from_secs(5);
        let open = |port| Peer::new(io.clone(), "127.0.0.1", port, "test", timeout);
        let peer = open(all[1].clients);
        let run = async {
            let (leader, voters) = wait_for_all_voters(&io, &peer, -1).await;
            let (voter_id, voter_directory_id) =
                *voters.iter().find(|(id, _)| *id == leader).unwrap();
            // A node may send a discovery fetch to itself and become leader before handling it. It
            // must still count as one replica.
            let leader_ports = &all[usize::try_from(leader - 1).unwrap()];
            send_discovery_fetch(
                &open(leader_ports.controllers),
                (leader, voter_directory_id),
            )
            .await;
            assert_eq!(quorum(&peer).await, Some((leader, voters)));
            let follower = all[usize::try_from(leader).unwrap() % NODES].clients;
            describe_during_add_voter(&io, &open(follower), &open(follower)).await;
            let request = RemoveRaftVoterRequest {
                cluster_id: None,
                voter_id,
                voter_directory_id,
                ..Default::default()
            };
            let removed = peer.call::<RemoveRaftVoterRequest>(Duration::from_secs(5), |_| request);
            assert_eq!(removed.await.unwrap().1.error_code, 0);
            // The removed node follows the new leader and joins again.
            wait_for_all_voters(&io, &peer, leader).await;
        };
        let ended = io.timeout(Duration::from_secs(60), run).await;
        ended.expect("all nodes become voters");
    })
    .unwrap();
    drop(nodes);
}

#[test]
fn every_broker_returns_forwarded_responses_in_an_old_clients_version() {
    let dir = tempfile::tempdir().unwrap();
    let all: Vec<Ports> = (0..NODES).map(|_| Ports::free()).collect();
    let nodes: Vec<Process> = (0..NODES)
        .map(|index| start(dir.path(), &all, index))
        .collect();
    let request = describe_quorum();
    // The feature already has this level, so the update succeeds whichever nodes have registered.
    let update = FeatureUpdateKey {
        feature: "group.version".into(),
        max_version_level: 1,
        upgrade_type: 1,
        ..Default::default()
    };
    let update = UpdateFeaturesRequest {
        feature_updates: vec![update],
        ..Default::default()
    };
    for ports in &all {
        // Version 1 has no directory ids.
        let described = Raw::connect(ports.clients).call(1, &request);
        assert_eq!(described.error_code, 0);
        let partition = &described.topics[0].partitions[0];
        assert_eq!(partition.current_voters.len(), NODES);
        // Version 1 expects a result for each feature.
        let updated = Raw::connect(ports.clients).call(1, &update);
        assert_eq!((updated.error_code, updated.results.len()), (0, 1));
    }
    drop(nodes);
}
