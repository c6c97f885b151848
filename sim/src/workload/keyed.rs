//! A client of the compacted topics. It updates, deletes and reads a few keys.

use futures_util::future::{join, select};
use ottla_client::producer::{Producer, Record};
use ottla_io::Clock as _;
use ottla_wire::records::Compression;
use tokio::sync::watch;

use super::{
    model_reader::{ModelClient, served_history},
    producer::short_timeouts,
};
use crate::{event::headers_digest, ground_truth::Model, random::SimRandom};

const WRONG_KEYED_WRITE: &str = "wrong_keyed_write";

pub(crate) const INVARIANT: (&str, &str) = (
    WRONG_KEYED_WRITE,
    "An acknowledged record of a compacted log was committed at its offset, and only there.",
);

/// Runs until `stop` is set.
pub(crate) async fn run(client: ModelClient, random: SimRandom, mut stop: watch::Receiver<bool>) {
    let both = join(client.read(random.branch("reads")), write(&client, random));
    select(Box::pin(both), Box::pin(stop.wait_for(|stop| *stop))).await;
}

async fn write(client: &ModelClient, mut random: SimRandom) {
    use Compression::{Gzip, Lz4, None, Snappy, Zstd};
    let builder = Producer::builder(client.io.clone(), [&client.bootstrap])
        .client(short_timeouts("keyed"))
        .compression(random.pick(&[None, None, Gzip, Lz4, Snappy, Zstd]));
    let Ok(producer) = builder.build() else {
        return;
    };
    let (keys, pause_max) = (random.pick(&[3, 10, 60]), random.pick(&[40_000, 150_000]));
    for burst in 0..=u64::MAX {
        let mut deliveries = Vec::new();
        for index in 0..random.within(1..=5) {
            let partition = &client.partitions[random.index(client.partitions.len())];
            // The range of keys moves, so that some are never written again.
            let key = burst / 8 + random.within(0..=keys);
            let id = format!("{}-{burst}-{index}", client.number);
            let mut record = Record::to(partition.name())
                .partition(partition.partition)
                .timestamp(client.io.now().wall.0 - random.within(0..=50).cast_signed())
                .key(format!("key{key}"))
                .header("id", id.clone());
            if random.chance(2, 3) {
                record = record.value(id.repeat(random.index(4)));
            }
            let history = served_history(partition);
            deliveries.extend(
                producer
                    .queue(record)
                    .await
                    .map(|it| (partition, history, id, it)),
            );
        }
        for (partition, history, id, delivery) in deliveries {
            if let Ok(metadata) = delivery.await {
                client.check(
                    WRONG_KEYED_WRITE,
                    (&partition.to_string(), history),
                    |model, _| is_stored_once(model, &id, metadata.offset),
                );
            }
        }
        client.io.sleep(random.micros(0..=pause_max)).await;
    }
}

fn is_stored_once(model: &Model, id: &str, offset: i64) -> Result<(), String> {
    let headers = headers_digest([(&b"id"[..], Some(id.as_bytes()))].into_iter());
    // As in Kafka, a replica that starts after a deleted batch cannot recognize its retry.
    let copies = model
        .log
        .records
        .range(model.start.min(offset)..)
        .filter(|(_, it)| it.record.headers == headers);
    match copies.map(|(offset, _)| *offset).collect::<Vec<_>>() {
        copies if copies == [offset] => Ok(()),
        copies => Err(format!(
            "record {id} was acknowledged at {offset}, and committed at {copies:?}"
        )),
    }
}
