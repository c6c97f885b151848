//! Loads of a topic out of a broker that gives what it is told to.

mod damage;
mod ends;
mod groups;
mod invalid;
mod migration;

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::{FutureExt as _, join, join_all, try_join};
use ottla_io::{
    Clock as _, Spawn as _,
    real::{self, RealIo},
};
use ottla_wire::{
    ErrorCode, Uuid,
    records::{BatchBuilder, ControlRecord},
    transaction::EndTxnMarker,
};

use super::{
    broker::{Broker, Piece, TOPIC, batch, stretched},
    source::Source,
    testing::MemoryStore,
    *,
};
use crate::IsolationLevel;

/// Whoever waits in vain for so long has failed.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Loads what the topic has, one partition at a time.
fn options(broker: &Broker) -> LoadOptions {
    LoadOptions {
        bootstrap: vec![format!("127.0.0.1:{}", broker.port)],
        consumer: ConsumerConfig::default(),
        target: "memory".into(),
        follow: false,
        partitions: BTreeSet::new(),
        origin: OffsetSpec::Earliest,
        ranges: LoadConfig {
            file_bytes: 1 << 20,
            file_age: Duration::from_secs(60),
            files: 10,
            skip_gaps: false,
        },
        layout: Layout::Flat,
        parallel: 1,
        store_timeout: Duration::from_secs(10),
        patience: Some(Duration::from_secs(30)),
        unfit: OnInvalid::Stop,
    }
}

async fn load(io: &RealIo, store: &MemoryStore, options: LoadOptions) -> Result<(), LoadError> {
    load_as(io, store, &Lines, options).await
}

async fn load_as<F: Format>(
    io: &RealIo,
    store: &MemoryStore,
    format: &F,
    options: LoadOptions,
) -> Result<(), LoadError> {
    let (progress, stop) = (Progress::default(), Stop::default());
    let options = Arc::new(options);
    let load = load_topic(io, TOPIC, store, format, &options, &progress, &stop);
    io.timeout(TEST_TIMEOUT, load).await.expect("the load has an end")
}

/// The offsets that the files of readers have.
fn loaded(store: &MemoryStore) -> Vec<i64> {
    let inner = store.inner();
    let files = inner.files.iter().filter(|(name, _)| !name.contains("/_"));
    let text = files.map(|(_, file)| String::from_utf8_lossy(file).into_owned());
    let text: String = text.collect();
    let offset = |line: &str| {
        let (_, rest) = line.split_once("\"offset\":")?;
        rest.split(',').next()?.parse().ok()
    };
    text.lines().filter_map(offset).collect()
}

/// What was left out of the first partition.
async fn gaps(store: &MemoryStore) -> Vec<(i64, i64)> {
    let decided = decided(store, TOPIC, &BTreeMap::new()).await.unwrap();
    let gaps = decided[&0].iter().filter(|decision| decision.gap);
    gaps.map(|gap| (gap.start, gap.end)).collect()
}

#[test]
fn a_load_begins_though_its_store_fails_at_first_unless_that_will_not_pass() {
    let told = real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 3)]).await;
        let store = MemoryStore::default();
        for name in ["first", "load", "partitions"] {
            let error = StoreError::transient("read", "a data node is gone");
            let name = format!("{TOPIC}/_ottla/{name}");
            store.inner().failing.insert(name, vec![error]);
        }
        load(&io, &store, options(&broker)).await.unwrap();
        assert_eq!(loaded(&store), [0, 1, 2]);
        assert!(store.inner().failing.values().all(Vec::is_empty));
        let refusing = MemoryStore::default();
        let error = StoreError::permanent("write t", "access is denied");
        let name = format!("{TOPIC}/_ottla/load");
        refusing.inner().failing.insert(name.clone(), vec![error]);
        let refused = load(&io, &refusing, options(&broker)).await;
        // It was not tried again.
        assert!(!refusing.inner().files.contains_key(&name));
        refused.unwrap_err().to_string()
    });
    assert_eq!(told.unwrap(), "write t: access is denied");
}

#[test]
fn a_topic_that_brokers_refuse_ends_a_load_before_its_patience_does() {
    let told = real::run(|io| async move {
        let broker = Broker::start(&io, 1, Vec::new()).await;
        broker.topic().refused = Some(ErrorCode::TopicAuthorizationFailed);
        let mut patient = options(&broker);
        patient.patience = None;
        let refused = load(&io, &MemoryStore::default(), patient).await;
        refused.unwrap_err().to_string()
    });
    let wanted = "the brokers refuse topic t: TOPIC_AUTHORIZATION_FAILED";
    assert_eq!(told.unwrap(), wanted);
}

#[test]
fn a_load_into_a_store_that_replaces_files_does_not_begin() {
    let told = real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 3)]).await;
        let store = MemoryStore::default();
        store.inner().replaces = true;
        let refused = load(&io, &store, options(&broker)).await;
        assert!(loaded(&store).is_empty());
        refused.unwrap_err().to_string()
    });
    assert!(told.unwrap().contains("cannot keep a load exactly once"));
}

#[test]
fn a_batch_whose_length_is_damaged_is_told_or_passed_over_whoever_finds_it_out() {
    let unread = "the batch at offset 2 of t-0 cannot be read";
    for damaged in [stretched(2, 5), (5, Err(ErrorCode::CorruptMessage))] {
        let log = vec![batch(0, 2), damaged, batch(5, 7)];
        real::run(|io| async move {
            let broker = Broker::start(&io, 1, log).await;
            let store = MemoryStore::default();
            let stopped = load(&io, &store, options(&broker)).await.unwrap_err();
            assert!(stopped.to_string().starts_with(unread), "{stopped}");
            assert_eq!(loaded(&store), [0, 1]);
            let mut skipping = options(&broker);
            skipping.ranges.skip_gaps = true;
            load(&io, &store, skipping).await.unwrap();
            assert_eq!(loaded(&store), [0, 1, 5, 6]);
            assert_eq!(gaps(&store).await, [(2, 5)]);
        })
        .unwrap();
    }
}

#[test]
fn all_good_batches_are_loaded_between_damaged_ones_though_the_broker_gives_nothing_at_times() {
    let damaged = |end| (end, Err(ErrorCode::CorruptMessage));
    real::run(|io| async move {
        // Steps that double would go from damage to damage.
        let log = vec![damaged(4), batch(4, 7), damaged(10), batch(10, 18)];
        let broker = Broker::start(&io, 1, log).await;
        broker.topic().throttled = [4, 10].into();
        let store = MemoryStore::default();
        let mut skipping = options(&broker);
        skipping.ranges.skip_gaps = true;
        load(&io, &store, skipping).await.unwrap();
        assert!(broker.topic().throttled.is_empty());
        assert_eq!(gaps(&store).await, [(0, 4), (7, 10)]);
        let good: Vec<i64> = (4..7).chain(10..18).collect();
        assert_eq!(loaded(&store), good);
    })
    .unwrap();
}

/// A batch of a transaction, or the marker that ends it.
fn in_transaction(producer: i64, from: i64, end: i64, marker: Option<ControlRecord>) -> Piece {
    let batch = BatchBuilder::new().base_offset(from);
    let mut batch = batch.producer(producer, 0, -1).transactional(true);
    for _ in from..end {
        match &marker {
            Some(marker) => batch.push_control(5, marker).unwrap(),
            None => batch.push(5, None, Some(b"value")).unwrap(),
        }
    }
    (end, Ok(batch.build()))
}

#[test]
fn of_transactions_what_is_committed_is_loaded_and_what_compaction_has_left_wherever_ranges_end() {
    let commit = Some(ControlRecord::Commit(EndTxnMarker::default()));
    let abort = Some(ControlRecord::Abort(EndTxnMarker::default()));
    let mut compacted = BatchBuilder::new().base_offset(11);
    for offset in [11, 14] {
        let added = compacted.push_at(offset, 5, None, Some(b"value"), &[]);
        added.unwrap();
    }
    let log = vec![
        in_transaction(1, 0, 3, None),
        in_transaction(2, 3, 6, None),
        in_transaction(1, 6, 7, None),
        in_transaction(1, 7, 8, abort),
        in_transaction(2, 8, 9, commit),
        (15, Ok(compacted.build())),
        in_transaction(1, 15, 18, None),
    ];
    real::run(|io| async move {
        for records in [1, 2, 500] {
            let broker = Broker::start(&io, 1, log.clone()).await;
            broker.topic().aborted = vec![(1, 0..8)];
            broker.topic().open = Some(15);
            let store = MemoryStore::default();
            let mut small = options(&broker);
            small.consumer.isolation_level = IsolationLevel::ReadCommitted;
            small.consumer.max_poll_records = records;
            small.ranges.file_bytes = 1;
            load(&io, &store, small).await.unwrap();
            assert_eq!(loaded(&store), [3, 4, 5, 11, 14]);
            assert!(gaps(&store).await.is_empty());
        }
    })
    .unwrap();
}

/// Waits until somebody has asked so often why nothing comes.
async fn looked(io: &RealIo, broker: &Broker, looks: usize) {
    let looked = async {
        while broker.topic().looks < looks {
            io.sleep(Duration::from_millis(1)).await;
        }
    };
    io.timeout(TEST_TIMEOUT, looked).await.expect("somebody looks");
}

#[test]
fn a_broker_that_gives_nothing_for_a_while_does_not_end_a_load_that_has_patience() {
    real::run(|io| async move {
        let log = vec![batch(0, 2), (6, Ok(Default::default()))];
        let broker = Broker::start(&io, 1, log).await;
        let store = MemoryStore::default();
        let recovers = async {
            looked(&io, &broker, 5).await;
            broker.topic().log[1] = batch(2, 6);
        };
        let (ended, ()) = join(load(&io, &store, options(&broker)), recovers).await;
        ended.unwrap();
        assert_eq!(loaded(&store), [0, 1, 2, 3, 4, 5]);
    })
    .unwrap();
}

#[test]
fn what_is_before_a_place_that_a_broker_cannot_read_is_loaded_and_then_the_load_ends() {
    real::run(|io| async move {
        let log = vec![batch(0, 2), (5, Err(ErrorCode::KafkaStorageError))];
        let broker = Broker::start(&io, 1, log).await;
        let store = MemoryStore::default();
        // The second one begins there.
        for _ in 0..2 {
            let mut short_timeout = options(&broker);
            short_timeout.patience = Some(Duration::from_secs(2));
            // It may be good again tomorrow.
            short_timeout.ranges.skip_gaps = true;
            let ended = load(&io, &store, short_timeout).await.unwrap_err().to_string();
            let wanted = "nothing can be read at offset 2 of t-0: KAFKA_STORAGE_ERROR";
            assert_eq!(ended, wanted);
            assert_eq!(loaded(&store), [0, 1]);
        }
    })
    .unwrap();
}

#[test]
fn a_load_ends_though_the_log_has_lost_its_tail_meanwhile() {
    real::run(|io| async move {
        let log = vec![batch(0, 2), (6, Ok(Default::default()))];
        let broker = Broker::start(&io, 1, log).await;
        let store = MemoryStore::default();
        let loses = async {
            looked(&io, &broker, 1).await;
            broker.topic().log.pop();
        };
        let mut short_timeout = options(&broker);
        short_timeout.patience = Some(Duration::from_secs(2));
        let (ended, ()) = join(load(&io, &store, short_timeout), loses).await;
        let ended = ended.unwrap_err().to_string();
        assert!(ended.ends_with("the log ends at offset 2 now"), "{ended}");
        assert_eq!(loaded(&store), [0, 1]);
    })
    .unwrap();
}

#[test]
fn a_broker_that_does_not_know_a_topic_yet_does_not_end_a_load() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 2)]).await;
        // Each of the answers that a load gets, in turn.
        for answer in 0.. {
            broker.topic().unknown_topic_after = Some(answer);
            let store = MemoryStore::default();
            let ended = load(&io, &store, options(&broker)).await;
            assert!(ended.is_ok(), "answer {answer}: {ended:?}");
            assert_eq!(loaded(&store), [0, 1]);
            if broker.topic().unknown_topic_after.is_some() {
                assert!(answer > 2);
                break;
            }
        }
    })
    .unwrap();
}

#[test]
fn a_broker_that_still_knows_a_former_topic_does_not_keep_a_load_from_beginning() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 2, vec![batch(0, 2)]).await;
        let store = MemoryStore::default();
        // The former topic lacks the partition, and then it is not the one that was loaded.
        for partitions in [BTreeSet::from([1]), BTreeSet::new()] {
            broker.topic().stale_metadata_responses = 3;
            let wanted = LoadOptions {
                partitions,
                ..options(&broker)
            };
            load(&io, &store, wanted).await.unwrap();
            assert_eq!(broker.topic().stale_metadata_responses, 0);
        }
        assert_eq!(loaded(&store), [0, 1, 0, 1]);
    })
    .unwrap();
}

#[test]
fn a_topic_is_taken_for_another_only_when_it_is_told_again_and_again() {
    real::run(|io| async move {
        let log = vec![batch(0, 2), (6, Ok(Default::default()))];
        let broker = Broker::start(&io, 1, log).await;
        let store = MemoryStore::default();
        let recovers = async {
            looked(&io, &broker, 1).await;
            broker.topic().stale_metadata_responses = 3;
            let told = async {
                while broker.topic().stale_metadata_responses > 0 {
                    io.sleep(Duration::from_millis(1)).await;
                }
            };
            io.timeout(TEST_TIMEOUT, told).await.expect("somebody asks again");
            broker.topic().log[1] = batch(2, 6);
        };
        let (ended, ()) = join(load(&io, &store, options(&broker)), recovers).await;
        ended.unwrap();
        assert_eq!(loaded(&store), [0, 1, 2, 3, 4, 5]);
    })
    .unwrap();
}

#[test]
fn partitions_that_ask_for_their_topic_at_once_share_the_answer_and_the_failure() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 3, Vec::new()).await;
        let (id, options) = (Uuid::from_parts(1, 1), Arc::new(options(&broker)));
        let source = Source::new(&io, &TOPIC.into(), id, &options).unwrap();
        for (refused, told) in [(None, 1), (Some(ErrorCode::TopicAuthorizationFailed), 2)] {
            broker.topic().refused = refused;
            let now = io.now().monotonic;
            // Of more than 30 `join_all` begins some only when others may have their answer.
            let mut answers = pin!(join_all((0..20).map(|_| source.confirm(now))));
            // Nor can the first have it before all others have called.
            let silent = broker.topic();
            assert!(answers.as_mut().now_or_never().is_none());
            drop(silent);
            let answers = answers.await;
            let failures = answers.iter().filter(|answer| answer.is_err());
            assert_eq!(failures.count(), if refused.is_some() { 20 } else { 0 });
            assert_eq!(broker.topic().told, told);
        }
        // It is asked again by who comes later.
        broker.topic().refused = None;
        source.confirm(io.now().monotonic).await.unwrap();
        assert_eq!(broker.topic().told, 3);
    })
    .unwrap();
}

#[test]
fn a_store_that_says_not_now_is_waited_for_longer_than_one_that_says_nothing() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 2)]).await;
        let (standby, absent) = (
            StoreError::transient("read", "the name nodes are in standby"),
            StoreError::unreachable("read", "connection refused"),
        );
        for (error, begins) in [(standby, true), (absent, false)] {
            let store = MemoryStore::default();
            let name = format!("{TOPIC}/_ottla/first");
            store.inner().failing.insert(name, vec![error; 5]);
            let ended = load(&io, &store, options(&broker)).await;
            assert_eq!(ended.is_ok(), begins, "{ended:?}");
        }
    })
    .unwrap();
}

#[test]
fn partitions_that_wait_for_their_turn_count_in_what_is_left_and_a_topic_that_goes_is_told() {
    let told = real::run(|io| async move {
        // Nothing comes of the rest for as long as it takes to look why.
        let log = vec![batch(0, 2), (6, Ok(Default::default()))];
        let broker = Broker::start(&io, 3, log).await;
        let store = MemoryStore::default();
        let done = Decision {
            start: Decision::ORIGIN,
            end: 1,
            attempt: 1,
            epoch: -1,
            gap: false,
            files: Vec::new(),
        };
        let name = format!("{TOPIC}/{}", decision_name(2, Decision::ORIGIN));
        let text = done.format().into_bytes();
        store.inner().files.insert(name, text);
        let (progress, stop) = (Progress::default(), Stop::default());
        let (seen, options) = (progress.clone(), Arc::new(options(&broker)));
        let other = io.clone();
        let load = io.spawn("load", async move {
            load_topic(&other, TOPIC, &store, &Lines, &options, &progress, &stop).await
        });
        let left = || {
            let all = seen.partitions().into_values();
            all.map(|partition| partition.lag()).collect::<Vec<_>>()
        };
        let counted = async {
            while left() != [4, 6, 5] {
                io.sleep(Duration::from_millis(1)).await;
            }
        };
        io.timeout(TEST_TIMEOUT, counted).await.expect("all are counted");
        let begun = seen.partitions().into_values();
        let begun = begun.filter(|partition| partition.taken.load(Ordering::Relaxed) > 0);
        assert_eq!(begun.count(), 1);
        broker.topic().refused = Some(ErrorCode::UnknownTopicOrPartition);
        load.await.unwrap().unwrap_err().to_string()
    });
    let told = told.unwrap();
    assert!(
        told.starts_with("t was deleted while it was loaded"),
        "{told}"
    );
}

#[test]
fn a_group_that_does_not_answer_in_time_does_not_end_a_load_that_has_patience() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 2, vec![batch(0, 2)]).await;
        // It is there when the load begins, and again after a few requests have had no more time.
        broker.topic().coordinator_loading = 1..6;
        let store = MemoryStore::default();
        let mut shared = options(&broker);
        shared.consumer.group_id = Some("loaders".into());
        shared.consumer.client.api_timeout = Duration::from_millis(300);
        load(&io, &store, shared).await.unwrap();
        assert!(broker.topic().offset_fetches > 6);
        assert_eq!(loaded(&store), [0, 1, 0, 1]);
    })
    .unwrap();
}

#[test]
fn a_range_ends_before_a_record_that_needs_one_file_more_than_there_may_be() {
    let mut hourly = BatchBuilder::new().base_offset(0);
    for hour in 0..25 {
        let added = hourly.push_at(hour, hour * 3_600_000, None, Some(b"value"), &[]);
        added.unwrap();
    }
    let log = vec![(25, Ok(hourly.build()))];
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, log).await;
        let store = MemoryStore::default();
        let mut in_folders = options(&broker);
        in_folders.layout = Layout::Hour { offset_minutes: 0 };
        load(&io, &store, in_folders).await.unwrap();
        let decided = decided(&store, TOPIC, &BTreeMap::new()).await.unwrap();
        let files = decided[&0].iter().map(|decision| decision.files.len());
        // The first says where the load begins.
        assert_eq!(files.collect::<Vec<_>>(), [0, 10, 10, 5]);
    })
    .unwrap();
}

/// One that goes on, with a place for one partition.
fn following(broker: &Broker) -> LoadOptions {
    let mut following = options(broker);
    following.follow = true;
    following.patience = None;
    following.ranges.file_age = Duration::from_millis(100);
    following
}

/// Has a load go on until it has come far enough.
async fn follow(
    io: &RealIo,
    store: &MemoryStore,
    options: LoadOptions,
    mut is_enough: impl FnMut() -> bool + Send,
) -> Result<(), LoadError> {
    let (progress, stop) = (Progress::default(), Stop::default());
    let options = Arc::new(options);
    let load = load_topic(io, TOPIC, store, &Lines, &options, &progress, &stop);
    let watch = async {
        while !is_enough() {
            io.sleep(Duration::from_millis(1)).await;
        }
        stop.stop();
        Ok(())
    };
    let ended = io.timeout(TEST_TIMEOUT, try_join(load, watch)).await;
    ended.expect("it comes so far").map(drop)
}

#[test]
fn partitions_that_are_followed_give_their_places_to_the_others_behind_each_range() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 3, vec![batch(0, 3)]).await;
        let store = MemoryStore::default();
        let mut small = following(&broker);
        small.consumer.max_poll_records = 1;
        small.ranges.file_bytes = 1;
        let loaded = follow(&io, &store, small, || loaded(&store).len() == 9).await;
        loaded.unwrap();
        let mut in_turn = Vec::new();
        for start in 0..3 {
            for partition in 0..3 {
                in_turn.push(format!("{TOPIC}/{}", decision_name(partition, start)));
            }
        }
        let inner = store.inner();
        let decided = inner.put.iter().filter(|name| in_turn.contains(name));
        assert!(decided.eq(&in_turn), "{:?}", inner.put);
        assert_eq!(inner.most_open, 1);
    })
    .unwrap();
}

#[test]
fn partitions_that_take_turns_have_one_file_of_what_came_since_the_last() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 5, vec![batch(0, 2)]).await;
        let store = MemoryStore::default();
        let mut has_grown = false;
        let is_enough = || {
            let loaded = loaded(&store).len();
            if loaded == 10 && !has_grown {
                has_grown = true;
                broker.topic().log.push(batch(2, 6));
            }
            loaded == 30
        };
        let options = following(&broker);
        follow(&io, &store, options, is_enough).await.unwrap();
        let inner = store.inner();
        let files = inner.files.keys().filter(|name| !name.contains("/_"));
        assert_eq!(files.count(), 10);
    })
    .unwrap();
}

#[test]
fn a_partition_of_which_nothing_comes_does_not_keep_the_others_from_their_turns() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 2, vec![batch(0, 2)]).await;
        broker.topic().silent.insert(0);
        let store = MemoryStore::default();
        let is_enough = || {
            let loaded = loaded(&store).len();
            if loaded == 2 {
                broker.topic().silent.clear();
            }
            loaded == 4
        };
        let options = following(&broker);
        follow(&io, &store, options, is_enough).await.unwrap();
    })
    .unwrap();
}

#[test]
fn a_topic_that_goes_while_no_partition_has_its_turn_ends_a_load_that_follows_it() {
    let told = real::run(|io| async move {
        let broker = Broker::start(&io, 2, vec![batch(0, 2)]).await;
        let store = MemoryStore::default();
        let goes = || {
            if loaded(&store).len() == 4 {
                broker.topic().refused = Some(ErrorCode::UnknownTopicOrPartition);
            }
            false
        };
        let ended = follow(&io, &store, following(&broker), goes).await;
        ended.unwrap_err().to_string()
    });
    let told = told.unwrap();
    assert!(
        told.starts_with("t was deleted while it was loaded"),
        "{told}"
    );
}
