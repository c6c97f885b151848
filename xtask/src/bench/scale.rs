//! `cargo xtask scale`: how the cost of three brokers grows with their partitions.

use std::{
    fmt::Write as _,
    fs, io,
    time::{Duration, Instant, SystemTime},
};

use super::{
    contenders::Contender,
    controller::topic,
    machine,
    many_partitions::{Cluster, KILLED_BROKER, NO_LEADER, STEP_TIMEOUT},
    protocol::{self, Connection},
    report::{format_short, median},
    usage::{Usage, resident_mib},
};
use crate::{
    broker::{Broker, program},
    chaos::{poll_until, sleep},
    paths::InteropPaths,
    process::{Failure, cargo, output, run},
};

const USAGE: &str = "\
usage: cargo xtask scale [OPTION...]

Measures three brokers with ever more partitions of three replicas, and prints a table for each
size. Fails if Ottla loses a record, logs an error or does not finish a step.

  --partitions LIST  comma-separated sizes (2000,20000,100000)
  --against kafka    also measure Apache Kafka
";

/// By default, the files of a deleted topic stay for a minute.
const SETTINGS: &str = "log.segment.delete.delay.ms=500";
const REPLICAS: usize = 3;
/// The partitions that each cluster creates, writes and deletes before it is measured.
const WARM_UP_PARTITIONS: u32 = 1_000;
/// The wait before an idle cluster is measured, and the length of that measurement.
const IDLE_TIME: Duration = Duration::from_secs(5);
/// The topic and the number of the writes that are timed one by one.
const SINGLE_TOPIC: &str = "single";
const SINGLE_WRITES: usize = 2_000;
const PARTITIONS_PER_REQUEST: usize = 200;

/// Named results, in the order of their steps. Lower is better.
type Figures = Vec<(&'static str, f64)>;

pub(crate) fn scale(arguments: &[String]) -> Result<(), Failure> {
    let (sizes, contenders) = parse(arguments).ok_or(Failure::Usage(USAGE))?;
    let paths = InteropPaths::new()?;
    if contenders.contains(&Contender::Kafka) {
        paths.install(&["java"])?;
    }
    run(cargo().args(["build", "--release", "--package", "ottla"]))?;
    println!("{}", machine::describe());
    for partitions in sizes {
        let (mut columns, mut outcome) = (Vec::new(), Ok(()));
        for &contender in &contenders {
            let mut figures = Figures::new();
            match measure(&paths, contender, partitions, &mut figures) {
                Err(failure) if contender == Contender::Ottla => outcome = Err(failure),
                Err(failure) => println!("{} did not finish: {failure}", contender.title()),
                Ok(()) => {}
            }
            columns.push((contender, figures));
        }
        println!("\n{}", table(partitions, &columns));
        outcome?;
    }
    Ok(())
}

fn parse(arguments: &[String]) -> Option<(Vec<u32>, Vec<Contender>)> {
    let (mut sizes, mut contenders) = (vec![2_000, 20_000, 100_000], vec![Contender::Ottla]);
    for pair in arguments.chunks(2) {
        match (pair[0].as_str(), pair.get(1)?.as_str()) {
            ("--partitions", list) => {
                let size = |text: &str| text.parse().ok().filter(|it| *it > 0);
                sizes = list.split(',').map(size).collect::<Option<_>>()?;
            }
            ("--against", "kafka") => contenders = vec![Contender::Ottla, Contender::Kafka],
            _ => return None,
        }
    }
    Some((sizes, contenders))
}

/// Runs all steps on a new cluster. `figures` keeps the results of those that finished.
fn measure(
    paths: &InteropPaths,
    contender: Contender,
    partitions: u32,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let mut brokers = contender.start_three_with(paths, &[], SETTINGS)?;
    // The first broker is the one that stops, so the second gets the requests.
    let address = brokers[1].address.clone();
    warm_up(&brokers)?;
    let (empty_cores, empty_mib) = at_rest(&brokers);
    let mut cluster = Cluster::of(&brokers[1]);
    let created = cluster.create_partitions(partitions, REPLICAS)?;
    figures.push(("creation, ms", created));
    let (cores, mib) = at_rest(&brokers);
    figures.push(("idle, cores beyond an empty cluster", cores - empty_cores));
    let replicas = f64::from(partitions) * REPLICAS as f64;
    figures.push((
        "KiB for each replica",
        (mib - empty_mib) * 1024.0 / replicas,
    ));
    figures.push(("one write, median ms", single_write(&address)?));
    let written = timed(|| write_to_all(&address, &cluster.topics))?;
    figures.push(("a write to every partition, ms", written));
    let health = timed(|| output(program().args(["cluster", "health", "-b", &address])))?;
    figures.push(("`ottla cluster health`, ms", health));

    let (killed_at, mut errors) = (Instant::now(), Vec::new());
    brokers[0].kill();
    let has_moved = |leader: &str, _| ![KILLED_BROKER, NO_LEADER].contains(&leader);
    figures.push(("fail-over, ms", cluster.wait(killed_at, has_moved)?));
    let mut restart = |brokers: &mut [Broker]| {
        errors.extend(brokers[0].logged_errors());
        let started_at = Instant::now();
        brokers[0] = brokers[0].respawn()?;
        cluster.wait(started_at, |_, isr_size| isr_size == REPLICAS)
    };
    figures.push(("restart after a kill, ms", restart(&mut brokers)?));
    let stopped = timed(|| brokers[0].end().map_err(Failure::Found))?;
    figures.push(("clean stop, ms", stopped));
    figures.push(("restart after that, ms", restart(&mut brokers)?));

    let read = count_records(&address, &cluster.topics)?;
    if read != partitions as usize {
        return Err(Failure::Found(format!(
            "read {read} of {partitions} records"
        )));
    }
    figures.push(("deletion, ms", timed(|| delete(&brokers, &cluster.topics))?));
    errors.extend(brokers.iter().flat_map(Broker::logged_errors));
    match errors.first() {
        Some(first) => Err(Failure::Found(format!("{} errors: {first}", errors.len()))),
        None => Ok(()),
    }
}

fn warm_up(brokers: &[Broker]) -> Result<(), Failure> {
    let (mut cluster, address) = (Cluster::of(&brokers[1]), &brokers[1].address);
    cluster.create_partitions(WARM_UP_PARTITIONS, REPLICAS)?;
    output(&mut topic(address, &["create", SINGLE_TOPIC, "-p", "1"]))?;
    write_to_all(address, &cluster.topics)?;
    delete(brokers, &cluster.topics)?;
    single_write(address).map(drop)
}

/// The milliseconds that `step` takes.
fn timed<T>(step: impl FnOnce() -> Result<T, Failure>) -> Result<f64, Failure> {
    let start_time = Instant::now();
    step()?;
    Ok(start_time.elapsed().as_secs_f64() * 1e3)
}

/// The cores that all brokers use without clients, and their resident MiB.
fn at_rest(brokers: &[Broker]) -> (f64, f64) {
    let usage = || brokers.iter().map(|it| Usage::of(it.pid())).sum::<Usage>();
    sleep(IDLE_TIME);
    let before = usage();
    sleep(IDLE_TIME);
    let cores = usage().since(before).cpu_seconds / IDLE_TIME.as_secs_f64();
    (cores, brokers.iter().map(|it| resident_mib(it.pid())).sum())
}

/// Writes one record to each partition of a topic, with acks=all, `rounds` times. Returns the
/// milliseconds of each request.
fn write(address: &str, name: &'static str, rounds: usize) -> Result<Vec<f64>, Failure> {
    let failed = |error: io::Error| Failure::Found(format!("cannot write to {name}: {error}"));
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let (batch, mut times) = (
        protocol::batch(0, now.as_millis() as i64, 1, 100),
        Vec::new(),
    );
    let leaders = Connection::open(address, name).and_then(|mut it| it.leaders());
    for (leader, partitions) in leaders.map_err(failed)? {
        let mut connection = Connection::open(&leader, name).map_err(failed)?;
        for partitions in partitions.chunks(PARTITIONS_PER_REQUEST) {
            let batches = Vec::from_iter(partitions.iter().map(|it| (*it, &batch[..])));
            let request = protocol::produce_request(name, &batches);
            for _ in 0..rounds {
                times.push(timed(|| {
                    connection.send(&request).map_err(failed)?;
                    connection.receive_acknowledgement().map_err(failed)
                })?);
            }
        }
    }
    Ok(times)
}

fn single_write(address: &str) -> Result<f64, Failure> {
    write(address, SINGLE_TOPIC, SINGLE_WRITES).map(median)
}

fn write_to_all(address: &str, topics: &[String]) -> Result<(), Failure> {
    let mut names = topics.iter().map(|name| &*name.clone().leak());
    names.try_for_each(|name| write(address, name, 1).map(drop))
}

fn count_records(address: &str, topics: &[String]) -> Result<usize, Failure> {
    let count = |name: &String| {
        let options = ["--from-beginning", "-e", "-f", "%p\\n", "-b", address];
        let lines = output(program().args(["consume", name]).args(options))?;
        Ok(lines.lines().count())
    };
    topics.iter().map(count).sum()
}

/// Deletes the topics, and waits until their directories are gone.
fn delete(brokers: &[Broker], topics: &[String]) -> Result<(), Failure> {
    for name in topics {
        output(&mut topic(&brokers[1].address, &["delete", name]))?;
    }
    let has_replica = |broker: &Broker| {
        let entries = fs::read_dir(&broker.data).into_iter().flatten().flatten();
        let mut names = entries.map(|it| it.file_name().to_string_lossy().into_owned());
        names.any(|name| topics.iter().any(|topic| name.starts_with(topic)))
    };
    let gone = poll_until(STEP_TIMEOUT, || {
        (!brokers.iter().any(has_replica)).then_some(())
    });
    gone.ok_or_else(|| Failure::Found("timed out waiting for the deletion".into()))
}

/// A line for each step that any system finished.
fn table(partitions: u32, columns: &[(Contender, Figures)]) -> String {
    let titles = Vec::from_iter(columns.iter().map(|(contender, _)| contender.title()));
    let rule = " --- |".repeat(columns.len() + 1);
    let mut text = format!(
        "| {partitions} partitions | {} |\n|{rule}\n",
        titles.join(" | ")
    );
    let longest = columns.iter().map(|it| &it.1).max_by_key(|it| it.len());
    for (at, (step, _)) in longest.into_iter().flatten().enumerate() {
        let cell = |(_, figures): &(_, Figures)| match figures.get(at) {
            Some((_, figure)) => format_short(*figure),
            None => "not finished".to_owned(),
        };
        let cells = Vec::from_iter(columns.iter().map(cell));
        let _ = writeln!(text, "| {step} | {} |", cells.join(" | "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_must_be_positive_numbers() {
        let parsed = |line: &str| parse(&Vec::from_iter(line.split(' ').map(str::to_owned)));
        let both = vec![Contender::Ottla, Contender::Kafka];
        assert_eq!(
            parsed("--partitions 5,70 --against kafka"),
            Some((vec![5, 70], both))
        );
        for line in [
            "--partitions",
            "--partitions 0",
            "--partitions 5,",
            "--against klite",
        ] {
            assert_eq!(parsed(line), None, "{line}");
        }
    }

    #[test]
    fn table_marks_the_steps_that_a_system_did_not_finish() {
        let ottla = (Contender::Ottla, vec![("first", 1.0)]);
        let kafka = (Contender::Kafka, vec![("first", 2.0), ("second", 300.0)]);
        let text = table(9, &[ottla, kafka]);
        let lines = Vec::from_iter(text.lines().skip(2));
        assert_eq!(
            lines,
            ["| first | 1.00 | 2.00 |", "| second | not finished | 300 |"]
        );
    }
}
