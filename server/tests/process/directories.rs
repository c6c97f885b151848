//! Data directories that a broker must refuse, and what a clean stop leaves in one.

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
    broker::{Process, free_port, refused},
    raw::Raw,
};

/// One line that says `what`, and no success.
fn one_line_says(refusal: (std::process::ExitStatus, String), what: &str) {
    let (status, told) = refusal;
    assert!(!status.success(), "{told}");
    assert_eq!(told.lines().count(), 1, "{told}");
    assert!(told.contains(what), "{told}");
}

#[test]
fn directory_in_use_is_refused_with_one_line_and_its_user_goes_on() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let broker = Process::start(&data, free_port(), &[]);
    one_line_says(refused(&data, &[]), "in use by another process");
    assert!(broker.terminate().success());
    // The lock went with its holder.
    assert!(
        Process::start(&data, free_port(), &[])
            .terminate()
            .success()
    );
}

#[test]
fn directory_of_another_cluster_is_refused_with_one_line() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    assert!(
        Process::start(&data, free_port(), &[])
            .terminate()
            .success()
    );
    let before = fs::read(data.join("meta.properties")).unwrap();
    one_line_says(
        refused(&data, &["ottla.cluster.id=AAAAAAAAAAAAAAAAAAAAAA"]),
        "belongs to cluster",
    );
    assert_eq!(fs::read(data.join("meta.properties")).unwrap(), before);
}

#[test]
fn directory_of_another_node_is_refused_with_one_line() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    assert!(
        Process::start(&data, free_port(), &[])
            .terminate()
            .success()
    );
    one_line_says(refused(&data, &["node.id=7"]), "node");
}

#[test]
fn directory_that_cannot_be_made_is_refused_with_one_line() {
    // A path below a file cannot be made even by root, who may write everywhere.
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    fs::write(&file, "not a directory").unwrap();
    let data = file.join("data");
    one_line_says(refused(&data, &[]), &data.display().to_string());
    assert_eq!(fs::read_to_string(&file).unwrap(), "not a directory");
}

#[test]
fn port_in_use_is_refused_with_one_line_and_leaves_the_directory_free() {
    let folder = tempfile::tempdir().unwrap();
    let broker = Process::start(&folder.path().join("one"), free_port(), &[]);
    let listeners = format!("listeners=PLAINTEXT://127.0.0.1:{}", broker.port);
    let data = folder.path().join("other");
    one_line_says(refused(&data, &[&listeners]), "taken by another process");
    assert!(
        Process::start(&data, free_port(), &[])
            .terminate()
            .success()
    );
}

#[test]
fn sigterm_under_load_ends_with_success_a_clean_mark_and_all_that_was_acknowledged() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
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
        // The producer does not stop for it.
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

/// Each partition of the topic `old`, with its error and whether it is shown with a leader; the
/// same whichever way it is asked for.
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

/// How long a consumer that would wait for long is kept from asking again for that partition of
/// `old`, which is lost.
fn held_up(port: u16, partition: i32) -> Duration {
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
    let asked = Instant::now();
    let fetched = raw.call(12, &request);
    let code = fetched.responses[0].partitions[0].error_code;
    assert_eq!(code, ErrorCode::KafkaStorageError as i16);
    asked.elapsed()
}

#[test]
fn broker_with_a_log_directory_that_cannot_be_read_at_its_start_serves_what_is_in_the_other() {
    let folder = tempfile::tempdir().unwrap();
    let [one, two, away] = &["one", "two", "away"].map(|name| folder.path().join(name));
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
        // Who asks for what is lost asks again and again.
        let config = ClientConfig {
            api_timeout: Duration::from_secs(5),
            ..ClientConfig::default()
        };
        let client = Client::new(io.clone(), [&address], config).unwrap();
        let impatient = Admin::with_client(client);
        let ends = async |name| {
            let latest = |partition| (TopicPartition::new(name, partition), OffsetSpec::Latest);
            let asked = [latest(0), latest(1)].into();
            let ends = impatient.list_offsets(&asked, IsolationLevel::ReadUncommitted);
            let ends = ends.await.into_values();
            let mut ends: Vec<_> = ends.map(|end| end.ok().map(|end| end.offset)).collect();
            ends.sort_unstable();
            ends
        };
        let is_here = |folder: &std::path::Path, name: &str| {
            let held = |partition| folder.join(format!("{name}-{partition}")).exists();
            [held(0), held(1)]
        };
        let in_one = is_here(one, "old");
        assert_ne!(in_one, is_here(two, "old"));
        assert_eq!(leaders_of_old(port), [(0, 0, true), (1, 0, true)]);
        assert!(broker.terminate().success());

        // What is a file cannot be read as a directory, by root neither.
        fs::rename(two, away).unwrap();
        fs::write(two, "a broken disk").unwrap();
        let broker = start(port);
        assert!(broker.errors().contains("log directory is offline"));
        assert_eq!(ends("old").await, [None, Some(1)]);
        let none = ErrorCode::LeaderNotAvailable as i16;
        let shown = |partition, is_here| match is_here {
            true => (partition, 0, true),
            false => (partition, none, false),
        };
        let expected = [shown(0, in_one[0]), shown(1, in_one[1])];
        assert_eq!(leaders_of_old(port), expected);
        let lost = i32::from(in_one[0]);
        assert!(held_up(port, lost) >= Duration::from_millis(100));
        create("new").await.unwrap();
        assert_eq!(ends("new").await, [Some(0), Some(0)]);
        assert_eq!(is_here(one, "new"), [true, true]);
        broker.kill();

        fs::remove_file(two).unwrap();
        fs::rename(away, two).unwrap();
        let broker = start(port);
        assert_eq!(ends("old").await, [Some(1), Some(1)]);
        assert!(broker.terminate().success());
    })
    .unwrap();
}
