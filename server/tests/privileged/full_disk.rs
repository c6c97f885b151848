//! A disk that fills up under the broker, and has room again.
//!
//! The disk is a small tmpfs in a mount namespace of a process that does nothing else, so that the disk outlives the broker
//! and nothing is left behind however the test ends; we reach it through `/proc/PID/root`.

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

/// Mounts a small disk, says so, and holds it until its standard input ends, as it does when we do.
const HOLD_SMALL_DISK: &str = r#"mount -t "$1" -o "$2" none "$3" && echo && exec cat"#;

/// What each directory keeps in reserve unless it is told otherwise.
const RESERVE_BYTES: u64 = 8 << 20;

/// A small disk that brokers can be started on.
struct SmallDisk {
    holder: Child,
    mounted: PathBuf,
}

impl SmallDisk {
    /// None if this process may not mount one.
    fn mount(folder: &Path, kind: &str) -> Option<Self> {
        let mounted = folder.join("disk");
        fs::create_dir(&mounted).unwrap();
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private"]);
        command.args(["sh", "-c", HOLD_SMALL_DISK, "sh", kind, DISK]);
        command.arg(&mounted);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = command.spawn().ok()?;
        let mut line = String::new();
        let mut said = BufReader::new(holder.stdout.take().unwrap());
        if said.read_line(&mut line).unwrap() == 0 {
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

    /// A file on it, as we see it.
    fn path(&self, name: &str) -> PathBuf {
        let root = format!("/proc/{}/root{}", self.holder.id(), self.mounted.display());
        Path::new(&root).join(name)
    }

    /// Waits until a broker that was just started has its reserve.
    async fn has_reserve(&self, io: &RealIo) {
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
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(folder.path(), "ramfs").expect(NEEDS_ROOT);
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

fn producer(io: &RealIo, address: &str, patience: Duration) -> Producer<RealIo> {
    let config = ProducerConfig {
        idempotent: false,
        delivery_timeout: patience,
        ..ProducerConfig::default()
    };
    Producer::builder(io.clone(), [address])
        .config(config)
        .build()
        .unwrap()
}

/// The last refusal of a broker that made a send fail.
fn refusal(failure: &SendFailure) -> Option<ErrorCode> {
    match failure {
        SendFailure::Broker(error) => Some(error.code),
        SendFailure::TimedOut { last: Some(last) } => refusal(last),
        _ => None,
    }
}

/// Fills the last page of the metadata log, which may have room: topics are created until one is
/// refused, then producers are until one is. Gives the topics that were acknowledged; there is no room
/// for their folders.
async fn metadata_is_refused(admin: &Admin<RealIo>, port: u16, round: usize) -> Vec<String> {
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
    // A block of a thousand ids may be at hand.
    let refused = loop {
        if let Err(code) = init_producer_id(&mut raw) {
            break code;
        }
    };
    assert_eq!(refused, ErrorCode::CoordinatorLoadInProgress);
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
    let answer = raw.call(4, &request);
    match ErrorCode::from(answer.error_code) {
        ErrorCode::None => Ok(answer.producer_id),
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

pub(crate) fn full_disk_refuses_produce_serves_reads_and_goes_on_when_there_is_room() {
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(folder.path(), "tmpfs").expect(NEEDS_ROOT);
    let broker = disk.start(free_port());
    let (ballast, rest) = (disk.path("ballast"), disk.path("ballast-of-the-rest"));
    real::run(|io| async move {
        let address = broker.address();
        let admin = Admin::new(io.clone(), [&address]).unwrap();
        admin
            .create_topic(NewTopic::new(TOPIC, 1, 1))
            .await
            .unwrap();
        // A refusal is to be seen, not tried again for two minutes.
        let sender = producer(&io, &address, Duration::from_secs(2));
        let patient = producer(&io, &address, Duration::from_secs(120));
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
            let refused = loop {
                let value = format!("{round}/more/{}", "v".repeat(1000));
                match sender
                    .send(Record::to(TOPIC).partition(0).value(value.clone()))
                    .await
                {
                    // The last page had room.
                    Ok(_) => acknowledged.push(value),
                    Err(error) => break error,
                }
            };
            assert_eq!(
                refusal(&refused.reason),
                Some(ErrorCode::KafkaStorageError),
                "{refused:?}"
            );
            // The metadata log's last page may have room, as the topic's had.
            fill(&rest);
            let unopened = metadata_is_refused(&admin, broker.port, round).await;
            assert_eq!(
                read(&io, &address, acknowledged.len()).await.len(),
                acknowledged.len()
            );
            fs::remove_file(&ballast).unwrap();
            fs::remove_file(&rest).unwrap();
            // What was refused works now, and what was acknowledged is made good.
            let topic = NewTopic::new(format!("refused-{round}"), 1, 1);
            admin.create_topic(topic).await.unwrap();
            assert!(init_producer_id(&mut Raw::connect(broker.port)).is_ok());
            for topic in unopened {
                let record = Record::to(topic.as_str()).partition(0).value("late");
                patient.send(record).await.unwrap();
            }
        }
        let value = "the last one".to_owned();
        sender
            .send(Record::to(TOPIC).partition(0).value(value.clone()))
            .await
            .unwrap();
        acknowledged.push(value);
        // What was refused may not be there: nobody but us wrote, and the offsets are ours.
        assert_eq!(read(&io, &address, acknowledged.len()).await, acknowledged);
        assert!(broker.terminate().success());
    })
    .unwrap();
}

pub(crate) fn broker_killed_on_a_full_disk_starts_there_and_deletes_topics() {
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(folder.path(), "tmpfs").expect(NEEDS_ROOT);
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
        disk.has_reserve(&io).await;
        fill(&disk.path("ballast"));
        let first = (TopicPartition::new(TOPIC, 0), 1);
        let deleted = admin.delete_records(&BTreeMap::from([first])).await;
        assert!(deleted.values().all(|outcome| outcome.is_ok()), "{deleted:?}");
        // The second start finds the room that the first one has made.
        for _ in 0..2 {
            broker.kill();
            broker = disk.start(port);
            let refused = sender.send(record(TOPIC)).await.unwrap_err();
            let code = refusal(&refused.reason);
            assert_eq!(code, Some(ErrorCode::KafkaStorageError), "{refused:?}");
            assert_eq!(read(&io, &address, 1).await, ["value"]);
        }
        admin.delete_topic(TOPIC).await.unwrap();
        let refused = admin.create_topic(NewTopic::new("next", 1, 1)).await;
        assert!(matches!(refused, Err(AdminError::Broker(error)) if error.code == ErrorCode::KafkaStorageError));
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
