//! Runs one row on each broker in turn, always from an empty directory.

use std::{
    fs, io,
    path::Path,
    process::{Command, Stdio},
    slice, thread,
};

use rustix::fs::{Advice, fadvise};

use super::{
    clients::{
        EndToEnd, Librdkafka, Ottla, TOPIC, Target, end_to_end, produce_with_java, read_with_java,
    },
    connection_pool::{ConnectionPool, quantile},
    contenders::{Contender, before, klite},
    loaders,
    machine::{DeviceThroughput, measure_device, synced_append},
    power,
    profile::Profile,
    report::{Column, Measured, Sample, median},
    rows::{Load, Producer, Reading, Row, Unit, Workload, scaled},
    stored,
    usage::{Usage, clients_cpu_seconds, memory_breakdown, peak_mib, resident_mib},
};
use crate::{
    broker::{Broker, program},
    paths::InteropPaths,
    process::{Failure, cargo, run},
};

/// How long a started broker idles before its memory is measured.
const IDLE_SECONDS: &str = "5";

/// Maximum partition count at topic creation. The remaining partitions are added afterwards.
const PARTITIONS_AT_ONCE_MAX: u32 = 5_000;

/// The tools and settings of a benchmark run.
#[derive(Clone, Debug)]
pub(super) struct Bench {
    pub(super) paths: InteropPaths,
    pub(super) librdkafka: Librdkafka,
    pub(super) contenders: Vec<Contender>,
    pub(super) scale: f64,
    /// Whether to profile the broker.
    profiles: bool,
    /// Whether a row with warmed-up brokers ends with a run under the profiler.
    pub(super) profiles_warm_rows: bool,
}

impl Bench {
    /// Installs and builds everything.
    pub(super) fn prepare(
        contenders: &[Contender],
        scale: f64,
        profiles_warm_rows: bool,
    ) -> Result<Self, Failure> {
        if contenders.contains(&Contender::Klite) {
            klite()?;
        }
        if contenders.contains(&Contender::Before) {
            before()?;
        }
        let paths = InteropPaths::new()?;
        paths.install(&["java", "python"])?;
        let librdkafka = Librdkafka::install()?;
        run(cargo().args(["build", "--release", "--package", "ottla"]))?;
        Ok(Self {
            paths,
            librdkafka,
            contenders: contenders.to_vec(),
            scale,
            profiles: false,
            profiles_warm_rows,
        })
    }

    /// Runs the row once more, outside the results, to get Ottla's CPU profile or memory breakdown.
    /// Returns `None` for rows that do not support profiling.
    pub(super) fn profile(&self, row: &'static Row) -> Result<Option<String>, Failure> {
        if let Workload::FailOver(..)
        | Workload::CatchUp(_)
        | Workload::PowerLoss
        | Workload::ManyPartitions(_)
        | Workload::Metadata(_)
        | Workload::ToHadoop(_) = row.work
        {
            return Ok(None);
        }
        Ok(self.profiling().sample(row, Contender::Ottla)?.profile)
    }

    pub(super) fn profiling(&self) -> Self {
        Self {
            profiles: true,
            ..self.clone()
        }
    }

    /// Runs a row `pairs` times on every broker.
    pub(super) fn measure(&self, row: &'static Row, pairs: usize) -> Result<Measured, Failure> {
        match &row.work {
            Workload::ToHadoop(load) => return loaders::measure(self, row, load, pairs),
            Workload::Warm(load) => return self.measure_warm(row, load, pairs),
            Workload::Produce(Load {
                producer: Producer::Ottla,
                ..
            })
            | Workload::Read(_, Reading::Ottla) => Ottla::install()?,
            _ => {}
        }
        let mut columns: Vec<_> = self.contenders.iter().map(|c| Column::new(*c)).collect();
        let missing = match row.work {
            Workload::PowerLoss => power::skip_reason(&self.paths),
            _ => None,
        };
        for column in &mut columns {
            let skip_reason = missing.or_else(|| column.contender.skip_reason(row, self.scale));
            column.failed = skip_reason.map(str::to_owned);
        }
        let mut alone: Vec<(&'static str, Vec<f64>)> = Vec::new();
        for pair in 0..pairs {
            for (label, rate) in self.baselines(row)? {
                match alone.iter_mut().find(|(known, _)| *known == label) {
                    Some((_, rates)) => rates.push(rate),
                    None => alone.push((label, vec![rate])),
                }
            }
            let mut order: Vec<_> = columns.iter_mut().collect();
            if pair % 2 == 1 {
                order.reverse();
            }
            for column in order.into_iter().filter(|it| it.failed.is_none()) {
                match self.sample(row, column.contender) {
                    Ok(sample) => column.samples.push(sample),
                    Err(failure) if column.contender == Contender::Ottla => return Err(failure),
                    // Continue with the other brokers.
                    Err(failure) => column.failed = Some(failure.to_string()),
                }
            }
        }
        let alone = alone
            .into_iter()
            .map(|(label, rates)| (label, median(rates)));
        let moved = row.moved(self.scale);
        Ok(Measured::new(row, columns, alone.collect(), moved))
    }

    /// Measures the row's upper bounds: the rates of the client alone and of the device alone. Both
    /// vary with the host's load, so they are measured with each pair.
    fn baselines(&self, row: &Row) -> Result<Vec<(&'static str, f64)>, Failure> {
        const DEVICE: &str = "the device alone";
        let mut rates = Vec::new();
        let direct = |load: &Load, rate: fn(DeviceThroughput) -> f64| {
            let direct = measure_device().ok();
            direct.map(|direct| (DEVICE, rate(direct) / f64::from(load.bytes)))
        };
        match &row.work {
            Workload::Produce(load) => {
                // The mock broker has few partitions, so it is no baseline for records spread over
                // many.
                if load.producer == Producer::Sticky
                    || load.producer == Producer::Librdkafka && load.partitions <= 16
                {
                    rates.push(("the client alone", self.client_alone(load)?));
                }
                if load.acks == "-1" {
                    rates.extend(direct(load, |direct| direct.written));
                }
            }
            Workload::Synced { .. } | Workload::Paced { .. } => {
                if let Workload::Synced {
                    producers: 1,
                    records,
                    ..
                } = row.work
                {
                    // The rate without any sync.
                    let rate = self
                        .librdkafka
                        .produce_sequentially(Target::Mock, 1, records)?;
                    rates.push(("the client alone", rate));
                }
                let latency = synced_append().ok();
                rates.extend(latency.map(|microseconds| {
                    let per_second = 1e6 / microseconds;
                    (
                        DEVICE,
                        if row.unit() == Unit::Milliseconds {
                            1e3 / per_second
                        } else {
                            per_second
                        },
                    )
                }));
            }
            Workload::Read(load, reading) if *reading != Reading::Warm => {
                rates.extend(direct(load, |direct| direct.read));
            }
            _ => {}
        }
        Ok(rates)
    }

    /// Measures the client against its mock broker. That broker has few partitions, which does not
    /// affect this rate.
    fn client_alone(&self, load: &Load) -> Result<f64, Failure> {
        let records = scaled(load.records, self.scale);
        self.librdkafka.produce(Target::Mock, load, records)
    }

    fn sample(&self, row: &Row, contender: Contender) -> Result<Sample, Failure> {
        // Flush the previous broker's dirty pages, so that they do not slow this one down.
        rustix::fs::sync();
        match &row.work {
            Workload::Replicated(load) => self.replicated(contender, load),
            Workload::FailOver(end, client) => {
                self.fail_over(contender, row.partitions(), *end, *client)
            }
            Workload::Commits { nodes, producers } => self.commits(contender, *nodes, *producers),
            Workload::Groups(load) => self.groups(contender, *load),
            Workload::CatchUp(load) => self.catch_up(contender, load),
            Workload::PowerLoss => self.lose_power(contender, row.partitions()),
            Workload::ManyPartitions(partitions) => self.many_partitions(contender, *partitions),
            Workload::Metadata(partitions) => self.metadata(contender, *partitions),
            _ => self.sample_single_broker(row, contender),
        }
    }

    fn sample_single_broker(&self, row: &Row, contender: Contender) -> Result<Sample, Failure> {
        // Dirty pages of other processes would delay the broker's syncs.
        run(&mut Command::new("sync"))?;
        let partitions = row.partitions();
        let broker = contender.start(&self.paths, partitions)?;
        match &row.work {
            Workload::Replicated(_)
            | Workload::FailOver(..)
            | Workload::CatchUp(_)
            | Workload::PowerLoss
            | Workload::ManyPartitions(_)
            | Workload::Metadata(_)
            | Workload::Commits { .. }
            | Workload::Groups(_)
            | Workload::Warm(_)
            | Workload::ToHadoop(_) => Err(Failure::Found(
                "this row needs more than one process".into(),
            )),
            Workload::Start => Ok(Sample::of(
                broker.startup_time().as_secs_f64() * 1e3,
                &broker,
            )),
            Workload::Compaction(codec) => self.compaction(&broker, codec),
            Workload::Idle => {
                run(Command::new("sleep").arg(IDLE_SECONDS))?;
                Ok(self.memory_of(&broker))
            }
            Workload::Connections(count) => {
                let pool = ConnectionPool::open(&broker.address, *count);
                let _pool = pool.map_err(|error| Failure::Start("connections".into(), error))?;
                Ok(self.memory_of(&broker))
            }
            Workload::Crash { stored, load } => {
                self.create_topic(contender, &broker, partitions)?;
                // Kafka would verify the checksums of the synthetic segments and discard them.
                let broker = match (stored, contender) {
                    (0, _) | (_, Contender::Kafka) => broker,
                    (gigabytes, _) => stored::fill(broker, *gigabytes)?,
                };
                self.write(load, &broker, scaled(load.records, self.scale))?;
                self.measure_startup(|| broker.crash_and_restart())
                    .map(|(sample, _)| sample)
            }
            Workload::Stored(gigabytes) => {
                self.create_topic(contender, &broker, partitions)?;
                let broker = stored::fill(broker, *gigabytes)?;
                let (mut sample, broker) = self.measure_startup(|| broker.restart())?;
                sample.also = stored::operations(&broker.address)?;
                Ok(sample)
            }
            Workload::ManyConnections(connections, load) => {
                self.create_topic(contender, &broker, partitions)?;
                self.request_latency(*connections, load, &broker)
            }
            Workload::Synced {
                producers, records, ..
            } => {
                self.create_topic(contender, &broker, partitions)?;
                self.warm_up_partitions(&broker, partitions)?;
                self.measure_usage(slice::from_ref(&broker), || {
                    let target = Target::Broker(&broker.address);
                    self.librdkafka
                        .produce_sequentially(target, *producers, *records)
                })
            }
            Workload::EndToEnd { bytes, records } => {
                self.create_topic(contender, &broker, partitions)?;
                self.measure_usage(slice::from_ref(&broker), || {
                    end_to_end(&self.paths, &broker.address, *bytes, *records)
                })
            }
            Workload::Paced {
                per_second,
                records,
            } => {
                self.create_topic(contender, &broker, partitions)?;
                self.measure_usage(slice::from_ref(&broker), || {
                    let latency = self
                        .librdkafka
                        .paced(&broker.address, *per_second, *records)?;
                    Ok(Measurement::quantiles(
                        &latency,
                        0.5,
                        &[("p99", 0.99), ("p99.9", 0.999)],
                    ))
                })
            }
            Workload::Produce(load) => {
                self.create_topic(contender, &broker, partitions)?;
                self.warm_up_partitions(&broker, partitions)?;
                self.write(load, &broker, scaled(load.records / 10, self.scale))?;
                let records = scaled(load.records, self.scale);
                self.measure_usage(slice::from_ref(&broker), || {
                    self.write(load, &broker, records)
                })
            }
            Workload::Read(load, reading) => {
                self.create_topic(contender, &broker, partitions)?;
                let records = scaled(load.records, self.scale);
                self.write(load, &broker, records)?;
                let broker = match reading {
                    Reading::Cold | Reading::ColdGroup => {
                        let broker = broker.restart()?;
                        evict_from_page_cache(&broker.data)
                            .map_err(|e| Failure::Start("fadvise".into(), e))?;
                        broker
                    }
                    Reading::Warm | Reading::Group | Reading::Java | Reading::Ottla => broker,
                };
                self.measure_usage(slice::from_ref(&broker), || match reading {
                    Reading::Warm | Reading::Cold => self.librdkafka.read(&broker.address, records),
                    Reading::Group | Reading::ColdGroup => {
                        self.librdkafka.read_as_group(&broker.address, records)
                    }
                    Reading::Java => read_with_java(&self.paths, &broker.address, records),
                    Reading::Ottla => Ottla.read_as_group(&broker.address, records),
                })
            }
        }
    }

    /// Measures the latency of small requests while a producer runs at its maximum rate.
    fn request_latency(
        &self,
        connections: u32,
        load: &Load,
        broker: &Broker,
    ) -> Result<Sample, Failure> {
        let failed = |error| Failure::Start("connections".into(), error);
        let mut pool = ConnectionPool::open(&broker.address, connections).map_err(failed)?;
        let records = scaled(load.records, self.scale);
        let (client, target) = (&self.librdkafka, Target::Broker(&broker.address));
        self.measure_usage(slice::from_ref(broker), || {
            let (written, latency) = thread::scope(|scope| {
                let writing = scope.spawn(move || client.produce(target, load, records));
                let latency = pool.measure_until(|| writing.is_finished());
                (writing.join(), latency)
            });
            written.map_err(|_| Failure::Found("the producer thread panicked".into()))??;
            let latency = latency.map_err(failed)?;
            Ok(Measurement::quantiles(
                &latency,
                0.99,
                &[("p50", 0.5), ("p99.9", 0.999)],
            ))
        })
    }

    /// Measures a broker's start-up time.
    fn measure_startup(
        &self,
        start: impl FnOnce() -> Result<Broker, Failure>,
    ) -> Result<(Sample, Broker), Failure> {
        let profile = self.start_profile()?;
        let broker = start()?;
        let mut sample = Sample::of(broker.startup_time().as_secs_f64() * 1e3, &broker);
        sample.profile = profile.map(|it| it.end(broker.pid())).transpose()?;
        Ok((sample, broker))
    }

    /// Measures a broker's resident memory.
    fn memory_of(&self, broker: &Broker) -> Sample {
        let mut sample = Sample::of(resident_mib(broker.pid()), broker);
        sample.profile = self.profiles.then(|| memory_breakdown(broker.pid()));
        sample
    }

    /// Starts `perf` if profiling is enabled.
    fn start_profile(&self) -> Result<Option<Profile>, Failure> {
        let begin = || Profile::begin(self.paths.installed());
        self.profiles.then(begin).transpose()
    }

    /// Runs `work`, and records the brokers' resource use during it.
    pub(super) fn measure_usage<F: Into<Measurement>>(
        &self,
        brokers: &[Broker],
        work: impl FnOnce() -> Result<F, Failure>,
    ) -> Result<Sample, Failure> {
        let profile = self.start_profile()?;
        let used = || brokers.iter().map(|broker| Usage::of(broker.pid())).sum();
        let (before, clients): (Usage, f64) = (used(), clients_cpu_seconds());
        let Measurement { figure, also } = work()?.into();
        let after: Usage = used();
        let mut sample = Sample::of(figure, &brokers[0]);
        sample.also = also;
        sample.used = after.since(before);
        sample.peak_mib = brokers.iter().map(|broker| peak_mib(broker.pid())).sum();
        sample.clients_cpu_seconds = clients_cpu_seconds() - clients;
        let pid = brokers[0].pid();
        sample.profile = profile.map(|it| it.end(pid)).transpose()?;
        Ok(sample)
    }

    /// Produces to nearly every partition. The first record may create files, which must not be
    /// part of the measurement.
    fn warm_up_partitions(&self, broker: &Broker, partitions: u32) -> Result<(), Failure> {
        let load = Load {
            partitions,
            bytes: 100,
            records: u64::from(partitions) * 5,
            acks: "-1",
            producer: Producer::Librdkafka,
        };
        self.write(&load, broker, load.records).map(drop)
    }

    fn write(&self, load: &Load, broker: &Broker, records: u64) -> Result<f64, Failure> {
        let address = &broker.address;
        match load.producer {
            Producer::Librdkafka | Producer::Sticky => {
                let target = Target::Broker(address);
                self.librdkafka.produce(target, load, records)
            }
            Producer::Java => produce_with_java(&self.paths, address, load, records),
            Producer::Ottla => Ottla.produce(address, load, records),
        }
    }

    pub(super) fn create_topic(
        &self,
        contender: Contender,
        broker: &Broker,
        partitions: u32,
    ) -> Result<(), Failure> {
        if contender.auto_creates_topics() {
            let record = Load {
                partitions,
                bytes: 100,
                records: 1,
                acks: "-1",
                producer: Producer::Librdkafka,
            };
            return self.write(&record, broker, 1).map(drop);
        }
        // Kafka limits the partitions that one request can create.
        let first = partitions.min(PARTITIONS_AT_ONCE_MAX);
        let topics = |subcommand: &str, partitions: u32| {
            run(program()
                .args([
                    "topic",
                    subcommand,
                    TOPIC,
                    "--bootstrap-server",
                    &broker.address,
                ])
                .args(["--partitions", &partitions.to_string()])
                .stdout(Stdio::null()))
        };
        topics("create", first)?;
        match first < partitions {
            true => topics("alter", partitions),
            false => Ok(()),
        }
    }
}

/// Evicts the files under `dir` from the page cache. Binaries stay cached.
pub(super) fn evict_from_page_cache(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            evict_from_page_cache(&path)?;
            continue;
        }
        // A broker deletes some files just after start-up.
        let file = match fs::File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        // Dirty pages cannot be evicted.
        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

/// The results of one measurement, in the row's unit.
#[derive(Debug)]
pub(super) struct Measurement {
    /// The main result.
    pub(super) figure: f64,
    /// Additional named results.
    pub(super) also: Vec<(&'static str, f64)>,
}

impl From<f64> for Measurement {
    fn from(figure: f64) -> Self {
        Self {
            figure,
            also: Vec::new(),
        }
    }
}

impl From<EndToEnd> for Measurement {
    fn from(latency: EndToEnd) -> Self {
        Self {
            figure: latency.mean,
            also: vec![
                ("p50", latency.p50),
                ("p99", latency.p99),
                ("p99.9", latency.p999),
            ],
        }
    }
}

impl Measurement {
    /// Takes the quantiles `figure` and `also` of sorted values.
    pub(super) fn quantiles(sorted: &[f64], figure: f64, also: &[(&'static str, f64)]) -> Self {
        let also = also
            .iter()
            .map(|(name, part)| (*name, quantile(sorted, *part)));
        Self {
            figure: quantile(sorted, figure),
            also: also.collect(),
        }
    }
}

impl Sample {
    /// Combines a result with the broker's total resource use.
    pub(super) fn of(figure: f64, broker: &Broker) -> Self {
        Self {
            figure,
            also: Vec::new(),
            used: Usage::of(broker.pid()),
            clients_cpu_seconds: 0.0,
            peak_mib: peak_mib(broker.pid()),
            timeline: Vec::new(),
            profile: None,
        }
    }
}
