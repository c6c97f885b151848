//! Runs the batch validator so that a large batch does not stall other connections.
//!
//! A Produce request starts on its connection's task with a small [`WorkBudget`]. The batches that
//! exceed it continue on another thread, and the largest ones wait for separate permits, so they
//! do not delay ordinary batches either. While a request is on another thread, later requests of
//! its connection wait for their [`AppendTurn`].

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use ottla_core::batch::{Rules, Validated, ValidationError, WorkBudget, validate};
use ottla_io::Io;
use ottla_wire::records::streaming::StreamingCodecs;
use tokio::sync::{Semaphore, oneshot};

/// What one request may do on its connection's task: about half a millisecond.
const INLINE_BUDGET: WorkBudget = WorkBudget::new(512 << 10).without_compression();

/// The work of one offloaded task: some tens of milliseconds.
const OFFLOAD_BUDGET: WorkBudget = WorkBudget::new(32 << 20);

/// Threads for work within [`OFFLOAD_BUDGET`]: Kafka's default `num.io.threads`.
const OFFLOAD_THREADS: usize = 8;

/// Threads for larger batches. Each can hold a zstd window of 128 MiB.
const OVERSIZED_THREADS: usize = 2;

/// How much the batches of one request may grow when they are rewritten. Only the request's own
/// bytes are charged to the request memory, and a kilobyte can become `max.message.bytes`.
pub(crate) const REQUEST_GROWTH_BYTES_MAX: usize = 64 << 20;

/// The invalid records that one response names. Beyond this it names the first of each batch.
const REQUEST_RECORD_ERRORS_MAX: usize = 10_000;

pub(crate) type Verdict = Result<Validated, ValidationError>;

/// The records of one partition in a request.
pub(crate) struct Job {
    pub(crate) records: Bytes,
    pub(crate) rules: Rules,
}

pub(crate) struct Validation {
    codecs: Arc<StreamingCodecs>,
    offload: Arc<Semaphore>,
    oversized: Arc<Semaphore>,
    turns: Mutex<Turns>,
}

#[derive(Default)]
struct Turns {
    next_number: u64,
    /// For each connection with an unfinished turn: the latest turn's number and its end.
    latest: BTreeMap<u64, (u64, oneshot::Receiver<()>)>,
}

impl Default for Validation {
    fn default() -> Self {
        Self {
            codecs: Arc::default(),
            offload: Arc::new(Semaphore::new(OFFLOAD_THREADS)),
            oversized: Arc::new(Semaphore::new(OVERSIZED_THREADS)),
            turns: Mutex::default(),
        }
    }
}

impl Validation {
    /// Validates the batches of one request and returns their verdicts in order. The caller must
    /// append them before it drops the turn, and must first poll this in the order of arrival.
    ///
    /// The last verdicts are missing if the request exceeds [`REQUEST_GROWTH_BYTES_MAX`], or if a
    /// thread was lost at shutdown. The client retries those batches.
    pub(crate) async fn run<I: Io>(
        &self,
        io: &I,
        connection: u64,
        jobs: Vec<Job>,
    ) -> (Vec<Verdict>, Option<AppendTurn<'_>>) {
        let mut verdicts = run_within(&jobs, &self.codecs, INLINE_BUDGET);
        let mut errors_left = REQUEST_RECORD_ERRORS_MAX;
        limit_record_errors(&mut verdicts, &mut errors_left);
        if verdicts.len() == jobs.len() && !self.turns().latest.contains_key(&connection) {
            return (verdicts, None);
        }
        let (turn, previous) = self.next_turn(connection);
        if let Some(previous) = previous {
            // The sender is only ever dropped.
            let _ = previous.await;
        }
        let jobs: Arc<[Job]> = jobs.into();
        while verdicts.len() < jobs.len() && growth(&jobs, &verdicts) < REQUEST_GROWTH_BYTES_MAX {
            let start = verdicts.len();
            let rest = (Arc::clone(&jobs), start..jobs.len());
            verdicts.extend(self.offload(io, &self.offload, rest, OFFLOAD_BUDGET).await);
            if verdicts.len() == start {
                let (one, budget) = ((Arc::clone(&jobs), start..start + 1), WorkBudget::UNLIMITED);
                verdicts.extend(self.offload(io, &self.oversized, one, budget).await);
            }
            if verdicts.len() == start {
                break;
            }
            limit_record_errors(&mut verdicts[start..], &mut errors_left);
        }
        (verdicts, Some(turn))
    }

    async fn offload<I: Io>(
        &self,
        io: &I,
        threads: &Arc<Semaphore>,
        (jobs, range): (Arc<[Job]>, std::ops::Range<usize>),
        budget: WorkBudget,
    ) -> Vec<Verdict> {
        // The task holds the permit, because it runs to its end even if the client disconnects.
        let permit = Arc::clone(threads).acquire_owned().await;
        let codecs = Arc::clone(&self.codecs);
        let work = move || {
            let _permit = permit;
            run_within(&jobs[range], &codecs, budget)
        };
        let verdicts = io.spawn_compute("validate", work).await;
        verdicts.unwrap_or_default()
    }

    /// A new turn, and the end of the connection's previous one.
    fn next_turn(&self, connection: u64) -> (AppendTurn<'_>, Option<oneshot::Receiver<()>>) {
        let (sender, end) = oneshot::channel();
        let mut turns = self.turns();
        let number = turns.next_number;
        turns.next_number += 1;
        let previous = turns.latest.insert(connection, (number, end));
        let turn = AppendTurn {
            validation: self,
            connection,
            number,
            _end: sender,
        };
        (turn, previous.map(|(_, end)| end))
    }

    fn turns(&self) -> MutexGuard<'_, Turns> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A compressed record takes two bytes, and its error message a hundred.
fn limit_record_errors(verdicts: &mut [Verdict], left: &mut usize) {
    for verdict in verdicts {
        let violations = match verdict {
            Ok(valid) => &mut valid.timestamp_violations,
            Err(ValidationError::Violations(violations)) => violations,
            Err(_) => continue,
        };
        if violations.len() > *left {
            violations.truncate(1);
            violations.shrink_to_fit();
        }
        *left = left.saturating_sub(violations.len());
    }
}

/// The bytes that rewriting has added to the accepted batches.
fn growth(jobs: &[Job], verdicts: &[Verdict]) -> usize {
    let grown = |(job, verdict): (&Job, &Verdict)| {
        let stored = verdict
            .as_ref()
            .map_or(0, |valid| valid.batch.bytes().len());
        stored.saturating_sub(job.records.len())
    };
    jobs.iter().zip(verdicts).map(grown).sum()
}

/// The verdicts of the first jobs, up to the one that exceeds `budget`.
fn run_within(jobs: &[Job], codecs: &StreamingCodecs, mut budget: WorkBudget) -> Vec<Verdict> {
    jobs.iter()
        .map(|job| validate(&job.records, &job.rules, codecs, &mut budget))
        .take_while(|verdict| !matches!(verdict, Err(ValidationError::OverBudget)))
        .collect()
}

/// Holds back the appends of a connection's later requests until it is dropped.
pub(crate) struct AppendTurn<'a> {
    validation: &'a Validation,
    connection: u64,
    number: u64,
    _end: oneshot::Sender<()>,
}

impl Drop for AppendTurn<'_> {
    fn drop(&mut self) {
        let mut turns = self.validation.turns();
        let latest = turns.latest.get(&self.connection);
        if latest.is_some_and(|(number, _)| *number == self.number) {
            turns.latest.remove(&self.connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::poll;
    use ottla_core::{log::LogConfig, time::Timestamp};
    use ottla_io::real;
    use ottla_wire::records::{BatchBuilder, Compression};

    use super::*;

    #[test]
    fn batches_beyond_the_limit_on_record_errors_report_one_each() {
        let mut batch = BatchBuilder::new();
        (0..3).for_each(|_| batch.push(0, None, Some(b"no key")).unwrap());
        let (records, config) = (
            batch.build(),
            LogConfig {
                compact: true,
                ..LogConfig::default()
            },
        );
        let jobs = [(); 3].map(|()| Job {
            records: records.clone(),
            rules: Rules::new(&config, Timestamp(0)),
        });
        let mut verdicts = run_within(&jobs, &StreamingCodecs::default(), INLINE_BUDGET);
        limit_record_errors(&mut verdicts, &mut 4);
        let counts = verdicts.iter().map(|it| match it {
            Err(ValidationError::Violations(all)) => all.len(),
            _ => 0,
        });
        assert_eq!(counts.collect::<Vec<_>>(), [3, 1, 1]);
    }

    /// A job that must be offloaded if `compression` is set.
    fn job(compression: Option<Compression>) -> Vec<Job> {
        let mut batch = BatchBuilder::new();
        batch.push(0, None, Some(b"value")).unwrap();
        let mut rules = Rules::new(&LogConfig::default(), Timestamp(0));
        rules.compression = compression.map(|codec| (codec, None));
        let records = batch.build();
        vec![Job { records, rules }]
    }

    #[test]
    fn validation_stops_when_rewritten_batches_exceed_the_growth_limit() {
        let mut batch = BatchBuilder::new();
        batch.push(0, None, Some(&vec![0; 1_000_000])).unwrap();
        let records = batch.build_compressed(Compression::Snappy, None).unwrap();
        let jobs = (0..200).flat_map(|_| job(Some(Compression::None)));
        let jobs = jobs
            .map(|job| Job {
                records: records.clone(),
                ..job
            })
            .collect();
        let verdicts =
            real::run(|io| async move { Validation::default().run(&io, 1, jobs).await.0 });
        let verdicts = verdicts.unwrap();
        assert!((70..100).contains(&verdicts.len()), "{}", verdicts.len());
        assert!(verdicts.iter().all(Result::is_ok));
    }

    #[test]
    fn a_cheap_request_waits_for_an_offloaded_one_of_its_connection() {
        let test = |io: real::RealIo| async move {
            let validation = Validation::default();
            let (verdicts, turn) = validation.run(&io, 1, job(Some(Compression::Gzip))).await;
            assert!(verdicts[0].is_ok());
            let mut same_connection = pin!(validation.run(&io, 1, job(None)));
            assert!(poll!(&mut same_connection).is_pending());
            assert!(poll!(pin!(validation.run(&io, 2, job(None)))).is_ready());
            drop(turn);
            assert!(same_connection.await.0[0].is_ok());
            assert!(validation.turns().latest.is_empty());
        };
        real::run(test).unwrap();
    }
}
