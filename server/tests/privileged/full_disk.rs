//! The broker's disk fills up, and space is freed again.
//!
//! The disk is a small tmpfs in the mount namespace of an idle helper process. It therefore
//! outlives the broker, and is cleaned up however the test ends. The test accesses it through
//! `/proc/PID/root`.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, ErrorKind, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use ottla_client::{
    ErrorCode,
    admin::{Admin, AdminError, NewTopic},
    consumer::{AutoOffsetReset, Consumer, ConsumerConfig},
};
use ottla_client::{
    TopicPartition,
    producer::{Producer, ProducerConfig, Record, SendFailure},
};
use ottla_io::{
    Clock,
    real::{self, RealIo},
};

use ottla_wire::messages::InitProducerIdRequest;

use crate::{
    broker::{Process, arguments, binary, free_port, piped},
    raw::Raw,
};

const TOPIC: &str = "full";
const DISK: &str = "size=48m";
const NEEDS_ROOT: &str = "mounting a file system needs root and unshare";

/// Mounts a small disk, prints a line, and keeps the mount until standard input closes, which
/// happens when the test exits.
const HOLD_SMALL_DISK: &str = r#"mount -t "$1" -o "$2" none "$3" && echo && exec cat"#;

/// The default of `ottla.reserve.bytes`, for each log directory.
const RESERVE_BYTES: u64 = 8 << 20;

struct SmallDisk {
    holder: Child,
    mounted: PathBuf,
}

impl SmallDisk {
    /// Returns `None` if this process lacks permission to mount.
    fn mount(dir: &Path, kind: &str) -> Option<Self> {
        let mounted = dir.join("disk");
        fs::create_dir(&mounted).unwrap();
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private"]);
        command.args(["sh", "-c", HOLD_SMALL_DISK, "sh", kind, DISK]);
        command.arg(&mounted);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = command.spawn().ok()?;
        let mut line = String::new();
        let mut stdout = BufReader::new(holder.stdout.take().unwrap());
        if stdout.read_line(&mut line).unwrap() == 0 {
            holder.wait().unwrap();
            return None;
        }
        Some(Self { holder, mounted })
    }

    fn start(&self, port: u16) -> Process {
        let mut command = Command::new("nsenter");
        command.arg(format!("--mount=/proc/{}/ns/mnt", self.holder.id()));
        let data = self.mounted.join("data");
        command.arg(binary()).args(arguments(&data, port, &[]));
        piped(&mut command, &self.mounted);
        Process::of(command.spawn().unwrap(), &self.mounted, port)
    }

    /// The path of a file on the disk, from outside the mount namespace.
    fn path(&self, name: &str) -> PathBuf {
        let root = format!("/proc/{}/root{}", self.holder.id(), self.mounted.display());
        Path::new(&root).join(name)
    }

    /// Waits until a newly started broker has allocated its reserve file.
    async fn wait_for_reserve(&self, io: &RealIo) {
        let reserve = self.path("data/ottla-reserve");
        while fs::metadata(&reserve).map_or(0, |file| file.len()) < RESERVE_BYTES {
            io.sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}

pub(crate) fn can_mount() -> bool {
    SmallDisk::mount(tempfile::tempdir().unwrap().path(), "tmpfs").is_some()
}

pub(crate) fn file_system_that_reports_no_size_accepts_writes() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(dir.path(), "ramfs").expect(NEEDS_ROOT);
    let broker = disk.start(free_port());
    real::run(|io| async move {
        let admin = Admin::new(io.clone(), [broker.address()]).unwrap();
        admin
            .create_topic(NewTopic::new(TOPIC, 1, 1))
            .await
            .unwrap();
        let producer = Producer::builder(io, [broker.address()]).build().unwrap();
        let sent = producer.send(Record::to(TOPIC).value("value")).await;
        assert_eq!(sent.unwrap().offset, 0);
        assert_eq!(broker.errors(), "");
    })
    .unwrap();
}

/// Fills the disk to the last byte.
fn fill(ballast: &Path) {
    let mut file = fs::File::create(ballast).unwrap();
    for size in [1 << 20, 4096, 1] {
        let chunk = vec![b'x'; size];
        loop {
            match file.write(&chunk) {
                Ok(written) if written == size => {}
                Ok(_) => break,
                Err(error) => {
                    assert_eq!(error.kind(), ErrorKind::StorageFull);
                    break;
                }
            }
        }
    }
}

fn producer(io: &RealIo, address: &str, delivery_timeout: Duration) -> Producer<RealIo> {
    let config = ProducerConfig {
        idempotent: false,
        delivery_timeout,
        ..ProducerConfig::default()
    };
    Producer::builder(io.clone(), [address])
        .config(config)
        .build()
        .unwrap()
}

/// The last broker error code of a failed send.
fn last_error_code(failure: &SendFailure) -> Option<ErrorCode> {
    match failure {
        SendFailure::Broker(error) => Some(error.code),
        SendFailure::TimedOut { last: Some(last) } => last_error_code(last),
        _ => None,
    }
}

/// Uses up the last page of the metadata log: creates topics until one is rejected, then allocates
/// producer ids until one is rejected. Returns the acknowledged topics, whose partition directories
/// do not fit on the disk.
async fn fill_metadata_log(admin: &Admin<RealIo>, port: u16, round: usize) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for number in 0.. {
        let name = format!("unopened-{round}-{number}");
        match admin.create_topic(NewTopic::new(name.as_str(), 1, 1)).await {
            Ok(_) => acknowledged.push(name),
            Err(AdminError::Broker(error)) => {
                assert_eq!(error.code, ErrorCode::KafkaStorageError);
                break;
            }
            Err(error) => panic!("{error}"),
        }
    }
    let mut raw = Raw::connect(port);
    // The broker may still hold a block of 1,000 producer ids.
    let rejected = loop {
        if let Err(code) = init_producer_id(&mut raw) {
            break code;
        }
    };
    assert_eq!(rejected, ErrorCode::CoordinatorLoadInProgress);
    acknowledged
}

fn init_producer_id(raw: &mut Raw) -> Result<i64, ErrorCode> {
    let request = InitProducerIdRequest {
        transactional_id: None,
        transaction_timeout_ms: i32::MAX,
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    };
    let response = raw.call(4, &request);
    match ErrorCode::from(response.error_code) {
        ErrorCode::None => Ok(response.producer_id),
        code => Err(code),
    }
}

/// The first `count` values of the topic.
async fn read(io: &RealIo, address: &str, count: usize) -> Vec<bytes::Bytes> {
    let config = ConsumerConfig {
        auto_offset_reset: AutoOffsetReset::Earliest,
        ..ConsumerConfig::default()
    };
    let mut consumer = Consumer::new(io.clone(), [address], config).unwrap();
    consumer.assign([TopicPartition::new(TOPIC, 0)]);
    let mut values = Vec::new();
    while values.len() < count {
        let records = consumer.poll(Duration::from_secs(10)).await.unwrap();
        values.extend(records.into_iter().map(|record| record.value.unwrap()));
    }
    consumer.close().await.unwrap();
    values
}

fn assert_health_names_the_full_disk(address: &str) {
    let mut command = Command::new(binary());
    let output = command.args(["cluster", "health", "-b", address]).output();
    let output = output.unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    let problem = "has a full disk, which rejects records: full-0";
    assert!(
        !output.status.success() && errors.contains(problem),
        "{errors}"
    );
}

pub(crate) fn full_disk_rejects_produce_serves_fetches_and_recovers_when_space_is_freed() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(dir.path(), "tmpfs").expect(NEEDS_ROOT);
    let broker = disk.start(free_port());
    let (ballast, rest) = (disk.path("ballast"), disk.path("ballast-of-the-rest"));
    real::run(|io| async move {
        let address = broker.address();
        let admin = Admin::new(io.clone(), [&address]).unwrap();
        admin
            .create_topic(NewTopic::new(TOPIC, 1, 1))
            .await
            .unwrap();
        // A short delivery timeout surfaces the error instead of retrying for two minutes.
        let sender = producer(&io, &address, Duration::from_secs(2));
        let retrying = producer(&io, &address, Duration::from_secs(120));
        let mut acknowledged = Vec::new();
        for round in 0..3 {
            for number in 0..100 {
                let value = format!("{round}/{number}/{}", "v".repeat(1000));
                sender
                    .send(Record::to(TOPIC).partition(0).value(value.clone()))
                    .await
                    .unwrap();
                acknowledged.push(value);
            }
            fill(&ballast);
            let rejected = loop {
                let value = format!("{round}/more/{}", "v".repeat(1000));
                match sender
                    .send(Record::to(TOPIC).partition(0).value(value.clone()))
                    .await
                {
                    // The last page still had free space.
                    Ok(_) => acknowledged.push(value),
                    Err(error) => break error,
                }
            };
            assert_eq!(
                last_error_code(&rejected.reason),
                Some(ErrorCode::KafkaStorageError),
                "{rejected:?}"
            );
            assert_health_names_the_full_disk(&address);
            // The last page of the metadata log may also have free space.
            fill(&rest);
            let unopened = fill_metadata_log(&admin, broker.port, round).await;
            assert_eq!(
                read(&io, &address, acknowledged.len()).await.len(),
                acknowledged.len()
            );
            fs::remove_file(&ballast).unwrap();
            fs::remove_file(&rest).unwrap();
            // Rejected operations now succeed, and the acknowledged topics become usable.
            let topic = NewTopic::new(format!("refused-{round}"), 1, 1);
            admin.create_topic(topic).await.unwrap();
            assert!(init_producer_id(&mut Raw::connect(broker.port)).is_ok());
            for topic in unopened {
                let record = Record::to(topic.as_str()).partition(0).value("late");
                retrying.send(record).await.unwrap();
            }
        }
        let value = "the last one".to_owned();
        sender
            .send(Record::to(TOPIC).partition(0).value(value.clone()))
            .await
            .unwrap();
        acknowledged.push(value);
        // Rejected records must be absent. This test is the only producer, so the log must match
        // exactly.
        assert_eq!(read(&io, &address, acknowledged.len()).await, acknowledged);
        assert!(broker.terminate().success());
    })
    .unwrap();
}

pub(crate) fn broker_killed_on_a_full_disk_restarts_and_deletes_topics() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(dir.path(), "tmpfs").expect(NEEDS_ROOT);
    let port = free_port();
    let mut broker = disk.start(port);
    real::run(|io| async move {
        let address = broker.address();
        let admin = Admin::new(io.clone(), [&address]).unwrap();
        admin
            .create_topic(NewTopic::new(TOPIC, 1, 1))
            .await
            .unwrap();
        let sender = producer(&io, &address, Duration::from_secs(2));
        let record = |topic: &'static str| Record::to(topic).partition(0).value("value");
        for _ in 0..2 {
            sender.send(record(TOPIC)).await.unwrap();
        }
        disk.wait_for_reserve(&io).await;
        fill(&disk.path("ballast"));
        let first = (TopicPartition::new(TOPIC, 0), 1);
        let deleted = admin.delete_records(&BTreeMap::from([first])).await;
        assert!(deleted.values().all(|outcome| outcome.is_ok()), "{deleted:?}");
        // The second start finds the space that the first one freed.
        for _ in 0..2 {
            broker.kill();
            broker = disk.start(port);
            let rejected = sender.send(record(TOPIC)).await.unwrap_err();
            let code = last_error_code(&rejected.reason);
            assert_eq!(code, Some(ErrorCode::KafkaStorageError), "{rejected:?}");
            assert_eq!(read(&io, &address, 1).await, ["value"]);
        }
        admin.delete_topic(TOPIC).await.unwrap();
        let rejected = admin.create_topic(NewTopic::new("next", 1, 1)).await;
        assert!(matches!(rejected, Err(AdminError::Broker(error)) if error.code == ErrorCode::KafkaStorageError));
        fs::remove_file(disk.path("ballast")).unwrap();
        admin
            .create_topic(NewTopic::new("next", 1, 1))
            .await
            .unwrap();
        sender.send(record("next")).await.unwrap();
        assert!(broker.terminate().success());
    })
    .unwrap();
}
