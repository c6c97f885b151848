//! The default binary reaches a bucket. `cargo xtask interop tiered` tests with a real S3 server.

use std::{
    io::{BufRead as _, BufReader},
    net::TcpListener,
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use crate::broker::{self, Process};

/// Gives `command` an S3 endpoint on loopback. The result waits for its first request line.
fn endpoint(command: &mut Command) -> impl FnOnce() -> String + use<> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    command.env_clear().envs([
        ("AWS_ENDPOINT_URL", &*url),
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy"),
    ]);
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut lines = BufReader::new(listener.accept().unwrap().0).lines();
        sender.send(lines.next().unwrap().unwrap())
    });
    move || receiver.recv_timeout(Duration::from_secs(120)).unwrap()
}

#[test]
fn server_sends_requests_to_its_bucket() {
    let dir = tempfile::tempdir().unwrap();
    let (data, port) = (dir.path().join("data"), broker::free_port());
    let settings = [
        "remote.log.storage.system.enable=true",
        "ottla.remote.storage.url=s3://tier/prefix",
    ];
    let mut command = broker::command(&data, port, &settings);
    let request = endpoint(&mut command);
    let node = Process::of(command.spawn().unwrap(), &data, port);
    let mut create = Command::new(broker::binary());
    create.args("topic create t -c remote.storage.enable=true -b".split(' '));
    let created = create.arg(node.address()).output().unwrap();
    assert!(created.status.success(), "{created:?}");
    let line = request();
    assert!(line.contains(" /tier") && line.contains("prefix"), "{line}");
}

#[test]
fn copy_sends_requests_to_its_bucket() {
    let mut command = Command::new(broker::binary());
    command.args("tiered copy s3://tier/a s3://tier/b --cluster-id c".split(' '));
    let request = endpoint(&mut command);
    // The endpoint closes the connection without a response.
    assert_eq!(
        command.stderr(Stdio::null()).status().unwrap().code(),
        Some(1)
    );
    assert!(request().starts_with("GET /tier"));
}
