//! Tests of a shard and its task on real storage.

use std::{future::Future, path::PathBuf, sync::Arc};

use bytes::Bytes;
use futures_util::future::join_all;
use ottla_core::{
    batch::BatchError,
    group::{
        AppendFailure, Client, GroupConfig, GroupError, ListGroups, OFFSETS_TOPIC, Request,
        Response,
        request::{
            CommitPartition, CommitTopic, JoinGroup, OffsetCommit, OffsetFetch, Protocol, TopicName,
        },
    },
    log,
};
use ottla_io::real::RealIo;
use ottla_wire::{
    Uuid,
    records::{BatchBuilder, RecordIter, batches},
};

use super::{GroupSettings, appends::classify_append_error, groups::GroupHost, load::load};
use crate::storage::{
    Acks, AppendError, Isolation, Origin, PartitionConfig, PartitionHandle, Storage,
    StorageSettings, TopicPartition,
};

const EPOCH: i32 = 3;

fn run<F: Future>(test: impl FnOnce(RealIo, PathBuf) -> F) -> F::Output {
    let dir = tempfile::tempdir().unwrap();
    ottla_io::real::run(|io| test(io, dir.path().to_owned())).unwrap()
}

async fn opened(io: &RealIo, dir: &std::path::Path) -> (Storage<RealIo>, PartitionHandle<RealIo>) {
    opened_with(io, dir, PartitionConfig::default()).await
}

async fn opened_with(
    io: &RealIo,
    dir: &std::path::Path,
    config: PartitionConfig,
) -> (Storage<RealIo>, PartitionHandle<RealIo>) {
    let settings = StorageSettings::new(1, vec![dir.join("data")]);
    let storage = Storage::open(io.clone(), settings).await.unwrap();
    let name = TopicPartition::new(OFFSETS_TOPIC, 0);
    let id = Uuid::from_parts(7, 7);
    let handle = storage.create(name, id, config, EPOCH).await.unwrap();
    (storage, handle)
}

type Shard = super::shard::Shard<RealIo, GroupHost>;

fn started(io: &RealIo, handle: &PartitionHandle<RealIo>, epoch: i32) -> Shard {
    with(io, handle, epoch, GroupSettings::new(1))
}

fn with(
    io: &RealIo,
    handle: &PartitionHandle<RealIo>,
    epoch: i32,
    settings: GroupSettings,
) -> Shard {
    let host = Arc::new(GroupHost {
        catalog: Default::default(),
        settings,
        verifications: Default::default(),
    });
    let topics = ottla_core::group::Input::KnownTopics(Arc::default());
    let tap = crate::recorder::Recorder::default().tap(None);
    Shard::start(io.clone(), handle.clone(), epoch, host, Some(topics), tap)
}

/// Sends a request, and retries while the shard is loading.
async fn send(shard: &Shard, request: Request) -> Response {
    loop {
        let response = shard
            .handle_request(Client::default(), request.clone())
            .await
            .allow_stale();
        if response != request.error_response(GroupError::CoordinatorLoadInProgress) {
            return response;
        }
        tokio::task::yield_now().await;
    }
}

fn commit(group: &str, offset: i64) -> Request {
    let partition = CommitPartition {
        partition: 0,
        offset,
        ..CommitPartition::default()
    };
    Request::OffsetCommit(OffsetCommit {
        group_id: group.into(),
        generation_id: -1,
        retention_time_ms: -1,
        topics: vec![CommitTopic {
            topic: TopicName {
                name: "t".into(),
                id: Uuid::ZERO,
            },
            partitions: vec![partition],
        }],
        ..OffsetCommit::default()
    })
}

async fn committed(shard: &Shard, group: &str) -> i64 {
    let request = OffsetFetch {
        group_id: group.into(),
        topics: Some(vec![(
            TopicName {
                name: "t".into(),
                id: Uuid::ZERO,
            },
            vec![0],
        )]),
        require_stable: false,
        member: None,
    };
    match send(shard, Request::OffsetFetch(request)).await {
        Response::OffsetFetch(Ok(topics)) => topics[0].partitions[0].offset,
        other => panic!("{other:?}"),
    }
}

#[test]
fn committed_offsets_survive_a_reload() {
    run(|io, dir| async move {
        let (_storage, handle) = opened(&io, &dir).await;
        let shard = started(&io, &handle, EPOCH);
        for offset in 0..20 {
            let response = send(&shard, commit(&format!("g{}", offset % 4), offset)).await;
            assert!(
                matches!(response, Response::OffsetCommit(Ok(_))),
                "{response:?}"
            );
        }
        assert_eq!(handle.high_watermark(), 20);
        shard.stop();
        // Any read size works: a size of one byte reads one batch at a time.
        for load_read_bytes in [GroupSettings::new(1).load_read_bytes, 1] {
            let settings = GroupSettings {
                load_read_bytes,
                ..GroupSettings::new(1)
            };
            let again = with(&io, &handle, EPOCH, settings);
            for group in 0..4 {
                assert_eq!(committed(&again, &format!("g{group}")).await, 16 + group);
            }
            again.stop();
        }
    });
}

#[test]
fn a_partition_whose_last_append_is_still_being_written_is_loaded_with_it() {
    run(|io, dir| async move {
        let (_storage, handle) = opened(&io, &dir).await;
        let mut batch = BatchBuilder::new();
        batch.push(1, Some(b"\0\x63strange"), None).unwrap();
        // The append advances the log end now, but reaches the file later.
        let written = handle.append(batch.build(), Acks::All, Origin::Coordinator);
        let mut records = 0;
        let end = load(&io, &handle, 1 << 20, |inputs| records += inputs.len()).await;
        assert_eq!((end.unwrap(), records), (1, 1));
        written.await.unwrap();
    });
}

#[test]
fn concurrent_commits_share_batches() {
    run(|io, dir| async move {
        let (_storage, handle) = opened(&io, &dir).await;
        let shard = started(&io, &handle, EPOCH);
        assert_eq!(committed(&shard, "g0").await, -1);
        let groups: Vec<String> = (0..200).map(|n| format!("g{n}")).collect();
        let all = groups.iter().map(|group| send(&shard, commit(group, 5)));
        for response in join_all(all).await {
            assert!(
                matches!(response, Response::OffsetCommit(Ok(_))),
                "{response:?}"
            );
        }
        let bytes = handle
            .read_from(0, 1 << 20, Isolation::LogEnd)
            .await
            .unwrap();
        let batches = batches(bytes).count();
        assert!(batches < 100, "{batches} batches for 200 commits");
        assert_eq!(handle.log_end(), 200);
    });
}

#[test]
fn shard_with_a_stale_leader_epoch_rejects_commits() {
    run(|io, dir| async move {
        let (_storage, handle) = opened(&io, &dir).await;
        let shard = started(&io, &handle, EPOCH - 1);
        let response = send(&shard, commit("g", 5)).await;
        assert_eq!(
            response,
            Response::OffsetCommit(Err(GroupError::NotCoordinator))
        );
        assert_eq!(handle.log_end(), 0);
    });
}

#[test]
fn oversized_commit_fails_without_affecting_others() {
    run(|io, dir| async move {
        let mut config = PartitionConfig::default();
        config.log.max_message_bytes = 1_000;
        let (_storage, handle) = opened_with(&io, &dir, config).await;
        let shard = started(&io, &handle, EPOCH);
        assert_eq!(committed(&shard, "g0").await, -1);
        let Request::OffsetCommit(mut large) = commit("large", 5) else {
            unreachable!()
        };
        large.topics[0].partitions[0].metadata = Some("n".repeat(2_000).into());
        // Each commit fits in a batch, but not all of them together.
        let names: Vec<String> = (0..40).map(|n| format!("g{n}")).collect();
        let mut requests: Vec<Request> = names.iter().map(|group| commit(group, 5)).collect();
        requests.insert(20, Request::OffsetCommit(large));
        let responses = join_all(requests.into_iter().map(|r| send(&shard, r))).await;
        for (n, response) in responses.into_iter().enumerate() {
            match response {
                Response::OffsetCommit(Err(error)) if n == 20 => {
                    assert_eq!(error, GroupError::UnknownServerError);
                }
                Response::OffsetCommit(Ok(_)) if n != 20 => {}
                other => panic!("{n}: {other:?}"),
            }
        }
        assert_eq!(handle.log_end(), 40);
        // The shard is not reloading.
        let again = commit("g0", 6);
        let response = shard
            .handle_request(Client::default(), again)
            .await
            .allow_stale();
        assert!(
            matches!(response, Response::OffsetCommit(Ok(_))),
            "{response:?}"
        );
    });
}

#[test]
fn only_an_append_with_an_unknown_outcome_forces_a_reload() {
    let too_large = BatchError::TooLarge { got: 2, max: 1 };
    let no_segment = log::AppendError::TooLarge { got: 2, max: 1 };
    for (error, expected) in [
        (AppendError::Full, (AppendFailure::Full, false)),
        (too_large.into(), (AppendFailure::TooLarge, false)),
        (no_segment.into(), (AppendFailure::TooLarge, false)),
        (AppendError::Storage, (AppendFailure::NotLeader, true)),
        (AppendError::Closed, (AppendFailure::NotLeader, true)),
    ] {
        assert_eq!(classify_append_error(&error), expected, "{error}");
    }
}

#[test]
fn commit_that_times_out_returns_an_error_and_is_still_written() {
    run(|io, dir| async move {
        let (_storage, handle) = opened(&io, &dir).await;
        let settings = GroupSettings {
            commit_timeout: std::time::Duration::ZERO,
            ..GroupSettings::new(1)
        };
        let shard = with(&io, &handle, EPOCH, settings);
        assert_eq!(committed(&shard, "g").await, -1);
        // A very fast sync may beat even a zero timeout.
        let late = Response::OffsetCommit(Err(GroupError::CoordinatorNotAvailable));
        let mut commits = 1;
        while send(&shard, commit("g", commits)).await != late {
            commits += 1;
        }
        handle
            .wait_beyond(commits - 1, Isolation::ReadUncommitted)
            .await
            .unwrap();
        assert_eq!(handle.log_end(), commits);
    });
}

#[test]
fn check_of_a_request_runs_under_the_shards_lock_and_can_drop_it() {
    run(|io, dir| async move {
        let (_storage, handle) = opened(&io, &dir).await;
        let shard = started(&io, &handle, EPOCH);
        send(&shard, commit("g", 5)).await;
        for (admits, expected) in [(false, 5), (true, 6)] {
            let response = shard.handle_request_if(Client::default(), commit("g", 6), |_| {
                assert!(shard.is_locked());
                admits
            });
            drop(response.await);
            assert_eq!(committed(&shard, "g").await, expected);
        }
    });
}

#[test]
fn a_shard_that_panicked_is_loaded_again() {
    run(|io, dir| async move {
        let (_storage, handle) = opened(&io, &dir).await;
        let shard = started(&io, &handle, EPOCH);
        send(&shard, commit("g", 5)).await;
        shard.inject_panic();
        // Requests get NOT_COORDINATOR until the task notices the panic and starts reloading.
        let list = Request::List(ListGroups::default());
        let not_coordinator = list.error_response(GroupError::NotCoordinator);
        while send(&shard, list.clone()).await == not_coordinator {
            tokio::task::yield_now().await;
        }
        assert_eq!(committed(&shard, "g").await, 5);
    });
}

#[test]
fn stopped_shard_fails_pending_and_new_requests() {
    run(|io, dir| async move {
        let (_storage, handle) = opened(&io, &dir).await;
        let shard = Arc::new(started(&io, &handle, EPOCH));
        assert_eq!(committed(&shard, "g").await, -1);
        let join = JoinGroup {
            group_id: "g".into(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 10_000,
            protocol_type: "consumer".into(),
            protocols: vec![Protocol {
                name: "range".into(),
                metadata: Bytes::new(),
            }],
            ..JoinGroup::default()
        };
        let stop = async { shard.stop() };
        let joining = send(&shard, Request::Join(join));
        let (response, ()) = futures_util::future::join(joining, stop).await;
        let Response::Join(response) = response else {
            panic!("{response:?}")
        };
        assert_eq!(response.error, Some(GroupError::NotCoordinator));
        let response = send(&shard, commit("g", 1)).await;
        assert_eq!(
            response,
            Response::OffsetCommit(Err(GroupError::NotCoordinator))
        );
    });
}

#[test]
fn timers_fire_without_any_request() {
    run(|io, dir| async move {
        let (_storage, handle) = opened(&io, &dir).await;
        let config = GroupConfig {
            initial_rebalance_delay: std::time::Duration::from_millis(20),
            ..GroupConfig::default()
        };
        let settings = GroupSettings {
            groups: config,
            ..GroupSettings::new(1)
        };
        let shard = with(&io, &handle, EPOCH, settings);
        let join = JoinGroup {
            group_id: "g".into(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 10_000,
            protocol_type: "consumer".into(),
            protocols: vec![Protocol {
                name: "range".into(),
                metadata: Bytes::new(),
            }],
            ..JoinGroup::default()
        };
        let Response::Join(response) = send(&shard, Request::Join(join)).await else {
            panic!()
        };
        assert_eq!((response.error, response.generation_id), (None, 1));
    });
}

#[test]
fn keyless_and_unknown_records_do_not_block_loading() {
    run(|io, dir| async move {
        let (_storage, handle) = opened(&io, &dir).await;
        // One record without a key, and one of an unknown type.
        let mut batch = BatchBuilder::new();
        batch.push(1, None, Some(b"nothing")).unwrap();
        batch.push(1, Some(b"\0\x63strange"), None).unwrap();
        let appended = handle
            .append(batch.build(), Acks::All, Origin::Coordinator)
            .await;
        assert_eq!(appended.unwrap().last_offset, 1);
        let shard = started(&io, &handle, EPOCH);
        assert_eq!(committed(&shard, "g").await, -1);
    });
}

#[test]
fn transactional_offsets_become_visible_with_the_commit_marker() {
    run(|io, dir| async move {
        let (_storage, handle) = opened(&io, &dir).await;
        let shard = started(&io, &handle, EPOCH);
        for offset in [5, 6] {
            send(&shard, commit("g", offset)).await;
        }
        shard.stop();
        // Append the first record again, inside a transaction.
        let log = handle.read_from(0, 10_000, Isolation::LogEnd);
        let first = batches(log.await.unwrap()).next().unwrap().unwrap();
        let payload = first.shared_payload();
        let mut records = RecordIter::new(first.header(), &payload);
        let record = records.next().unwrap().unwrap();
        let mut open = BatchBuilder::new().producer(7, 0, 0).transactional(true);
        open.push(0, record.key, record.value).unwrap();
        let written = handle.append(open.build(), Acks::All, Origin::Client);
        written.await.unwrap();
        let shard = started(&io, &handle, EPOCH);
        assert_eq!(committed(&shard, "g").await, 6);
        let marker = ottla_core::partition::Marker {
            producer: ottla_core::partition::ProducerIdAndEpoch { id: 7, epoch: 0 },
            commit: true,
            coordinator_epoch: 0,
            bumps_epoch: false,
        };
        assert_eq!(
            send(&shard, Request::Marker(marker)).await,
            Response::Marker(Ok(()))
        );
        assert_eq!(committed(&shard, "g").await, 5);
    });
}
