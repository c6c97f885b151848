//! A broker serves many more partitions than it has file descriptors.

use std::{
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::Command,
};

use ottla_client::admin::{Admin, NewTopic};
use ottla_io::real;
use ottla_wire::{
    messages::{
        ProduceRequest,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    records::BatchBuilder,
};

use crate::{
    broker::{Process, arguments, binary, free_port, piped},
    founding::wait,
    raw::Raw,
};

const TOPIC: &str = "many";
const PARTITIONS: i32 = 2_000;

/// A version that uses topic names.
const PRODUCE: i16 = 3;

fn start(data: &Path, port: u16, descriptors: u32) -> Process {
    start_with(data, port, descriptors, &[])
}

fn start_with(data: &Path, port: u16, descriptors: u32, overrides: &[&str]) -> Process {
    let mut command = Command::new("sh");
    command.args(["-c", &format!(r#"ulimit -n {descriptors}; exec "$0" "$@""#)]);
    command.arg(binary()).args(arguments(data, port, overrides));
    piped(&mut command, data);
    Process::of(command.spawn().unwrap(), data, port)
}

/// Writes a record to all partitions at once. Each must get the `expected` offset.
fn write_to_all(raw: &mut Raw, expected: i64) {
    let mut builder = BatchBuilder::new();
    builder.push(1_700_000_000_000, None, Some(b"x")).unwrap();
    let batch = builder.build();
    let partition = |index| PartitionProduceData {
        index,
        records: Some(batch.clone()),
        ..Default::default()
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 600_000,
        topic_data: vec![TopicProduceData {
            name: TOPIC.into(),
            partition_data: (0..PARTITIONS).map(partition).collect(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = raw.call(PRODUCE, &request);
    let results = response.responses[0].partition_responses.iter();
    let results = Vec::from_iter(results.map(|it| (it.error_code, it.base_offset)));
    assert_eq!(results, [(0, expected); PARTITIONS as usize]);
}

fn create_topic(broker: &Process) {
    let (address, mut topic) = (broker.address(), NewTopic::new(TOPIC, PARTITIONS, 1));
    topic
        .configs
        .insert("retention.ms".into(), Some("-1".into()));
    real::run(|io| async move {
        let admin = Admin::new(io, [address]).unwrap();
        admin.create_topic(topic).await.unwrap();
    })
    .unwrap();
}

#[test]
fn with_few_descriptors_writes_a_kill_and_a_clean_stop_log_no_error_and_lose_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (data, port) = (dir.path().join("data"), free_port());
    let broker = start(&data, port, 1024);
    create_topic(&broker);
    write_to_all(&mut Raw::connect(port), 0);
    broker.kill();
    let broker = start(&data, port, 1024);
    write_to_all(&mut Raw::connect(port), 1);
    assert!(broker.terminate().success());
    let broker = start(&data, port, 512);
    let mut first = Raw::connect(port);
    write_to_all(&mut first, 2);
    // Too many clients leave the logs their share.
    let others = Vec::from_iter((0..240).map(|_| TcpStream::connect(broker.address()).unwrap()));
    assert!(wait(|| broker.errors().contains("new connections wait")));
    write_to_all(&mut first, 3);
    drop(others);
    write_to_all(&mut Raw::connect(port), 4);
    let errors = broker.errors();
    assert!(
        !errors.contains("ERROR") && !errors.contains("open files"),
        "{errors}"
    );
}

#[test]
fn silent_connections_to_the_metrics_port_and_a_listener_for_nodes_leave_the_logs_their_share() {
    let dir = tempfile::tempdir().unwrap();
    let (data, [port, nodes, metrics]) = (dir.path().join("data"), [(); 3].map(|()| free_port()));
    let overrides = [
        &format!("listeners=PLAINTEXT://127.0.0.1:{port},NODES://127.0.0.1:{nodes}"),
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,NODES:PLAINTEXT,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name=NODES",
        &format!("ottla.metrics.listeners=127.0.0.1:{metrics}"),
    ];
    let broker = start_with(&data, port, 512, &overrides);
    create_topic(&broker);
    let mut node = Raw::connect(nodes);
    write_to_all(&mut node, 0);
    let connect = |port| TcpStream::connect(("127.0.0.1", port)).unwrap();
    let _silent = [nodes, metrics].map(|port| Vec::from_iter((0..520).map(|_| connect(port))));
    write_to_all(&mut Raw::connect(nodes), 1);
    write_to_all(&mut node, 2);
    let (mut probe, mut response) = (connect(metrics), String::new());
    probe.write_all(b"GET /health HTTP/1.0\r\n\r\n").unwrap();
    probe.read_to_string(&mut response).unwrap();
    assert!(response.ends_with("ok\n"), "{response}");
    let errors = broker.errors();
    assert!(errors.contains("it has sent no request"), "{errors}");
    assert!(
        !errors.contains("ERROR") && !errors.contains("open files"),
        "{errors}"
    );
}
