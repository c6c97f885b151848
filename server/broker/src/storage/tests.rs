//! Tests of the storage on the real I/O backend, each in a temporary directory.

use std::{future::Future, path::Path, pin::pin, sync::mpsc, thread, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{Either, select},
};
use ottla_core::partition::{Found, LeaderLog};
use ottla_io::{Clock, Disk, Spawn, real::RealIo};
use ottla_wire::{
    records::{BatchBuilder, ControlRecord, batches},
    transaction::EndTxnMarker,
};

use super::*;

mod deletion;
mod derived;
mod faults;
mod identity;
mod journal;
mod moves;
mod stalled_io;
mod stalls;
mod tails;

const TOPIC: Uuid = Uuid::from_parts(7, 7);

/// A test that takes longer is stuck.
const TEST_TIME_MAX: Duration = Duration::from_mins(3);

/// Runs a test on its own thread. A stuck test may never yield, so its own timers could not end it.
/// It fails here under its name, and the other tests continue.
fn run<F: Future<Output = ()>>(test: impl FnOnce(RealIo, PathBuf) -> F + Send + 'static) {
    let name = thread::current().name().unwrap_or("a test").to_owned();
    let (running, ended) = mpsc::channel::<()>();
    let body = move || {
        // Dropped last, however the test ends.
        let _running = running;
        let dir = tempfile::tempdir().unwrap();
        ottla_io::real::run(|io| test(io, dir.path().to_owned())).unwrap();
    };
    let thread = thread::Builder::new().name(name.clone()).spawn(body);
    let thread = thread.unwrap();
    let waited = ended.recv_timeout(TEST_TIME_MAX);
    let has_ended = waited == Err(mpsc::RecvTimeoutError::Disconnected);
    assert!(has_ended, "{name} is stuck after {TEST_TIME_MAX:?}");
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Drops a storage without a shutdown, and waits until its tasks have unlocked the directories.
async fn abandon<I: Io>(io: &RealIo, storage: Storage<I>) {
    let directories = storage.directories();
    drop(storage);
    for lock in directories.iter().map(|it| it.path.join(directory::LOCK)) {
        let is_held = |error: std::io::Error| error.kind() == std::io::ErrorKind::WouldBlock;
        while io.disk().lock(&lock).await.is_err_and(is_held) {
            tokio::task::yield_now().await;
        }
    }
}

fn name() -> TopicPartition {
    TopicPartition::new("orders", 0)
}

fn settings(dir: &Path) -> StorageSettings {
    let mut settings = StorageSettings::new(1, vec![dir.join("data")]);
    settings.delete_delay = Duration::ZERO;
    settings
}

fn batch(values: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new();
    for value in values {
        builder.push(1_000, None, Some(value.as_bytes())).unwrap();
    }
    builder.build()
}

/// The values of all records from the log start offset to the end offset of `isolation`.
async fn values<I: Io>(partition: &PartitionHandle<I>, isolation: Isolation) -> Vec<String> {
    let mut found = Vec::new();
    let mut offset = partition.log_start();
    loop {
        let bytes = partition.read_from(offset, 1000, isolation).await.unwrap();
        if bytes.is_empty() {
            return found;
        }
        for batch in batches(bytes) {
            let batch = batch.unwrap();
            let payload = batch.shared_payload();
            for record in ottla_wire::records::RecordIter::new(batch.header(), &payload) {
                let record = record.unwrap();
                found.push(String::from_utf8_lossy(record.value.unwrap_or_default()).into_owned());
            }
            offset = batch.next_offset();
        }
    }
}

async fn append<I: Io>(partition: &PartitionHandle<I>, value: &str) -> i64 {
    let appended = partition
        .append(batch(&[value]), Acks::All, Origin::Client)
        .await
        .unwrap();
    appended.base_offset
}

#[test]
fn append_is_readable_and_wakes_waiters() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let partition = storage
            .create(name(), TOPIC, PartitionConfig::default(), 3)
            .await
            .unwrap();
        let waiting = partition.wait_beyond(0, Isolation::ReadUncommitted);
        for (offset, value) in ["a", "b", "c"].into_iter().enumerate() {
            assert_eq!(append(&partition, value).await, offset as i64);
        }
        waiting.await.unwrap();
        assert_eq!(
            values(&partition, Isolation::ReadUncommitted).await,
            ["a", "b", "c"]
        );
        let offsets = partition.offsets();
        assert_eq!(
            (
                offsets.high_watermark,
                offsets.log_end,
                offsets.leader_epoch
            ),
            (3, 3, 3)
        );
        let _ = io.now();
    });
}

#[test]
fn appends_get_offsets_in_call_order() {
    run(|io, dir| async move {
        let storage = Storage::open(io, settings(&dir)).await.unwrap();
        let partition = storage
            .create(name(), TOPIC, PartitionConfig::default(), 0)
            .await
            .unwrap();
        let appends: Vec<_> = (0..200)
            .map(|i| partition.append(batch(&[&i.to_string()]), Acks::All, Origin::Client))
            .collect();
        let results = join_all(appends.into_iter().rev()).await;
        let offsets: Vec<_> = results
            .into_iter()
            .rev()
            .map(|a| a.unwrap().base_offset)
            .collect();
        assert_eq!(offsets, (0..200).collect::<Vec<_>>());
    });
}

#[test]
fn clean_shutdown_keeps_all_records() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let cluster = storage.cluster_id().to_owned();
        let partition = storage
            .create(name(), TOPIC, PartitionConfig::default(), 0)
            .await
            .unwrap();
        append(&partition, "a").await;
        append(&partition, "b").await;
        storage.shutdown().await;
        assert!(dir.join("data/.kafka_cleanshutdown").exists());
        assert_eq!(
            partition
                .append(batch(&["late"]), Acks::All, Origin::Client)
                .await,
            Err(AppendError::Storage)
        );

        let storage = Storage::open(io, settings(&dir)).await.unwrap();
        assert_eq!(storage.cluster_id(), cluster);
        assert!(!dir.join("data/.kafka_cleanshutdown").exists());
        let partition = storage.get(&name()).unwrap();
        assert_eq!(partition.topic_id(), TOPIC);
        assert_eq!(values(&partition, Isolation::LogEnd).await, ["a", "b"]);
        let rejected = partition
            .append(batch(&["c"]), Acks::All, Origin::Client)
            .await;
        assert_eq!(rejected, Err(AppendError::NotLeader { leader_epoch: -1 }));
        storage.set_leader(&name(), 1);
        assert_eq!(append(&partition, "c").await, 2);
        assert_eq!(
            values(&partition, Isolation::ReadUncommitted).await,
            ["a", "b", "c"]
        );
    });
}

#[test]
fn recovery_keeps_acknowledged_records_and_truncates_a_torn_tail() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let partition = storage
            .create(name(), TOPIC, PartitionConfig::default(), 0)
            .await
            .unwrap();
        for value in ["a", "b", "c"] {
            append(&partition, value).await;
        }
        drop(partition);
        abandon(&io, storage).await;
        let log = dir.join("data/orders-0/00000000000000000000.log");
        let file = io
            .disk()
            .open(&log, ottla_io::OpenMode::ReadWrite)
            .await
            .unwrap();
        let len = ottla_io::File::len(&file).await.unwrap();
        let torn = batch(&["torn"]);
        ottla_io::File::write_at(&file, len, vec![torn.slice(..torn.len() - 3)])
            .await
            .unwrap();

        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let partition = storage.get(&name()).unwrap();
        assert_eq!(values(&partition, Isolation::LogEnd).await, ["a", "b", "c"]);
        assert_eq!(ottla_io::File::len(&file).await.unwrap(), len);
        storage.set_leader(&name(), 1);
        assert_eq!(append(&partition, "d").await, 3);
    });
}

#[test]
fn open_rejects_a_locked_foreign_or_unformatted_directory() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let again = Storage::open(io.clone(), settings(&dir)).await;
        assert!(matches!(again, Err(OpenError::InUse { .. })));
        storage.shutdown().await;
        let other = StorageSettings {
            cluster_id: Some("other".to_owned()),
            ..settings(&dir)
        };
        let rejected = Storage::open(io.clone(), other).await;
        assert!(matches!(rejected, Err(OpenError::OtherCluster { .. })));
        let other = StorageSettings {
            node_id: 2,
            ..settings(&dir)
        };
        let rejected = Storage::open(io.clone(), other).await;
        assert!(matches!(
            rejected,
            Err(OpenError::OtherNode {
                expected: 2,
                got: 1,
                ..
            })
        ));
        let empty = StorageSettings {
            log_dirs: vec![dir.join("empty")],
            format_if_empty: false,
            ..settings(&dir)
        };
        let rejected = Storage::open(io, empty).await;
        assert!(matches!(rejected, Err(OpenError::NotFormatted { .. })));
    });
}

#[test]
fn clean_shutdown_marker_contains_the_broker_epoch() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        storage.shutdown_as(17).await;
        let path = dir.join("data").join(".kafka_cleanshutdown");
        let marker = io.disk().read(&path).await.unwrap();
        let epoch = ottla_core::log::checkpoint::parse_clean_shutdown(&marker);
        assert_eq!(epoch, Ok(17));
    });
}

#[test]
fn deleted_partition_fails_requests_and_can_be_recreated() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let partition = storage
            .create(name(), TOPIC, PartitionConfig::default(), 0)
            .await
            .unwrap();
        append(&partition, "a").await;
        let waiting = partition.wait_beyond(10, Isolation::ReadUncommitted);
        assert!(storage.delete(&name()).await.unwrap());
        assert_eq!(waiting.await, Err(QueryError::Gone));
        let late = partition.append(batch(&["b"]), Acks::All, Origin::Client);
        assert_eq!(late.await, Err(AppendError::Gone));
        assert!(storage.get(&name()).is_none());
        let other = Uuid::from_parts(8, 8);
        let partition = storage
            .create(name(), other, PartitionConfig::default(), 0)
            .await
            .unwrap();
        assert_eq!(append(&partition, "new").await, 0);
        drop(partition);
        abandon(&io, storage).await;
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        assert_eq!(storage.get(&name()).unwrap().topic_id(), other);
        assert_eq!(storage.iter().len(), 1);
    });
}

#[test]
fn follower_ignores_a_fetch_response_for_an_earlier_topic_of_the_same_name() {
    run(|io, dir| async move {
        let storage = Storage::open(io, settings(&dir)).await.unwrap();
        let (config, epoch, leader) = (PartitionConfig::default, 0, 2);
        let follows = Leadership::Elsewhere { epoch, leader };
        let former = storage.open_replica(name(), TOPIC, config(), follows.clone());
        let first_fetch = former.await.unwrap().pending_requests().fetch;
        assert!(storage.delete(&name()).await.unwrap());
        let topic = Uuid::from_parts(8, 8);
        let partition = storage.open_replica(name(), topic, config(), follows).await;
        let partition = partition.unwrap();
        // Both logs start empty, so their fetches are identical.
        assert_eq!(partition.pending_requests().fetch, first_fetch);
        let response = LeaderLog {
            log_start: 0,
            high_watermark: 0,
            found: Found::Records(batch(&["a"])),
        };
        for (topic_id, is_accepted) in [(TOPIC, false), (topic, true)] {
            let accepted =
                partition.on_fetch_response(topic_id, first_fetch.unwrap(), response.clone());
            assert_eq!(accepted, is_accepted);
            assert_eq!(partition.log_end(), i64::from(is_accepted));
        }
    });
}

#[test]
fn deleted_directories_are_removed_one_at_a_time() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let removal_lock = storage.shared.files.removal_lock();
        let deleted_dir = dir.join("thrown-away");
        io.disk().create_dir_all(&deleted_dir).await.unwrap();
        for is_unlocked in [false, true] {
            let others = (!is_unlocked).then(|| removal_lock.try_lock().unwrap());
            let (task_io, lock, path) =
                (io.clone(), Arc::clone(&removal_lock), deleted_dir.clone());
            // On a disk task, I/O calls complete synchronously.
            let removing = io.spawn_disk_task("remove", async move {
                let removed = deleted_dirs::remove(&task_io, &lock, &path).now_or_never();
                removed.is_some()
            });
            assert_eq!(removing.await, Ok(is_unlocked));
            assert_eq!(deleted_dir.exists(), !is_unlocked);
            drop(others);
        }
    });
}

#[test]
fn leftover_deleted_directory_is_removed_after_startup() {
    run(|io, dir| async move {
        let settings = settings(&dir);
        let left = "orders-0.0123456789abcdef0123456789abcdef-delete";
        let left = settings.log_dirs[0].join(left);
        io.disk().create_dir_all(&left).await.unwrap();
        let _storage = Storage::open(io.clone(), settings).await.unwrap();
        while left.exists() {
            io.sleep(Duration::from_millis(1)).await;
        }
    });
}

#[test]
fn deleted_records_stay_deleted_after_a_kill() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let mut config = PartitionConfig::default();
        config.log.segment_bytes = 100;
        let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
        for i in 0..10 {
            append(&partition, &format!("value {i}")).await;
        }
        assert_eq!(partition.delete_records(4).await, Ok(4));
        assert!(partition.delete_records(11).await.is_err());
        assert_eq!(partition.log_start(), 4);
        drop(partition);
        abandon(&io, storage).await;
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let partition = storage.get(&name()).unwrap();
        assert_eq!(partition.log_start(), 4);
        assert_eq!(values(&partition, Isolation::LogEnd).await.len(), 6);
    });
}

#[test]
fn records_of_many_partitions_are_deleted_with_few_checkpoints() {
    run(|io, dir| async move {
        let storage = Storage::open(io, settings(&dir)).await.unwrap();
        let mut partitions = Vec::new();
        for index in 0..50 {
            let name = TopicPartition::new("orders", index);
            let config = PartitionConfig::default();
            let partition = storage.create(name, TOPIC, config, 0).await.unwrap();
            append(&partition, "a").await;
            partitions.push(partition);
        }
        let checkpoint_generation = || {
            storage.shared.directories[0]
                .checkpoint_generation
                .load(Ordering::Acquire)
        };
        let before = checkpoint_generation();
        let deleted = join_all(partitions.iter().map(|one| one.delete_records(1)));
        assert_eq!(deleted.await, [Ok(1); 50]);
        assert!(checkpoint_generation() - before < 10);
    });
}

#[test]
fn segment_roll_checkpoints_the_recovery_point_before_the_interval() {
    run(|io, dir| async move {
        let settings = StorageSettings {
            checkpoint_interval: Duration::from_hours(1),
            ..settings(&dir)
        };
        let storage = Storage::open(io.clone(), settings).await.unwrap();
        let mut config = PartitionConfig::default();
        config.log.segment_bytes = 400;
        let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
        while partition.hosted.state().replica.log_state().recovery_point < 20 {
            append(&partition, "a few to a segment").await;
        }
        let path = dir.join("data/recovery-point-offset-checkpoint");
        let written = async || {
            let contents = io.disk().read(&path).await.unwrap();
            let points = ottla_core::log::checkpoint::parse_offsets(&contents).unwrap();
            points.get(&("orders".to_owned(), 0)).copied()
        };
        let written = async { while written().await.is_none_or(|point| point == 0) {} };
        let timeout = pin!(io.sleep(Duration::from_mins(1)));
        assert!(matches!(
            select(pin!(written), timeout).await,
            Either::Left(_)
        ));
    });
}

#[test]
fn timestamp_lookup_finds_compressed_records_before_and_after_a_restart() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let mut config = PartitionConfig::default();
        (config.log.segment_bytes, config.log.index_interval_bytes) = (400, 1);
        let partition = storage.create(name(), TOPIC, config, 2).await.unwrap();
        for i in 0..20 {
            let mut builder = BatchBuilder::new();
            for j in 0..3 {
                builder
                    .push(1_000 + i * 30 + j * 10, None, Some(b"value"))
                    .unwrap();
            }
            let batch = builder
                .build_compressed(ottla_wire::records::Compression::Gzip, None)
                .unwrap();
            partition
                .append(batch, Acks::All, Origin::Client)
                .await
                .unwrap();
        }
        for round in 0..2 {
            let (storage, partition) = if round == 0 {
                (storage.clone(), partition.clone())
            } else {
                storage.shutdown().await;
                let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
                storage.set_leader(&name(), 3);
                (storage.clone(), storage.get(&name()).unwrap())
            };
            let at = async |spec| {
                let found = partition
                    .list_offset(spec, Isolation::ReadUncommitted, None)
                    .await;
                let found = found.unwrap();
                (found.offset, found.timestamp)
            };
            for offset in [0, 1, 17, 30, 59] {
                let time = 1_000 + offset * 10;
                assert_eq!(
                    at(OffsetSpec::Timestamp(time)).await,
                    (offset, time),
                    "{round}"
                );
                assert_eq!(
                    at(OffsetSpec::Timestamp(time - 9)).await,
                    (offset, time),
                    "{round}"
                );
            }
            assert_eq!(at(OffsetSpec::Timestamp(1_591)).await, (-1, -1));
            assert_eq!(at(OffsetSpec::MaxTimestamp).await, (59, 1_590));
            assert_eq!(at(OffsetSpec::Earliest).await, (0, -1));
            assert_eq!(at(OffsetSpec::Latest).await, (60, -1));
            drop(storage);
        }
    });
}

#[test]
fn max_timestamp_lookup_skips_deleted_and_uncommitted_records() {
    for segment_bytes in [150, 1 << 20] {
        run(move |io, dir| async move {
            let storage = Storage::open(io, settings(&dir)).await.unwrap();
            let mut config = PartitionConfig::default();
            config.log.segment_bytes = segment_bytes;
            let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
            let open = BatchBuilder::new().producer(7, 0, 0).transactional(true);
            let plain = [10, 30, 20, 15].map(|time| (BatchBuilder::new(), time));
            for (mut builder, time) in plain.into_iter().chain([(open, 40)]) {
                builder.push(time, None, Some(b"value")).unwrap();
                let appended = partition.append(builder.build(), Acks::All, Origin::Client);
                appended.await.unwrap();
            }
            let largest = async |isolation| {
                let found = partition.list_offset(OffsetSpec::MaxTimestamp, isolation, None);
                let found = found.await.unwrap();
                (found.offset, found.timestamp)
            };
            assert_eq!(largest(Isolation::ReadUncommitted).await, (4, 40));
            // The transaction is open.
            assert_eq!(largest(Isolation::ReadCommitted).await, (1, 30));
            for (start, expected) in [(2, (2, 20)), (3, (3, 15)), (4, (-1, -1))] {
                partition.delete_records(start).await.unwrap();
                assert_eq!(largest(Isolation::ReadCommitted).await, expected);
            }
        });
    }
}

#[test]
fn read_committed_returns_the_aborted_transactions_of_the_fetched_records() {
    run(|io, dir| async move {
        let storage = Storage::open(io, settings(&dir)).await.unwrap();
        let mut config = PartitionConfig::default();
        config.log.segment_bytes = 170;
        let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
        for sequence in 0..3 {
            let mut data = BatchBuilder::new().producer(7, 0, sequence);
            data.push(1_000, None, Some(b"value")).unwrap();
            let mut marker = BatchBuilder::new().producer(7, 0, -1);
            let aborted = ControlRecord::Abort(EndTxnMarker::default());
            marker.push_control(1_000, &aborted).unwrap();
            for (builder, origin) in [(data, Origin::Client), (marker, Origin::Coordinator)] {
                let batch = builder.transactional(true).build();
                partition.append(batch, Acks::All, origin).await.unwrap();
            }
        }
        for (offset, max_bytes, expected) in
            [(0, 1, vec![0]), (2, 1 << 20, vec![2]), (6, 1, vec![])]
        {
            let query = FetchQuery {
                offset,
                max_bytes,
                at_least_one: true,
                isolation: Isolation::ReadCommitted,
                current_leader_epoch: None,
                last_fetched_epoch: None,
                anywhere: false,
            };
            let plan = partition.plan_fetch(query).unwrap();
            let records = partition.read(&plan).await.unwrap();
            let aborted = partition.aborted(&plan, &records).await.unwrap();
            let first: Vec<i64> = aborted.iter().map(|txn| txn.first_offset).collect();
            assert_eq!(first, expected);
        }
    });
}

#[test]
fn max_timestamp_lookup_respects_a_log_start_offset_inside_a_batch() {
    run(|io, dir| async move {
        let storage = Storage::open(io, settings(&dir)).await.unwrap();
        let config = PartitionConfig::default();
        let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
        let mut builder = BatchBuilder::new();
        for time in [30, 10, 20] {
            builder.push(time, None, Some(b"value")).unwrap();
        }
        let appended = partition.append(builder.build(), Acks::All, Origin::Client);
        appended.await.unwrap();
        for (start, expected) in [(0, (0, 30)), (1, (2, 20))] {
            partition.delete_records(start).await.unwrap();
            let isolation = Isolation::ReadUncommitted;
            let found = partition.list_offset(OffsetSpec::MaxTimestamp, isolation, None);
            let found = found.await.unwrap();
            assert_eq!((found.offset, found.timestamp), expected);
        }
    });
}

#[test]
fn former_leader_rejects_uncommitted_and_later_appends_with_not_leader() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let config = PartitionConfig::default();
        let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
        let send = |value| partition.append(batch(&[value]), Acks::All, Origin::Client);
        // Nothing is committed, because the other ISR member never fetches.
        let leader = Leadership::Here {
            epoch: 1,
            version: 1,
            members: vec![(1, true), (2, true)],
        };
        storage.set_leadership(&name(), leader);
        let uncommitted = send("a");
        assert_eq!(storage.last_resignation(), None);
        let follower = Leadership::Elsewhere {
            epoch: 2,
            leader: 2,
        };
        storage.set_leadership(&name(), follower);
        for result in [uncommitted.await, send("b").await] {
            assert!(matches!(result, Err(AppendError::NotLeader { .. })));
        }
        assert!(storage.last_resignation().is_some());
        storage.shutdown().await;
    });
}

#[test]
fn truncation_of_records_that_sockets_may_hold_leaves_the_old_file_unchanged() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let created = storage.create(name(), TOPIC, PartitionConfig::default(), 0);
        let partition = created.await.unwrap();
        for value in ["a", "b", "c", "d"] {
            append(&partition, value).await;
        }
        let (location, origin) = (partition.hosted.location(), (partition.hosted.topic, 0));
        storage.shutdown().await;
        location.sent_end.store(3, Ordering::SeqCst);
        let (path, len) = (
            dir.join("data/orders-0/00000000000000000000.log"),
            batch(&["a"]).len(),
        );
        let intact = io.disk().read(&path).await.unwrap();
        let old = io
            .disk()
            .open(&path, ottla_io::OpenMode::Read)
            .await
            .unwrap();
        for offset in [3, 2] {
            let state = ottla_core::replica::CheckpointedState {
                cut_to: Some(offset),
                ..Default::default()
            };
            recovery::open(
                &location,
                &name(),
                origin,
                1,
                PartitionConfig::default(),
                state,
            )
            .await
            .unwrap();
            assert_eq!(
                io.disk().read(&path).await.unwrap(),
                intact[..offset as usize * len]
            );
            assert_eq!(
                ottla_io::File::read_at(&old, 0, 4 * len).await.unwrap(),
                intact[..3 * len]
            );
        }
    });
}
