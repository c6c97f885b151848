//! The default binary reaches a bucket, and its commands report a failing store.
//! `cargo xtask interop tiered` tests with a real S3 server.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::broker::{self, Process};

const ENABLED: &str = "remote.log.storage.system.enable=true";
const BUCKET: &str = "ottla.remote.storage.url=s3://tier/prefix";
const SECRET: &str = "hunter2";

fn use_endpoint(command: &mut Command, listener: &TcpListener) {
    let url = format!("http://{}", listener.local_addr().unwrap());
    command.env_clear().envs([
        ("AWS_ENDPOINT_URL", &*url),
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
    ]);
}

/// Gives `command` an S3 endpoint on loopback. The result waits for its first request line.
fn endpoint(command: &mut Command) -> impl FnOnce() -> String + use<> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    use_endpoint(command, &listener);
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
    let mut command = broker::command(&data, port, &[ENABLED, BUCKET]);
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

/// An S3 endpoint that responds to every request with this error. Also returns the request heads.
fn rejecting(status: u16, code: &str) -> (TcpListener, mpsc::Receiver<String>) {
    let body = format!("<Error><Code>{code}</Code></Error>");
    let response = format!(
        "HTTP/1.1 {status} No\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (accepting, (sender, receiver)) = (listener.try_clone().unwrap(), mpsc::channel());
    thread::spawn(move || {
        for mut stream in accepting.incoming().map_while(Result::ok) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let _ = sender.send(lines.take_while(|it| !it.is_empty()).collect::<String>());
            let _ = stream.write_all(response.as_bytes());
        }
    });
    (listener, receiver)
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        thread::yield_now();
    }
}

/// A command for `node` that ends even if it waits in vain.
fn tool(node: &Process, line: &str) -> Command {
    let mut command = Command::new("timeout");
    command.arg("120").arg(broker::binary());
    command.args(line.split(' ')).args(["-b", &node.address()]);
    command
}

/// `ottla doctor` for the file of a node with tiered storage.
fn doctor_of_file(data: &Path, setting: &str) -> Command {
    let node = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:0";
    let text = format!("{node}\nlog.dirs={}\n{ENABLED}\n{setting}", data.display());
    let file = data.with_extension("properties");
    fs::write(&file, text).unwrap();
    let mut command = Command::new(broker::binary());
    command.arg("doctor").arg(file);
    command
}

/// Whether `ottla doctor` has a finding of this level with `text`.
fn finds(mut doctor: Command, level: &str, text: &str) -> bool {
    let output = doctor.arg("--json").output().unwrap();
    println!("{output:?}");
    assert!(!format!("{output:?}").contains(SECRET));
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    findings
        .iter()
        .any(|it| it["level"] == level && it["message"].as_str().unwrap().contains(text))
}

#[test]
fn doctor_of_a_file_only_reads_a_bucket_and_accepts_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    for (status, code, level, text) in [
        (404, "NoSuchKey", "ok", "can read the object store"),
        (404, "NoSuchBucket", "error", "store: NoSuchBucket"),
        (403, "InvalidAccessKeyId", "error", "access is denied"),
    ] {
        let (listener, requests) = rejecting(status, code);
        let mut doctor = doctor_of_file(&dir.path().join("data"), BUCKET);
        use_endpoint(&mut doctor, &listener);
        assert!(finds(doctor, level, text), "{code}");
        assert!(requests.try_iter().all(|it| it.starts_with("GET /tier")));
    }
}

#[test]
fn doctor_reports_a_broker_whose_bucket_denies_access_or_never_responds() {
    for (listener, text) in [
        (rejecting(403, "InvalidToken").0, "store: access is denied"),
        (
            TcpListener::bind("127.0.0.1:0").unwrap(),
            "store: timed out",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (data, port) = (dir.path().join("data"), broker::free_port());
        let mut command = broker::command(&data, port, &[ENABLED, BUCKET]);
        use_endpoint(&mut command, &listener);
        let node = Process::of(command.spawn().unwrap(), &data, port);
        until(text, || finds(tool(&node, "doctor"), "error", text));
    }
}

#[test]
fn doctor_accepts_a_new_folder_and_reports_one_that_cannot_be_created() {
    let dir = tempfile::tempdir().unwrap();
    let (data, store) = (dir.path().join("data"), dir.path().join("data-remote"));
    assert!(finds(doctor_of_file(&data, ""), "ok", "the object store"));
    assert!(!store.exists());
    // Permissions would not stop root.
    symlink(dir.path().join("missing"), store).unwrap();
    assert!(finds(
        doctor_of_file(&data, ""),
        "error",
        "store: cannot write"
    ));
    let node = Process::start(&data, broker::free_port(), &[ENABLED]);
    let text = "write test failed";
    until(text, || finds(tool(&node, "doctor"), "error", text));
}

fn record(offset: u8) -> String {
    format!("{offset:0700}\n")
}

const QUICK_TIERING: [&str; 3] = [
    ENABLED,
    "remote.log.manager.task.interval.ms=20",
    "log.retention.check.interval.ms=20",
];

const CREATE: &str =
    "topic create t -p 1 -c local.retention.bytes=1 -c internal.segment.bytes=1024";

fn succeed(node: &Process, line: &str) {
    let output = tool(node, line).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Starts a node whose topic `t` has two records. The first is only in the store.
fn with_remote_record(dir: &Path) -> Process {
    let node = Process::start(&dir.join("data"), broker::free_port(), &QUICK_TIERING);
    succeed(&node, &format!("{CREATE} -c remote.storage.enable=true"));
    upload_record(dir, node)
}

fn produce(dir: &Path, node: &Process, record: &str) {
    fs::write(dir.join("input"), record).unwrap();
    let input = fs::File::open(dir.join("input")).unwrap();
    let produced = tool(node, "produce t").stdin(input).output().unwrap();
    assert!(produced.status.success(), "{produced:?}");
}

fn upload_record(dir: &Path, node: Process) -> Process {
    (0..2).for_each(|it| produce(dir, &node, &record(it)));
    let first = node.data.join("t-0/00000000000000000000.log");
    until("local retention", || !first.exists());
    node
}

/// The first file at or below `path` whose name ends with `suffix`.
fn object(path: PathBuf, suffix: &str) -> Option<PathBuf> {
    match fs::read_dir(&path) {
        Ok(entries) => entries.flatten().find_map(|it| object(it.path(), suffix)),
        Err(_) => path.to_str()?.ends_with(suffix).then_some(path),
    }
}

#[test]
fn doctor_accepts_a_working_store_and_reports_stopped_tiering() {
    let dir = tempfile::tempdir().unwrap();
    let node = with_remote_record(dir.path());
    let text = "can read its object store";
    until(text, || finds(tool(&node, "doctor"), "ok", text));
    assert!(node.terminate().success());
    let manifest = object(dir.path().join("data-remote"), "manifest").unwrap();
    fs::write(manifest, "damaged").unwrap();
    let node = Process::start(&dir.path().join("data"), broker::free_port(), &[ENABLED]);
    let text = "has stopped tiering";
    until(text, || finds(tool(&node, "doctor"), "error", text));
}

#[test]
fn restored_node_is_unhealthy_until_its_take_over_has_reached_the_store() {
    let dir = tempfile::tempdir().unwrap();
    assert!(with_remote_record(dir.path()).terminate().success());
    let [data, copy, store] = ["data", "copy", "copy-remote"].map(|it| dir.path().join(it));
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    assert!(copied.unwrap().success());
    fs::write(&store, "not a folder").unwrap();
    let settings = [ENABLED, "remote.log.manager.task.interval.ms=20"];
    let node = Process::start(&copy, broker::free_port(), &settings);
    let run = |line| tool(&node, line).output().unwrap();
    assert!(run("tiered take-over --yes").status.success());
    until("the alert", || {
        let health = run("cluster health");
        assert!(!health.status.success(), "{health:?}");
        format!("{health:?}").contains("has not yet compared")
    });
    // A link replaces the file in one step, so the node never sees an empty store.
    symlink(dir.path().join("data-remote"), dir.path().join("link")).unwrap();
    fs::rename(dir.path().join("link"), store).unwrap();
    until("the take-over", || run("cluster health").status.success());
    let read = run("consume t --from-beginning -n 2").stdout;
    assert_eq!(read, [record(0), record(1)].concat().as_bytes());
}

#[test]
fn take_over_names_a_topic_that_was_tiered_after_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let [data, copy] = ["data", "copy"].map(|it| dir.path().join(it));
    let start = |data| Process::start(data, broker::free_port(), &QUICK_TIERING);
    let enable = "config set remote.storage.enable=true --topic t";
    let node = start(&data);
    // Topic `t` is not in the first request.
    (0..9).for_each(|it| succeed(&node, &format!("topic create plain{it} -p 1")));
    succeed(&node, CREATE);
    produce(dir.path(), &node, &record(7));
    assert!(node.terminate().success());
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status();
    assert!(copied.unwrap().success());
    let node = start(&data);
    succeed(&node, enable);
    let node = upload_record(dir.path(), node);
    let second = data.join("t-0/00000000000000000001.log");
    until("local retention", || !second.exists());
    assert!(node.terminate().success());
    let node = start(&copy);
    let refused = tool(&node, "tiered take-over --yes").output().unwrap();
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && message.contains("has nothing of this cluster"),
        "{message}"
    );
    assert!(node.terminate().success());
    _ = fs::remove_dir_all(dir.path().join("copy-remote"));
    fs::rename(
        dir.path().join("data-remote"),
        dir.path().join("copy-remote"),
    )
    .unwrap();

    let node = start(&copy);
    let run = |line| tool(&node, line).output().unwrap();
    let refused = run("tiered take-over --yes");
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && message.contains("does not tier: t\n"),
        "{message}"
    );
    succeed(&node, enable);
    succeed(&node, "tiered take-over --yes");
    until("the take-over", || run("cluster health").status.success());
    assert_eq!(
        run("consume t --from-beginning -n 2").stdout,
        [record(7), record(0)].concat().as_bytes()
    );
}

#[test]
fn take_over_rejects_a_store_that_this_cluster_was_the_first_to_claim() {
    let dir = tempfile::tempdir().unwrap();
    let node = with_remote_record(dir.path());
    let run = |line| tool(&node, line).output().unwrap();
    for line in [
        "tiered take-over --yes",
        "tiered take-over --yes --keep-store",
    ] {
        let refused = run(line);
        let message = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && message.contains("no other copy"),
            "{message}"
        );
    }
    succeed(&node, "tiered take-over --yes --own-store");
    until("the take-over", || run("cluster health").status.success());
    let read = run("consume t --from-beginning -n 2").stdout;
    assert_eq!(read, [record(0), record(1)].concat().as_bytes());
}

#[test]
fn take_over_rejects_a_cluster_without_a_store() {
    let dir = tempfile::tempdir().unwrap();
    let node = Process::start(&dir.path().join("data"), broker::free_port(), &[]);
    for terms in ["", " --accept-loss", " --keep-store", " --skip-untiered"] {
        let line = format!("tiered take-over --yes{terms}");
        let refused = tool(&node, &line).output().unwrap();
        let message = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && message.contains("no broker of this cluster has"),
            "{refused:?}"
        );
    }
}

#[test]
fn consume_points_to_doctor_if_the_store_is_unreadable() {
    let dir = tempfile::tempdir().unwrap();
    assert!(with_remote_record(dir.path()).terminate().success());
    let store = dir.path().join("data-remote");
    fs::remove_dir_all(&store).unwrap();
    fs::write(&store, "not a folder").unwrap();
    let node = Process::start(&dir.path().join("data"), broker::free_port(), &[ENABLED]);
    until("the hint", || {
        let line = "consume t -o 0 -n 1 -X default.api.timeout.ms=1000";
        let failed = tool(&node, line).output().unwrap();
        let message = String::from_utf8_lossy(&failed.stderr);
        assert!(!failed.status.success(), "{failed:?}");
        message.contains("t-0: KAFKA_STORAGE_ERROR") && message.contains(" doctor` checks")
    });
}

#[test]
fn consume_warns_once_of_a_missing_object_and_continues_when_it_returns() {
    let dir = tempfile::tempdir().unwrap();
    let node = with_remote_record(dir.path());
    let segment = object(dir.path().join("data-remote"), ".segment").unwrap();
    let moved = dir.path().join("moved");
    fs::rename(&segment, &moved).unwrap();
    let mut consume = tool(&node, "consume t --from-beginning -n 2");
    consume.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = consume.spawn().unwrap();
    let lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let mut warnings = lines
        .map(Result::unwrap)
        .filter(|it| it.contains("warning: t-0: ") && it.contains("KAFKA_STORAGE_ERROR"));
    let has_warned = warnings.next().is_some();
    fs::rename(moved, segment).unwrap();
    let (repeats, output) = (warnings.count(), child.wait_with_output().unwrap());
    assert_eq!((has_warned, repeats), (true, 0), "{output:?}");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(output.stdout, [record(0), record(1)].concat().as_bytes());
}
