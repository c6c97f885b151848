//! A broker on loopback with several log directories.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

use ottla::{BrokerSettings, config::BrokerConfig};
use ottla_client::{
    IsolationLevel, OffsetSpec, TopicPartition,
    admin::{Admin, NewTopic},
    producer::{Producer, Record},
};
use ottla_io::host::HostIo;
use ottla_io::{
    Clock,
    real::{self, RealIo},
};
use ottla_node::Node;
use ottla_wire::ErrorCode;

const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn produce(io: &RealIo, address: &str, records: usize) {
    let producer = Producer::builder(io.clone(), [address]).build().unwrap();
    for _ in 0..records {
        let mut record = Record::to("orders");
        record.value = Some("x".into());
        producer.queue(record).await.unwrap().await.unwrap();
    }
    producer.close().await;
}

#[test]
fn alter_replica_log_dirs_moves_a_partition_and_keeps_its_records() {
    let dir = tempfile::tempdir().unwrap();
    let paths = ["one", "two"].map(|name| dir.path().join(name).display().to_string());
    let settings = [
        "listeners=PLAINTEXT://127.0.0.1:0".to_owned(),
        format!("log.dirs={}", paths.join(",")),
    ];
    let settings = BrokerSettings::new(&BrokerConfig::single_node(&settings).unwrap());
    real::run(|io| async move {
        let running = Node::start(HostIo::new(io.clone()), settings)
            .await
            .unwrap();
        let address = running.addresses()[0].to_string();
        let admin = Admin::new(io.clone(), [&address]).unwrap();
        let topic = NewTopic::new("orders", 1, 1);
        admin.create_topic(topic).await.unwrap();
        produce(&io, &address, 10).await;
        let partition = TopicPartition::new("orders", 0);
        // The log directories that hold the partition, and whether each copy is a future replica.
        let locations = async || {
            let results = admin.describe_log_dirs(&[1]).await.unwrap();
            let dirs = results.into_values().flatten().flatten();
            let locations = dirs.filter_map(|dir| {
                let replica = dir.replicas.get(&partition)?;
                Some((dir.path.to_string(), replica.is_future))
            });
            locations.collect::<Vec<_>>()
        };
        let initial = locations().await;
        let (from, _) = &initial[0];
        let to = paths.iter().find(|path| *path != from).unwrap();
        let partitions = [partition.clone()];
        let rejected = admin
            .alter_replica_log_dirs(1, "/nowhere", &partitions)
            .await;
        let rejected = rejected.unwrap().remove(&partition).unwrap();
        assert_eq!(rejected.unwrap_err().code, ErrorCode::LogDirNotFound);
        let accepted = admin.alter_replica_log_dirs(1, to, &partitions).await;
        assert_eq!(accepted.unwrap().remove(&partition), Some(Ok(())));
        let deadline = io.now().monotonic.after(TIMEOUT);
        while locations().await != [(to.clone(), false)] {
            assert!(io.now().monotonic < deadline, "{:?}", locations().await);
        }
        produce(&io, &address, 1).await;
        let latest = [(partition.clone(), OffsetSpec::Latest)].into();
        let ends = admin.list_offsets(&latest, IsolationLevel::ReadUncommitted);
        let end = ends.await.remove(&partition).unwrap().unwrap();
        assert_eq!(end.offset, 11);
        admin.close().await;
        running.shutdown().await;
    })
    .unwrap();
}
