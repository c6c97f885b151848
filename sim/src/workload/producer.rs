//! A producer that sends bursts of records, several at a time, with or without idempotence and with
//! any `acks`.

use std::{sync::Arc, time::Duration};

use ottla_client::{
    ClientConfig,
    producer::{Acks, Delivery, Producer, ProducerBuilder, ProducerConfig, Record},
};
use ottla_io::{Clock, Spawn};
use ottla_wire::records::Compression;
use tokio::sync::{Semaphore, watch};

use super::payload;
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::workload_producer::*;
use crate::{
    event::{DeliveryGuarantee, NodeId, RecordId, Recorder, TopicPartition, WorkloadEvent},
    io::SimIo,
    random::SimRandom,
    scenario::client_config::{ClientSettings, configure_producer},
};

/// The maximum number of bursts in flight.
const OUTSTANDING_MAX: usize = 6;

/// The configuration of a producer.
#[derive(Clone, Debug)]
pub struct ProducerPlan {
    /// Identifies the producer in events and records. It changes with every restart of the node.
    pub number: u32,
    /// Comma-separated broker addresses.
    pub bootstrap: String,
    /// The partitions to produce to.
    pub partitions: Vec<TopicPartition>,
    /// The maximum size of a value's filler data.
    pub payload_bytes_max: u64,
    /// The longest pause between bursts.
    pub pause_max: Duration,
    /// The delivery guarantee, which determines `acks` and idempotence.
    pub promise: DeliveryGuarantee,
    /// The maximum age of a record's timestamp when it is produced, in milliseconds.
    pub late_max_ms: u64,
}

/// A single burst of records from a dedicated producer.
#[derive(Clone, Debug)]
pub struct Burst {
    /// Identifies the producer. It must be unique within the run.
    pub producer: u32,
    /// The partition to produce to.
    pub partition: TopicPartition,
    /// The number of records.
    pub records: u64,
}

/// A client configuration with timeouts of a few seconds, so that the client notices faults within
/// a run.
#[must_use]
pub fn short_timeouts(client_id: &str) -> ClientConfig {
    ClientConfig {
        client_id: client_id.to_owned(),
        request_timeout: Duration::from_secs(4),
        connect_timeout: Duration::from_secs(3),
        ..ClientConfig::default()
    }
}

/// Produces until `stop` is set, then waits for all records in flight.
pub async fn produce(
    io: SimIo,
    recorder: Recorder,
    plan: ProducerPlan,
    random: SimRandom,
    stop: watch::Receiver<bool>,
) {
    produce_with(io, recorder, (plan, ClientSettings::new()), random, stop).await;
}

pub(crate) async fn produce_with(
    io: SimIo,
    recorder: Recorder,
    (plan, settings): (ProducerPlan, ClientSettings),
    mut random: SimRandom,
    stop: watch::Receiver<bool>,
) {
    let node = io.process().node();
    let Some(producer) = create_producer(&io, &recorder, (&plan, &settings), &mut random) else {
        return;
    };
    let mut sequences = vec![0; plan.partitions.len()];
    let outstanding = Arc::new(Semaphore::new(OUTSTANDING_MAX));
    while !*stop.borrow() {
        let Ok(permit) = Arc::clone(&outstanding).acquire_owned().await else {
            return;
        };
        let mut deliveries = Vec::new();
        for _ in 0..random.within(1..=12) {
            let index = random.index(plan.partitions.len());
            let partition = &plan.partitions[index];
            let record = RecordId {
                producer: plan.number,
                sequence: sequences[index],
            };
            sequences[index] += 1;
            let filler = random.within(0..=plan.payload_bytes_max) as usize;
            let age_ms = random.within(0..=plan.late_max_ms).cast_signed();
            let message = prepare_record(&io, &recorder, record, partition, filler, age_ms);
            match producer.queue(message).await {
                Ok(delivery) => deliveries.push((record, partition.clone(), delivery)),
                Err(error) => {
                    record_failure(&recorder, node, record, partition, &error.to_string())
                }
            }
        }
        let recorder = recorder.clone();
        io.spawn_detached(
            "deliveries",
            Box::pin(async move {
                await_deliveries(&recorder, node, deliveries).await;
                drop(permit);
            }),
        );
        let pause = u64::try_from(plan.pause_max.as_micros()).unwrap_or(0);
        io.sleep(random.micros(0..=pause)).await;
    }
    // All deliveries are complete once every permit has been returned.
    let _ = outstanding.acquire_many(OUTSTANDING_MAX as u32).await;
    producer.close().await;
}

/// Creates a producer with the plan's delivery guarantee, and random compression and linger.
fn create_producer(
    io: &SimIo,
    recorder: &Recorder,
    (plan, settings): (&ProducerPlan, &ClientSettings),
    random: &mut SimRandom,
) -> Option<Producer<SimIo>> {
    let promise = plan.promise;
    let acks = match promise {
        DeliveryGuarantee::Once | DeliveryGuarantee::Durable => Acks::All,
        DeliveryGuarantee::Written => Acks::Leader,
        DeliveryGuarantee::Nothing => Acks::None,
    };
    let codecs = [
        Compression::None,
        Compression::None,
        Compression::Lz4,
        Compression::Zstd,
        Compression::Gzip,
        Compression::Snappy,
    ];
    let mut config = ProducerConfig {
        compression: random.pick(&codecs),
        linger: Duration::from_millis(random.pick(&[0, 5, 30])),
        acks,
        idempotent: promise == DeliveryGuarantee::Once,
        ..config()
    };
    let node = io.process().node();
    let built = configure_producer(&mut config, settings).and_then(|()| {
        builder(io, &plan.bootstrap)
            .config(config)
            .build()
            .map_err(|it| it.to_string())
    });
    let producer = built
        .map_err(|error| {
            recorder.work(
                node,
                WorkloadEvent::Stuck(format!("cannot create the producer: {error}")),
            )
        })
        .ok()?;
    let producer_number = plan.number;
    recorder.work(
        node,
        WorkloadEvent::ProducerBegan {
            producer: producer_number,
            promise,
        },
    );
    Some(producer)
}

fn builder(io: &SimIo, bootstrap: &str) -> ProducerBuilder<SimIo> {
    Producer::builder(io.clone(), [bootstrap]).config(config())
}

fn config() -> ProducerConfig {
    ProducerConfig {
        client: short_timeouts("producer"),
        delivery_timeout: Duration::from_secs(150),
        max_block: Duration::from_secs(150),
        ..ProducerConfig::default()
    }
}

/// Produces a few records idempotently, and waits until each is acknowledged or fails.
pub async fn burst(
    io: &SimIo,
    recorder: &Recorder,
    bootstrap: &str,
    burst: Burst,
    random: &mut SimRandom,
) {
    let node = io.process().node();
    let Ok(producer) = builder(io, bootstrap).build() else {
        return;
    };
    let mut deliveries = Vec::new();
    for sequence in 0..burst.records {
        let record = RecordId {
            producer: burst.producer,
            sequence,
        };
        let partition = &burst.partition;
        let filler = random.within(0..=500) as usize;
        let message = prepare_record(io, recorder, record, partition, filler, 0);
        match producer.queue(message).await {
            Ok(delivery) => deliveries.push((record, partition.clone(), delivery)),
            Err(error) => record_failure(recorder, node, record, partition, &error.to_string()),
        }
    }
    await_deliveries(recorder, node, deliveries).await;
    producer.close().await;
}

/// Produces one record without filler to each partition. Returns each offset or error.
pub(crate) async fn write_one_each(
    io: &SimIo,
    recorder: &Recorder,
    bootstrap: &str,
    producer: u32,
    partitions: &[TopicPartition],
) -> Vec<Result<i64, String>> {
    let record = RecordId {
        producer,
        sequence: 0,
    };
    let producer = &builder(io, bootstrap)
        .build()
        .expect("the configuration is valid");
    let writes = partitions.iter().cloned().map(|partition| async move {
        let sent = producer
            .send(prepare_record(io, recorder, record, &partition, 0, 0))
            .await;
        let offset = sent.map_err(|error| error.to_string())?.offset;
        recorder.work(
            io.process().node(),
            WorkloadEvent::Acknowledged {
                record,
                partition,
                offset: (offset >= 0).then_some(offset),
            },
        );
        Ok(offset)
    });
    futures_util::future::join_all(writes).await
}

/// Builds a record and logs a `Sent` event for it.
fn prepare_record(
    io: &SimIo,
    recorder: &Recorder,
    record: RecordId,
    partition: &TopicPartition,
    filler: usize,
    age_ms: i64,
) -> Record {
    let timestamp = io.now().wall.0 - age_ms;
    recorder.work(
        io.process().node(),
        WorkloadEvent::Sent {
            record,
            partition: partition.clone(),
            timestamp,
        },
    );
    Record::to(partition.name())
        .partition(partition.partition)
        .timestamp(timestamp)
        .value(payload::encode(record, partition, filler))
}

async fn await_deliveries(
    recorder: &Recorder,
    node: NodeId,
    deliveries: Vec<(RecordId, TopicPartition, Delivery)>,
) {
    for (record, partition, delivery) in deliveries {
        match delivery.await {
            Ok(metadata) => {
                let offset = (metadata.offset >= 0).then_some(metadata.offset);
                recorder.work(
                    node,
                    WorkloadEvent::Acknowledged {
                        record,
                        partition,
                        offset,
                    },
                );
            }
            Err(error) => record_failure(recorder, node, record, &partition, &error.to_string()),
        }
    }
}

fn record_failure(
    recorder: &Recorder,
    node: NodeId,
    record: RecordId,
    partition: &TopicPartition,
    error: &str,
) {
    let (partition, error) = (partition.clone(), error.to_owned());
    recorder.work(
        node,
        WorkloadEvent::GaveUp {
            record,
            partition,
            error,
        },
    );
}
