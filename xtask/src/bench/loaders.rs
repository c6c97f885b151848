//! Compares `ottla-load` with Apache Spark's Kafka source. Both load a topic from the same broker
//! into Parquet on HDFS.
//!
//! The result includes Spark's start-up time, because a scheduled load pays it on every run. The
//! time without start-up is reported too.

use std::{
    fmt::Display,
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
};

use super::{
    clients::TOPIC,
    contenders::Contender,
    report::{Column, Measured, Sample},
    rows::{Load, Row, scaled},
    run::Bench,
    usage::Usage,
};
use crate::{
    broker::Broker,
    paths::InteropPaths,
    process::{Failure, cargo, root, run},
};

/// A topic with one record. Loading it measures the start-up time.
const STARTUP_TOPIC: &str = "few";

/// An HDFS name node and data node, stopped on drop.
struct Hdfs {
    process: Child,
    address: String,
}

impl Hdfs {
    fn start(paths: &InteropPaths) -> Result<Self, Failure> {
        let mut command = python(paths, "hdfs.py");
        command.arg(paths.installed().join("hdfs"));
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let failed = |error| Failure::Start("HDFS".into(), error);
        let mut process = piped.spawn().map_err(failed)?;
        let mut address = String::new();
        if let Some(output) = process.stdout.take() {
            let read = BufReader::new(output).read_line(&mut address);
            read.map_err(failed)?;
        }
        let address = address.trim().to_owned();
        Ok(Self { process, address })
    }
}

impl Drop for Hdfs {
    fn drop(&mut self) {
        // The process exits when its standard input closes.
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

fn python(paths: &InteropPaths, file: &str) -> Command {
    let mut command = Command::new(paths.installed().join("venv/bin/python"));
    command.arg(paths.sources().join("python").join(file));
    command
}

/// Loads the topic `pairs` times with each loader.
pub(super) fn measure(
    bench: &Bench,
    row: &'static Row,
    load: &Load,
    pairs: usize,
) -> Result<Measured, Failure> {
    let paths = &bench.paths;
    run(cargo().args(["build", "--release", "--package", "ottla-load"]))?;
    run(python(paths, "spark.py").arg("install"))?;
    let broker = Contender::Ottla.start(paths, load.partitions)?;
    bench.create_topic(Contender::Ottla, &broker, load.partitions)?;
    let counts = [
        load.partitions.to_string(),
        scaled(load.records, bench.scale).to_string(),
    ];
    run(python(paths, "views.py")
        .args([&broker.address, TOPIC])
        .args(counts))?;
    run(python(paths, "views.py").args([&broker.address, STARTUP_TOPIC, "1", "1"]))?;
    let hdfs = Hdfs::start(paths)?;
    let mut columns = [Contender::Ottla, Contender::Spark].map(Column::new);
    let mut starts = Vec::new();
    for column in &columns {
        let to = format!("{}/start-{}", hdfs.address, starts.len());
        starts.push(sample(paths, column.contender, &broker, STARTUP_TOPIC, &to)?.figure);
    }
    for pair in 0..pairs {
        let mut order: Vec<_> = columns.iter_mut().zip(&starts).collect();
        if pair % 2 == 1 {
            order.reverse();
        }
        for (column, start) in order {
            let to = format!("{}/{}-{pair}", hdfs.address, column.contender.title());
            let to = to.replace(' ', "-");
            let mut sample = sample(paths, column.contender, &broker, TOPIC, &to)?;
            sample.also = vec![("excluding start-up", (sample.figure - start).max(0.0))];
            column.samples.push(sample);
            // Spark verifies the output of both loaders.
            let files = match column.contender {
                Contender::Ottla => format!("{to}/{TOPIC}"),
                _ => to,
            };
            run(python(paths, "spark.py").args(["check", &files]))?;
        }
    }
    Ok(Measured::new(
        row,
        columns.into(),
        Vec::new(),
        row.moved(bench.scale),
    ))
}

fn sample(
    paths: &InteropPaths,
    contender: Contender,
    broker: &Broker,
    topic: &str,
    to: &str,
) -> Result<Sample, Failure> {
    let mut command = python(paths, "measured.py");
    match contender {
        Contender::Ottla => command
            .arg(root().join("target/release/ottla-load"))
            .args(["--bootstrap-server", &broker.address, "--topic", topic])
            .args(["--to", to]),
        _ => command
            .arg(paths.installed().join("venv/bin/python"))
            .arg(paths.sources().join("python/spark.py"))
            .args(["load", &broker.address, topic, to]),
    };
    let before = Usage::of(broker.pid());
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| Failure::Start(contender.title().into(), error))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let failed = |reason: &dyn Display| {
        Failure::Found(format!(
            "{} failed to load the topic: {reason}",
            contender.title()
        ))
    };
    if !output.status.success() {
        return Err(failed(&output.status));
    }
    let figures: Vec<f64> = stdout.split_whitespace().flat_map(str::parse).collect();
    let [seconds, cpu_seconds, peak_mib] = figures[..] else {
        return Err(failed(&stdout));
    };
    Ok(Sample {
        timeline: Vec::new(),
        figure: seconds * 1e3,
        also: Vec::new(),
        used: Usage::of(broker.pid()).since(before),
        clients_cpu_seconds: cpu_seconds,
        peak_mib,
        profile: None,
    })
}
