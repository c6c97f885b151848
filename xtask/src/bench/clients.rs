//! Runs the load generators and parses their output.
//!
//! librdkafka's `rdkafka_performance` is built once from the sources in the `rdkafka-sys` crate
//! ([`Librdkafka::install`]). Kafka's tools come from its jars. Both are third-party clients.
//! `ottla-client` is measured in separate rows ([`Ottla`]).

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
};

use super::rows::{Load, Producer};
use crate::{
    paths::InteropPaths,
    process::{Failure, apt_get, cargo, root, run},
};

/// The topic that every workload uses.
pub(super) const TOPIC: &str = "bench";

/// Time for the consumer to start before the first record is produced.
const CONSUMER_STARTUP_SECONDS: &str = "1";

/// Timeout of a workload. It allows for slow machines.
const TIMEOUT_SECONDS: &str = "300";

/// Runs librdkafka's `rdkafka_performance`.
#[derive(Clone, Debug)]
pub(super) struct Librdkafka {
    program: PathBuf,
    /// Directory for output files.
    dir: PathBuf,
    /// The producer's `compression.codec`.
    codec: &'static str,
    uses_tls: bool,
}

/// The broker that the client connects to.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target<'a> {
    /// A real broker, by address.
    Broker(&'a str),
    /// librdkafka's in-process mock broker. It persists nothing, so it measures the client's own
    /// limit.
    Mock,
}

impl Librdkafka {
    /// Builds the program unless it already exists.
    pub(super) fn install() -> Result<Self, Failure> {
        let dir = root().join("target").join("bench");
        let failed = |error| Failure::Start(dir.display().to_string(), error);
        fs::create_dir_all(&dir).map_err(failed)?;
        let program = dir.join("rdkafka_performance-tls-zstd");
        if !program.exists() {
            Self::build(&dir, &program)?;
        }
        Ok(Self {
            program,
            dir,
            codec: "none",
            uses_tls: false,
        })
    }

    fn build(dir: &Path, program: &Path) -> Result<(), Failure> {
        let failed = |error| Failure::Start(dir.display().to_string(), error);
        if ["openssl/ssl.h", "zstd.h"]
            .iter()
            .any(|it| !Path::new("/usr/include").join(it).exists())
        {
            apt_get(&["libssl-dev", "libzstd-dev"])?;
        }
        let (vendored, allocator) = (dir.join("sources"), dir.join("mimalloc.o"));
        // Objects of another configuration would be linked in.
        let _ = fs::remove_dir_all(&vendored);
        run(cargo()
            .args(["vendor", "--quiet", "--locked", "--manifest-path"])
            .arg(root().join("xtask/bench/librdkafka/Cargo.toml"))
            .arg(&vendored)
            .stdout(Stdio::null()))?;
        let sources = vendored.join("rdkafka-sys").join("librdkafka");
        let quietly = |command: &mut Command| run(command.stdout(Stdio::null()));
        compile_allocator(&vendored.join("libmimalloc-sys"), &allocator)?;
        quietly(
            Command::new("./configure")
                .current_dir(&sources)
                .args([
                    "--enable-ssl",
                    "--enable-zstd",
                    "--disable-gssapi",
                    "--disable-curl",
                ])
                .arg(format!("--LDFLAGS={}", allocator.display())),
        )?;
        let jobs = thread::available_parallelism().map_or(1, usize::from);
        for (subdir, what) in [("src", "librdkafka.a"), ("examples", "rdkafka_performance")] {
            let mut make = Command::new("make");
            make.current_dir(&sources).args(["-C", subdir, what]);
            quietly(make.arg(format!("-j{jobs}")))?;
        }
        fs::copy(sources.join("examples/rdkafka_performance"), program).map_err(failed)?;
        Ok(())
    }

    pub(super) fn with_tls(&self, uses_tls: bool) -> Self {
        Self {
            uses_tls,
            ..self.clone()
        }
    }

    pub(super) fn with_codec(&self, codec: &'static str) -> Self {
        Self {
            codec,
            ..self.clone()
        }
    }

    /// Produces `records` at the maximum rate. Returns records per second.
    pub(super) fn produce(
        &self,
        target: Target<'_>,
        load: &Load,
        records: u64,
    ) -> Result<f64, Failure> {
        let mut command = self.command(&["-P"], target);
        // Restore librdkafka's default. The program sets one second, which would dominate the
        // result with many partitions.
        command.args(["-X", "linger.ms=5", "-z", self.codec]);
        command.args(["-a", load.acks, "-s", &load.bytes.to_string()]);
        if load.partitions == 1 {
            command.args(["-p", "0"]);
        } else if load.producer == Producer::Librdkafka {
            // Pick a random partition for each record. By default, all records within 10 ms go to
            // the same partition.
            command.args(["-X", "sticky.partitioning.linger.ms=0"]);
        }
        self.rate(command.args(["-c", &records.to_string()]), records)
    }

    /// Runs `producers` concurrent producers, each with acks=all and one record in flight. Returns
    /// their combined rate.
    pub(super) fn produce_sequentially(
        &self,
        target: Target<'_>,
        producers: u32,
        records: u64,
    ) -> Result<f64, Failure> {
        let spawn_producer = |_| {
            let mut command = self.command(&["-P"], target);
            command.args(["-a", "-1", "-s", "100", "-c", &records.to_string()]);
            for setting in [
                "linger.ms=0",
                "batch.num.messages=1",
                "max.in.flight.requests.per.connection=1",
                "sticky.partitioning.linger.ms=0",
            ] {
                command.args(["-X", setting]);
            }
            thread::spawn({
                let client = self.clone();
                move || client.rate(&mut command, records)
            })
        };
        let threads: Vec<_> = (0..producers).map(spawn_producer).collect();
        let panicked = |_| Failure::Found("a client thread panicked".into());
        let rates = threads.into_iter().map(|it| it.join().map_err(panicked)?);
        rates.sum()
    }

    /// Produces `per_second` records per second with acks=all while a consumer reads them. Returns
    /// the sorted end-to-end latencies in milliseconds.
    pub(super) fn paced(
        &self,
        address: &str,
        per_second: u32,
        records: u64,
    ) -> Result<Vec<f64>, Failure> {
        let file = self.dir.join("latencies");
        let count = records.to_string();
        let mut consumer = self.command(&["-C"], Target::Broker(address));
        consumer.args(["-p", "0", "-o", "beginning", "-c", &count, "-l", "-A"]);
        consumer
            .arg(&file)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let failed = |error| Failure::Start("rdkafka_performance".into(), error);
        let mut consumer = consumer.spawn().map_err(failed)?;
        run(Command::new("sleep").arg(CONSUMER_STARTUP_SECONDS))?;
        let mut producer = self.command(&["-P"], Target::Broker(address));
        producer.args(["-p", "0", "-a", "-1", "-s", "100", "-c", &count, "-l"]);
        producer.args(["-X", "linger.ms=0", "-r", &per_second.to_string()]);
        self.rate(&mut producer, records)?;
        consumer.wait().map_err(failed)?;
        let stdout = fs::read_to_string(&file).map_err(failed)?;
        let microseconds: Vec<f64> = stdout
            .lines()
            .filter_map(|line| line.parse().ok())
            .collect();
        let mut latencies: Vec<f64> = microseconds
            .iter()
            .map(|latencies| latencies / 1e3)
            .collect();
        latencies.sort_by(f64::total_cmp);
        match latencies.len() as u64 * 2 > records {
            true => Ok(latencies),
            false => Err(Failure::Found(
                "the consumer received too few records".into(),
            )),
        }
    }

    /// Consumes `records` from the start of partition 0. Returns records per second.
    pub(super) fn read(&self, address: &str, records: u64) -> Result<f64, Failure> {
        let mut command = self.command(&["-C"], Target::Broker(address));
        command.args(["-p", "0", "-o", "beginning"]);
        self.rate(command.args(["-c", &records.to_string()]), records)
    }

    /// Consumes `records` from the start of all partitions. Returns records per second.
    pub(super) fn read_all(
        &self,
        address: &str,
        partitions: u32,
        records: u64,
    ) -> Result<f64, Failure> {
        let mut command = self.command(&["-C", "-o", "beginning"], Target::Broker(address));
        command.args((0..partitions).flat_map(|it| ["-p".to_owned(), it.to_string()]));
        // With a full queue the client would otherwise pause for a second.
        command.args(["-X", "fetch.queue.backoff.ms=1"]);
        self.rate(command.args(["-c", &records.to_string()]), records)
    }

    /// Consumes `records` from all partitions as the only member of a group.
    pub(super) fn read_as_group(&self, address: &str, records: u64) -> Result<f64, Failure> {
        let mut command = self.command(&["-G", "bench"], Target::Broker(address));
        command.args(["-X", "auto.offset.reset=earliest"]);
        self.rate(command.args(["-c", &records.to_string()]), records)
    }

    fn command(&self, mode: &[&str], target: Target<'_>) -> Command {
        // Without a timeout, the client would wait forever for records that the broker has lost.
        let mut command = Command::new("timeout");
        command.arg(TIMEOUT_SECONDS).arg(&self.program);
        command.args(mode).args(["-t", TOPIC]);
        if self.uses_tls {
            command.args(["-X", "security.protocol=ssl"]);
            command.args(["-X", "enable.ssl.certificate.verification=false"]);
        }
        match target {
            Target::Broker(address) => command.args(["-b", address]),
            Target::Mock => command.args(["-X", "test.mock.num.brokers=1"]),
        };
        command
    }

    fn rate(&self, command: &mut Command, records: u64) -> Result<f64, Failure> {
        run_and_parse(command, "rdkafka_performance", |stdout| {
            parse_rate(stdout, records)
        })
    }
}

/// Compiles an object file that replaces `malloc` with mimalloc. librdkafka allocates consumed
/// records on one thread and frees them on another. With glibc's allocator the two contend for a
/// lock. The contention grows with the broker's speed until it dominates the result.
fn compile_allocator(sources: &Path, object: &Path) -> Result<(), Failure> {
    let sources = sources.join("mimalloc");
    let defines = ["-DNDEBUG", "-DMI_MALLOC_OVERRIDE", "-fno-builtin-malloc"];
    run(Command::new("cc")
        .current_dir(sources)
        .args(["-O3", "-w", "-ftls-model=initial-exec"])
        .args(defines)
        .args(["-Iinclude", "-Isrc", "-c", "src/static.c", "-o"])
        .arg(object))
}

/// Runs `client/examples/perf.rs`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ottla;

impl Ottla {
    pub(super) fn install() -> Result<(), Failure> {
        // Include the broker package. Otherwise the shared crates are rebuilt with different
        // features.
        let what = [
            "build",
            "--release",
            "--package",
            "ottla",
            "--package",
            "ottla-client",
            "--example",
            "perf",
        ];
        run(cargo().args(what))
    }

    /// Produces `records` at the maximum rate. Returns records per second.
    pub(super) fn produce(self, address: &str, load: &Load, records: u64) -> Result<f64, Failure> {
        let (bytes, count) = (load.bytes.to_string(), records.to_string());
        self.rate(
            &["produce", address, TOPIC, &count, &bytes, load.acks],
            records,
        )
    }

    /// Consumes `records` from all partitions as the only member of a group.
    pub(super) fn read_as_group(self, address: &str, records: u64) -> Result<f64, Failure> {
        self.rate(&["consume", address, TOPIC, &records.to_string()], records)
    }

    fn rate(self, arguments: &[&str], records: u64) -> Result<f64, Failure> {
        let mut command = Command::new("timeout");
        command.arg(TIMEOUT_SECONDS);
        command.arg(root().join("target/release/examples/perf"));
        run_and_parse(command.args(arguments), "perf", |stdout| {
            parse_rate(stdout, records)
        })
    }
}

/// Runs a client and extracts a result from its standard output.
fn run_and_parse<T>(
    command: &mut Command,
    name: &str,
    parse_output: impl Fn(&str) -> Option<T>,
) -> Result<T, Failure> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(|error| Failure::Start(name.into(), error))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    parse_output(&stdout).ok_or_else(|| {
        let stderr = String::from_utf8_lossy(&output.stderr);
        Failure::Found(format!("unexpected output from {name}: {stdout} {stderr}"))
    })
}

/// Parses the rate from the last line that has one. Returns `None` unless all records were
/// delivered or consumed. A consumer may receive more records than it requested.
///
/// ```text
/// % 10 messages produced (1000 bytes), 10 delivered (offset 9, 0 failed) in 5ms: 2000 msgs/s ...
/// % 10 messages (1000 bytes) consumed in 5ms: 2000 msgs/s (0.20 MB/s), ...
/// ```
fn parse_rate(stdout: &str, records: u64) -> Option<f64> {
    let line = stdout.lines().rfind(|line| line.contains(" msgs/s"))?;
    let all = if line.contains(" produced ") {
        line.contains(&format!(" {records} delivered ")) && line.contains(", 0 failed)")
    } else {
        let read = line.strip_prefix("% ")?.split(' ').next()?;
        read.parse::<u64>().ok()? >= records
    };
    let rate = line.split(" msgs/s").next()?.rsplit(' ').next()?;
    rate.parse().ok().filter(|_| all)
}

/// Runs Kafka's `producer-perf` with round-robin partitioning. Returns records per second.
pub(super) fn produce_with_java(
    paths: &InteropPaths,
    address: &str,
    load: &Load,
    records: u64,
) -> Result<f64, Failure> {
    let mut command = Command::new("timeout");
    command.arg(TIMEOUT_SECONDS).arg(paths.kafka());
    command.args(["producer-perf", "--topic", TOPIC, "--throughput", "-1"]);
    command.args(["--num-records", &records.to_string()]);
    command.args(["--record-size", &load.bytes.to_string()]);
    command.args(["--producer-props", &format!("bootstrap.servers={address}")]);
    command.args([&format!("acks={}", load.acks), "linger.ms=5"]);
    command.arg("partitioner.class=org.apache.kafka.clients.producer.RoundRobinPartitioner");
    command.env("KAFKA_OPTS", "-Xmx1G -XX:+UseSerialGC");
    run_and_parse(&mut command, "producer-perf", |stdout| {
        parse_java_producer_rate(stdout, records)
    })
}

/// Parses the last summary line: `10 records sent, 2000.0 records/sec (0.19 MB/sec), ...`.
fn parse_java_producer_rate(stdout: &str, records: u64) -> Option<f64> {
    let sent = format!("{records} records sent, ");
    let line = stdout.lines().rfind(|line| line.starts_with(&sent))?;
    line[sent.len()..].split(' ').next()?.parse().ok()
}

/// Runs Kafka's `consumer-perf` on all partitions. Returns records per second, excluding the
/// rebalance time.
pub(super) fn read_with_java(
    paths: &InteropPaths,
    address: &str,
    records: u64,
) -> Result<f64, Failure> {
    let mut command = Command::new("timeout");
    command.arg(TIMEOUT_SECONDS).arg(paths.kafka());
    command.args(["class", "org.apache.kafka.tools.ConsumerPerformance"]);
    command.args(["--bootstrap-server", address, "--topic", TOPIC]);
    command.args(["--num-records", &records.to_string()]);
    command.env("KAFKA_OPTS", "-Xmx1G -XX:+UseSerialGC");
    run_and_parse(&mut command, "consumer-perf", |stdout| {
        parse_java_consumer_rate(stdout, records)
    })
}

/// Parses the last row. Its columns are start time, end time, MB, MB/s, records, records/s,
/// rebalance ms, fetch ms, fetch MB/s and fetch records/s.
fn parse_java_consumer_rate(stdout: &str, records: u64) -> Option<f64> {
    let mut lines = stdout
        .lines()
        .map(|line| line.split(", ").collect::<Vec<_>>());
    let line = lines.rfind(|columns| columns.len() == 10)?;
    let read: u64 = line[4].parse().ok()?;
    line[9].trim().parse().ok().filter(|_| read >= records)
}

/// Latencies from Kafka's `EndToEndLatency` tool, in milliseconds. The tool reports percentiles as
/// whole numbers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct EndToEnd {
    pub(super) mean: f64,
    pub(super) p50: f64,
    pub(super) p99: f64,
    pub(super) p999: f64,
}

/// Runs Kafka's latency tool. It produces each record with acks=all and consumes it before sending
/// the next.
pub(super) fn end_to_end(
    paths: &InteropPaths,
    address: &str,
    bytes: u32,
    records: u64,
) -> Result<EndToEnd, Failure> {
    let mut command = Command::new(paths.kafka());
    command.args(["class", "org.apache.kafka.tools.EndToEndLatency"]);
    command.args(["--bootstrap-server", address, "--topic", TOPIC]);
    command.args(["--producer-acks", "all"]);
    command.args(["--num-records", &records.to_string()]);
    command.args(["--record-size", &bytes.to_string()]);
    run_and_parse(&mut command, "Kafka's latency tool", parse_end_to_end)
}

/// Parses `Avg latency: 0.5 ms` and `Percentiles: 50th = 0, 99th = 1, 99.9th = 5`.
fn parse_end_to_end(stdout: &str) -> Option<EndToEnd> {
    let number = |before: &str| {
        let rest = stdout.split_once(before)?.1.trim_start();
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.');
        rest[..end.unwrap_or(rest.len())].parse().ok()
    };
    Some(EndToEnd {
        mean: number("Avg latency:")?,
        p50: number("50th =")?,
        p99: number("99th =")?,
        p999: number("99.9th =")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_parsed_only_if_all_records_were_delivered() {
        let produced = "% Sending 10 messages of size 100 bytes\n% 10 messages produced (1000 bytes), 10 delivered (offset 9, 0 failed) in 5ms: 2000 msgs/s and 0.20 MB/s, 0 produce failures\n";
        assert_eq!(parse_rate(produced, 10), Some(2000.0));
        assert_eq!(parse_rate(produced, 11), None);
        let failed = produced.replace(
            "10 delivered (offset 9, 0 failed)",
            "9 delivered (offset 9, 1 failed)",
        );
        assert_eq!(parse_rate(&failed, 10), None);
        let read =
            "% 12 messages (1200 bytes) consumed in 5ms: 2400 msgs/s (0.24 MB/s), 0 messages ";
        assert_eq!(parse_rate(read, 10), Some(2400.0));
        assert_eq!(parse_rate(read, 13), None);
        assert_eq!(parse_rate("% Waiting", 1), None);
    }

    #[test]
    fn java_producer_rate_is_parsed_from_the_last_line() {
        let stdout = "5 records sent, 1.0 records/sec (..)\n10 records sent, 2000.5 records/sec (0.19 MB/sec), 1 ms\n";
        assert_eq!(parse_java_producer_rate(stdout, 10), Some(2000.5));
        assert_eq!(parse_java_producer_rate(stdout, 11), None);
    }

    #[test]
    fn java_consumer_rate_excludes_the_rebalance_time() {
        let stdout = "start.time, end.time, a, b, c, d, e, f, g, fetch.nMsg.sec\n\
                    2026-12-22 08:00:00:001, 2026-12-22 08:00:04:001, 97.6, 24.4, 100, 25.0, 3000, 1000, 97.6, 100.5\n";
        assert_eq!(parse_java_consumer_rate(stdout, 100), Some(100.5));
        assert_eq!(parse_java_consumer_rate(stdout, 101), None);
        assert_eq!(parse_java_consumer_rate("WARNING: too slow", 1), None);
    }

    #[test]
    fn latencies_are_parsed_from_the_tool_output() {
        let stdout =
            "0\t12.5\nAvg latency: 0.5120 ms\nPercentiles: 50th = 0, 99th = 1, 99.9th = 5\n";
        let expected = EndToEnd {
            mean: 0.512,
            p50: 0.0,
            p99: 1.0,
            p999: 5.0,
        };
        assert_eq!(parse_end_to_end(stdout), Some(expected));
        assert_eq!(parse_end_to_end("Avg latency: 1 ms"), None);
    }
}
