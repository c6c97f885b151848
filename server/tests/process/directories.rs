//! Log directories that a broker must reject or take offline, and their state after a clean
//! shutdown.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use ottla_client::{
    Client, ClientConfig, IsolationLevel, OffsetSpec, TopicPartition,
    admin::{Admin, NewTopic},
    producer::{Producer, Record},
};
use ottla_io::{Spawn, real};
use ottla_wire::{
    ErrorCode,
    messages::{
        DescribeTopicPartitionsRequest, FetchRequest, MetadataRequest,
        describe_topic_partitions_request::TopicRequest,
        fetch_request::{FetchPartition, FetchTopic},
        metadata_request::MetadataRequestTopic,
    },
};

use crate::{
    broker::{Process, failed_start, free_port},
    raw::Raw,
};

/// Asserts that start-up failed with one line that contains `expected`.
fn assert_one_line_error(failure: (std::process::ExitStatus, String), expected: &str) {
    let (status, errors) = failure;
    assert!(!status.success(), "{errors}");
    assert_eq!(errors.lines().count(), 1, "{errors}");
    assert!(errors.contains(expected), "{errors}");
}

#[test]
fn locked_log_dir_fails_startup_with_one_line_and_its_owner_keeps_running() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let broker = Process::start(&data, free_port(), &[]);
    assert_one_line_error(failed_start(&data, &[]), "in use by another process");
    assert!(broker.terminate().success());
    // The lock is released when its holder exits.
    assert!(
        Process::start(&data, free_port(), &[])
            .terminate()
            .success()
    );
}

#[test]
fn log_dir_of_another_cluster_fails_startup_with_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    assert!(
        Process::start(&data, free_port(), &[])
            .terminate()
            .success()
    );
    let before = fs::read(data.join("meta.properties")).unwrap();
    assert_one_line_error(
        failed_start(&data, &["ottla.cluster.id=AAAAAAAAAAAAAAAAAAAAAA"]),
        "belongs to cluster",
    );
    assert_eq!(fs::read(data.join("meta.properties")).unwrap(), before);
}

#[test]
fn log_dir_of_another_node_fails_startup_with_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    assert!(
        Process::start(&data, free_port(), &[])
            .terminate()
            .success()
    );
    assert_one_line_error(failed_start(&data, &["node.id=7"]), "node");
}

#[test]
fn log_dir_that_cannot_be_created_fails_startup_with_one_line() {
    // Even root cannot create a directory below a regular file.
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "not a directory").unwrap();
    let data = file.join("data");
    assert_one_line_error(failed_start(&data, &[]), &data.display().to_string());
    assert_eq!(fs::read_to_string(&file).unwrap(), "not a directory");
}

#[test]
fn port_in_use_fails_startup_with_one_line_and_releases_the_log_dir() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Process::start(&dir.path().join("one"), free_port(), &[]);
    let listeners = format!("listeners=PLAINTEXT://127.0.0.1:{}", broker.port);
    let data = dir.path().join("other");
    assert_one_line_error(
        failed_start(&data, &[&listeners]),
        "already in use by another process",
    );
    assert!(
        Process::start(&data, free_port(), &[])
            .terminate()
            .success()
    );
}

#[test]
fn sigterm_under_load_shuts_down_cleanly_and_keeps_acknowledged_records() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let broker = Process::start(&data, free_port(), &[]);
    let (address, port) = (broker.address(), broker.port);
    real::run(|io| async move {
        let admin = Admin::new(io.clone(), [&address]).unwrap();
        admin
            .create_topic(NewTopic::new("load", 1, 1))
            .await
            .unwrap();
        let producer = Arc::new(Producer::builder(io.clone(), [&address]).build().unwrap());
        let stop = Arc::new(AtomicBool::new(false));
        let (counted, mut count) = tokio::sync::mpsc::unbounded_channel();
        let load = io.spawn("load", {
            let (producer, stop) = (Arc::clone(&producer), Arc::clone(&stop));
            async move {
                let mut sent = 0_i64;
                while !stop.load(Ordering::Relaxed) {
                    let record = Record::to("load").partition(0).value(sent.to_string());
                    producer.send(record).await.unwrap();
                    sent += 1;
                    let _ = counted.send(());
                }
                sent
            }
        });
        for _ in 0..100 {
            count.recv().await.unwrap();
        }
        // The producer keeps sending during the shutdown.
        assert!(broker.terminate().success());
        assert!(data.join(".kafka_cleanshutdown").exists());
        let broker = Process::start(&data, port, &[]);
        while count.try_recv().is_ok() {}
        for _ in 0..100 {
            count.recv().await.unwrap();
        }
        stop.store(true, Ordering::Relaxed);
        let sent = load.await.unwrap();
        let name = TopicPartition::new("load", 0);
        let ends = admin
            .list_offsets(
                &[(name.clone(), OffsetSpec::Latest)].into(),
                IsolationLevel::ReadUncommitted,
            )
            .await;
        assert_eq!(ends[&name].as_ref().unwrap().offset, sent);
        assert!(broker.terminate().success());
    })
    .unwrap();
}

/// Each partition of the topic `old`, with its error code and whether it has a leader. Asserts that
/// Metadata and DescribeTopicPartitions agree.
fn leaders_of_old(port: u16) -> Vec<(i32, i16, bool)> {
    let mut raw = Raw::connect(port);
    let topic = MetadataRequestTopic {
        name: Some("old".into()),
        ..Default::default()
    };
    let request = MetadataRequest {
        topics: Some(vec![topic]),
        ..Default::default()
    };
    let metadata = raw.call(12, &request);
    let shown = metadata.topics[0].partitions.iter();
    let shown = shown.map(|it| (it.partition_index, it.error_code, it.leader_id >= 0));
    let mut shown: Vec<_> = shown.collect();
    shown.sort_unstable();
    let topic = TopicRequest {
        name: "old".into(),
        ..Default::default()
    };
    let request = DescribeTopicPartitionsRequest {
        topics: vec![topic],
        ..Default::default()
    };
    let described = raw.call(0, &request);
    let also = described.topics[0].partitions.iter();
    let also = also.map(|it| (it.partition_index, it.error_code, it.leader_id >= 0));
    assert_eq!(also.collect::<Vec<_>>(), shown);
    shown
}

/// How long the broker delays its error response to a long-polling fetch of an offline partition of
/// `old`.
fn fetch_error_delay(port: u16, partition: i32) -> Duration {
    let partition = FetchPartition {
        partition,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let request = FetchRequest {
        max_wait_ms: 30_000,
        min_bytes: 1,
        topics: vec![FetchTopic {
            topic: "old".into(),
            partitions: vec![partition],
            ..Default::default()
        }],
        session_epoch: -1,
        ..Default::default()
    };
    let mut raw = Raw::connect(port);
    let start = Instant::now();
    let fetched = raw.call(12, &request);
    let code = fetched.responses[0].partitions[0].error_code;
    assert_eq!(code, ErrorCode::KafkaStorageError as i16);
    start.elapsed()
}

#[test]
fn unreadable_log_dir_at_startup_goes_offline_and_the_other_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let [one, two, away] = &["one", "two", "away"].map(|name| dir.path().join(name));
    let both = format!("log.dirs={},{}", one.display(), two.display());
    let start = |port| Process::start(one, port, &[&both]);
    let broker = start(free_port());
    let (address, port) = (broker.address(), broker.port);
    real::run(|io| async move {
        let admin = Admin::new(io.clone(), [&address]).unwrap();
        let create = |name| admin.create_topic(NewTopic::new(name, 2, 1));
        create("old").await.unwrap();
        let producer = Producer::builder(io.clone(), [&address]).build().unwrap();
        for partition in [0, 1] {
            let record = Record::to("old").partition(partition).value("kept");
            producer.send(record).await.unwrap();
        }
        // Requests for an offline partition are retried until the API timeout, so shorten it.
        let config = ClientConfig {
            api_timeout: Duration::from_secs(5),
            ..ClientConfig::default()
        };
        let client = Client::new(io.clone(), [&address], config).unwrap();
        let short_timeout_admin = Admin::with_client(client);
        let end = async |admin: &Admin<_>, name, partition| {
            let specs = [(TopicPartition::new(name, partition), OffsetSpec::Latest)].into();
            let ends = admin.list_offsets(&specs, IsolationLevel::ReadUncommitted);
            ends.await.into_values().next().unwrap().map(|it| it.offset)
        };
        let ends = async |name| [end(&admin, name, 0).await, end(&admin, name, 1).await];
        let is_here = |dir: &std::path::Path, name: &str| {
            let held = |partition| dir.join(format!("{name}-{partition}")).exists();
            [held(0), held(1)]
        };
        let in_one = is_here(one, "old");
        assert_ne!(in_one, is_here(two, "old"));
        assert_eq!(leaders_of_old(port), [(0, 0, true), (1, 0, true)]);
        assert!(broker.terminate().success());

        // Even root cannot read a regular file as a directory.
        fs::rename(two, away).unwrap();
        fs::write(two, "a broken disk").unwrap();
        let broker = start(port);
        assert!(broker.errors().contains("log directory is offline"));
        let offline = i32::from(in_one[0]);
        assert_eq!(end(&admin, "old", 1 - offline).await, Ok(1));
        assert!(end(&short_timeout_admin, "old", offline).await.is_err());
        let none = ErrorCode::LeaderNotAvailable as i16;
        let shown = |partition, is_here| match is_here {
            true => (partition, 0, true),
            false => (partition, none, false),
        };
        let expected = [shown(0, in_one[0]), shown(1, in_one[1])];
        assert_eq!(leaders_of_old(port), expected);
        assert!(fetch_error_delay(port, offline) >= Duration::from_millis(100));
        create("new").await.unwrap();
        assert_eq!(ends("new").await, [Ok(0), Ok(0)]);
        assert_eq!(is_here(one, "new"), [true, true]);
        broker.kill();

        fs::remove_file(two).unwrap();
        fs::rename(away, two).unwrap();
        let broker = start(port);
        assert_eq!(ends("old").await, [Ok(1), Ok(1)], "{}", broker.errors());
        assert!(broker.terminate().success());
    })
    .unwrap();
}
