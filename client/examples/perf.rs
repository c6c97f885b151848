//! Measures produce or consume throughput, and prints it in the format of librdkafka's
//! `rdkafka_performance`:
//!
//! ```text
//! cargo run --release -p ottla-client --example perf -- \
//!     produce 127.0.0.1:9092 TOPIC RECORDS BYTES ACKS
//! cargo run --release -p ottla-client --example perf -- consume 127.0.0.1:9092 TOPIC RECORDS
//! ```

#![allow(clippy::print_stdout, reason = "the rate is the program's output")]

use std::{collections::VecDeque, error::Error, time::Duration};

use bytes::Bytes;
use ottla_client::{
    consumer::{AutoOffsetReset, Consumer, ConsumerConfig},
    producer::{Acks, Producer, ProducerConfig, Record},
};
use ottla_core::time::Instant;
use ottla_io::{
    Clock,
    real::{self, RealIo},
};

/// With this many unacknowledged records, the producer waits for the oldest.
const MAX_IN_FLIGHT: usize = 100_000;

/// The consumer fails when no record arrives for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["produce", bootstrap, topic, records, bytes, acks] => {
            let acks = match acks {
                "0" => Acks::None,
                "1" => Acks::Leader,
                _ => Acks::All,
            };
            let (records, bytes) = (records.parse()?, bytes.parse()?);
            real::run(|io| produce(io, bootstrap, topic, records, bytes, acks))?
        }
        ["consume", bootstrap, topic, records] => {
            let records = records.parse()?;
            real::run(|io| consume(io, bootstrap, topic, records))?
        }
        _ => Err("usage: perf produce ADDRESS TOPIC RECORDS BYTES ACKS | perf consume ADDRESS TOPIC RECORDS".into()),
    }
}

async fn produce(
    io: RealIo,
    bootstrap: &str,
    topic: &str,
    records: usize,
    bytes: usize,
    acks: Acks,
) -> Result<(), Box<dyn Error>> {
    let config = ProducerConfig {
        acks,
        ..ProducerConfig::default()
    };
    let producer = Producer::builder(io.clone(), [bootstrap])
        .config(config)
        .build()?;
    let value = Bytes::from(vec![b'x'; bytes]);
    let mut in_flight = VecDeque::with_capacity(MAX_IN_FLIGHT);
    let started = io.now().monotonic;
    let mut last = None;
    for _ in 0..records {
        if in_flight.len() == MAX_IN_FLIGHT
            && let Some(oldest) = in_flight.pop_front()
        {
            last = Some(oldest.await?);
        }
        let record = Record::to(topic).value(value.clone());
        in_flight.push_back(producer.queue(record).await?);
    }
    for delivery in in_flight {
        last = Some(delivery.await?);
    }
    let offset = last.map_or(-1, |last| last.offset);
    println!(
        "% {records} messages produced ({} bytes), {records} delivered (offset {offset}, 0 failed) in {}",
        records * bytes,
        rate(&io, records, started)
    );
    producer.close().await;
    Ok(())
}

async fn consume(
    io: RealIo,
    bootstrap: &str,
    topic: &str,
    records: usize,
) -> Result<(), Box<dyn Error>> {
    let config = ConsumerConfig {
        group_id: Some("perf".into()),
        auto_offset_reset: AutoOffsetReset::Earliest,
        ..ConsumerConfig::default()
    };
    let mut consumer = Consumer::new(io.clone(), [bootstrap], config)?;
    consumer.subscribe([topic])?;
    let (mut count, mut bytes, mut started) = (0, 0, None);
    while count < records {
        let polled = consumer.poll(IDLE_TIMEOUT).await?;
        if polled.is_empty() {
            return Err(format!("received only {count} records").into());
        }
        // Start timing at the first record, to exclude the group join.
        started.get_or_insert_with(|| io.now().monotonic);
        count += polled.len();
        let values = polled.iter().filter_map(|record| record.value.as_ref());
        bytes += values.map(Bytes::len).sum::<usize>();
    }
    println!(
        "% {count} messages ({bytes} bytes) consumed in {}",
        rate(&io, count, started.unwrap_or_default())
    );
    consumer.close().await?;
    Ok(())
}

/// Formats elapsed time and throughput, e.g. `5ms: 2000 msgs/s`.
fn rate(io: &RealIo, records: usize, started: Instant) -> String {
    let elapsed = io.now().monotonic.since(started).as_secs_f64();
    format!(
        "{:.0}ms: {:.0} msgs/s",
        elapsed * 1e3,
        records as f64 / elapsed.max(1e-9)
    )
}
