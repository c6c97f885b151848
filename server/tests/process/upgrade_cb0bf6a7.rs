//! The log directories and the object store of commit cb0bf6a7 open with their whole contents.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::Command,
};

use crate::{
    broker::{Process, binary, free_port, piped},
    recorder::eventually,
};

const ARCHIVE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/fixtures/cb0bf6a7/directories.tar.gz"
);

/// The group, topic, partition and offset of each commit. The last was part of a transaction.
const COMMITS: [(&str, &str); 3] = [
    ("classic", "payments 0 1"),
    ("consumer", "payments 0 2"),
    ("consumer", "profiles 0 5"),
];

fn start(dir: &Path, metrics: u16) -> Process {
    let (mut command, port, data) = (Command::new(binary()), free_port(), dir.join("data"));
    command
        .current_dir(dir)
        .args(["server", "server.properties"]);
    command.arg(format!("--override=listeners=PLAINTEXT://127.0.0.1:{port}"));
    command.arg(format!(
        "--override=ottla.metrics.listeners=127.0.0.1:{metrics}"
    ));
    command.arg("--override=ottla.console.listeners=");
    piped(&mut command, &data);
    Process::of(command.spawn().unwrap(), &data, port)
}

fn assert_contents(dir: &Path, address: &str) {
    for (group, commit) in COMMITS {
        let table = eventually(
            dir,
            &format!("group describe {group} -b {address}"),
            "payments",
        );
        let words = table.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains(&format!("{commit} ")), "{table}");
    }
    for entry in include_str!("../fixtures/cb0bf6a7/contents.txt")
        .split("$ ")
        .skip(1)
    {
        let (line, expected) = entry.split_once('\n').unwrap();
        assert_eq!(
            eventually(dir, &format!("{line} -b {address}"), expected),
            expected,
            "{line}"
        );
    }
}

fn assert_metrics(port: u16) {
    let (mut stream, mut text) = (
        TcpStream::connect(("127.0.0.1", port)).unwrap(),
        String::new(),
    );
    stream
        .write_all(b"GET /metrics HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n")
        .unwrap();
    stream.read_to_string(&mut text).unwrap();
    for released in include_str!("../fixtures/cb0bf6a7/metrics.txt").lines() {
        assert!(text.contains(&format!("# TYPE {released}\n")), "{released}");
    }
}

/// Opens the directory `name` of the archive twice, after `change`.
fn assert_opens_whole(name: &str, change: fn(&Path)) {
    let (root, mut tar) = (tempfile::tempdir().unwrap(), Command::new("tar"));
    tar.current_dir(root.path()).args(["-xzmf", ARCHIVE, name]);
    assert!(tar.status().unwrap().success());
    let dir = root.path().join(name);
    change(&dir);
    for _ in 0..2 {
        let metrics = free_port();
        let broker = start(&dir, metrics);
        assert_contents(&dir, &broker.address());
        assert_metrics(metrics);
        let log = broker.errors();
        assert!(!log.contains("a journal was in use"), "{log}");
        assert!(broker.terminate().success());
    }
}

#[test]
fn directory_of_a_clean_shutdown_opens_whole() {
    assert_opens_whole("clean", |_| {});
}

#[test]
fn directory_of_a_killed_broker_opens_whole() {
    assert_opens_whole("killed", |_| {});
}

#[test]
fn journal_of_a_killed_broker_restores_an_append_that_a_power_loss_tore() {
    assert_opens_whole("killed", |dir| {
        let segment = dir.join("data/payments-0/00000000000000000000.log");
        let bytes = fs::read(&segment).unwrap();
        fs::write(&segment, &bytes[..bytes.len() - 50]).unwrap();
    });
}

#[test]
fn kill_right_after_the_upgrade_loses_nothing_and_reports_no_loss() {
    assert_opens_whole("killed", |dir| start(dir, free_port()).kill());
}
