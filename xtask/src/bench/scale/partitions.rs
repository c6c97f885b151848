//! Three brokers with many partitions of three replicas.

use std::{
    fs::{self, OpenOptions},
    io::Write,
    time::{Duration, Instant},
};

use super::{
    monitoring::{self, Listeners},
    steps::{
        Outcome, SINGLE_TOPIC, at_rest, ensure, ensure_no_errors, retry, single_write, timed, write,
    },
    table::Figures,
};
use crate::{
    bench::{
        contenders::Contender,
        controller::topic,
        many_partitions::{Cluster, KILLED_BROKER, NO_LEADER, STEP_TIMEOUT},
    },
    broker::{Broker, program},
    chaos::{poll_until, sleep},
    paths::InteropPaths,
    process::output,
};

/// By default, the files of a deleted topic stay for a minute.
const SETTINGS: &str = "log.segment.delete.delay.ms=500";
const REPLICAS: usize = 3;
/// Listing a large directory takes CPU time from the brokers.
const LISTING_INTERVAL: Duration = Duration::from_millis(100);
/// The partitions that each cluster creates, writes and deletes before it is measured.
const WARM_UP_PARTITIONS: u32 = 1_000;

/// Runs all steps on a new cluster. `figures` keeps the results of those that finished.
pub(super) fn measure(
    paths: &InteropPaths,
    contender: Contender,
    partitions: u32,
    figures: &mut Figures,
) -> Outcome {
    let mut brokers = contender.start_three_with(paths, &[], SETTINGS)?;
    // The first broker is the one that stops, so the second gets the requests.
    let address = brokers[1].address.clone();
    let listeners = Listeners::of(contender)?;
    if let Some(listeners) = &listeners {
        restart_with(&mut brokers[1], listeners)?;
    }
    warm_up(&brokers)?;
    let (empty_cores, empty_mib) = at_rest(&brokers);
    let mut cluster = Cluster::of(&brokers[1]);
    let created = timed(|| create(&brokers, &mut cluster, partitions))?;
    figures.add("creation, ms", created);
    let (cores, mib) = at_rest(&brokers);
    figures.add("idle, cores beyond an empty cluster", cores - empty_cores);
    let replicas = f64::from(partitions) * REPLICAS as f64;
    let kib = (mib - empty_mib) * 1024.0;
    figures.add("KiB for each replica", kib / replicas);
    figures.add("one write, median ms", single_write(&address)?);
    let written = timed(|| write_to_all(&address, &cluster.topics))?;
    figures.add("a write to every partition, ms", written);
    monitoring::measure(&address, listeners.as_ref(), figures)?;

    let (killed_at, mut errors) = (Instant::now(), Vec::new());
    brokers[0].kill();
    let has_moved = |leader: &str, _| ![KILLED_BROKER, NO_LEADER].contains(&leader);
    figures.add("fail-over, ms", cluster.wait(killed_at, has_moved)?);
    let mut restart = |brokers: &mut [Broker]| {
        errors.extend(brokers[0].logged_errors());
        let started_at = Instant::now();
        brokers[0] = brokers[0].respawn()?;
        cluster.wait(started_at, |_, isr_size| isr_size == REPLICAS)
    };
    figures.add("restart after a kill, ms", restart(&mut brokers)?);
    figures.add("clean stop, ms", timed(|| Ok(brokers[0].end()?))?);
    figures.add("restart after that, ms", restart(&mut brokers)?);

    let read = count_records(&address, &cluster.topics)?;
    ensure(read == partitions as usize, || {
        format!("read {read} of {partitions} records")
    })?;
    figures.add("deletion, ms", timed(|| delete(&brokers, &cluster.topics))?);
    errors.extend(brokers.iter().flat_map(Broker::logged_errors));
    ensure_no_errors(&errors)
}

/// Adds the listeners to one broker. The three start with the same settings, and cannot share a
/// port.
fn restart_with(broker: &mut Broker, listeners: &Listeners) -> Outcome {
    broker.end()?;
    let properties = broker.data.with_extension("properties");
    let mut file = OpenOptions::new().append(true).open(properties)?;
    writeln!(file, "{}", listeners.settings().join("\n"))?;
    *broker = broker.respawn()?;
    listeners.wait_until_ready()
}

fn warm_up(brokers: &[Broker]) -> Outcome {
    let (mut cluster, address) = (Cluster::of(&brokers[1]), &brokers[1].address);
    create(brokers, &mut cluster, WARM_UP_PARTITIONS)?;
    output(&mut topic(address, &["create", SINGLE_TOPIC, "-p", "1"]))?;
    retry(|| write_to_all(address, &cluster.topics))?;
    delete(brokers, &cluster.topics)?;
    retry(|| single_write(address)).map(drop)
}

/// Creates the topics, and waits until every replica has a directory. Kafka reports the partitions
/// before that, and rejects writes to them.
fn create(brokers: &[Broker], cluster: &mut Cluster, partitions: u32) -> Outcome {
    cluster.create_partitions(partitions, REPLICAS)?;
    await_directories(brokers, &cluster.topics, partitions as usize)
}

fn write_to_all(address: &str, topics: &[String]) -> Outcome {
    let mut names = topics.iter().map(|name| &*name.clone().leak());
    names.try_for_each(|name| write(address, name, 1).map(drop))
}

fn count_records(address: &str, topics: &[String]) -> Outcome<usize> {
    let count = |name: &String| {
        let options = ["--from-beginning", "-e", "-f", "%p\\n", "-b", address];
        let lines = output(program().args(["consume", name]).args(options))?;
        Ok(lines.lines().count())
    };
    topics.iter().map(count).sum()
}

/// Deletes the topics, and waits until their directories are gone.
fn delete(brokers: &[Broker], topics: &[String]) -> Outcome {
    for name in topics {
        output(&mut topic(&brokers[1].address, &["delete", name]))?;
    }
    await_directories(brokers, topics, 0)
}

/// Waits until each broker has `count` directories of these topics.
fn await_directories(brokers: &[Broker], topics: &[String], count: usize) -> Outcome {
    let is_done = |broker: &Broker| {
        let entries = fs::read_dir(&broker.data).into_iter().flatten().flatten();
        let names = entries.map(|it| it.file_name().to_string_lossy().into_owned());
        let found = names.filter(|name| topics.iter().any(|topic| name.starts_with(topic)));
        found.take(count + 1).count() == count
    };
    let done = poll_until(STEP_TIMEOUT, || {
        let is_done = brokers.iter().all(is_done);
        if !is_done {
            sleep(LISTING_INTERVAL);
        }
        is_done.then_some(())
    });
    Ok(done.ok_or_else(|| format!("timed out waiting for {count} directories on each broker"))?)
}
