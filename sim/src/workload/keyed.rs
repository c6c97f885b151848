//! A client of the compacted topics. It updates and deletes a few keys, and repeatedly reads the
//! logs from their start. The ground truth's model of each log checks what it sees.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures_util::future::{join, select};
use ottla_client::{
    consumer::{AutoOffsetReset, Consumer, ConsumerConfig, ConsumerRecord},
    producer::{Producer, Record},
};
use ottla_io::Clock as _;
use ottla_wire::records::Compression;
use tokio::sync::watch;

use super::producer::short_timeouts;
use crate::{
    event::{Recorder, StoredRecord, TopicPartition, headers_digest},
    ground_truth::Model,
    io::SimIo,
    probes,
    random::SimRandom,
};

const WRONG_COMPACTED_READ: &str = "wrong_compacted_read";
const WRONG_KEYED_WRITE: &str = "wrong_keyed_write";

/// The name and the guarantee of each invariant that keyed clients check.
pub(crate) const INVARIANTS: [(&str, &str); 2] = [
    (
        WRONG_COMPACTED_READ,
        "A consumer of a compacted log gets committed records, and skips only those that may be absent.",
    ),
    (
        WRONG_KEYED_WRITE,
        "An acknowledged record of a compacted log was committed at its offset, and only there.",
    ),
];

/// What a keyed client does.
pub(crate) struct KeyedPlan {
    /// Unique for each process.
    pub(crate) number: u32,
    pub(crate) bootstrap: String,
    pub(crate) partitions: Vec<TopicPartition>,
}

struct KeyedClient {
    io: SimIo,
    recorder: Recorder,
    plan: KeyedPlan,
}

/// Runs until `stop` is set.
pub(crate) async fn run(
    io: SimIo,
    recorder: Recorder,
    plan: KeyedPlan,
    random: SimRandom,
    mut stop: watch::Receiver<bool>,
) {
    let client = KeyedClient { io, recorder, plan };
    let both = join(client.read(random.branch("reads")), client.write(random));
    select(Box::pin(both), Box::pin(stop.wait_for(|stop| *stop))).await;
}

impl KeyedClient {
    /// Reports the error of `check`, unless the run may lose committed records.
    fn check(
        &self,
        invariant: &'static str,
        dir: &str,
        check: impl FnOnce(&Model, u64) -> Result<(), String>,
    ) {
        let now = self.recorder.lock().last_at();
        let checked = probes::ground_truth(|it| it.model(dir).map(|model| check(model, now)));
        if let Some(Err(detail)) = checked.flatten() {
            self.recorder.violation(
                self.io.process().node(),
                invariant,
                format!("{dir}: {detail}"),
            );
        }
    }

    async fn write(&self, mut random: SimRandom) {
        use Compression::{Gzip, Lz4, None, Snappy, Zstd};
        let builder = Producer::builder(self.io.clone(), [&self.plan.bootstrap])
            .client(short_timeouts("keyed"))
            .compression(random.pick(&[None, None, Gzip, Lz4, Snappy, Zstd]));
        let Ok(producer) = builder.build() else {
            return;
        };
        let (keys, pause_max) = (random.pick(&[3, 10, 60]), random.pick(&[40_000, 150_000]));
        for burst in 0_u64.. {
            let mut deliveries = Vec::new();
            for index in 0..random.within(1..=5) {
                let partition = &self.plan.partitions[random.index(self.plan.partitions.len())];
                // The range of keys moves, so that some are never written again.
                let key = burst / 8 + random.within(0..=keys);
                let id = format!("{}-{burst}-{index}", self.plan.number);
                let mut record = Record::to(partition.name())
                    .partition(partition.partition)
                    .timestamp(self.io.now().wall.0 - random.within(0..=50).cast_signed())
                    .key(format!("key{key}"))
                    .header("id", id.clone());
                if random.chance(2, 3) {
                    record = record.value(id.repeat(random.index(4)));
                }
                deliveries.extend(producer.queue(record).await.map(|it| (partition, id, it)));
            }
            for (partition, id, delivery) in deliveries {
                if let Ok(metadata) = delivery.await {
                    self.check(WRONG_KEYED_WRITE, &partition.to_string(), |model, _| {
                        is_stored_once(model, &id, metadata.offset)
                    });
                }
            }
            self.io.sleep(random.micros(0..=pause_max)).await;
        }
    }

    async fn read(&self, mut random: SimRandom) {
        loop {
            let config = ConsumerConfig {
                client: short_timeouts("keyed"),
                auto_offset_reset: AutoOffsetReset::Earliest,
                max_partition_fetch_bytes: random.pick(&[1, 500, 100_000]),
                ..ConsumerConfig::default()
            };
            let Ok(mut consumer) = Consumer::new(self.io.clone(), [&self.plan.bootstrap], config)
            else {
                return;
            };
            let partitions = self.plan.partitions.iter();
            consumer.assign(
                partitions.map(|it| ottla_client::TopicPartition::new(it.name(), it.partition)),
            );
            let mut positions = BTreeMap::new();
            for _ in 0..random.within(5..=60) {
                for record in consumer
                    .poll(Duration::from_millis(100))
                    .await
                    .unwrap_or_default()
                {
                    let (dir, offset) = (
                        format!("{}-{}", record.topic, record.partition),
                        record.offset,
                    );
                    let from = positions.insert(dir.clone(), offset + 1).unwrap_or(0);
                    self.check(WRONG_COMPACTED_READ, &dir, |model, now| {
                        model.check_next(from, (offset, &stored(record)), now)
                    });
                }
                self.io.sleep(random.micros(0..=50_000)).await;
            }
        }
    }
}

fn is_stored_once(model: &Model, id: &str, offset: i64) -> Result<(), String> {
    let headers = headers_digest([(&b"id"[..], Some(id.as_bytes()))].into_iter());
    let copies = model
        .log
        .records
        .iter()
        .filter(|(_, it)| it.record.headers == headers);
    match copies.map(|(offset, _)| *offset).collect::<Vec<_>>() {
        copies if copies == [offset] => Ok(()),
        copies => Err(format!(
            "record {id} was acknowledged at {offset}, and committed at {copies:?}"
        )),
    }
}

fn stored(record: ConsumerRecord) -> StoredRecord {
    let headers = record.headers.iter();
    StoredRecord {
        headers: headers_digest(
            headers.map(|it| (it.key.as_bytes(), it.value.as_ref().map(Bytes::as_ref))),
        ),
        key: record.key,
        value: record.value,
        timestamp: record.timestamp,
    }
}
