//! The producer of the topic's records.

use std::time::Duration;

use ottla_client::{
    ClientConfig,
    producer::{Producer, Record},
};
use ottla_io::{Clock, Random};
use ottla_sim::app::ProcessContext;

use crate::{
    setting::TOPIC,
    world::{World, client},
};

/// A run with fewer records proves nothing.
const RECORDS_MIN: usize = 10;

pub(crate) async fn write(at: ProcessContext, world: World) {
    let config = ClientConfig {
        // New partitions must get records soon.
        metadata_max_age: Duration::from_secs(2),
        ..client("writer")
    };
    let producer = Producer::builder(at.io.clone(), [&at.bootstrap]);
    let Ok(producer) = producer.client(config).build() else {
        return;
    };
    let needs_more = || world.history().acknowledged.len() < RECORDS_MIN;
    while !at.is_draining() || (needs_more() && !at.should_stop()) {
        let value = at.io.random_u64();
        // Spread timestamps over hours, so that many files are open and every hour boundary is
        // crossed.
        let minutes = i64::try_from(value % 300).unwrap_or(0);
        let time = at.io.now().wall.0 - minutes * 60_000;
        world.history().sent.insert(value, time);
        let record = Record::to(TOPIC).value(value.to_string()).timestamp(time);
        if let Ok(metadata) = producer.send(record).await {
            let position = (metadata.partition.partition, metadata.offset);
            world.history().acknowledged.insert(position, value);
        }
        at.io.sleep(world.setting.pause).await;
    }
    producer.close().await;
    world.end_writing(at.io.now().monotonic);
}
