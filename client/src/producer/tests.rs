//! Tests the producer against a mock broker.

use std::sync::atomic::AtomicUsize;

use ottla_io::real;
use ottla_wire::{
    ErrorCode,
    messages::{
        ApiKey, MetadataResponse,
        metadata_response::{MetadataResponsePartition, MetadataResponseTopic},
    },
};

use super::*;
use crate::mock_broker;

#[test]
fn queue_waits_for_the_partitions_of_a_topic_being_created() {
    real::run(|io| async move {
        let responses = AtomicUsize::new(0);
        let port = mock_broker::start(&io, &[(ApiKey::Metadata, 7)], move |received| {
            let mut topic = MetadataResponseTopic {
                error_code: ErrorCode::LeaderNotAvailable.code(),
                name: Some("t".into()),
                ..Default::default()
            };
            if responses.fetch_add(1, Ordering::Relaxed) > 3 {
                topic.error_code = 0;
                topic.partitions = vec![MetadataResponsePartition::default()];
            }
            received.respond(&MetadataResponse {
                brokers: mock_broker::single_broker(0, received.port),
                topics: vec![topic],
                ..Default::default()
            })
        })
        .await;
        let address = format!("127.0.0.1:{port}");
        let producer = Producer::builder(io, [address]).build().unwrap();
        // Simulates an earlier record that already requested the topic's metadata.
        producer.client.refresh_metadata(0).await.unwrap();
        let queued = producer.queue(Record::to("t")).await;
        assert!(queued.is_ok(), "{queued:?}");
        producer.close().await;
    })
    .unwrap();
}
