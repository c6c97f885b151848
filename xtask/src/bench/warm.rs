//! Runs the rows whose brokers stay up. Kafka first runs the row's load until its result is steady.
//! Each run has a new topic.

use std::{
    io,
    process::{self, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use super::{
    background::{self, Job},
    bucket::{self, Bucket},
    clients::{TOPIC, Target},
    contenders::Contender,
    generator::Generator,
    latencies::Latencies,
    report::{Column, Measured, Sample, median},
    rows::{Load, Producer, Row},
    run::{Bench, evict_from_page_cache},
    throttle::{self, Throttled},
    usage::{Usage, reset_peak},
    warm_rows::{Variant, WarmLoad, Work},
};
use crate::{
    broker::{self, Broker, program},
    process::{Failure, root, run},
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

/// One system's brokers.
struct Started<'a> {
    contender: Contender,
    brokers: Vec<Broker>,
    tls_address: Option<String>,
    bucket: Option<&'a Bucket>,
}

/// A run's topic, and the number of records that it has been filled with.
type Prepared = (Generator, u64);

const DOWNLOAD: &str = "a plain parallel download";

/// Restricts this process, and the processes that it starts from now on, to some processors.
fn pin(first: usize, last: usize) -> Result<(), Failure> {
    let (list, pid) = (format!("{first}-{last}"), process::id().to_string());
    let mut taskset = Command::new("taskset");
    run(taskset
        .args(["-a", "-pc", &list, &pid])
        .stdout(Stdio::null()))
}

pub(super) fn failed(error: io::Error) -> Failure {
    Failure::Start("the load generator".into(), error)
}

/// Runs `ottla topic WORDS`, with these topic keys.
pub(super) fn change_topic(
    broker: &Broker,
    topic: &str,
    words: &[&str],
    keys: &[&str],
) -> Result<(), Failure> {
    let mut command = program();
    command
        .args(["topic", "--bootstrap-server", &broker.address])
        .args(words);
    command.args(keys.iter().flat_map(|it| ["-c", it]));
    run(command.arg(topic).stdout(Stdio::null()))
}

impl Bench {
    /// Runs a row `pairs` times on every broker.
    pub(super) fn measure_warm(
        &self,
        row: &Row,
        load: &WarmLoad,
        pairs: usize,
    ) -> Result<Measured, Failure> {
        if let Some(reason) = throttle::skip_reason().filter(|_| load.is_throttled()) {
            let mut column = Column::new(Contender::Ottla);
            column.failed = Some(reason.to_owned());
            return Ok(Measured::new(row, vec![column], Vec::new(), None));
        }
        let last = thread::available_parallelism().map_or(1, usize::from) - 1;
        if !load.is_pinned() || last == 0 {
            let bucket = load
                .is_tiered()
                .then(|| Bucket::start(&self.paths))
                .transpose()?;
            let started = self.start_all(load, bucket.as_ref())?;
            return self.run_pairs(row, load, &started, pairs);
        }
        pin(0, last - 1)?;
        let started = self.start_all(load, None);
        pin(last, last)?;
        let measured = started.and_then(|started| self.run_pairs(row, load, &started, pairs));
        pin(0, last)?;
        measured
    }

    fn start_all<'a>(
        &self,
        load: &WarmLoad,
        bucket: Option<&'a Bucket>,
    ) -> Result<Vec<Started<'a>>, Failure> {
        let start = |(at, &contender): (usize, &Contender)| {
            let mut more = bucket.map(|it| it.additions(at)).unwrap_or_default();
            if load.variant == Variant::Tls {
                let store = root().join("io/tests/stores/openssl.p12");
                more.tls_address = Some(broker::address().map_err(failed)?);
                more.settings
                    .push(format!("ssl.keystore.location={}", store.display()));
                more.settings.push("ssl.keystore.type=PKCS12".into());
                more.settings.push("ssl.keystore.password=secret".into());
            }
            let brokers = match load.nodes {
                1 => vec![contender.start_with(&self.paths, load.partitions, &more)?],
                _ => contender.start_three(&self.paths, &[])?,
            };
            Ok(Started {
                contender,
                brokers,
                tls_address: more.tls_address,
                bucket,
            })
        };
        let can_run = |it: &&Contender| match it {
            // klite cannot delete topics, or create them with a configuration.
            Contender::Klite => false,
            // Kafka's distribution has no plugin for a bucket. The kernel's threads write its
            // files, so a throttle would not apply.
            Contender::Kafka => bucket.is_none() && !load.is_throttled(),
            _ => true,
        };
        self.contenders
            .iter()
            .filter(can_run)
            .enumerate()
            .map(start)
            .collect()
    }

    fn run_pairs(
        &self,
        row: &Row,
        load: &WarmLoad,
        started: &[Started<'_>],
        pairs: usize,
    ) -> Result<Measured, Failure> {
        let mut columns = Vec::new();
        for system in started {
            self.warm_up(system, load)?;
            columns.push((Column::new(system.contender), system));
            if system.contender == Contender::Kafka && load.variant == Variant::ComparesSyncs {
                columns.push((Column::new(Contender::SyncingKafka), system));
            }
        }
        let time = match (load.work, load.background()) {
            (Work::Paced(_), None) => LATENCY_RUN_TIME,
            (Work::Paced(_), Some(_)) => LATENCY_RUN_TIME / 3,
            _ => RUN_TIME,
        };
        let (time, mut profile, mut downloads) = (time.mul_f64(self.scale), None, Vec::new());
        for pair in 0..pairs {
            let mut order: Vec<_> = columns.iter_mut().collect();
            if pair % 2 == 1 {
                order.reverse();
            }
            for (column, system) in order {
                let (sample, download) = self.run_once(column.contender, system, load, time)?;
                column.samples.push(sample);
                downloads.extend(download);
            }
        }
        if self.profiles_warm_rows {
            let system = &started[0];
            profile = self
                .profiling()
                .run_once(system.contender, system, load, time / 3)?
                .0
                .profile;
        }
        let columns = columns.into_iter().map(|(column, _)| column).collect();
        let alone = (!downloads.is_empty()).then(|| (DOWNLOAD, median(downloads)));
        let mut measured = Measured::new(row, columns, Vec::from_iter(alone), Some(1e9));
        measured.profile = profile;
        Ok(measured)
    }

    fn warm_up(&self, system: &Started<'_>, load: &WarmLoad) -> Result<(), Failure> {
        let (who, time) = (system.contender, WARM_UP_RUN_TIME.mul_f64(self.scale));
        if who != Contender::Kafka {
            return self.run_once(who, system, load, time / 4).map(drop);
        }
        let mut previous = 0.0;
        for count in 1..=*WARM_UP_RUNS.end() {
            let figure = self.run_once(who, system, load, time)?.0.figure;
            let gain = load.unit().times_better(figure, previous);
            if WARM_UP_RUNS.contains(&count) && gain < STEADY_FACTOR {
                break;
            }
            previous = figure;
        }
        Ok(())
    }

    /// One run on a new topic. The sample's resource use is that for 1 GB of records. After a read
    /// from a bucket, it also returns the records per second of a plain download.
    fn run_once(
        &self,
        contender: Contender,
        system: &Started<'_>,
        load: &WarmLoad,
        time: Duration,
    ) -> Result<(Sample, Option<f64>), Failure> {
        let (brokers, broker) = (&system.brokers, &system.brokers[0]);
        let prepared = prepare_topic(contender, broker, load)?;
        let job = load
            .background()
            .map(|it| it.prepare(self, broker))
            .transpose()?;
        let throttle = || Throttled::new(broker.pid(), &broker.data);
        let throttled = load.is_throttled().then(throttle).transpose();
        let _throttled = throttled.map_err(|error| Failure::Start("a cgroup".into(), error))?;
        // Dirty pages of an earlier run would delay this one's syncs.
        rustix::fs::sync();
        brokers.iter().for_each(|broker| reset_peak(broker.pid()));
        let (own, mut records, mut timeline) = (Usage::of(process::id()), 0, Vec::new());
        let mut sample = self.measure_usage(brokers, || {
            if let Work::Paced(rate) = load.work {
                let latencies = measure_latency(&prepared.0, rate, job, time)?;
                (records, timeline) = (latencies.records(), latencies.timeline());
                return Ok(latencies.measurement());
            }
            let taken;
            (records, taken) = self.apply(load, system, &prepared, time)?;
            Ok((records as f64 / taken.as_secs_f64()).into())
        })?;
        sample.clients_cpu_seconds += Usage::of(process::id()).since(own).cpu_seconds;
        let gigabytes = records as f64 * load.bytes as f64 / 1e9;
        sample.clients_cpu_seconds /= gigabytes;
        sample.used.cpu_seconds /= gigabytes;
        sample.used.written_bytes /= gigabytes;
        sample.timeline = timeline;
        let bucket = system.bucket.filter(|_| load.work == Work::RemoteRead);
        let download = bucket.map(Bucket::download_rate).transpose()?;
        change_topic(broker, TOPIC, &["delete"], &[])?;
        if load
            .background()
            .is_some_and(background::Background::has_topic)
        {
            change_topic(broker, background::TOPIC, &["delete"], &[])?;
        }
        thread::sleep(DELETION_TIME);
        Ok((sample, download.map(|it| it / load.bytes as f64)))
    }

    /// Applies the load at full rate for at least `time`. Returns the records and their time.
    fn apply(
        &self,
        load: &WarmLoad,
        system: &Started<'_>,
        (generator, stored): &Prepared,
        time: Duration,
    ) -> Result<(u64, Duration), Failure> {
        let broker = &system.brokers[0];
        let address = system.tls_address.as_ref().unwrap_or(&broker.address);
        let client = self.librdkafka.with_tls(system.tls_address.is_some());
        match load.work {
            Work::Write | Work::Paced(_) => generator.write_for(time).map_err(failed),
            Work::Read => generator.read_for(time).map_err(failed),
            Work::ColdRead | Work::RemoteRead => repeat(time, *stored, || {
                evict_from_page_cache(&broker.data).map_err(failed)?;
                generator.read_once(*stored).map_err(failed)
            }),
            Work::LibrdkafkaRead => repeat(time, *stored, || {
                client.read_all(address, load.partitions, *stored)
            }),
            Work::LibrdkafkaWrite(codec) => {
                let write = Load {
                    partitions: load.partitions,
                    bytes: load.bytes as u32,
                    records: (LIBRDKAFKA_BYTES / load.bytes) as u64,
                    acks: "-1",
                    producer: Producer::Sticky,
                };
                let client = client.with_codec(codec);
                repeat(time, write.records, || {
                    client.produce(Target::Broker(address), &write, write.records)
                })
            }
        }
    }
}

/// Creates the topic of a run, and fills it if the run reads.
fn prepare_topic(
    contender: Contender,
    broker: &Broker,
    load: &WarmLoad,
) -> Result<Prepared, Failure> {
    let (partitions, nodes) = (load.partitions.to_string(), load.nodes.to_string());
    let mut keys = vec!["file.delete.delay.ms=0"];
    keys.extend((contender == Contender::SyncingKafka).then_some("flush.messages=1"));
    keys.extend(match load.work {
        Work::Paced(_) => Some(LATENCY_SEGMENT_BYTES),
        Work::RemoteRead => Some(background::SEGMENT_BYTES),
        _ => None,
    });
    change_topic(
        broker,
        TOPIC,
        &["create", "-p", &partitions, "-r", &nodes],
        &keys,
    )?;
    let generator = Generator::connect(&broker.address, TOPIC, load.bytes).map_err(failed)?;
    let stored = match load.work {
        Work::Write | Work::LibrdkafkaWrite(_) | Work::Paced(_) => 0,
        _ => generator.fill(READ_BYTES).map_err(failed)?,
    };
    if matches!(load.work, Work::Read | Work::LibrdkafkaRead) {
        // With direct I/O, Ottla caches records only when they are read a second time.
        (0..2).try_for_each(|_| generator.read_once(stored).map(drop).map_err(failed))?;
    } else if load.work == Work::RemoteRead {
        change_topic(broker, TOPIC, &["alter"], &bucket::TIERED)?;
        bucket::wait_for_uploads(broker, TOPIC)?;
    }
    Ok((generator, stored))
}

/// Produces at `rate` for `time`, or else while `job` runs.
fn measure_latency(
    generator: &Generator,
    rate: u32,
    job: Option<Job<'_>>,
    time: Duration,
) -> Result<Latencies, Failure> {
    let Some(job) = job else {
        return generator
            .write_paced(rate, |due| due < time)
            .map_err(failed);
    };
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let producer =
            scope.spawn(|| generator.write_paced(rate, |_| !is_done.load(Ordering::Relaxed)));
        let done = job(time);
        is_done.store(true, Ordering::Relaxed);
        let latencies = producer
            .join()
            .map_err(|_| Failure::Found("the generator panicked".into()))?;
        done.and(latencies.map_err(failed))
    })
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
