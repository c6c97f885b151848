//! The measurements that all dimensions share.

use std::{
    error::Error,
    time::{Duration, Instant, SystemTime},
};

use crate::{
    bench::{
        protocol::{self, Connection},
        report::median,
        usage::{Usage, resident_mib},
    },
    broker::Broker,
    chaos::sleep,
};

/// The wait before idle brokers are measured, and the length of that measurement.
const IDLE_TIME: Duration = Duration::from_secs(5);
/// How long a running broker may reject requests while it loads its state.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_BACKOFF: Duration = Duration::from_millis(2);
/// The topic of the writes that are timed one by one.
pub(super) const SINGLE_TOPIC: &str = "single";
/// The repetitions of an operation whose median is reported.
const REPETITIONS: usize = 2_000;
const PARTITIONS_PER_REQUEST: usize = 200;

pub(super) type Outcome<T = ()> = Result<T, Box<dyn Error>>;

pub(super) fn ensure(condition: bool, message: impl FnOnce() -> String) -> Outcome {
    condition.then_some(()).ok_or_else(|| message().into())
}

pub(super) fn ensure_no_errors(logged: &[String]) -> Outcome {
    ensure(logged.is_empty(), || {
        format!("{} errors: {}", logged.len(), logged[0])
    })
}

/// The milliseconds that `step` takes.
pub(super) fn timed<T>(step: impl FnOnce() -> Outcome<T>) -> Outcome<f64> {
    let start_time = Instant::now();
    step()?;
    Ok(start_time.elapsed().as_secs_f64() * 1e3)
}

/// The median milliseconds of `operation`, which gets the number of the repetition.
pub(super) fn median_time(mut operation: impl FnMut(usize) -> Outcome) -> Outcome<f64> {
    let times = (0..REPETITIONS).map(|at| timed(|| operation(at)));
    times.collect::<Outcome<_>>().map(median)
}

/// Repeats `attempt` until it succeeds. Returns its last error after a timeout.
pub(super) fn retry<T>(mut attempt: impl FnMut() -> Outcome<T>) -> Outcome<T> {
    let start_time = Instant::now();
    loop {
        match attempt() {
            Err(_) if start_time.elapsed() < RETRY_TIMEOUT => sleep(RETRY_BACKOFF),
            result => return result,
        }
    }
}

/// The cores that all brokers use without requests, and their resident MiB.
pub(super) fn at_rest(brokers: &[Broker]) -> (f64, f64) {
    let usage = || brokers.iter().map(|it| Usage::of(it.pid())).sum::<Usage>();
    sleep(IDLE_TIME);
    let before = usage();
    sleep(IDLE_TIME);
    let cores = usage().since(before).cpu_seconds / IDLE_TIME.as_secs_f64();
    (cores, brokers.iter().map(|it| resident_mib(it.pid())).sum())
}

/// A batch of one record with the current time.
pub(super) fn one_record(value_bytes: usize) -> Vec<u8> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    protocol::batch(0, now.as_millis() as i64, 1, value_bytes)
}

/// Writes one record to each partition of a topic, with acks=all, `rounds` times. Returns the
/// milliseconds of each request.
pub(super) fn write(address: &str, topic: &'static str, rounds: usize) -> Outcome<Vec<f64>> {
    let (batch, mut times) = (one_record(100), Vec::new());
    let mut write_all = || -> Outcome {
        for (leader, partitions) in Connection::open(address, topic)?.leaders()? {
            let mut connection = Connection::open(&leader, topic)?;
            for partitions in partitions.chunks(PARTITIONS_PER_REQUEST) {
                let batches = Vec::from_iter(partitions.iter().map(|it| (*it, &batch[..])));
                let request = protocol::produce_request(topic, &batches);
                for _ in 0..rounds {
                    times.push(timed(|| {
                        connection.send(&request)?;
                        Ok(connection.receive_acknowledgement()?)
                    })?);
                }
            }
        }
        Ok(())
    };
    write_all().map_err(|error| format!("cannot write to {topic}: {error}"))?;
    Ok(times)
}

/// The median milliseconds of a write to [`SINGLE_TOPIC`].
pub(super) fn single_write(address: &str) -> Outcome<f64> {
    write(address, SINGLE_TOPIC, REPETITIONS).map(median)
}
