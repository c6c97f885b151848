//! Three brokers with many partitions: the time to create them, to fail over, and to recover a
//! broker.

use std::{
    fs,
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use super::{
    contenders::Contender,
    controller::{self, topic},
    report::Sample,
    rows::scaled,
    run::Bench,
    usage::peak_mib,
};
use crate::{
    broker::Broker,
    chaos::poll_until,
    process::{Failure, run},
};

/// Kafka's controller limits one request to 10,000 metadata records.
const PARTITIONS_PER_TOPIC_MAX: u32 = 9_990;

/// Timeout of each step. Kafka needs milliseconds of CPU time for each log.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// The ID of the broker that is killed and restarted.
pub(super) const KILLED_BROKER: &str = "1";

/// The leader that `ottla topic describe` prints for a leaderless partition.
pub(super) const NO_LEADER: &str = "none";

impl Bench {
    pub(super) fn many_partitions(
        &self,
        contender: Contender,
        partitions: u32,
    ) -> Result<Sample, Failure> {
        let mut brokers = contender.start_three(&self.paths, &[])?;
        let mut cluster = Cluster::of(&brokers[1]);
        let created = cluster.create_partitions(partitions, 3)?;
        brokers[0].kill();
        let failover = cluster.wait(Instant::now(), |leader, _| {
            ![KILLED_BROKER, NO_LEADER].contains(&leader)
        })?;
        let start_time = Instant::now();
        let _restarted = brokers[0].respawn()?;
        let recovery = cluster.wait(start_time, |_, isr_size| isr_size == 3)?;
        let mut sample = Sample::of(recovery, &brokers[1]);
        sample.also = vec![("all created", created), ("leaders moved", failover)];
        Ok(sample)
    }

    /// Uses replication factor 1. With 3, each Kafka broker would exceed Linux's default limit on
    /// memory maps.
    pub(super) fn metadata(
        &self,
        contender: Contender,
        partitions: u32,
    ) -> Result<Sample, Failure> {
        let mut brokers = contender.start_three(&self.paths, &[])?;
        let mut cluster = Cluster::of(&brokers[0]);
        let partitions = scaled(partitions.into(), self.scale);
        let created = cluster.create_partitions(partitions as u32, 1)?;
        let active = controller::active_index(&brokers)?;
        wait_for_snapshot(&brokers[active].data)?;
        let peak = peak_of_all(&brokers);
        let controller_downtime = controller::kill(&mut brokers, active)?;
        let start_time = Instant::now();
        brokers[active] = brokers[active].respawn()?;
        // Query the restarted broker itself. It has caught up once it reports a leader for every
        // partition, including those for which it is the only replica.
        cluster.address.clone_from(&brokers[active].address);
        let recovery = cluster.wait(start_time, |leader, _| leader != NO_LEADER)?;
        let mut sample = Sample::of(controller_downtime, &brokers[active]);
        sample.peak_mib = peak.max(peak_of_all(&brokers));
        sample.also = vec![
            ("all created", created),
            ("restart from snapshot", recovery),
        ];
        Ok(sample)
    }
}

/// The sum of the brokers' peak memory, in MiB.
fn peak_of_all(brokers: &[Broker]) -> f64 {
    brokers.iter().map(|broker| peak_mib(broker.pid())).sum()
}

/// Waits until a node has a metadata snapshot, so that its next start loads it.
fn wait_for_snapshot(data: &Path) -> Result<(), Failure> {
    let dir = data.join("__cluster_metadata-0");
    let snapshot = poll_until(STEP_TIMEOUT, || {
        let mut files = fs::read_dir(&dir).ok()?.filter_map(Result::ok);
        let found = files.any(|file| file.path().extension().is_some_and(|it| it == "checkpoint"));
        found.then_some(())
    });
    let none = || Failure::Found(format!("no snapshot in {}", dir.display()));
    snapshot.ok_or_else(none)
}

/// Creates and monitors topics through one broker.
pub(super) struct Cluster {
    /// The broker that receives the requests.
    address: String,
    pub(super) topics: Vec<String>,
}

impl Cluster {
    pub(super) fn of(broker: &Broker) -> Self {
        Self {
            address: broker.address.clone(),
            topics: Vec::new(),
        }
    }

    /// Creates `partitions` in as few requests as Kafka allows. Returns the milliseconds until all
    /// have a leader and a full ISR.
    pub(super) fn create_partitions(
        &mut self,
        partitions: u32,
        replicas: usize,
    ) -> Result<f64, Failure> {
        let start_time = Instant::now();
        for count in counts(partitions) {
            let name = format!("many-{}", self.topics.len());
            let (count, factor) = (count.to_string(), replicas.to_string());
            // A retry after a slow response may find that the topic exists.
            let args = [
                "create",
                &name,
                "-p",
                &count,
                "-r",
                &factor,
                "--if-not-exists",
            ];
            run(topic(&self.address, &args).stdout(Stdio::null()))?;
            self.topics.push(name);
        }
        self.wait(start_time, |leader, isr_size| {
            leader != NO_LEADER && isr_size == replicas
        })
    }

    /// Waits until `condition` holds for every partition's leader and ISR size. Returns the
    /// milliseconds since `start_time`.
    pub(super) fn wait(
        &self,
        start_time: Instant,
        condition: impl Fn(&str, usize) -> bool,
    ) -> Result<f64, Failure> {
        for name in &self.topics {
            let mut describe = topic(&self.address, &["describe", name, "--no-offsets"]);
            let satisfied = poll_until(STEP_TIMEOUT.saturating_sub(start_time.elapsed()), || {
                let output = describe.output().ok()?;
                let satisfied = output.status.success()
                    && all_partitions(&String::from_utf8_lossy(&output.stdout), &condition);
                satisfied.then_some(())
            });
            satisfied
                .ok_or_else(|| Failure::Found(format!("timed out waiting for topic {name}")))?;
        }
        Ok(start_time.elapsed().as_secs_f64() * 1e3)
    }
}

/// Splits `partitions` into per-topic partition counts.
fn counts(partitions: u32) -> impl Iterator<Item = u32> {
    let begins = (0..partitions).step_by(PARTITIONS_PER_TOPIC_MAX as usize);
    begins.map(move |first| PARTITIONS_PER_TOPIC_MAX.min(partitions - first))
}

/// Whether `condition` holds for every partition in the output of `ottla topic describe`. False if
/// the output has no partitions.
fn all_partitions(output: &str, condition: impl Fn(&str, usize) -> bool) -> bool {
    let mut partitions = output.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        words.next()?.parse::<u32>().ok()?;
        let leader = words.next()?;
        // The ISR column follows the replicas column. It is blank if the ISR is empty.
        let isr_size = words.nth(1).map_or(0, |ids| ids.split(',').count());
        Some(condition(leader, isr_size))
    });
    partitions.next().is_some_and(|first| first) && partitions.all(|next| next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_partition_must_have_all_replicas_in_sync() {
        let output = "many  id x  min.insync.replicas=2\nPARTITION  LEADER  REPLICAS  ISR\n\
                     0          3       2,3,1     3,1,2\n1          1       3,1,2     ";
        let full_isr = |_: &str, isr_size| isr_size == 3;
        assert!(all_partitions(&format!("{output}3,1,2\n"), full_isr));
        assert!(!all_partitions(&format!("{output}3,1\n"), full_isr));
        assert!(!all_partitions(&format!("{output}\n"), full_isr));
        assert!(!all_partitions(
            &format!("{output}3,1,2\n"),
            |leader, _| leader != "1"
        ));
        assert!(!all_partitions("", full_isr));
    }

    #[test]
    fn partitions_are_split_into_topics_within_the_limit() {
        let created = |partitions| counts(partitions).collect::<Vec<_>>();
        assert_eq!(created(3_000), [3_000]);
        assert_eq!(
            created(PARTITIONS_PER_TOPIC_MAX),
            [PARTITIONS_PER_TOPIC_MAX]
        );
        assert_eq!(
            created(20_000),
            [PARTITIONS_PER_TOPIC_MAX, PARTITIONS_PER_TOPIC_MAX, 20]
        );
    }
}
