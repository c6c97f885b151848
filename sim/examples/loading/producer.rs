//! Who writes the topic.

use std::time::Duration;

use ottla_client::{
    ClientConfig,
    producer::{Producer, Record},
};
use ottla_io::{Clock, Random};
use ottla_sim::app::Place;

use crate::world::{TOPIC, World, client};

/// With fewer records a run says nothing.
const RECORDS_MIN: usize = 10;

pub(crate) async fn write(at: Place, world: World) {
    let config = ClientConfig {
        // Partitions that are new get records soon.
        metadata_max_age: Duration::from_secs(2),
        ..client("writer")
    };
    let producer = Producer::builder(at.io.clone(), [&at.bootstrap]);
    let Ok(producer) = producer.client(config).build() else {
        return;
    };
    let is_short = || world.history().acknowledged.len() < RECORDS_MIN;
    while !at.is_settling() || (is_short() && !at.is_over()) {
        let value = at.io.random_u64();
        // Hours apart, so that many files are open at once, and on both sides of every hour's end.
        let minutes = i64::try_from(value % 300).unwrap_or(0);
        let time = at.io.now().wall.0 - minutes * 60_000;
        world.history().sent.insert(value, time);
        let record = Record::to(TOPIC).value(value.to_string()).timestamp(time);
        if let Ok(there) = producer.send(record).await {
            let place = (there.partition.partition, there.offset);
            world.history().acknowledged.insert(place, value);
        }
        at.io.sleep(world.setting.pause).await;
    }
    producer.close().await;
    world.end_writing(at.io.now().monotonic);
}
