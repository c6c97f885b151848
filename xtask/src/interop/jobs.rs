//! Which suites run beside each other.

use std::{
    panic::resume_unwind,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use super::{
    CLUSTER, CONFIGS, HADOOP, KAFKA_DIR, KILLS, PICTURE, Place, TAKEOVER, Tally, WIRE, kills,
    loader,
};
use crate::{
    broker::Broker,
    process::{Failure, root},
};

/// Suites with a broker, or with brokers of their own, in the order in which they are begun: the longest first.
const APART: [&str; 6] = [HADOOP, KAFKA_DIR, TAKEOVER, CLUSTER, KILLS, CONFIGS];

/// The suites that need a broker, as they are run: those of a job one after the other.
pub(super) fn of(suites: &[&'static str], is_elsewhere: bool) -> Vec<Vec<&'static str>> {
    let known = [&APART[..], &[WIRE, PICTURE]].concat();
    let together = suites.iter().filter(|suite| !known.contains(suite));
    let mut jobs = vec![together.copied().collect::<Vec<_>>()];
    let apart = APART.into_iter().filter(|suite| suites.contains(suite));
    let apart = apart.filter(|suite| !is_elsewhere || *suite == HADOOP);
    jobs.extend(apart.map(|suite| vec![suite]));
    jobs.retain(|job| !job.is_empty());
    jobs
}

impl Place {
    /// Runs two at a time: they wait for brokers half of the time. What all but the first say comes when they are done.
    pub(super) fn run_jobs(
        &self,
        jobs: &[Vec<&str>],
        against: Option<&str>,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let next = AtomicUsize::new(0);
        let tally = Mutex::new(tally);
        let work = || -> Result<(), Failure> {
            loop {
                let at = next.fetch_add(1, Ordering::Relaxed);
                let Some(job) = jobs.get(at) else {
                    return Ok(());
                };
                let mut own = Tally {
                    held: (at > 0).then(String::new),
                    ..Tally::default()
                };
                let done = self.run_job(job, against, &mut own);
                let mut tally = tally.lock().unwrap_or_else(PoisonError::into_inner);
                tally.add(own);
                done?;
            }
        };
        thread::scope(|scope| {
            let beside = scope.spawn(work);
            let here = work();
            let beside = beside.join().unwrap_or_else(|panic| resume_unwind(panic));
            here.and(beside)
        })
    }

    fn run_job(
        &self,
        suites: &[&str],
        against: Option<&str>,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let binary = root().join("target/release/ottla");
        let first = suites.first().copied().unwrap_or_default();
        match (first, against) {
            (KAFKA_DIR | CONFIGS | CLUSTER | TAKEOVER, _) => {
                let folder = self.installed.join(first);
                return self.run_suites(suites, &binary.to_string_lossy(), Some(&folder), tally);
            }
            (KILLS, _) => {
                kills(&binary, tally);
                return Ok(());
            }
            (HADOOP, _) => loader(tally)?,
            _ => {}
        }
        if let Some(address) = against {
            return self.run_suites(suites, address, None, tally);
        }
        let broker = Broker::start_beside(self, first)?;
        let data = broker.data.clone();
        self.run_suites(suites, &broker.address, Some(&data), tally)?;
        tally.count("the_broker_stops_cleanly_when_told", broker.stop());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suites_that_share_a_broker_are_one_job_and_the_others_one_each() {
        let wanted = ["python", WIRE, KILLS, "java", HADOOP, CLUSTER];
        let jobs = of(&wanted, false);
        assert_eq!(
            jobs,
            [
                vec!["python", "java"],
                vec![HADOOP],
                vec![CLUSTER],
                vec![KILLS]
            ]
        );
        let jobs = of(&wanted, true);
        assert_eq!(jobs, [vec!["python", "java"], vec![HADOOP]]);
        assert!(of(&[WIRE], false).is_empty());
    }
}
