//! Tiered storage in a folder, against a broker on loopback.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a panic fails the test, and it inspects real files"
)]

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use ottla::{BrokerSettings, config::BrokerConfig};
use ottla_client::{
    TopicPartition,
    admin::{Admin, ConfigAlteration, ConfigResource, NewTopic, ResourceType},
};
use ottla_io::host::HostIo;
use ottla_io::{
    Clock, Io, Net,
    real::{self, RealIo},
};
use ottla_wire::{
    ErrorCode, Message,
    messages::{
        ApiKey, FetchRequest, FetchResponse, InitProducerIdRequest, InitProducerIdResponse,
        ListOffsetsResponse, ProduceResponse,
        fetch_request::{FetchPartition, FetchTopic},
    },
    records::{BatchBuilder, batches_in},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    connections::{decode, frame},
    records::{list_offsets_request, produce_request_for},
};

const ENABLED: &str = "remote.log.storage.system.enable=true";
/// The topic has three records in each of its segments.
const RECORDS: i64 = 31;
/// The offset of the record with the largest timestamp.
const NEWEST: i64 = 13;

struct Node {
    io: RealIo,
    running: ottla_node::Node,
    admin: Admin<RealIo>,
}

fn timestamp(offset: i64) -> i64 {
    if offset == NEWEST {
        9000
    } else {
        1000 + 10 * offset
    }
}

fn value(offset: i64) -> Vec<u8> {
    vec![offset as u8; 250]
}

impl Node {
    async fn start(io: &RealIo, dir: &Path, overrides: &[&str]) -> Result<Self, String> {
        let log_dirs = format!("log.dirs={}", dir.join("data").display());
        let fixed = [
            "listeners=PLAINTEXT://127.0.0.1:0",
            "remote.log.manager.task.interval.ms=20",
            "log.retention.check.interval.ms=20",
            &log_dirs,
        ];
        let all: Vec<_> = fixed
            .iter()
            .chain(overrides)
            .map(|&it| it.to_owned())
            .collect();
        let mut settings = BrokerSettings::new(&BrokerConfig::single_node(&all).unwrap());
        settings
            .tiered
            .iter_mut()
            .for_each(|it| it.chunk_bytes = 700);
        let running = ottla_node::Node::start(HostIo::new(io.clone()), settings)
            .await
            .map_err(|error| error.to_string())?;
        let admin = Admin::new(io.clone(), [running.addresses()[0].to_string()]).unwrap();
        Ok(Self {
            io: io.clone(),
            running,
            admin,
        })
    }

    /// Starts a node whose topic `t` has only its last record in the local log.
    async fn with_tiered_topic(io: &RealIo, dir: &Path) -> Self {
        let node = Self::start(io, dir, &[ENABLED]).await.unwrap();
        let topic = NewTopic::new("t", 1, 1)
            .config("remote.storage.enable", "true")
            .config("retention.ms", "-1")
            .config("local.retention.bytes", "1")
            .config("internal.segment.bytes", "1024");
        node.admin.create_topic(topic).await.unwrap();
        for offset in 0..RECORDS {
            node.produce(offset).await;
        }
        node.until(async || node.list(-4).await == Ok(RECORDS - 1))
            .await;
        node
    }

    async fn stop(self) {
        self.admin.close().await;
        self.running.shutdown().await;
    }

    async fn call<R: Message>(&self, api: ApiKey, version: i16, request: &impl Message) -> R {
        let mut stream = self
            .io
            .net()
            .connect(self.running.addresses()[0])
            .await
            .unwrap();
        stream
            .write_all(&frame(api, version, 1, request))
            .await
            .unwrap();
        let mut response = vec![0; stream.read_u32().await.unwrap() as usize];
        stream.read_exact(&mut response).await.unwrap();
        decode(api, version, response.into()).1
    }

    async fn produce(&self, offset: i64) {
        assert_eq!(self.try_produce(offset).await, (ErrorCode::None, offset));
    }

    async fn try_produce(&self, offset: i64) -> (ErrorCode, i64) {
        self.append(BatchBuilder::new(), offset).await
    }

    async fn new_producer(&self) -> i64 {
        let request = InitProducerIdRequest {
            transactional_id: None,
            ..Default::default()
        };
        let response: InitProducerIdResponse = self.call(ApiKey::InitProducerId, 4, &request).await;
        assert_eq!(response.error_code, 0);
        response.producer_id
    }

    /// Sends the record of `offset` in this batch.
    async fn append(&self, mut batch: BatchBuilder, offset: i64) -> (ErrorCode, i64) {
        batch
            .push(timestamp(offset), None, Some(&value(offset)))
            .unwrap();
        let response: ProduceResponse = self
            .call(ApiKey::Produce, 9, &produce_request_for("t", batch.build()))
            .await;
        let result = &response.responses[0].partition_responses[0];
        (result.error_code.into(), result.base_offset)
    }

    async fn list(&self, timestamp: i64) -> Result<i64, ErrorCode> {
        let response: ListOffsetsResponse = self
            .call(
                ApiKey::ListOffsets,
                11,
                &list_offsets_request("t", timestamp),
            )
            .await;
        let found = &response.topics[0].partitions[0];
        (found.error_code == 0)
            .then_some(found.offset)
            .ok_or(found.error_code.into())
    }

    async fn fetch(&self, fetch_offset: i64) -> Result<Bytes, ErrorCode> {
        let partition = FetchPartition {
            fetch_offset,
            partition_max_bytes: 1,
            ..Default::default()
        };
        let topic = FetchTopic {
            topic: "t".into(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = FetchRequest {
            max_wait_ms: 20_000,
            min_bytes: 1,
            topics: vec![topic],
            ..Default::default()
        };
        let mut response: FetchResponse = self.call(ApiKey::Fetch, 12, &request).await;
        let data = response.responses.remove(0).partitions.remove(0);
        (data.error_code == 0)
            .then(|| data.records.unwrap())
            .ok_or(data.error_code.into())
    }

    async fn assert_serves(&self, offsets: std::ops::Range<i64>) {
        assert_eq!(self.list(-2).await, Ok(offsets.start));
        for offset in offsets {
            let records = self.fetch(offset).await.unwrap();
            assert_eq!(
                batches_in(&records).next().unwrap().unwrap().base_offset(),
                offset
            );
            assert!(records.windows(250).any(|it| it == value(offset)));
        }
    }

    async fn alter(&self, changes: &[(&'static str, &'static str)]) {
        let changes: Vec<_> = changes
            .iter()
            .map(|it| ConfigAlteration::set(it.0, it.1))
            .collect();
        self.admin
            .alter_configs(&ConfigResource::topic("t"), &changes, false)
            .await
            .unwrap();
    }

    async fn take_over(&self, value: &'static str) {
        self.until(async || self.has_metric("ottla_remote_stopped_partitions 1").await)
            .await;
        let all_brokers = ConfigResource {
            kind: ResourceType::Broker,
            name: "".into(),
        };
        let request = [ConfigAlteration::set("ottla.tiering.take.over", value)];
        self.admin
            .alter_configs(&all_brokers, &request, false)
            .await
            .unwrap();
    }

    async fn has_metric(&self, line: &str) -> bool {
        self.running
            .broker()
            .scrape()
            .await
            .unwrap()
            .finish()
            .lines()
            .any(|it| it == line)
    }

    async fn until(&self, mut holds: impl AsyncFnMut() -> bool) {
        let deadline = self.io.now().monotonic.after(Duration::from_secs(60));
        while !holds().await {
            assert!(self.io.now().monotonic < deadline);
            self.io.sleep(Duration::from_millis(10)).await;
        }
    }
}

/// The files below `dir` whose path has `part`, sorted.
fn files(dir: &Path, part: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.path());
    let below = |path: PathBuf| {
        if path.is_dir() {
            files(&path, part)
        } else {
            vec![path]
        }
    };
    let mut found: Vec<_> = paths
        .flat_map(below)
        .filter(|it| it.to_str().unwrap().contains(part))
        .collect();
    found.sort();
    found
}

fn with_folder(test: impl AsyncFnOnce(RealIo, &Path)) {
    let dir = tempfile::tempdir().unwrap();
    real::run(|io| test(io, dir.path())).unwrap();
}

/// Releases 1f233dd and cb0bf6a7 reject a line that is neither a comment nor a key with a value.
#[test]
fn log_directory_with_tiered_storage_keeps_one_line_that_earlier_releases_reject() {
    with_folder(async |io, dir| {
        let rejected = || {
            let text = fs::read_to_string(dir.join("data/meta.properties")).unwrap();
            let lines = text.lines().filter(|it| !it.starts_with('#'));
            Vec::from_iter(
                lines
                    .filter(|it| !it.contains(['=', ':']))
                    .map(String::from),
            )
        };
        Node::start(&io, dir, &[]).await.unwrap().stop().await;
        assert!(rejected().is_empty());
        Node::with_tiered_topic(&io, dir).await.stop().await;
        let node = Node::start(&io, dir, &[ENABLED]).await.unwrap();
        node.stop().await;
        assert!(Node::start(&io, dir, &[]).await.is_err());
        let line =
            "warning ottla-tiered-storage (a release without it would skip the remote records)";
        assert_eq!(rejected(), [line]);
    });
}

#[test]
fn every_offset_and_timestamp_is_found_across_both_tiers_and_after_a_restart() {
    with_folder(async |io, dir| {
        Node::with_tiered_topic(&io, dir).await.stop().await;
        let error = Node::start(&io, dir, &[]).await.err().unwrap();
        assert!(
            error.contains("topic t has remote.storage.enable=true"),
            "{error}"
        );
        let node = Node::start(&io, dir, &[ENABLED]).await.unwrap();
        node.assert_serves(0..RECORDS).await;
        let last = RECORDS - 1;
        for (timestamp, offset) in [
            (-1, RECORDS),
            (-3, NEWEST),
            (-4, last),
            (-5, last - 1),
            (-6, last),
            (0, 0),
            (1041, 5),
            (1290, NEWEST),
            (9001, -1),
        ] {
            assert_eq!(node.list(timestamp).await, Ok(offset), "{timestamp}");
        }
        assert!(node.has_metric("ottla_remote_log_segments 10").await);

        let before = [(TopicPartition::new("t", 0), NEWEST + 1)].into();
        let deleted = node.admin.delete_records(&before).await;
        assert_eq!(deleted.into_values().next(), Some(Ok(NEWEST + 1)));
        assert_eq!(node.fetch(NEWEST).await, Err(ErrorCode::OffsetOutOfRange));
        node.assert_serves(NEWEST + 1..RECORDS).await;
        for (timestamp, offset) in [(-3, last), (0, NEWEST + 1), (1290, 29), (1300, last)] {
            assert_eq!(node.list(timestamp).await, Ok(offset), "{timestamp}");
        }
        node.until(async || files(dir, ".segment").len() == 6).await;
        node.admin.delete_topic("t").await.unwrap();
        node.until(async || files(dir, "/logs/").is_empty()).await;
        node.stop().await;
    });
}

#[test]
fn damaged_and_missing_objects_are_errors_until_they_are_restored() {
    with_folder(async |io, dir| {
        let node = Node::with_tiered_topic(&io, dir).await;
        let segments = files(dir, ".segment");
        let intact = [0, 1].map(|at| fs::read(&segments[at]).unwrap());
        fs::write(
            &segments[0],
            [&intact[0][..100], b"?", &intact[0][101..]].concat(),
        )
        .unwrap();
        fs::remove_file(&segments[1]).unwrap();
        assert_eq!(node.fetch(0).await, Err(ErrorCode::CorruptMessage));
        assert_eq!(node.fetch(3).await, Err(ErrorCode::KafkaStorageError));
        assert!(
            !node
                .has_metric(r#"ottla_remote_errors_total{operation="fetch"} 0"#)
                .await
        );
        assert!(node.fetch(6).await.is_ok());
        for (path, bytes) in segments.iter().zip(intact) {
            fs::write(path, bytes).unwrap();
        }
        node.until(async || node.fetch(0).await.is_ok() && node.fetch(3).await.is_ok())
            .await;
        node.stop().await;

        // Without its manifest, the leader neither deletes anything nor claims a later log start.
        let manifest = files(dir, "/manifest").remove(0);
        let intact = fs::read(&manifest).unwrap();
        fs::write(&manifest, &intact[1..]).unwrap();
        let node = Node::start(&io, dir, &[ENABLED]).await.unwrap();
        for offset in RECORDS..RECORDS + 6 {
            node.produce(offset).await;
        }
        assert_eq!(node.list(-2).await, Err(ErrorCode::KafkaStorageError));
        assert_eq!(node.fetch(0).await, Err(ErrorCode::KafkaStorageError));
        assert_eq!(node.list(-4).await, Ok(RECORDS - 1));
        assert_eq!(files(dir, ".segment"), segments);
        node.until(async || node.has_metric("ottla_remote_stopped_partitions 1").await)
            .await;
        fs::write(&manifest, intact).unwrap();
        node.until(async || node.list(-4).await == Ok(RECORDS + 5))
            .await;
        node.assert_serves(0..RECORDS + 6).await;
        node.stop().await;
    });
}

#[test]
fn disabling_copies_keeps_the_remote_data_and_disabling_the_tier_deletes_it() {
    with_folder(async |io, dir| {
        let node = Node::with_tiered_topic(&io, dir).await;
        node.alter(&[
            ("remote.log.copy.disable", "true"),
            ("local.retention.bytes", "-2"),
        ])
        .await;
        for offset in RECORDS..RECORDS + 6 {
            node.produce(offset).await;
        }
        node.assert_serves(0..RECORDS + 6).await;
        assert_eq!(files(dir, ".segment").len(), 10);
        node.alter(&[
            ("remote.storage.enable", "false"),
            ("remote.log.delete.on.disable", "true"),
        ])
        .await;
        node.until(async || files(dir, ".segment").is_empty()).await;
        node.assert_serves(RECORDS - 1..RECORDS + 6).await;
        node.alter(&[
            ("remote.storage.enable", "true"),
            ("remote.log.copy.disable", "false"),
            ("local.retention.bytes", "1"),
        ])
        .await;
        node.until(async || node.list(-4).await == Ok(RECORDS + 5))
            .await;
        node.assert_serves(RECORDS - 1..RECORDS + 6).await;
        node.stop().await;
    });
}

#[test]
fn disabling_the_tier_and_enabling_it_again_keeps_all_local_records() {
    with_folder(async |io, dir| {
        let node = Node::with_tiered_topic(&io, dir).await;
        node.alter(&[("local.retention.bytes", "-2")]).await;
        for offset in RECORDS..RECORDS + 6 {
            node.produce(offset).await;
        }
        node.until(async || node.list(-6).await == Ok(RECORDS + 5))
            .await;
        node.alter(&[
            ("remote.storage.enable", "false"),
            ("remote.log.delete.on.disable", "true"),
        ])
        .await;
        node.until(async || files(dir, ".segment").is_empty()).await;
        node.alter(&[("remote.storage.enable", "true")]).await;
        node.until(async || node.list(-6).await == Ok(RECORDS + 5))
            .await;
        node.assert_serves(RECORDS - 1..RECORDS + 6).await;
        node.stop().await;
    });
}

/// Copies the log directory. Returns the directory in which to start a node on the copy.
fn back_up(dir: &Path) -> PathBuf {
    let backup = dir.join("backup");
    for file in files(&dir.join("data"), "") {
        let copy = backup.join(file.strip_prefix(dir).unwrap());
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(file, copy).unwrap();
    }
    backup
}

fn first_batch(producer: i64) -> BatchBuilder {
    BatchBuilder::new().producer(producer, 0, 0)
}

/// Restores a backup that lacks the offsets from `RECORDS` to `end`, and takes the store over. The
/// first of them is the returned producer's. `change` gets the last object before that.
async fn restore(io: &RealIo, dir: &Path, end: i64, change: impl FnOnce(&Path)) -> (Node, i64) {
    Node::with_tiered_topic(io, dir).await.stop().await;
    let backup = back_up(dir);
    let node = Node::start(io, dir, &[ENABLED]).await.unwrap();
    let producer = node.new_producer().await;
    let stored = node.append(first_batch(producer), RECORDS).await;
    assert_eq!(stored, (ErrorCode::None, RECORDS));
    for offset in RECORDS + 1..=end {
        node.produce(offset).await;
    }
    node.until(async || node.list(-4).await == Ok(end)).await;
    node.stop().await;

    let store = dir.join("data-remote");
    change(files(&store, ".segment").last().unwrap());
    let url = format!("ottla.remote.storage.url=file://{}", store.display());
    let node = Node::start(io, &backup, &[ENABLED, &url]).await.unwrap();
    node.until(async || node.list(-2).await.is_ok()).await;
    node.take_over("true").await;
    node.until(async || node.list(-1).await == Ok(end) && node.list(-2).await.is_ok())
        .await;
    (node, producer)
}

impl Node {
    /// Retries the first batch of `producer` until the leader has its producers.
    async fn assert_recognises_retry(&self, producer: i64) {
        let retry = async || self.append(first_batch(producer), RECORDS).await;
        self.until(async || retry().await.0 != ErrorCode::KafkaStorageError)
            .await;
        assert_eq!(retry().await, (ErrorCode::None, RECORDS));
    }
}

#[test]
fn restored_node_stores_a_new_producers_batch_but_not_a_retry_of_a_remote_one() {
    with_folder(async |io, dir| {
        let end = RECORDS + 5;
        let (node, earlier) = restore(&io, dir, end, |_| ()).await;
        node.assert_recognises_retry(earlier).await;
        let later = first_batch(node.new_producer().await);
        assert_eq!(node.append(later, end).await, (ErrorCode::None, end));
        node.assert_serves(0..end + 1).await;
        node.stop().await;
    });
}

#[test]
fn restored_node_without_the_last_object_rejects_writes_until_it_is_restored_or_given_up() {
    for is_lost in [false, true] {
        with_folder(async |io, dir| {
            let (end, aside, mut object) = (RECORDS + 5, dir.join("aside"), PathBuf::new());
            let remove = |it: &Path| {
                fs::rename(it, &aside).unwrap();
                it.clone_into(&mut object);
            };
            let (node, earlier) = restore(&io, dir, end, remove).await;
            let is_stopped = async || node.has_metric("ottla_remote_stopped_partitions 1").await;
            node.until(is_stopped).await;
            assert_eq!(node.try_produce(end).await.0, ErrorCode::KafkaStorageError);
            match is_lost {
                true => node.take_over("accept-loss").await,
                false => fs::rename(aside, object).unwrap(),
            }
            node.assert_recognises_retry(earlier).await;
            for offset in end..end + 4 {
                node.produce(offset).await;
            }
            node.until(async || node.list(-4).await.is_ok_and(|it| it > end))
                .await;
            assert!(!is_stopped().await);
            node.stop().await;
        });
    }
}

#[test]
fn restored_node_only_reads_the_store_and_continues_after_its_records_once_it_takes_over() {
    with_folder(async |io, dir| {
        Node::with_tiered_topic(&io, dir).await.stop().await;
        let backup = back_up(dir);
        let (node, end) = (
            Node::start(&io, dir, &[ENABLED]).await.unwrap(),
            RECORDS + 5,
        );
        for offset in RECORDS..=end {
            node.produce(offset).await;
        }
        node.until(async || node.list(-4).await == Ok(end)).await;
        node.stop().await;

        let url = format!(
            "ottla.remote.storage.url=file://{}/data-remote",
            dir.display()
        );
        let rejected = (ErrorCode::KafkaStorageError, -1);
        let mistyped = format!("{url}s");
        let node = Node::start(&io, &backup, &[ENABLED, &mistyped])
            .await
            .unwrap();
        assert_eq!(node.try_produce(RECORDS).await, rejected);
        node.stop().await;

        let node = Node::start(&io, &backup, &[ENABLED, &url]).await.unwrap();
        node.until(async || node.list(-2).await.is_ok()).await;
        assert_eq!(node.try_produce(RECORDS).await, rejected);
        node.assert_serves(0..RECORDS).await;
        node.take_over("true").await;
        node.until(async || node.list(-1).await == Ok(end) && node.list(-2).await.is_ok())
            .await;
        // The leader first reads its producers.
        node.until(async || node.try_produce(end).await != rejected)
            .await;
        node.assert_serves(0..end + 1).await;
        assert_eq!(node.list(-1).await, Ok(end + 1));
        assert_eq!(files(dir, ".segment").len(), 12);
        node.stop().await;
    });
}

#[test]
fn gap_in_a_rebuilt_manifest_is_an_error_and_an_alert() {
    with_folder(async |io, dir| {
        Node::with_tiered_topic(&io, dir).await.stop().await;
        fs::remove_file(&files(dir, "/manifest")[0]).unwrap();
        fs::remove_file(&files(dir, ".segment")[1]).unwrap();
        let node = Node::start(&io, dir, &[ENABLED]).await.unwrap();
        node.take_over("accept-loss").await;
        node.until(async || node.has_metric("ottla_remote_gap_partitions 1").await)
            .await;
        for offset in 0..RECORDS {
            let expected = (3..6)
                .contains(&offset)
                .then_some(ErrorCode::CorruptMessage);
            assert_eq!(node.fetch(offset).await.err(), expected, "{offset}");
        }
        assert_eq!(
            node.list(timestamp(4)).await,
            Err(ErrorCode::CorruptMessage)
        );
        node.stop().await;
    });
}
