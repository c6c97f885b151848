//! A group of Ottla's consumers against a broker on loopback. The members share the partitions.
//! When one crashes without leaving the group, the others take over its partitions and miss no
//! record.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]
#![allow(
    clippy::disallowed_methods,
    reason = "a member that crashes without leaving the group needs its own runtime"
)]

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::mpsc,
    thread,
    time::Duration,
};

use ottla::{BrokerSettings, config::BrokerConfig};
use ottla_client::{
    IsolationLevel, OffsetSpec, TopicPartition,
    admin::{Admin, NewTopic},
    consumer::{Assignor, AutoOffsetReset, Consumer, ConsumerConfig, GroupMetadata},
    producer::{Producer, Record},
};
use ottla_io::host::HostIo;
use ottla_io::{
    Clock,
    real::{self, RealIo, RealStream},
};
use ottla_node::Node;
use ottla_wire::messages::{
    ApiKey, OffsetCommitRequest, OffsetCommitResponse,
    offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
};
use tokio::{io::AsyncWriteExt, sync::oneshot};

use super::connections::{self, TestBroker, decode, frame};

const TOPIC: &str = "shared";
const PARTITIONS: i32 = 6;
const GROUP: &str = "readers";
const TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of each poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);

fn config(assignor: Assignor) -> ConsumerConfig {
    ConsumerConfig {
        group_id: Some(GROUP.into()),
        assignors: vec![assignor],
        // The minimum that the broker accepts.
        session_timeout: Duration::from_secs(6),
        heartbeat_interval: Duration::from_millis(500),
        auto_offset_reset: AutoOffsetReset::Earliest,
        ..ConsumerConfig::default()
    }
}

/// How many times each record number was consumed.
type ConsumedCounts = BTreeMap<u32, usize>;

async fn poll(consumer: &mut Consumer<RealIo>, read: &mut ConsumedCounts) {
    for record in consumer.poll(POLL_TIMEOUT).await.unwrap() {
        let number = u32::from_be_bytes(record.value.unwrap()[..].try_into().unwrap());
        *read.entry(number).or_default() += 1;
    }
}

/// Polls every member until `done` returns true.
async fn poll_until(
    io: &RealIo,
    members: &mut [Consumer<RealIo>],
    read: &mut ConsumedCounts,
    mut done: impl FnMut(&[Consumer<RealIo>], &ConsumedCounts) -> bool,
) {
    let deadline = io.now().monotonic.after(TIMEOUT);
    while !done(members, read) {
        assert!(io.now().monotonic < deadline, "{members:?}");
        for member in &mut *members {
            poll(member, read).await;
        }
    }
}

fn assignment_sizes(members: &[Consumer<RealIo>]) -> Vec<usize> {
    members.iter().map(|m| m.assignment().len()).collect()
}

/// Produces 100 numbered records to each partition. Returns the next unused number.
async fn produce(io: &RealIo, address: &str, from: u32) -> u32 {
    let producer = Producer::builder(io.clone(), [address]).build().unwrap();
    let end = from + 100 * PARTITIONS as u32;
    for number in from..end {
        let record = Record::to(TOPIC)
            .partition(number as i32 % PARTITIONS)
            .value(number.to_be_bytes().to_vec());
        drop(producer.queue(record).await.unwrap());
    }
    producer.close().await;
    end
}

/// A member on its own runtime, which can stop without leaving the group.
struct CrashingMember {
    assigned: mpsc::Receiver<usize>,
    crash: oneshot::Sender<()>,
    thread: thread::JoinHandle<ConsumedCounts>,
}

fn spawn_crashing_member(address: String, assignor: Assignor) -> CrashingMember {
    let (assigned_sender, assigned) = mpsc::channel();
    let (crash, mut crash_signal) = oneshot::channel();
    let live = move |io: RealIo| async move {
        let mut consumer = Consumer::new(io, [&address], config(assignor)).unwrap();
        consumer.subscribe([TOPIC]).unwrap();
        let mut read = ConsumedCounts::new();
        while crash_signal.try_recv().is_err() {
            poll(&mut consumer, &mut read).await;
            // The receiver is gone if the test has failed.
            let _ = assigned_sender.send(consumer.assignment().len());
        }
        // Dropping the consumer would send LeaveGroup.
        std::mem::forget(consumer);
        read
    };
    let thread = thread::spawn(move || real::run(live).unwrap());
    CrashingMember {
        assigned,
        crash,
        thread,
    }
}

async fn crash_one_of_three_members(io: RealIo, address: String, assignor: Assignor) {
    let admin = Admin::new(io.clone(), [&address]).unwrap();
    let topic = NewTopic::new(TOPIC, PARTITIONS, 1);
    admin.create_topic(topic).await.unwrap();
    let first_end = produce(&io, &address, 0).await;

    let mut members = Vec::new();
    for _ in 0..2 {
        let mut member = Consumer::new(io.clone(), [&address], config(assignor)).unwrap();
        member.subscribe([TOPIC]).unwrap();
        members.push(member);
    }
    let mut read = ConsumedCounts::new();
    poll_until(&io, &mut members, &mut read, |m, _| {
        assignment_sizes(m) == [3, 3]
    })
    .await;
    let third = spawn_crashing_member(address.clone(), assignor);
    let mut thirds = 0;
    poll_until(&io, &mut members, &mut read, |m, _| {
        thirds = third.assigned.try_iter().last().unwrap_or(thirds);
        assignment_sizes(m) == [2, 2] && thirds == 2
    })
    .await;
    let before: Vec<BTreeSet<TopicPartition>> = members.iter().map(Consumer::assignment).collect();

    third.crash.send(()).unwrap();
    let thirds_read = third.thread.join().unwrap();
    let end = produce(&io, &address, first_end).await;
    poll_until(&io, &mut members, &mut read, |m, read| {
        assignment_sizes(m) == [3, 3] && (first_end..end).all(|n| read.contains_key(&n))
    })
    .await;
    let missing = (0..end).find(|n| !read.contains_key(n) && !thirds_read.contains_key(n));
    assert_eq!(missing, None);
    let after: Vec<BTreeSet<TopicPartition>> = members.iter().map(Consumer::assignment).collect();
    assert!(after[0].is_disjoint(&after[1]), "{after:?}");
    if assignor == Assignor::CooperativeSticky {
        for (before, after) in before.iter().zip(&after) {
            assert!(before.is_subset(after), "{before:?} {after:?}");
        }
        // Only the third member crashed between a poll and its commit, so the others see no
        // duplicates.
        let twice = read.iter().find(|(_, times)| **times > 1);
        assert_eq!(twice, None);
    }

    for member in members {
        member.close().await.unwrap();
    }
    let described = admin.describe_group(GROUP).await.unwrap();
    assert_eq!((&*described.state, described.members.len()), ("Empty", 0));
    let committed = admin.list_group_offsets(GROUP, None).await.unwrap();
    let latest: BTreeMap<_, _> = (0..PARTITIONS)
        .map(|p| (TopicPartition::new(TOPIC, p), OffsetSpec::Latest))
        .collect();
    let ends = admin
        .list_offsets(&latest, IsolationLevel::ReadUncommitted)
        .await;
    for (partition, end) in ends {
        let committed = committed.get(&partition).map(|c| c.offset);
        assert_eq!(committed, Some(end.unwrap().offset), "{partition}");
    }
    admin.close().await;
}

fn with_broker(assignor: Assignor) {
    let dir = tempfile::tempdir().unwrap();
    let settings = [
        "listeners=PLAINTEXT://127.0.0.1:0".to_owned(),
        format!("log.dirs={}", dir.path().display()),
        "group.initial.rebalance.delay.ms=0".to_owned(),
    ];
    let settings = BrokerSettings::new(&BrokerConfig::single_node(&settings).unwrap());
    real::run(|io| async move {
        let running = Node::start(HostIo::new(io.clone()), settings)
            .await
            .unwrap();
        let address = running.addresses()[0].to_string();
        crash_one_of_three_members(io, address, assignor).await;
        running.shutdown().await;
    })
    .unwrap();
}

#[test]
fn range_assignor_reassigns_a_dead_members_partitions() {
    with_broker(Assignor::Range);
}

#[test]
fn cooperative_sticky_reassigns_only_a_dead_members_partitions() {
    with_broker(Assignor::CooperativeSticky);
}

/// An OffsetCommit request for partition 0.
fn commit(by: &GroupMetadata, offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition {
        committed_offset: offset,
        ..Default::default()
    };
    OffsetCommitRequest {
        group_id: by.group.clone(),
        generation_id_or_member_epoch: by.generation,
        member_id: by.member_id.clone(),
        topics: vec![OffsetCommitRequestTopic {
            name: TOPIC.into(),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    }
}

async fn send_commit(
    env: &TestBroker,
    stream: &mut RealStream,
    by: &GroupMetadata,
    offset: i64,
) -> i16 {
    let request = frame(ApiKey::OffsetCommit, 8, 1, &commit(by, offset));
    stream.write_all(&request).await.unwrap();
    let response = env.response(stream).await;
    let (_, response): (_, OffsetCommitResponse) = decode(ApiKey::OffsetCommit, 8, response);
    response.topics[0].partitions[0].error_code
}

#[test]
fn delayed_commit_on_an_old_connection_closes_it_and_a_retry_succeeds() {
    let no_delay = "group.initial.rebalance.delay.ms=0";
    connections::with_broker(&[no_delay], |env| async move {
        let address = env.address.to_string();
        let admin = Admin::new(env.io.clone(), [&address]).unwrap();
        admin
            .create_topic(NewTopic::new(TOPIC, 1, 1))
            .await
            .unwrap();
        let own = ConsumerConfig {
            auto_commit: false,
            ..config(Assignor::Range)
        };
        let mut member = Consumer::new(env.io.clone(), [&address], own).unwrap();
        member.subscribe([TOPIC]).unwrap();
        while member.assignment().is_empty() {
            member.poll(POLL_TIMEOUT).await.unwrap();
        }
        let me = member.group_metadata().unwrap();
        let mut old = env.connect().await;
        assert_eq!(send_commit(&env, &mut old, &me, 3).await, 0);
        let mut next = env.connect().await;
        assert_eq!(send_commit(&env, &mut next, &me, 7).await, 0);
        let delayed = frame(ApiKey::OffsetCommit, 8, 2, &commit(&me, 5));
        old.write_all(&delayed).await.unwrap();
        env.closes(&mut old).await;
        let mut again = env.connect().await;
        assert_eq!(send_commit(&env, &mut again, &me, 5).await, 0);
        member.close().await.unwrap();
        env
    });
}
