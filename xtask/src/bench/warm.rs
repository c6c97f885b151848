//! The default rows. Their brokers stay up through a row, and Kafka first runs the row's load until
//! its result is steady. Each run has a new topic.

use std::{
    io,
    process::{self, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use super::{
    clients::{TOPIC, Target},
    contenders::Contender,
    generator::Generator,
    report::{Column, Measured, Sample},
    rows::{Load, Producer, Row, Unit, Workload},
    run::{Bench, Measurement, evict_from_page_cache},
    usage::{Usage, reset_peak},
};
use crate::{
    broker::{Broker, program},
    process::{Failure, run},
};

const RUN_TIME: Duration = Duration::from_secs(10);
/// A latency run must contain what happens rarely: many laps of the journal, and several rolls.
const LATENCY_RUN_TIME: Duration = Duration::from_secs(60);
const LATENCY_SEGMENT_BYTES: &str = "segment.bytes=8388608";
const WARM_UP_RUN_TIME: Duration = Duration::from_secs(7);
/// Kafka's warm-up ends when a run improves on the previous one by less than this factor.
const STEADY_FACTOR: f64 = 1.1;
const WARM_UP_RUNS: std::ops::RangeInclusive<usize> = 3..=8;
/// The records that a read row goes through repeatedly. They fit in the page cache.
const READ_BYTES: usize = 1_000_000_000;
/// The records of one librdkafka process. A run has as many processes as its time allows.
const LIBRDKAFKA_BYTES: usize = 2_000_000_000;
/// Time for a broker to remove a deleted topic's files.
const DELETION_TIME: Duration = Duration::from_millis(1500);

/// A load with acks=all.
#[derive(Debug, PartialEq)]
pub(super) struct WarmLoad {
    work: Work,
    pub(super) partitions: u32,
    bytes: usize,
    nodes: usize,
    /// Whether to add a column for Kafka with `flush.messages=1`.
    compares_syncs: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Work {
    Write,
    Read,
    /// Evicts the topic from the page cache before each pass.
    ColdRead,
    /// With this `compression.codec`.
    LibrdkafkaWrite(&'static str),
    LibrdkafkaRead,
    /// This many records a second.
    Paced(u32),
}

impl WarmLoad {
    pub(super) fn unit(&self) -> Unit {
        match self.work {
            Work::Paced(_) => Unit::Milliseconds,
            _ => Unit::RecordsPerSecond,
        }
    }

    fn run_time(&self) -> Duration {
        match self.work {
            Work::Paced(_) => LATENCY_RUN_TIME,
            _ => RUN_TIME,
        }
    }

    /// Whether the broker and the generator get separate processors.
    fn is_pinned(&self) -> bool {
        matches!(self.work, Work::Write | Work::Read | Work::ColdRead) && self.nodes == 1
    }
}

const fn row(
    (id, name, target): (&'static str, &'static str, &'static str),
    work: Work,
    (bytes, partitions, nodes): (usize, u32, usize),
    compares_syncs: bool,
) -> Row {
    let load = WarmLoad {
        work,
        partitions,
        bytes,
        nodes,
        compares_syncs,
    };
    Row {
        id,
        name,
        work: Workload::Warm(load),
        target,
    }
}

#[rustfmt::skip]
pub(super) const ROWS: [Row; 12] = [
    row(("write-1p", "write 100 B, 1 partition", "2x"), Work::Write, (100, 1, 1), false),
    row(("write-16p", "write 1 KiB, 16 partitions", "2x"), Work::Write, (1024, 16, 1), false),
    row(("write-1000p", "write 100 B, 1,000 partitions, 1 KB batches", "2x; 5x Kafka that syncs; 2.5 GB written/GB; 128 MiB"), Work::Write, (100, 1000, 1), true),
    row(("read", "read 1 KiB, 16 partitions, from memory", "1.2x; CPU no higher"), Work::Read, (1024, 16, 1), false),
    row(("read-cold", "the same from the device", "1.2x; CPU no higher"), Work::ColdRead, (1024, 16, 1), false),
    row(("librdkafka-write", "librdkafka writes 1 KiB, 16 partitions", "1.1x; CPU 1/3"), Work::LibrdkafkaWrite("none"), (1024, 16, 1), false),
    row(("librdkafka-lz4", "the same with lz4", "1.1x; CPU 1/2"), Work::LibrdkafkaWrite("lz4"), (1024, 16, 1), false),
    row(("librdkafka-read", "librdkafka reads 1 KiB, 16 partitions", "1.1x"), Work::LibrdkafkaRead, (1024, 16, 1), false),
    row(("replicated-100", "write 100 B, 12 partitions, 3 replicas", "1.5x"), Work::Write, (100, 12, 3), false),
    row(("replicated-1k", "the same with 1 KiB", "1.5x"), Work::Write, (1024, 12, 3), false),
    row(("latency", "publish p99 at 10,000 keyed records/s, 1 KiB, 16 partitions", "p99 no higher; p50 within 1 ms"), Work::Paced(10_000), (1024, 16, 1), true),
    row(("latency-replicated", "the same at 5,000/s, 12 partitions, 3 replicas", "p99 1/5"), Work::Paced(5_000), (1024, 12, 3), false),
];

/// Restricts this process, and the processes that it starts from now on, to some processors.
fn pin(first: usize, last: usize) -> Result<(), Failure> {
    let (list, pid) = (format!("{first}-{last}"), process::id().to_string());
    let mut taskset = Command::new("taskset");
    run(taskset
        .args(["-a", "-pc", &list, &pid])
        .stdout(Stdio::null()))
}

fn failed(error: io::Error) -> Failure {
    Failure::Start("the load generator".into(), error)
}

impl Bench {
    /// Runs a row `pairs` times on every broker.
    pub(super) fn measure_warm(
        &self,
        row: &Row,
        load: &WarmLoad,
        pairs: usize,
    ) -> Result<Measured, Failure> {
        let last = thread::available_parallelism().map_or(1, usize::from) - 1;
        if !load.is_pinned() || last == 0 {
            let started = self.start_all(load)?;
            return self.run_pairs(row, load, &started, pairs);
        }
        pin(0, last - 1)?;
        let started = self.start_all(load);
        pin(last, last)?;
        let measured = started.and_then(|started| self.run_pairs(row, load, &started, pairs));
        pin(0, last)?;
        measured
    }

    fn start_all(&self, load: &WarmLoad) -> Result<Vec<(Contender, Vec<Broker>)>, Failure> {
        let start = |contender: &Contender| match load.nodes {
            1 => Ok(vec![contender.start(&self.paths, load.partitions)?]),
            _ => contender.start_three(&self.paths, &[]),
        };
        // klite cannot delete topics, or create them with a configuration.
        let contenders = self.contenders.iter().filter(|it| **it != Contender::Klite);
        contenders.map(|it| Ok((*it, start(it)?))).collect()
    }

    fn run_pairs(
        &self,
        row: &Row,
        load: &WarmLoad,
        started: &[(Contender, Vec<Broker>)],
        pairs: usize,
    ) -> Result<Measured, Failure> {
        let mut columns = Vec::new();
        for (contender, brokers) in started {
            self.warm_up(*contender, brokers, load)?;
            columns.push((Column::new(*contender), brokers));
            if *contender == Contender::Kafka && load.compares_syncs {
                columns.push((Column::new(Contender::SyncingKafka), brokers));
            }
        }
        let (time, mut profile) = (load.run_time().mul_f64(self.scale), None);
        for pair in 0..pairs {
            let mut order: Vec<_> = columns.iter_mut().collect();
            if pair % 2 == 1 {
                order.reverse();
            }
            for (column, brokers) in order {
                let sample = self.run_once(column.contender, brokers, load, time)?;
                column.samples.push(sample);
            }
        }
        if self.profiles_warm_rows {
            let (contender, brokers) = &started[0];
            let sample = (self.profiling()).run_once(*contender, brokers, load, time / 3)?;
            profile = sample.profile;
        }
        let columns = columns.into_iter().map(|(column, _)| column).collect();
        let mut measured = Measured::new(row, columns, Vec::new(), Some(1e9));
        measured.profile = profile;
        Ok(measured)
    }

    fn warm_up(&self, who: Contender, brokers: &[Broker], load: &WarmLoad) -> Result<(), Failure> {
        let time = WARM_UP_RUN_TIME.mul_f64(self.scale);
        if who != Contender::Kafka {
            return self.run_once(who, brokers, load, time / 4).map(drop);
        }
        let mut previous = 0.0;
        for count in 1..=*WARM_UP_RUNS.end() {
            let figure = self.run_once(who, brokers, load, time)?.figure;
            let gain = load.unit().times_better(figure, previous);
            if WARM_UP_RUNS.contains(&count) && gain < STEADY_FACTOR {
                break;
            }
            previous = figure;
        }
        Ok(())
    }

    /// One run on a new topic. The sample's resource use is that for 1 GB of records.
    fn run_once(
        &self,
        contender: Contender,
        brokers: &[Broker],
        load: &WarmLoad,
        time: Duration,
    ) -> Result<Sample, Failure> {
        let address = &brokers[0].address;
        let topic = |words: &[&str]| {
            let mut command = program();
            command.args(["topic", "--bootstrap-server", address]);
            run(command.args(words).arg(TOPIC).stdout(Stdio::null()))
        };
        let (partitions, nodes) = (load.partitions.to_string(), load.nodes.to_string());
        let mut create = vec!["create", "-p", &partitions, "-r", &nodes];
        create.extend(["-c", "file.delete.delay.ms=0"]);
        if contender == Contender::SyncingKafka {
            create.extend(["-c", "flush.messages=1"]);
        }
        if matches!(load.work, Work::Paced(_)) {
            create.extend(["-c", LATENCY_SEGMENT_BYTES]);
        }
        topic(&create)?;
        let generator = Generator::connect(address, load.bytes).map_err(failed)?;
        let stored = match load.work {
            Work::Read | Work::ColdRead | Work::LibrdkafkaRead => {
                generator.fill(READ_BYTES).map_err(failed)?
            }
            _ => 0,
        };
        if matches!(load.work, Work::Read | Work::LibrdkafkaRead) {
            // With direct I/O, Ottla caches records only when they are read a second time.
            (0..2).try_for_each(|_| generator.read_once(stored).map(drop).map_err(failed))?;
        }
        // Dirty pages of an earlier run would delay this one's syncs.
        rustix::fs::sync();
        brokers.iter().for_each(|broker| reset_peak(broker.pid()));
        let (own, mut records) = (Usage::of(process::id()), 0);
        let mut sample = self.measure_usage(brokers, || {
            let measurement;
            (records, measurement) = self.apply(load, (&generator, &brokers[0]), stored, time)?;
            Ok(measurement)
        })?;
        sample.clients_cpu_seconds += Usage::of(process::id()).since(own).cpu_seconds;
        let gigabytes = records as f64 * load.bytes as f64 / 1e9;
        sample.clients_cpu_seconds /= gigabytes;
        sample.used.cpu_seconds /= gigabytes;
        sample.used.written_bytes /= gigabytes;
        topic(&["delete"])?;
        thread::sleep(DELETION_TIME);
        Ok(sample)
    }

    /// Applies the load for at least `time`. Returns the number of records and the result.
    fn apply(
        &self,
        load: &WarmLoad,
        (generator, broker): (&Generator, &Broker),
        stored: u64,
        time: Duration,
    ) -> Result<(u64, Measurement), Failure> {
        let address = &broker.address;
        let (records, time) = match load.work {
            Work::Write => generator.write_for(time).map_err(failed)?,
            Work::Read => generator.read_for(time).map_err(failed)?,
            Work::ColdRead => repeat(time, stored, || {
                evict_from_page_cache(&broker.data).map_err(failed)?;
                generator.read_once(stored).map_err(failed)
            })?,
            Work::LibrdkafkaRead => repeat(time, stored, || {
                self.librdkafka.read_all(address, load.partitions, stored)
            })?,
            Work::LibrdkafkaWrite(codec) => {
                let write = Load {
                    partitions: load.partitions,
                    bytes: load.bytes as u32,
                    records: (LIBRDKAFKA_BYTES / load.bytes) as u64,
                    acks: "-1",
                    producer: Producer::Sticky,
                };
                let client = self.librdkafka.with_codec(codec);
                repeat(time, write.records, || {
                    client.produce(Target::Broker(address), &write, write.records)
                })?
            }
            Work::Paced(rate) => {
                let latencies = generator.write_paced(rate, time).map_err(failed)?;
                let also = [("p50", 0.5), ("p99.9", 0.999), ("max", 1.0)];
                let measurement = Measurement::quantiles(&latencies, 0.99, &also);
                return Ok((latencies.len() as u64, measurement));
            }
        };
        Ok((records, (records as f64 / time.as_secs_f64()).into()))
    }
}

/// Runs a client that moves `records` and reports its rate, until `time` has passed. Returns the
/// total records, and their time by the client's clock, which excludes its start-up.
fn repeat(
    time: Duration,
    records: u64,
    client: impl Fn() -> Result<f64, Failure>,
) -> Result<(u64, Duration), Failure> {
    let (start, mut total, mut seconds) = (Instant::now(), 0, 0.0);
    while start.elapsed() < time {
        seconds += records as f64 / client()?;
        total += records;
    }
    Ok((total, Duration::from_secs_f64(seconds)))
}
