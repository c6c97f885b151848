//! A log directory written by commit 1f233dd opens with its whole contents.

use std::{
    collections::BTreeMap,
    fmt::Write,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use bytes::Bytes;
use ottla_client::{
    TopicPartition,
    admin::{Admin, ConfigResource, ConfigSource},
};
use ottla_io::{Clock, real};
use ottla_wire::{
    messages::{
        FetchRequest,
        fetch_request::{FetchPartition, FetchTopic},
        fetch_response::PartitionData,
    },
    records::{BatchView, RecordIter, batches},
};

use crate::{
    broker::Process,
    cluster::{Ports, settings},
    misconfigured_nodes::TIMEOUT,
    raw::Raw,
};

/// The topic whose batches no consumer can decode.
const UNVALIDATED: &str = "unvalidated";

/// The fixture's cluster id, and retention under which its age does not matter.
const OVERRIDES: [&str; 5] = [
    "ottla.cluster.id=q3JbT0n8RmGx5wYc1LdKpA",
    "min.insync.replicas=1",
    "log.retention.ms=-1",
    "offsets.retention.minutes=2000000000",
    "ottla.reserve.bytes=0",
];

fn fixture(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/format-1");
    dir.join(name)
}

fn copy_fixture(dir: &Path) -> PathBuf {
    let mut copy = Command::new("cp");
    copy.arg("-r").arg(fixture("data")).arg(dir);
    assert!(copy.status().unwrap().success());
    dir.join("data")
}

fn start(data: &Path, voter: Ports, port: u16, more: &[&str]) -> Process {
    let settings = settings(&[voter], 0);
    let settings = settings.iter().map(String::as_str).chain(OVERRIDES);
    let settings: Vec<&str> = settings.chain(more.iter().copied()).collect();
    Process::start(data, port, &settings)
}

/// Fetches from `offset`, and retries while the partition has no leader yet.
async fn fetch(io: &impl Clock, port: u16, name: &TopicPartition, offset: i64) -> PartitionData {
    let request = FetchRequest {
        replica_id: -1,
        max_bytes: 1 << 20,
        topics: vec![FetchTopic {
            topic: name.topic.clone(),
            partitions: vec![FetchPartition {
                partition: name.partition,
                fetch_offset: offset,
                partition_max_bytes: 1 << 20,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    loop {
        let mut response = Raw::connect(port).call(12, &request);
        let data = response.responses.remove(0).partitions.remove(0);
        if data.error_code == 0 {
            return data;
        }
        io.sleep(Duration::from_millis(50)).await;
    }
}

fn write_batch(text: &mut String, batch: &BatchView, has_readable_records: bool) {
    batch.check_crc().unwrap();
    let header = batch.header();
    let (offset, epoch) = (header.base_offset, header.partition_leader_epoch);
    let (bytes, crc) = (batch.size(), header.crc);
    writeln!(
        text,
        "  batch offset={offset} epoch={epoch} bytes={bytes} crc={crc:08x}"
    )
    .unwrap();
    if !has_readable_records {
        return;
    }
    let show = |bytes: Option<&[u8]>| {
        bytes.map_or("null".into(), |bytes| {
            format!("\"{}\"", bytes.escape_ascii())
        })
    };
    for record in RecordIter::new(header, &batch.records(1 << 20).unwrap()) {
        let record = record.unwrap();
        let (key, value) = (show(record.key), show(record.value));
        write!(
            text,
            "    {} {} {key} {value}",
            record.offset, record.timestamp
        )
        .unwrap();
        for header in record.headers.iter() {
            write!(
                text,
                " {}={}",
                header.key.escape_ascii(),
                show(header.value)
            )
            .unwrap();
        }
        text.push('\n');
    }
}

async fn write_partition(text: &mut String, io: &impl Clock, port: u16, name: &TopicPartition) {
    // A fetch below the log start offset fails, so this begins inside every log.
    let data = fetch(io, port, name, 1).await;
    let (mut offset, end) = (data.log_start_offset, data.high_watermark);
    let TopicPartition { topic, partition } = name;
    writeln!(
        text,
        "partition {topic}-{partition} start={offset} end={end}"
    )
    .unwrap();
    while offset < end {
        let records = fetch(io, port, name, offset).await.records;
        for batch in batches(records.unwrap_or_else(Bytes::new)) {
            let batch = batch.unwrap();
            write_batch(text, &batch, *topic != UNVALIDATED);
            offset = batch.next_offset();
        }
    }
}

/// Everything that a broker serves, in the form of `contents.txt`.
fn contents(broker: &Process) -> String {
    let read = |io: real::RealIo| async move {
        let admin = Admin::new(io.clone(), [broker.address()]).unwrap();
        let mut topics = admin.list_topics().await.unwrap();
        topics.retain(|topic| !topic.is_internal);
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        let mut text = String::new();
        for topic in &topics {
            writeln!(text, "topic {}", topic.name).unwrap();
            let resource = ConfigResource::topic(topic.name.clone());
            let mut configs = admin.describe_configs(&resource, None).await.unwrap();
            configs.sort_by(|a, b| a.name.cmp(&b.name));
            for config in configs {
                if matches!(
                    config.source,
                    ConfigSource::Topic | ConfigSource::DynamicBroker
                ) {
                    writeln!(text, "  config {}={}", config.name, config.value.unwrap()).unwrap();
                }
            }
        }
        for topic in &topics {
            for partition in &topic.partitions {
                let name = TopicPartition::new(topic.name.clone(), partition.index);
                write_partition(&mut text, &io, broker.port, &name).await;
            }
        }
        // This waits until the coordinator has loaded the group.
        admin.list_group_offsets("billing", None).await.unwrap();
        for group in admin.list_groups().await.unwrap() {
            writeln!(text, "group {}", group.group_id).unwrap();
            for (name, commit) in admin
                .list_group_offsets(group.group_id, None)
                .await
                .unwrap()
            {
                let TopicPartition { topic, partition } = name;
                let (offset, metadata) = (commit.offset, commit.metadata);
                writeln!(text, "  commit {topic}-{partition} {offset} {metadata:?}").unwrap();
            }
        }
        text
    };
    let text = real::run(|io| async move { io.timeout(TIMEOUT, read(io.clone())).await });
    text.unwrap().expect("the broker serves every partition")
}

#[test]
fn format_1_directory_opens_whole_after_a_clean_shutdown_and_after_a_crash() {
    let expected = fs::read_to_string(fixture("contents.txt")).unwrap();
    for is_clean in [true, false] {
        let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::free());
        let data = copy_fixture(dir.path());
        if !is_clean {
            // Without these, recovery reads every segment.
            fs::remove_file(data.join(".kafka_cleanshutdown")).unwrap();
            fs::remove_file(data.join("recovery-point-offset-checkpoint")).unwrap();
        }
        for _ in 0..2 {
            let broker = start(&data, ports, ports.clients, &[]);
            assert_eq!(contents(&broker), expected, "clean: {is_clean}");
            assert!(broker.terminate().success());
        }
    }
}

#[test]
fn stored_batches_that_the_validator_rejects_still_replicate() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::free());
    let leader = start(&copy_fixture(dir.path()), ports, ports.clients, &[]);
    let port = Ports::free().clients;
    let listeners = format!("listeners=PLAINTEXT://127.0.0.1:{port}");
    let more = ["node.id=2", "process.roles=broker", &listeners];
    let follower = start(&dir.path().join("follower"), ports, port, &more);
    let replicated = real::run(|io| async move {
        let admin = Admin::new(io.clone(), [leader.address()]).unwrap();
        let moves = BTreeMap::from([(TopicPartition::new(UNVALIDATED, 0), Some(vec![1, 2]))]);
        let isr = async || {
            admin.describe_topic(UNVALIDATED).await.unwrap().partitions[0]
                .isr
                .len()
        };
        let in_sync = async {
            while isr().await < 2 {
                // The controller rejects this until the follower is registered.
                let _ = admin.reassign_partitions(&moves).await;
                io.sleep(Duration::from_millis(100)).await;
            }
        };
        io.timeout(TIMEOUT, in_sync).await
    });
    assert!(replicated.unwrap().is_some());
    let segment = "unvalidated-0/00000000000000000000.log";
    let original = fs::read(fixture("data").join(segment)).unwrap();
    assert_eq!(fs::read(follower.data.join(segment)).unwrap(), original);
}
