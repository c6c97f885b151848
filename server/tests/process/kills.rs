//! Repeated SIGKILL or power loss under load.
//!
//! Idempotent producers write numbered records to a few partitions while a group member consumes
//! and commits. The broker crashes after a random number of acknowledgements, sometimes during
//! start-up, and restarts with the same log directory and port. The test checks that:
//!
//! - every acknowledged record is in the log exactly once, in its producer's order;
//! - every other record is in the log at most once;
//! - every consumed record matches the log;
//! - no committed offset has decreased;
//! - acknowledged topic creations and deletions persist.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    env,
    path::Path,
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use ottla_client::{
    Backoff, ClientConfig, OffsetSpec, Str, TopicPartition,
    admin::{Admin, NewTopic},
    consumer::{AutoOffsetReset, Consumer, ConsumerConfig},
    producer::{Delivery, Producer, ProducerConfig, Record},
};
use ottla_io::{
    Clock, Spawn, Task,
    real::{self, RealIo},
};
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;

use crate::broker::{Process, command, free_port};

pub(crate) const TOPIC: &str = "killed";
const GROUP: &str = "readers";
const PARTITIONS: i32 = 4;
const PRODUCERS: u64 = 3;
/// The most unacknowledged records per producer.
const WINDOW: usize = 200;
/// The default number of kills.
const KILLS: u64 = 8;

/// Lets the group rebalance immediately after a restart.
pub(crate) const OVERRIDES: &[&str] = &["group.initial.rebalance.delay.ms=0"];

/// The records that one producer sent, and their acknowledgements.
#[derive(Default)]
pub(crate) struct ProducerHistory {
    sent: u64,
    /// The number, partition and offset (-1 if unknown) of each acknowledged record.
    acknowledged: Vec<(u64, i32, i64)>,
}

/// The records that the consumer read, and the offsets that it committed.
#[derive(Default)]
pub(crate) struct ConsumerHistory {
    seen: BTreeMap<(i32, i64), Bytes>,
    committed: BTreeMap<i32, i64>,
}

pub(crate) type Rng = rand::rngs::Xoshiro256PlusPlus;

fn number_from(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap())
}

fn client(id: String) -> ClientConfig {
    let quick = Backoff {
        initial: Duration::from_millis(10),
        max: Duration::from_millis(100),
    };
    ClientConfig {
        client_id: id,
        retry_backoff: quick,
        reconnect_backoff: quick,
        ..ClientConfig::default()
    }
}

/// Sends numbered records until `stop` is set. Signals each acknowledgement on `acknowledged`.
async fn produce(
    io: RealIo,
    address: String,
    name: u64,
    stop: Arc<AtomicBool>,
    acknowledged: mpsc::UnboundedSender<()>,
) -> ProducerHistory {
    let config = ProducerConfig {
        client: client(format!("producer-{name}")),
        linger: Duration::from_millis(1),
        batch_size: 2 << 10,
        ..ProducerConfig::default()
    };
    let producer = Producer::builder(io, [address])
        .config(config)
        .build()
        .unwrap();
    let mut history = ProducerHistory::default();
    let mut window: VecDeque<(u64, Delivery)> = VecDeque::new();
    loop {
        let stopping = stop.load(Ordering::Relaxed);
        if !stopping && window.len() < WINDOW {
            let number = history.sent;
            let partition = i32::try_from(number % PARTITIONS.unsigned_abs() as u64).unwrap();
            let record = Record::to(TOPIC)
                .partition(partition)
                .value(format!("{name}/{number}"));
            match producer.queue(record).await {
                Ok(delivery) => {
                    window.push_back((number, delivery));
                    history.sent += 1;
                    continue;
                }
                Err(error) => assert!(!error.may_be_written, "{error}"),
            }
        }
        let Some((number, delivery)) = window.pop_front() else {
            if stopping {
                break;
            }
            continue;
        };
        // An unacknowledged record may be in the log once or not at all.
        if let Ok(at) = delivery.await {
            history
                .acknowledged
                .push((number, at.partition.partition, at.offset));
            let _ = acknowledged.send(());
        }
    }
    producer.close().await;
    history
}

/// Consumes and commits as a group member until `stop` is set. Signals each commit on `commits`.
async fn consume(
    io: RealIo,
    address: String,
    stop: Arc<AtomicBool>,
    consumed: Arc<Mutex<ConsumerHistory>>,
    commits: mpsc::UnboundedSender<()>,
) {
    let config = ConsumerConfig {
        client: client("consumer".to_owned()),
        group_id: Some(GROUP.into()),
        auto_commit: false,
        auto_offset_reset: AutoOffsetReset::Earliest,
        session_timeout: Duration::from_secs(6),
        heartbeat_interval: Duration::from_millis(300),
        fetch_max_wait: Duration::from_millis(50),
        ..ConsumerConfig::default()
    };
    let mut consumer = Consumer::new(io, [address], config).unwrap();
    consumer.subscribe([TOPIC]).unwrap();
    while !stop.load(Ordering::Relaxed) {
        // Retry polls that fail while the broker is down.
        let Ok(records) = consumer.poll(Duration::from_millis(50)).await else {
            continue;
        };
        let mut next = BTreeMap::new();
        for record in records {
            let value = record.value.unwrap();
            let position = (record.partition, record.offset);
            next.insert(record.partition, record.offset + 1);
            if let Some(before) = consumed
                .lock()
                .unwrap()
                .seen
                .insert(position, value.clone())
            {
                assert_eq!(before, value, "the record at {position:?} has changed");
            }
        }
        if !next.is_empty() && consumer.commit().await.is_ok() {
            let committed = &mut consumed.lock().unwrap().committed;
            for (partition, offset) in next {
                let highest = committed.entry(partition).or_default();
                *highest = offset.max(*highest);
            }
            let _ = commits.send(());
        }
    }
    let _ = consumer.close().await;
}

/// Asserts that no committed offset is below one that was acknowledged or observed earlier.
async fn assert_commits_persist(
    admin: &Admin<RealIo>,
    consumed: &Mutex<ConsumerHistory>,
    seen: &mut BTreeMap<i32, i64>,
) {
    for (partition, offset) in consumed.lock().unwrap().committed.clone() {
        let highest = seen.entry(partition).or_default();
        *highest = offset.max(*highest);
    }
    let now = admin.list_group_offsets(GROUP, None).await.unwrap();
    for (partition, least) in seen {
        let name = TopicPartition::new(TOPIC, *partition);
        let offset = now.get(&name).map_or(-1, |committed| committed.offset);
        assert!(
            offset >= *least,
            "the commit for {name} went back from {least} to {offset}"
        );
        *least = offset;
    }
}

/// All records of the topic, by partition, in order. Asserts that the offsets have no gaps.
async fn all_records(io: &RealIo, address: &str) -> BTreeMap<i32, Vec<Bytes>> {
    let config = ConsumerConfig {
        auto_commit: false,
        ..ConsumerConfig::default()
    };
    let mut consumer = Consumer::new(io.clone(), [address], config).unwrap();
    let mut all = BTreeMap::new();
    for partition in 0..PARTITIONS {
        let name = TopicPartition::new(TOPIC, partition);
        let spec = BTreeMap::from([(name.clone(), OffsetSpec::Latest)]);
        let ends = consumer.list_offsets(&spec).await;
        let end = ends[&name].as_ref().unwrap().offset;
        consumer.assign([name.clone()]);
        consumer.seek(&name, 0).unwrap();
        let mut records: Vec<Bytes> = Vec::new();
        while i64::try_from(records.len()).unwrap() < end {
            for record in consumer.poll(Duration::from_secs(5)).await.unwrap() {
                assert_eq!(
                    record.offset,
                    i64::try_from(records.len()).unwrap(),
                    "{name} has a gap"
                );
                records.push(record.value.unwrap());
            }
        }
        all.insert(partition, records);
    }
    consumer.close().await.unwrap();
    all
}

/// Checks the log against the acknowledged and the consumed records.
fn check(all: &BTreeMap<i32, Vec<Bytes>>, history: &[ProducerHistory], consumed: &ConsumerHistory) {
    // The position of each record. Strictly increasing numbers prove both order and uniqueness.
    let mut positions: BTreeMap<(u64, u64), (i32, i64)> = BTreeMap::new();
    for (partition, records) in all {
        let mut last: BTreeMap<u64, u64> = BTreeMap::new();
        for (offset, value) in (0..).zip(records) {
            let text = std::str::from_utf8(value).unwrap();
            let (producer, number) = text.split_once('/').unwrap();
            let (producer, number) = (producer.parse().unwrap(), number.parse().unwrap());
            let before = last.insert(producer, number);
            assert!(
                before.is_none_or(|before| before < number),
                "{TOPIC}-{partition} at {offset}: producer {producer}'s record {number} comes after {before:?}"
            );
            positions.insert((producer, number), (*partition, offset));
        }
    }
    for (producer, history) in (0..).zip(history) {
        for (number, partition, offset) in &history.acknowledged {
            let (at_partition, at_offset) = positions.get(&(producer, *number)).unwrap_or_else(|| {
                panic!("producer {producer}'s acknowledged record {number} ({TOPIC}-{partition} at {offset}) is lost")
            });
            assert_eq!(partition, at_partition);
            assert!(
                *offset == -1 || offset == at_offset,
                "acknowledged at offset {offset}, but stored at {at_offset}"
            );
        }
    }
    for ((partition, offset), value) in &consumed.seen {
        let actual = all[partition].get(usize::try_from(*offset).unwrap());
        assert_eq!(
            actual,
            Some(value),
            "the record consumed from {TOPIC}-{partition} at {offset} is not in the log"
        );
    }
}

/// Creates a topic and deletes the previous one. `topics` tracks the acknowledged state.
async fn change_topics(admin: &Admin<RealIo>, kill: u64, topics: &mut BTreeSet<Str>) {
    if let Some(before) = topics
        .iter()
        .find(|name| name.starts_with("created-"))
        .cloned()
    {
        admin.delete_topic(before.clone()).await.unwrap();
        topics.remove(&before);
    }
    let name = Str::from(format!("created-{kill}").as_str());
    admin
        .create_topic(NewTopic::new(name.clone(), 2, 1))
        .await
        .unwrap();
    topics.insert(name);
}

/// How the broker is started and crashed. The default is SIGKILL, which loses no written data.
pub(crate) trait CrashModel: Sync {
    fn command(&self, data: &Path, port: u16) -> Command {
        command(data, port, OVERRIDES)
    }

    fn start(&self, data: &Path, port: u16) -> Process {
        Process::of(self.command(data, port).spawn().unwrap(), data, port)
    }

    fn crash(&self, broker: Process) {
        broker.kill();
    }
}

struct Sigkill;

impl CrashModel for Sigkill {}

/// Crashes and restarts the broker `kills` times under load. Returns the last broker process.
async fn crash_repeatedly(
    io: &RealIo,
    model: &dyn CrashModel,
    mut broker: Process,
    kills: u64,
    rng: &mut Rng,
    acknowledged: &mut mpsc::UnboundedReceiver<()>,
    consumed: &Mutex<ConsumerHistory>,
) -> Process {
    let (data, port) = (broker.data.clone(), broker.port);
    let admin = Admin::new(io.clone(), [broker.address()]).unwrap();
    let mut commits = BTreeMap::new();
    let mut topics: BTreeSet<Str> = BTreeSet::from([TOPIC.into(), "__consumer_offsets".into()]);
    for kill in 0..kills {
        // Vary the time to the next crash, from immediate to thousands of records.
        let bound = [1, 50, 500, 3_000][rng.random_range(0..4_usize)];
        for _ in 0..rng.random_range(0..bound) {
            acknowledged.recv().await.unwrap();
        }
        if rng.random_ratio(1, 2) {
            change_topics(&admin, kill, &mut topics).await;
        }

        model.crash(broker);
        if rng.random_ratio(1, 4) {
            // Also crash during recovery. The sleep picks the crash time; it does not wait for a
            // condition.
            let starting = model.command(&data, port).spawn().unwrap();
            io.sleep(Duration::from_micros(rng.random_range(0..150_000)))
                .await;

            model.crash(Process::unready(starting, &data, port));
        }
        broker = model.start(&data, port);
        // Acknowledgements from before the crash do not show progress on the new process.
        while acknowledged.try_recv().is_ok() {}
        if kill % 4 == 3 {
            assert_commits_persist(&admin, consumed, &mut commits).await;
        }
    }
    assert_commits_persist(&admin, consumed, &mut commits).await;
    let actual = admin.list_topics().await.unwrap();
    let actual: BTreeSet<Str> = actual.into_iter().map(|topic| topic.name).collect();
    assert_eq!(
        actual, topics,
        "the topics differ from the acknowledged creations and deletions"
    );
    admin.close().await;
    broker
}

#[test]
fn kills_under_load_lose_and_duplicate_nothing() {
    let dir = tempfile::tempdir().unwrap();
    crash_under_load(&Sigkill, &dir.path().join("data"));
}

/// The number of kills and the random seed. Both are printed, to reproduce a failure.
pub(crate) fn kills_and_seed() -> (u64, u64) {
    let kills = number_from("OTTLA_KILLS").unwrap_or(KILLS);
    let seed = number_from("OTTLA_SEED").unwrap_or_else(|| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        u64::from(now.subsec_nanos())
    });
    println!("OTTLA_SEED={seed} OTTLA_KILLS={kills}");
    (kills, seed)
}

/// Runs the whole test: load, the configured number of crashes, and the final checks.
pub(crate) fn crash_under_load(model: &dyn CrashModel, data: &Path) {
    let (kills, seed) = kills_and_seed();
    let broker = model.start(data, free_port());
    let within = Duration::from_secs(60 + 2 * kills);
    real::run(|io| async move {
        let run = run(io.clone(), model, broker, kills, Rng::seed_from_u64(seed));
        io.timeout(within, run).await.expect("the run timed out");
    })
    .unwrap();
}

async fn run(io: RealIo, model: &dyn CrashModel, broker: Process, kills: u64, mut rng: Rng) {
    let mut load = Load::start(&io, broker.address(), 1).await;
    let broker = crash_repeatedly(
        &io,
        model,
        broker,
        kills,
        &mut rng,
        &mut load.acknowledged,
        &load.consumed,
    )
    .await;
    load.finish(&io).await;
    assert!(broker.terminate().success());
}

/// Producers and a consumer running on a dedicated topic.
pub(crate) struct Load {
    address: String,
    stop: Arc<AtomicBool>,
    consumer_stop: Arc<AtomicBool>,
    consumed: Arc<Mutex<ConsumerHistory>>,
    producers: Vec<Task<ProducerHistory>>,
    /// Receives one message for each acknowledged record.
    pub(crate) acknowledged: mpsc::UnboundedReceiver<()>,
    consumer_task: Task<()>,
    commits: mpsc::UnboundedReceiver<()>,
}

impl Load {
    /// Creates the topic and starts the clients. Returns after the consumer's first commit.
    pub(crate) async fn start(io: &RealIo, address: String, replicas: i16) -> Self {
        let admin = Admin::new(io.clone(), [&address]).unwrap();
        let topic = NewTopic::new(TOPIC, PARTITIONS, replicas);
        admin.create_topic(topic).await.unwrap();
        admin.close().await;

        let (counted, acknowledged) = mpsc::unbounded_channel();
        let (stop, consumer_stop) = (Arc::default(), Arc::default());
        let consumed = Arc::new(Mutex::new(ConsumerHistory::default()));
        let producers = (0..PRODUCERS).map(|name| {
            let (stop, counted) = (Arc::clone(&stop), counted.clone());
            let work = produce(io.clone(), address.clone(), name, stop, counted);
            io.spawn("producer", work)
        });
        let producers = producers.collect();
        let (committed, mut commits) = mpsc::unbounded_channel();
        let (stopped, shared) = (Arc::clone(&consumer_stop), Arc::clone(&consumed));
        let consumer_task = consume(io.clone(), address.clone(), stopped, shared, committed);
        let consumer_task = io.spawn("consumer", consumer_task);
        commits.recv().await.unwrap();
        Self {
            address,
            stop,
            consumer_stop,
            consumed,
            producers,
            acknowledged,
            consumer_task,
            commits,
        }
    }

    /// Runs a final period without faults, stops the clients and checks the log.
    pub(crate) async fn finish(mut self, io: &RealIo) {
        for _ in 0..500 {
            self.acknowledged.recv().await.unwrap();
        }
        // Wait for a new commit, which shows that the consumer has rejoined its group.
        while self.commits.try_recv().is_ok() {}
        self.commits.recv().await.unwrap();
        self.stop.store(true, Ordering::Relaxed);
        let mut history = Vec::new();
        for producer in self.producers {
            history.push(producer.await.unwrap());
        }
        self.consumer_stop.store(true, Ordering::Relaxed);
        self.consumer_task.await.unwrap();

        let sent: u64 = history.iter().map(|history| history.sent).sum();
        let acknowledged: usize = history
            .iter()
            .map(|history| history.acknowledged.len())
            .sum();
        let all = all_records(io, &self.address).await;
        let consumed = self.consumed.lock().unwrap();
        println!(
            "{sent} sent, {acknowledged} acknowledged, {} consumed",
            consumed.seen.len()
        );
        check(&all, &history, &consumed);
        assert!(!consumed.committed.is_empty());
    }
}
