//! `cargo xtask soak`: whether the resource use of three nodes levels off under a long, mixed load.
//!
//! [`load`] runs the clients, [`samples`] measures the nodes, and [`trend`] checks each measure.

mod load;
mod samples;
mod trend;

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use self::{load::Load, samples::Samples};
use super::{machine, usage::Usage};
use crate::{
    broker::{self, Broker},
    chaos::sleep,
    paths::InteropPaths,
    process::{Failure, cargo, root, run},
};

const USAGE: &str = "\
usage: cargo xtask soak [OPTION...]

Runs three nodes under a mixed load of topics, groups, producers and connections that come and go.
Fails if memory, descriptors, threads or disk use do not level off, if a kind of load stalls, if
an acknowledged record is missing, or if a node logs an error.

  --time SECONDS  the length of the run, at least 120 (3600). Below 1200, growth is only reported
  --ottla FILE    use this executable instead of a release build of the working tree
";

/// With these, what the load leaves behind is removed within a few minutes, and the files of a
/// fixed size are full by then.
const SETTINGS: &str = "\
auto.create.topics.enable=false
group.consumer.heartbeat.interval.ms=1000
group.consumer.min.heartbeat.interval.ms=1000
group.initial.rebalance.delay.ms=0
log.cleaner.backoff.ms=5000
log.cleaner.delete.retention.ms=15000
log.cleaner.max.compaction.lag.ms=45000
log.retention.check.interval.ms=5000
log.roll.ms=30000
log.segment.delete.delay.ms=1000
metadata.log.max.record.bytes.between.snapshots=5000
metadata.log.segment.ms=60000
offsets.retention.check.interval.ms=5000
offsets.retention.minutes=1
offsets.topic.num.partitions=6
ottla.journal.bytes=1048576
ottla.recorder.bytes=262144
ottla.reserve.bytes=1048576
producer.id.expiration.ms=60000
transaction.abort.timed.out.transaction.cleanup.interval.ms=2000
transaction.remove.expired.transaction.cleanup.interval.ms=5000
transaction.state.log.num.partitions=6
transactional.id.expiration.ms=60000
";

/// The columns of the table. Each kind of load must make progress in each.
const PERIODS: usize = 8;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// In a shorter run, a period is too short for a round of each kind.
const SECONDS_MIN: u32 = 120;
/// In a shorter run, a correct node still grows after the first quarter.
const CHECKED_TIME_MIN: Duration = Duration::from_mins(20);

#[derive(Debug, PartialEq)]
struct Options {
    time: Duration,
    ottla: Option<PathBuf>,
}

pub(crate) fn soak(arguments: &[String]) -> Result<(), Failure> {
    let options = parse(arguments).ok_or(Failure::Usage(USAGE))?;
    let (paths, dir) = (InteropPaths::new()?, root().join("target/soak"));
    let failed = |error| Failure::Start(format!("a run in {}", dir.display()), error);
    let _lock = lock(&dir).map_err(failed)?;
    paths.install(&["python"])?;
    if options.ottla.is_none() {
        run(cargo().args(["build", "--release", "--package", "ottla"]))?;
    }
    println!("{}", machine::describe());
    let ottla = options.ottla.unwrap_or_else(broker::binary);
    let address = || broker::address().map_err(failed);
    let metrics = [address()?, address()?, address()?];
    let settings = metrics.each_ref();
    let settings = settings.map(|it| format!("{SETTINGS}ottla.metrics.listeners={it}"));
    let own_paths = InteropPaths {
        installed: dir.clone(),
        ..paths.clone()
    };
    let settings = settings.each_ref().map(String::as_str);
    let mut brokers = Broker::start_three_each(&own_paths, &[], &ottla, settings)?;
    let addresses = Vec::from_iter(brokers.iter().map(|it| it.address.as_str())).join(",");
    let mut load = Load::start(&paths, &dir, &addresses, &metrics.join(","))?;

    let mut samples = Samples::default();
    let outcome = observe(options.time, &mut brokers, &mut load, &mut samples);
    fs::write(dir.join("samples.csv"), samples.csv()).map_err(failed)?;
    outcome?;
    println!("\n{}{}{}", table_head(), samples.rows(), load.rows());
    load.end()?;
    check_nodes(&mut brokers)?;
    check_growth(&samples, options.time)
}

fn parse(arguments: &[String]) -> Option<Options> {
    let mut options = Options {
        time: Duration::from_hours(1),
        ottla: None,
    };
    for pair in arguments.chunks(2) {
        match (pair[0].as_str(), pair.get(1)?) {
            ("--time", text) => {
                let seconds = text.parse::<u32>().ok().filter(|it| *it >= SECONDS_MIN)?;
                options.time = Duration::from_secs(seconds.into());
            }
            ("--ottla", file) => options.ottla = Some(file.into()),
            _ => return None,
        }
    }
    Some(options)
}

/// Creates and locks `dir`, so that a second run does not delete the data of the first.
fn lock(dir: &Path) -> io::Result<File> {
    fs::create_dir_all(dir)?;
    let file = File::create(dir.join("lock"))?;
    let locked = file.try_lock();
    locked.map_err(|error| io::Error::other(format!("another run may be using it: {error}")))?;
    Ok(file)
}

/// Samples the nodes for `time`, and prints a line for each period. Stops at the first fault.
fn observe(
    time: Duration,
    brokers: &mut [Broker],
    load: &mut Load,
    samples: &mut Samples,
) -> Result<(), Failure> {
    let (start_time, period_time) = (Instant::now(), time / PERIODS as u32);
    let pids = [brokers.iter().map(Broker::pid).collect(), vec![load.pid()]];
    let cpu_seconds = |pids: &Vec<u32>| pids.iter().map(|it| Usage::of(*it).cpu_seconds).sum();
    for period in 1..=PERIODS as u32 {
        let before: [f64; 2] = pids.each_ref().map(cpu_seconds);
        while start_time.elapsed() < period_time * period {
            sleep(SAMPLE_INTERVAL);
            check_nodes(brokers)?;
            load.check_running()?;
            samples.take(start_time.elapsed().as_secs_f64(), brokers);
        }
        load.end_period()?;
        let cores = |at: usize| (cpu_seconds(&pids[at]) - before[at]) / period_time.as_secs_f64();
        let (nodes, clients) = (cores(0), cores(1));
        println!("period {period} of {PERIODS}: nodes {nodes:.2} cores, clients {clients:.2}");
    }
    Ok(())
}

/// Fails if a node has logged an error or has exited.
fn check_nodes(brokers: &mut [Broker]) -> Result<(), Failure> {
    for (id, broker) in (1..).zip(brokers) {
        if let Some(error) = broker.logged_errors().first() {
            return Err(Failure::Found(format!("node {id} logged: {error}")));
        }
        if let Some(status) = broker.exit_status() {
            return Err(Failure::Found(format!("node {id} exited with {status}")));
        }
    }
    Ok(())
}

fn check_growth(samples: &Samples, time: Duration) -> Result<(), Failure> {
    let growing = samples.growing().join("; ");
    match (growing.is_empty(), time >= CHECKED_TIME_MIN) {
        (true, _) => println!("every measure levels off"),
        (false, true) => return Err(Failure::Found(format!("does not level off: {growing}"))),
        (false, false) => println!("the run is too short to check growth. Growing: {growing}"),
    }
    Ok(())
}

fn table_head() -> String {
    let periods = (1..=PERIODS).map(|period| period.to_string());
    let titles = periods.chain(["growth", "tolerance"].map(str::to_owned));
    table_row("period", titles) + &table_row("---", vec!["---".to_owned(); PERIODS + 2])
}

fn table_row(name: &str, cells: impl IntoIterator<Item = String>) -> String {
    format!("| {name} | {} |\n", Vec::from_iter(cells).join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_must_allow_a_round_in_each_period() {
        let parsed = |line: &str| parse(&Vec::from_iter(line.split(' ').map(str::to_owned)));
        let options = Options {
            time: Duration::from_secs(150),
            ottla: Some("old".into()),
        };
        assert_eq!(parsed("--time 150 --ottla old"), Some(options));
        for line in ["--time", "--time 119", "--time 1h", "--ottla", "--seed 1"] {
            assert_eq!(parsed(line), None, "{line}");
        }
    }
}
