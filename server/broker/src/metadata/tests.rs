//! Tests of the metadata task on the real backend, each in a temporary directory.

use std::{
    future::Future,
    path::{Path, PathBuf},
    sync::RwLock,
    time::Duration,
};

use futures_util::FutureExt;
use ottla_core::{
    controller::{Request, Response},
    metadata::{ConfigResource, MetadataDelta, MetadataImage, SupportedVersions},
};
use ottla_io::{Clock, Disk, Listener as _, Net as _, real::RealIo};
use ottla_wire::{
    Str, Uuid,
    messages::{
        BrokerRegistrationRequest, CreateTopicsRequest, DeleteTopicsRequest,
        broker_registration_request::Feature, create_topics_request::CreatableTopic,
        create_topics_request::CreatableTopicConfig,
    },
    metadata::{PartitionRecord, TopicRecord},
};

use super::{publish::Publisher, *};
use crate::{
    config::BrokerConfig,
    quorum::{METADATA_PARTITION_DIR, parse_voter},
    storage::{PartitionConfig, Storage, StorageSettings, TopicPartition},
};

fn run<F: Future>(test: impl FnOnce(RealIo, PathBuf) -> F) -> F::Output {
    let kept = std::env::var_os("OTTLA_KEEP_METADATA_TEST").map(PathBuf::from);
    let dir = tempfile::tempdir().unwrap();
    let path = kept.unwrap_or_else(|| dir.path().to_owned());
    ottla_io::real::run(|io| test(io, path)).unwrap()
}

fn config(dir: &Path, more: &[&str]) -> BrokerConfig {
    let mut overrides = vec![format!("log.dirs={}", dir.join("data").display())];
    overrides.extend(more.iter().map(ToString::to_string));
    BrokerConfig::single_node(&overrides).unwrap()
}

struct Node {
    storage: Storage<RealIo>,
    metadata: Metadata<RealIo>,
}

async fn start(io: &RealIo, config: &BrokerConfig) -> Node {
    let settings = StorageSettings::new(config.node_id, config.log_dirs.clone());
    let storage = Storage::open(io.clone(), settings).await.unwrap();
    let settings = MetadataSettings::new(config);
    let metadata = Metadata::start(io.clone(), settings, storage.clone())
        .await
        .unwrap();
    Node { storage, metadata }
}

impl Node {
    async fn stop(self) {
        self.storage.shutdown().await;
    }

    async fn create(&self, name: &str, partitions: i32, configs: &[(&str, &str)]) -> i16 {
        let topic = CreatableTopic {
            name: name.into(),
            num_partitions: partitions,
            replication_factor: -1,
            configs: configs
                .iter()
                .map(|(name, value)| CreatableTopicConfig {
                    name: (*name).into(),
                    value: Some((*value).into()),
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![topic],
            ..Default::default()
        };
        match self
            .metadata
            .controller
            .submit(Request::CreateTopics(request))
            .await
            .unwrap()
        {
            Response::CreateTopics(response) => response.topics[0].error_code,
            other => panic!("{other:?}"),
        }
    }

    async fn delete(&self, name: &str) -> i16 {
        let request = DeleteTopicsRequest {
            topic_names: vec![name.into()],
            ..Default::default()
        };
        match self
            .metadata
            .controller
            .submit(Request::DeleteTopics(request))
            .await
            .unwrap()
        {
            Response::DeleteTopics(response) => response.responses[0].error_code,
            other => panic!("{other:?}"),
        }
    }

    fn hosts(&self, topic: &str, partition: i32) -> bool {
        self.storage
            .get(&TopicPartition::new(topic, partition))
            .is_some()
    }
}

async fn until(io: &RealIo, condition: impl Fn() -> bool) {
    while !condition() {
        io.sleep(Duration::from_millis(1)).await;
    }
}

#[test]
fn an_empty_directory_is_formatted_and_led_in_epoch_1() {
    run(|io, dir| async move {
        let node = start(&io, &config(&dir, &[])).await;
        assert_eq!(node.metadata.raft.leader_epoch(), 1);
        {
            let image = node.metadata.cache.image();
            assert_eq!(image.metadata_version(), 33);
            assert_eq!(image.feature("transaction.version"), 2);
            let broker = image.broker(1).unwrap();
            assert!(broker.is_active());
            assert_eq!(broker.endpoint("PLAINTEXT").unwrap().port, 9092);
            assert_eq!(broker.log_dirs, [node.metadata.raft.directory_id()]);
            let default = ConfigResource::broker_default();
            assert_eq!(image.config(&default, "min.insync.replicas"), Some("1"));
        }
        let data = dir.join("data");
        for file in [
            "bootstrap.checkpoint",
            "__cluster_metadata-0/quorum-state",
            "__cluster_metadata-0/00000000000000000000-0000000000.checkpoint",
        ] {
            assert!(io.disk().metadata(&data.join(file)).await.is_ok(), "{file}");
        }
        node.stop().await;
    });
}

#[test]
fn acknowledged_changes_are_visible_immediately_and_survive_a_restart() {
    run(|io, dir| async move {
        let config = config(&dir, &[]);
        let node = start(&io, &config).await;
        assert_eq!(
            node.create("orders", 3, &[("cleanup.policy", "compact")])
                .await,
            0
        );
        assert_eq!(node.create("orders", 3, &[]).await, 36);
        assert_eq!(node.create("gone", 1, &[("retention.ms", "1000")]).await, 0);
        assert!(node.hosts("orders", 2) && node.hosts("gone", 0));
        assert_eq!(node.delete("gone").await, 0);
        assert!(!node.hosts("gone", 0));
        let before = node.metadata.cache.image().topic("orders").unwrap().clone();
        let first = node.metadata.controller.next_producer_id().await.unwrap();
        assert_eq!(
            node.metadata.controller.next_producer_id().await.unwrap(),
            first + 1
        );
        node.stop().await;

        let node = start(&io, &config).await;
        assert_eq!(node.metadata.raft.leader_epoch(), 2);
        assert!(node.hosts("orders", 2) && !node.hosts("gone", 0));
        let after = node.metadata.cache.image().topic("orders").unwrap().clone();
        assert_eq!(after.id, before.id);
        assert_eq!(
            after.partitions[&0].leader_epoch, 1,
            "a restarted leader has a new epoch"
        );
        assert_eq!(
            node.metadata.cache.image().topic_configs("orders")["cleanup.policy"],
            "compact"
        );
        assert!(node.metadata.cache.image().topic_configs("gone").is_empty());
        // The previous run's producer id block is never reused.
        let next = node.metadata.controller.next_producer_id().await.unwrap();
        assert!(next >= first + 1000 && next % 1000 == 0, "{next}");
        node.stop().await;
    });
}

#[test]
fn a_start_from_a_snapshot_gives_the_same_image_as_one_from_the_log() {
    run(|io, dir| async move {
        let few = "metadata.log.max.record.bytes.between.snapshots=500";
        let config = config(&dir, &[few]);
        let node = start(&io, &config).await;
        for at in 0..20 {
            assert_eq!(node.create(&format!("topic-{at}"), 2, &[]).await, 0);
        }
        let metadata = dir.join("data").join(METADATA_PARTITION_DIR);
        let snapshots = list_snapshots(io.disk(), &metadata).await.unwrap();
        assert!(
            snapshots.last().is_some_and(|id| id.end_offset > 0),
            "{snapshots:?}"
        );
        let ids = |node: &Node| {
            let image = node.metadata.cache.image();
            image
                .topics()
                .map(|t| (t.name.clone(), t.id))
                .collect::<Vec<_>>()
        };
        let before = ids(&node);
        node.stop().await;
        let node = start(&io, &config).await;
        assert_eq!(ids(&node), before);
        assert_eq!(node.metadata.cache.image().metadata_version(), 33);
        node.stop().await;
    });
}

#[test]
fn corrupt_latest_snapshot_falls_back_to_the_previous_one() {
    run(|io, dir| async move {
        let few = "metadata.log.max.record.bytes.between.snapshots=500";
        let config = config(&dir, &[few]);
        let node = start(&io, &config).await;
        let metadata = dir.join("data").join(METADATA_PARTITION_DIR);
        let mut topics = 0;
        while list_snapshots(io.disk(), &metadata).await.unwrap().len() < 2 {
            assert_eq!(node.create(&format!("topic-{topics}"), 2, &[]).await, 0);
            topics += 1;
        }
        node.stop().await;
        let newest = *list_snapshots(io.disk(), &metadata)
            .await
            .unwrap()
            .last()
            .unwrap();
        let path = metadata.join(newest.file_name());
        let whole = io.disk().read(&path).await.unwrap();
        let mut bytes = whole.to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0xff;
        io.disk().replace(&path, bytes.into()).await.unwrap();
        let part = metadata.join(format!("{}.part", newest.file_name()));
        io.disk().replace(&part, whole).await.unwrap();

        let node = start(&io, &config).await;
        assert_eq!(node.metadata.cache.image().topics().count(), topics);
        assert!(io.disk().metadata(&part).await.is_err());
        node.stop().await;
    });
}

#[test]
fn a_partition_that_cannot_be_opened_is_opened_once_the_disk_allows_it() {
    run(|io, dir| async move {
        let node = start(&io, &config(&dir, &[])).await;
        let (sender, mut changes) = mpsc::unbounded_channel();
        node.metadata.cache.add_listener(move |_, delta| {
            for (_, change) in delta.changed_topics() {
                let _ = sender.send((change.name.clone(), change.partitions.clone()));
            }
        });
        // A file blocks the partition directory's path.
        let blocked = dir.join("data").join("t-1");
        let file = bytes::Bytes::from_static(b"x");
        io.disk().replace(&blocked, file).await.unwrap();
        assert_eq!(node.create("t", 2, &[]).await, 0);
        assert!(node.hosts("t", 0) && !node.hosts("t", 1));
        changes.recv().await.unwrap();
        io.disk().remove_file(&blocked).await.unwrap();
        let (name, partitions) = changes.recv().await.unwrap();
        assert_eq!((name.as_str(), partitions), ("t", [1].into()));
        assert!(node.hosts("t", 1));
        node.stop().await;
    });
}

#[test]
fn no_op_request_completes_while_partitions_are_being_created() {
    run(|io, dir| async move {
        let node = start(&io, &config(&dir, &[])).await;
        let mut creating = Box::pin(node.create("large", 300, &[]));
        // Polling once submits the request.
        assert!(creating.as_mut().now_or_never().is_none());
        let nothing_new = Request::UnfenceBroker { broker_id: 1 };
        node.metadata.controller.submit(nothing_new).await.unwrap();
        assert!(creating.as_mut().now_or_never().is_none());
        // A request that changes metadata waits for the earlier change.
        assert_eq!(node.create("small", 1, &[]).await, 0);
        assert!((0..300).all(|partition| node.hosts("large", partition)));
        assert_eq!(creating.await, 0);
        node.stop().await;
    });
}

#[test]
fn controller_handles_requests_while_its_node_opens_partitions_at_startup() {
    run(|io, dir| async move {
        let listeners = "listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093";
        // The node probes its own address at start-up.
        let listener = io.net().listen(([127, 0, 0, 1], 0).into()).await;
        let unused = listener.unwrap().local_addr().unwrap();
        let voters = format!("controller.quorum.voters=1@{unused}");
        let clustered = [listeners, "controller.listener.names=CONTROLLER", &voters];
        let node = start(&io, &config(&dir, &clustered)).await;
        let metadata = &node.metadata;
        // Wait until the node has registered itself as a controller.
        until(&io, || {
            metadata.cache.image().controllers().next().is_some()
        })
        .await;
        let broker = metadata.status.registration.clone();
        let feature = |(name, versions): (Str, SupportedVersions)| Feature {
            name,
            min_supported_version: versions.min,
            max_supported_version: versions.max,
            ..Default::default()
        };
        let request = BrokerRegistrationRequest {
            broker_id: broker.broker_id,
            incarnation_id: broker.incarnation,
            features: broker.features.into_iter().map(feature).collect(),
            log_dirs: broker.log_dirs,
            ..Default::default()
        };
        let registered = metadata
            .controller
            .submit(Request::TakeIn(Box::new(request)));
        registered.await.unwrap();
        let unfence = Request::UnfenceBroker { broker_id: 1 };
        metadata.controller.submit(unfence.clone()).await.unwrap();
        assert_eq!(node.create("large", 300, &[]).await, 0);
        assert!(!node.hosts("large", 0));
        // Make the node treat that registration as its own.
        metadata.status.registration(broker.incarnation);
        let mut creating = Box::pin(node.create("small", 1, &[]));
        assert!(creating.as_mut().now_or_never().is_none());
        until(&io, || metadata.cache.image().topic("small").is_some()).await;
        // This request changes nothing.
        metadata.controller.submit(unfence).await.unwrap();
        assert!(creating.as_mut().now_or_never().is_none());
        assert_eq!(creating.await, 0);
        assert!((0..300).all(|partition| node.hosts("large", partition)));
        assert!(node.hosts("small", 0));
        node.stop().await;
    });
}

#[test]
fn standalone_start_with_other_configured_voters_fails_before_writing() {
    run(|io, dir| async move {
        let config = config(&dir, &[]);
        let settings = StorageSettings::new(1, config.log_dirs.clone());
        let storage = Storage::open(io.clone(), settings).await.unwrap();
        let voters = ["1@a:9093", "2@b:9093"].into_iter();
        let voters = voters.filter_map(|voter| parse_voter(voter, "CONTROLLER"));
        let settings = MetadataSettings {
            configured_voters: voters.collect(),
            ..MetadataSettings::new(&config)
        };
        let rejected = Metadata::start(io.clone(), settings, storage).await.err();
        assert_eq!(
            rejected.unwrap().to_string(),
            "the metadata quorum has the voters [1, 2], and the configuration names node 1 alone: see controller.quorum.voters"
        );
        let metadata = dir.join("data").join(METADATA_PARTITION_DIR);
        assert!(io.disk().metadata(&metadata).await.is_err());
    });
}

#[test]
fn partition_of_a_deleted_topic_is_renamed_as_stray_at_startup() {
    run(|io, dir| async move {
        let config = config(&dir, &[]);
        let node = start(&io, &config).await;
        assert_eq!(node.create("kept", 1, &[]).await, 0);
        // Simulate a topic deletion that a crash interrupted.
        let left = TopicPartition::new("deleted", 0);
        let id = Uuid::from_parts(3, 3);
        let created = node.storage.create(left, id, PartitionConfig::default(), 0);
        created.await.unwrap();
        node.stop().await;
        let node = start(&io, &config).await;
        assert!(node.hosts("kept", 0) && !node.hosts("deleted", 0));
        let entries = io.disk().list(&dir.join("data")).await.unwrap();
        let strays = entries
            .iter()
            .filter(|entry| entry.name.starts_with("deleted-0.") && entry.name.ends_with("-stray"));
        assert_eq!(strays.count(), 1);
        node.stop().await;
    });
}

#[test]
fn partition_of_a_topic_recreated_on_other_brokers_is_renamed_as_stray() {
    run(|io, dir| async move {
        let config = config(&dir, &[]);
        let settings = StorageSettings::new(1, config.log_dirs.clone());
        let storage = Storage::open(io.clone(), settings).await.unwrap();
        let name = TopicPartition::new("t", 0);
        let (former, next) = (Uuid::from_parts(3, 3), Uuid::from_parts(4, 4));
        let created = storage.create(name, former, PartitionConfig::default(), 0);
        created.await.unwrap();
        let topic = TopicRecord {
            name: "t".into(),
            topic_id: next,
            ..Default::default()
        };
        let partition = PartitionRecord {
            topic_id: next,
            partition_id: 0,
            replicas: vec![2],
            isr: vec![2],
            leader: 2,
            ..Default::default()
        };
        let mut image = MetadataImage::default();
        for record in [topic.into(), partition.into()] {
            let replayed = image.replay(&record, &mut MetadataDelta::default());
            replayed.unwrap();
        }
        let publisher = Publisher::new(storage, MetadataSettings::new(&config).into());
        let update = publisher.apply_image(&io, &RwLock::new(image));
        update.unwrap().await;
        let entries = io.disk().list(&dir.join("data")).await.unwrap();
        let mut left = entries.iter().filter(|entry| entry.name.starts_with("t-0"));
        assert!(left.all(|entry| entry.name.ends_with("-stray")));
        assert!(entries.iter().any(|entry| entry.name.starts_with("t-0")));
    });
}

#[test]
fn standalone_start_with_other_stored_voters_fails() {
    run(|io, dir| async move {
        let first = config(&dir, &[]);
        start(&io, &first).await.stop().await;
        let data = dir.join("data");
        let path = data.join(METADATA_PARTITION_DIR).join(QUORUM_STATE);
        let text = r#"{"clusterId":"","leaderId":2,"leaderEpoch":5,"votedId":-1,"appliedOffset":0,"currentVoters":[{"voterId":1},{"voterId":2}],"data_version":0}"#;
        let state: QuorumState = serde_json::from_str(text).unwrap();
        assert_eq!(state.voters().collect::<Vec<_>>(), [1, 2]);
        // A static quorum stores its voters only in quorum-state.
        io.disk()
            .remove_dir_all(&data.join(METADATA_PARTITION_DIR))
            .await
            .unwrap();
        io.disk()
            .create_dir_all(&data.join(METADATA_PARTITION_DIR))
            .await
            .unwrap();
        state.write(io.disk(), &path).await.unwrap();
        let rejected = async || {
            let settings = StorageSettings::new(1, first.log_dirs.clone());
            let storage = Storage::open(io.clone(), settings).await.unwrap();
            let settings = MetadataSettings::new(&first);
            let rejected = Metadata::start(io.clone(), settings, storage.clone()).await;
            storage.shutdown().await;
            rejected.err()
        };
        // The checkpoint lists a log that is missing, which must not be treated as empty.
        assert!(matches!(
            rejected().await,
            Some(StartError::Load(LoadError::Offline(_)))
        ));
        let checkpoint = data.join("recovery-point-offset-checkpoint");
        io.disk().remove_file(&checkpoint).await.unwrap();
        assert!(matches!(
            rejected().await,
            Some(StartError::NotAlone { node_id: 1, .. })
        ));
    });
}

#[test]
fn listener_sees_every_change_before_the_response() {
    run(|io, dir| async move {
        let node = start(&io, &config(&dir, &[])).await;
        node.create("early", 1, &[]).await;
        let seen = Arc::new(std::sync::Mutex::new(Vec::new()));
        let sink = Arc::clone(&seen);
        node.metadata.cache.add_listener(move |_, delta| {
            sink.lock()
                .unwrap()
                .extend(delta.changed_topics().map(|(_, c)| c.name.to_string()));
        });
        assert_eq!(*seen.lock().unwrap(), ["early"]);
        node.create("late", 1, &[]).await;
        assert_eq!(*seen.lock().unwrap(), ["early", "late"]);
        node.stop().await;
    });
}

/// A directory that Apache Kafka 4.3.0 formatted (dynamic quorum), ran and shut down cleanly. It
/// has the topic t1 with 2 and then 3 partitions, a deleted topic, a cluster-wide configuration and
/// a client quota.
const KAFKA: [(&str, &[u8]); 7] = [
    (
        "meta.properties",
        include_bytes!("testdata/kafka-4.3/meta.properties"),
    ),
    (
        "bootstrap.checkpoint",
        include_bytes!("testdata/kafka-4.3/bootstrap.checkpoint"),
    ),
    (
        "__cluster_metadata-0/00000000000000000000-0000000000.checkpoint",
        include_bytes!(
            "testdata/kafka-4.3/__cluster_metadata-0/00000000000000000000-0000000000.checkpoint"
        ),
    ),
    (
        "__cluster_metadata-0/00000000000000000000.log",
        include_bytes!("testdata/kafka-4.3/__cluster_metadata-0/00000000000000000000.log"),
    ),
    (
        "__cluster_metadata-0/quorum-state",
        include_bytes!("testdata/kafka-4.3/__cluster_metadata-0/quorum-state"),
    ),
    (
        "__cluster_metadata-0/leader-epoch-checkpoint",
        include_bytes!("testdata/kafka-4.3/__cluster_metadata-0/leader-epoch-checkpoint"),
    ),
    (
        "__cluster_metadata-0/partition.metadata",
        include_bytes!("testdata/kafka-4.3/__cluster_metadata-0/partition.metadata"),
    ),
];

#[test]
fn directory_written_by_apache_kafka_loads_unchanged() {
    run(|io, dir| async move {
        let data = dir.join("data");
        io.disk()
            .create_dir_all(&data.join(METADATA_PARTITION_DIR))
            .await
            .unwrap();
        for (name, contents) in KAFKA {
            let contents = bytes::Bytes::from_static(contents);
            io.disk().replace(&data.join(name), contents).await.unwrap();
        }
        let config = config(&dir, &[]);
        for epoch in 2..4 {
            let node = start(&io, &config).await;
            assert_eq!(node.metadata.raft.leader_epoch(), epoch);
            {
                let image = node.metadata.cache.image();
                let topics: Vec<_> = image.topics().map(|t| t.name.as_str()).collect();
                assert_eq!(topics, ["t1"]);
                let topic = image.topic("t1").unwrap();
                assert_eq!(topic.id.to_string(), "p8lA-sIOSJuA_f918UFerw");
                for partition in topic.partitions.values() {
                    // Kafka left the partition leaderless, with this node in the ELR.
                    assert_eq!((partition.leader, &*partition.isr), (1, &[1][..]));
                    assert!(partition.eligible_leader_replicas.is_empty());
                }
                assert_eq!(image.topic_configs("t1")["retention.ms"], "1234");
                let all = ConfigResource::broker_default();
                assert_eq!(image.config(&all, "log.retention.ms"), Some("99999"));
                assert!(image.to_records().iter().any(|record| matches!(
                    record,
                    ottla_wire::metadata::MetadataRecord::ClientQuota(q) if q.value == 1000.0
                )));
            }
            assert!(node.hosts("t1", 2) && !node.hosts("gone", 0));
            assert_eq!(
                node.metadata.raft.voters().unwrap().voters[0].endpoints[0].port,
                21371
            );
            node.stop().await;
        }
    });
}

#[test]
fn topic_recreated_while_checkpoints_fail_has_a_leader_after_a_restart() {
    run(|io, dir| async move {
        let config = config(&dir, &[]);
        let node = start(&io, &config).await;
        assert_eq!(node.create("orders", 1, &[]).await, 0);
        node.stop().await;
        let node = start(&io, &config).await;
        let obstacle = dir.join("data/ottla-topics.tmp");
        io.disk().create_dir_all(&obstacle).await.unwrap();
        assert_eq!(node.delete("orders").await, 0);
        assert_eq!(node.create("orders", 1, &[]).await, 0);
        assert!(!node.hosts("orders", 0));
        node.stop().await;
        io.disk().remove_dir_all(&obstacle).await.unwrap();
        let node = start(&io, &config).await;
        let topic = node.metadata.cache.image().topic("orders").unwrap().clone();
        assert_eq!(topic.partitions[&0].leader, 1);
        assert!(node.hosts("orders", 0));
        node.stop().await;
    });
}
