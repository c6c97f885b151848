//! Checks that overlapping faults do not heal each other, and that process and clock faults take
//! effect.
//!
//! These are integration tests because the harness contains brokers, and the crate's unit test
//! binary is built without them.
#![cfg(madsim)]
#![expect(clippy::unwrap_used, reason = "it is a test")]

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use futures_util::future::{FutureExt, join};
use madsim::runtime::Runtime;
use ottla_client::{
    admin::{Admin, NewTopic},
    producer::{Producer, ProducerConfig, Record},
};
use ottla_io::{Clock, Io, Net, Spawn};
use ottla_wire::{
    Encoder, Message,
    messages::{
        ApiKey, FetchRequest, RequestHeader,
        fetch_request::{FetchPartition, FetchTopic},
    },
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use ottla_sim::{
    disk::DiskFaults,
    event::EventKind,
    io::SimIo,
    net::{Link, LinkState},
    run::Harness,
    scenario::{Fault, Scenario},
    world::World,
};

const SCENARIO: &str = "[[topics]]\nname = 't'\npartitions = 1\n\
                        [workload]\nproducers = 1\nconsumers = 1\nduration = '5s'\n";

fn with_harness<F: Future>(test: impl FnOnce(Harness) -> F) -> F::Output {
    Runtime::new().block_on(async {
        let scenario = Scenario::from_toml(SCENARIO).unwrap();
        test(Harness::new(
            World::new(1, false),
            scenario,
            BTreeMap::new(),
        ))
        .await
    })
}

fn fault(kind: &str, node: &str, duration: &str, with: &str) -> Fault {
    let text = format!(
        "{SCENARIO}[[faults]]\nat = '0s'\nfault = '{kind}'\nnode = '{node}'\nduration = '{duration}'\nwith = {{{with}}}\n"
    );
    Scenario::from_toml(&text).unwrap().faults.remove(0)
}

fn link(harness: &Harness, from: &str, to: &str) -> LinkState {
    let (from, to) = (harness.node(from).id(), harness.node(to).id());
    harness.world().network().link(Link { from, to })
}

async fn sleep(harness: &Harness, time: Duration) {
    harness.world().clock().sleep(time).await;
}

#[test]
fn ending_one_network_partition_does_not_heal_another() {
    with_harness(|harness| async move {
        let long = harness.inject_fault(fault("partition", "broker", "4s", ""));
        let short = harness.inject_fault(fault("partition-inbound", "broker", "1s", ""));
        let slow = harness.inject_fault(fault("slow-network", "producer1", "2s", ""));
        let observe = async {
            sleep(&harness, Duration::from_millis(500)).await;
            assert!(link(&harness, "producer1", "broker").delay.mean_micros > 0);
            sleep(&harness, Duration::from_secs(1)).await;
            assert!(
                link(&harness, "producer1", "broker").cut,
                "the longer partition must outlast the shorter one"
            );
            sleep(&harness, Duration::from_secs(1)).await;
            let now = link(&harness, "producer1", "broker");
            assert!(now.cut && now.delay.mean_micros == 0);
            sleep(&harness, Duration::from_secs(2)).await;
            assert_eq!(link(&harness, "producer1", "broker"), LinkState::default());
        };
        join(join(long, short), join(slow, observe)).await;
    });
}

#[test]
fn partial_network_partition_affects_only_the_listed_peers() {
    with_harness(|harness| async move {
        let cut = harness.inject_fault(fault("partition", "broker", "2s", "peers = ['producer1']"));
        let observe = async {
            sleep(&harness, Duration::from_secs(1)).await;
            assert!(link(&harness, "producer1", "broker").cut);
            assert!(link(&harness, "broker", "producer1").cut);
            assert!(!link(&harness, "consumer1", "broker").cut);
        };
        join(cut, observe).await;
    });
}

#[test]
fn ending_slow_disk_does_not_heal_disk_full() {
    with_harness(|harness| async move {
        let full = harness.inject_fault(fault("disk-full", "broker", "4s", "free_bytes = 7"));
        let slow = harness.inject_fault(fault("slow-disk", "broker", "1s", ""));
        let observe = async {
            sleep(&harness, Duration::from_secs(2)).await;
            let faults = harness.servers()[0].node().disk().faults();
            assert_eq!((faults.limit_bytes, faults.slow), (Some(7), 0));
            sleep(&harness, Duration::from_secs(3)).await;
            assert_eq!(
                harness.servers()[0].node().disk().faults(),
                Default::default()
            );
        };
        join(join(full, slow), observe).await;
    });
}

#[test]
fn broker_restarts_on_full_disk_rejects_writes_and_can_delete_topics() {
    with_harness(|harness| async move {
        let server = &harness.servers()[0];
        let reserve = ("ottla.reserve.bytes".to_owned(), "1000000".to_owned());
        server.reconfigure(&BTreeMap::from([reserve]));
        let ready = async || {
            while !server.is_ready() {
                assert_eq!(server.failure(), None);
                sleep(&harness, Duration::from_millis(10)).await;
            }
        };
        server.start();
        ready().await;
        let io = harness.node("producer1").start();
        let admin = Admin::new(io.clone(), [server.bootstrap()]).unwrap();
        let config = ProducerConfig {
            idempotent: false,
            delivery_timeout: Duration::from_secs(2),
            ..ProducerConfig::default()
        };
        let producer = Producer::builder(io, [server.bootstrap()]);
        let producer = producer.config(config).build().unwrap();
        let send = async |topic: &'static str| {
            let record = Record::to(topic).partition(0).value("value");
            producer.send(record).await.is_ok()
        };
        admin.create_topic(NewTopic::new("t", 1, 1)).await.unwrap();
        assert!(send("t").await);
        // Wait until the broker has allocated the disk reserve.
        sleep(&harness, Duration::from_secs(5)).await;
        let disk = server.node().disk();
        disk.set_faults(DiskFaults {
            limit_bytes: Some(disk.used_bytes()),
            ..DiskFaults::default()
        });
        server.kill();
        server.start();
        ready().await;
        assert!(!send("t").await);
        admin.delete_topic("t").await.unwrap();
        disk.set_faults(DiskFaults::default());
        admin.create_topic(NewTopic::new("u", 1, 1)).await.unwrap();
        assert!(send("u").await);
    });
}

#[test]
fn broker_exit_is_a_violation_unless_its_disk_had_faults() {
    let violations = |faults: DiskFaults| {
        with_harness(|harness| async move {
            let server = &harness.servers()[0];
            server.node().disk().set_faults(faults);
            let invalid = ("log.segment.bytes".to_owned(), "many".to_owned());
            server.reconfigure(&BTreeMap::from([invalid]));
            server.start();
            while server.failure().is_none() {
                sleep(&harness, Duration::from_millis(10)).await;
            }
            let recording = harness.world().recorder().lock();
            let events = recording.events().iter();
            let found = events.filter(|event| matches!(event.what, EventKind::Violation(_)));
            found.count()
        })
    };
    assert_eq!(violations(DiskFaults::default()), 1);
    let full = DiskFaults {
        limit_bytes: Some(0),
        ..DiskFaults::default()
    };
    assert_eq!(violations(full), 0);
}

/// A fetch of all of topic `t` that completes after a second, followed by the start of a large
/// request.
fn fetch_and_partial_request() -> Vec<u8> {
    let header = RequestHeader {
        request_api_key: ApiKey::Fetch.code(),
        request_api_version: 4,
        ..Default::default()
    };
    let fetch = FetchRequest {
        max_wait_ms: 1000,
        min_bytes: i32::MAX,
        topics: vec![FetchTopic {
            topic: "t".into(),
            partitions: vec![FetchPartition {
                partition_max_bytes: i32::MAX,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let mut encoder = Encoder::framed();
    header.encode(&mut encoder, 1).unwrap();
    fetch.encode(&mut encoder, 4).unwrap();
    let mut bytes = encoder.finish().into_bytes().to_vec();
    bytes.extend((1_u32 << 20).to_be_bytes());
    bytes.resize(bytes.len() + (20 << 10), 0);
    bytes
}

#[test]
fn client_with_partial_request_and_unread_responses_is_disconnected() {
    with_harness(|harness| async move {
        let server = &harness.servers()[0];
        server.start();
        while !server.is_ready() {
            sleep(&harness, Duration::from_millis(10)).await;
        }
        let io = harness.node("producer1").start();
        let admin = Admin::new(io.clone(), [server.bootstrap()]).unwrap();
        admin.create_topic(NewTopic::new("t", 1, 1)).await.unwrap();
        let producer = Producer::builder(io.clone(), [server.bootstrap()]);
        let producer = producer.build().unwrap();
        for _ in 0..3 {
            let record = Record::to("t").partition(0).value(vec![0_u8; 700_000]);
            assert!(producer.send(record).await.is_ok());
        }
        let address = server.bootstrap().parse().unwrap();
        let mut stream = io.net().connect(address).await.unwrap();
        stream
            .write_all(&fetch_and_partial_request())
            .await
            .unwrap();
        sleep(&harness, Duration::from_secs(40)).await;
        // Expect the data in flight, followed by the close.
        let mut rest = Vec::new();
        let reading = stream.read_to_end(&mut rest);
        let ended = io.timeout(Duration::from_secs(5), reading).await;
        assert!(
            ended.is_some(),
            "connection still open after {} bytes",
            rest.len()
        );
    });
}

fn count(io: &SimIo) -> Arc<AtomicU32> {
    let counted = Arc::new(AtomicU32::new(0));
    let (counter, sleeper) = (Arc::clone(&counted), io.clone());
    let task = async move {
        loop {
            sleeper.sleep(Duration::from_millis(10)).await;
            counter.fetch_add(1, Ordering::Relaxed);
        }
    };
    io.spawn_detached("counter", task.boxed());
    counted
}

#[test]
fn paused_process_resumes_only_after_all_pauses_end() {
    with_harness(|harness| async move {
        let counted = count(&harness.node("producer1").start());
        sleep(&harness, Duration::from_millis(105)).await;
        let long = harness.inject_fault(fault("pause", "producer1", "3s", ""));
        let short = harness.inject_fault(fault("pause", "producer1", "1s", ""));
        let observe = async {
            let before = counted.load(Ordering::Relaxed);
            assert!(before >= 9, "{before}");
            sleep(&harness, Duration::from_secs(2)).await;
            assert_eq!(counted.load(Ordering::Relaxed), before);
            sleep(&harness, Duration::from_secs(2)).await;
            assert!(counted.load(Ordering::Relaxed) > before + 50);
        };
        join(join(long, short), observe).await;
    });
}

#[test]
fn killing_a_paused_process_lets_the_next_one_run() {
    with_harness(|harness| async move {
        let node = harness.node("producer1");
        let old = count(&node.start());
        sleep(&harness, Duration::from_millis(105)).await;
        node.pause();
        sleep(&harness, Duration::from_millis(100)).await;
        let before = old.load(Ordering::Relaxed);
        node.kill();
        let new = count(&node.start());
        sleep(&harness, Duration::from_secs(1)).await;
        assert_eq!(old.load(Ordering::Relaxed), before);
        assert!(new.load(Ordering::Relaxed) > 50);
    });
}

#[test]
fn skews_and_drifts_add_up_and_are_corrected_while_a_jump_stays() {
    with_harness(|harness| async move {
        let io = harness.node("producer1").start();
        let reference = harness.node("consumer1").start();
        let ahead = || io.now().wall.0 - reference.now().wall.0;
        harness
            .inject_fault(fault("clock-jump", "producer1", "1s", "ahead_ms = -500"))
            .await;
        let skew = harness.inject_fault(fault("clock-skew", "producer1", "3s", "ahead_ms = 2000"));
        let drift = harness.inject_fault(fault("clock-drift", "producer1", "2s", "ppm = 100000"));
        let observe = async {
            let monotonic = io.now().monotonic.0;
            sleep(&harness, Duration::from_secs(1)).await;
            assert!((1_599..=1_601).contains(&ahead()), "{}", ahead());
            assert!((1_000..1_001).contains(&((io.now().monotonic.0 - monotonic) / 1_000_000)));
            sleep(&harness, Duration::from_millis(1_500)).await;
            assert_eq!(ahead(), 1_500);
            sleep(&harness, Duration::from_secs(1)).await;
            assert_eq!(ahead(), -500);
        };
        join(join(skew, drift), observe).await;
    });
}
