//! Brokers that join late or cannot be reached by their controller.

use std::{io::Read, net::TcpListener, path::Path, time::Duration};

use ottla_client::admin::Admin;
use ottla_io::{Clock, real};
use ottla_wire::{
    ErrorCode,
    messages::{ApiVersionsRequest, FindCoordinatorRequest, MetadataRequest},
};

use crate::{
    broker::{Process, free_port},
    cluster::{Ports, settings},
    misconfigured_nodes::{TIMEOUT, wait_for_log},
    raw::Raw,
};

fn start(data: &Path, voter: Ports, port: u16, more: &[&str]) -> Process {
    let settings = settings(&[voter], 0);
    let settings = settings.iter().map(String::as_str);
    let settings: Vec<&str> = settings.chain(more.iter().copied()).collect();
    Process::start(data, port, &settings)
}

/// A broker without the controller role.
fn start_broker(dir: &Path, voter: Ports, id: i32, advertised_port: Option<u16>) -> Process {
    let port = free_port();
    let advertised_port = advertised_port.unwrap_or(port);
    let more = [
        "process.roles=broker",
        &format!("node.id={id}"),
        &format!("listeners=PLAINTEXT://127.0.0.1:{port}"),
        &format!("advertised.listeners=PLAINTEXT://127.0.0.1:{advertised_port}"),
    ];
    start(&dir.join(format!("node{id}")), voter, port, &more)
}

fn find_coordinator(broker: &Process) -> ErrorCode {
    let request = FindCoordinatorRequest {
        key: "early".into(),
        ..Default::default()
    };
    Raw::connect(broker.port)
        .call(3, &request)
        .error_code
        .into()
}

#[test]
fn offsets_topic_waits_for_its_configured_replication_factor() {
    let (dir, voter) = (tempfile::tempdir().unwrap(), Ports::free());
    let more = [
        "offsets.topic.replication.factor=2",
        "offsets.topic.num.partitions=1",
    ];
    let first = start(&dir.path().join("node1"), voter, voter.clients, &more);
    let replicas = real::run(|io| async move {
        assert_eq!(find_coordinator(&first), ErrorCode::CoordinatorNotAvailable);
        wait_for_log(&io, &first, "offsets.topic.replication.factor").await;
        let _second = start_broker(dir.path(), voter, 2, None);
        let created = async {
            while find_coordinator(&first) != ErrorCode::None {
                io.sleep(Duration::from_millis(50)).await;
            }
        };
        io.timeout(TIMEOUT, created).await.unwrap();
        let admin = Admin::new(io.clone(), [first.address()]).unwrap();
        let topic = admin.describe_topic("__consumer_offsets").await.unwrap();
        topic.partitions[0].replicas.len()
    });
    assert_eq!(replicas.unwrap(), 2);
}

#[test]
fn offsets_topic_is_not_created_with_fewer_replicas_while_a_broker_is_down() {
    let (dir, voter) = (tempfile::tempdir().unwrap(), Ports::free());
    let first = start(&dir.path().join("node1"), voter, voter.clients, &[]);
    start_broker(dir.path(), voter, 2, None).terminate();
    assert_eq!(find_coordinator(&first), ErrorCode::CoordinatorNotAvailable);
    let key = "offsets.topic.replication.factor";
    real::run(|io| async move { wait_for_log(&io, &first, key).await }).unwrap();
}

#[test]
fn refused_connection_fences_only_a_broker_that_was_reachable() {
    let (dir, voter) = (tempfile::tempdir().unwrap(), Ports::free());
    // No session expires during the test, so only a probe can fence a broker.
    let listeners = format!("listeners=CONTROLLER://127.0.0.1:{}", voter.controllers);
    let more = [
        "broker.session.timeout.ms=3600000",
        "process.roles=controller",
        &listeners,
    ];
    let controller = start(&dir.path().join("node1"), voter, voter.clients, &more);
    let observer = start_broker(dir.path(), voter, 4, None);
    let unreachable = start_broker(dir.path(), voter, 2, Some(free_port()));
    // The test listens at the address of broker 3, to see the controller's probe arrive and close.
    let listener = TcpListener::bind(("127.0.0.1", free_port())).unwrap();
    let port = listener.local_addr().unwrap().port();
    let reachable = start_broker(dir.path(), voter, 3, Some(port));
    assert_eq!(listener.accept().unwrap().0.read(&mut [0]).unwrap(), 0);
    drop(listener);
    let alive = |expected: &'static [i32]| {
        let port = observer.port;
        real::run(|io| async move {
            let listed = async {
                loop {
                    let request = MetadataRequest::default();
                    let brokers = Raw::connect(port).call(12, &request).brokers;
                    let mut ids: Vec<i32> = brokers.iter().map(|broker| broker.node_id).collect();
                    ids.sort_unstable();
                    if ids == expected {
                        break;
                    }
                    io.sleep(Duration::from_millis(50)).await;
                }
            };
            io.timeout(TIMEOUT, listed).await.is_some()
        })
    };
    assert!(alive(&[2, 3, 4]).unwrap());
    // To the controller, this looks like a live broker whose heartbeat connection has closed.
    unreachable.kill();
    reachable.kill();
    assert!(alive(&[2, 4]).unwrap(), "{}", controller.errors());
    assert_eq!(controller.errors().matches("fencing the broker").count(), 1);
}

#[test]
fn connections_to_the_controller_listener_do_not_use_the_per_address_limit() {
    let (dir, voter) = (tempfile::tempdir().unwrap(), Ports::free());
    let more = ["max.connections.per.ip=1"];
    let node = start(&dir.path().join("node1"), voter, voter.clients, &more);
    let _open = [voter.controllers, voter.controllers, node.port].map(|port| {
        let mut raw = Raw::connect(port);
        assert_eq!(raw.call(0, &ApiVersionsRequest::default()).error_code, 0);
        raw
    });
}
