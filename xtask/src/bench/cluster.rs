//! Three-broker benchmarks: replicated throughput, and the producer's view of a broker failure.

use std::{
    fs,
    process::{Command, Stdio},
    time::Instant,
};

use super::{
    clients::{TOPIC, Target},
    contenders::Contender,
    controller,
    history::{longest_stall_ms, stalls_ms},
    many_partitions::Cluster,
    report::Sample,
    rows::{FailoverKind, Load, scaled},
    run::Bench,
};
use crate::{
    broker::{Broker, program},
    chaos::{Client, ClientProcess, Clients},
    process::{Failure, run},
};

/// Records per second during a failover. The rate is low enough to leave the machine mostly idle.
const RATE: &str = "1000";
/// How long the producer runs before and after the fault. The first period covers the Java client's
/// start-up. The second exceeds Apache Kafka's failure detection time.
const BEFORE_SECONDS: &str = "10";
const AFTER_SECONDS: &str = "20";

impl Bench {
    pub(super) fn replicated(&self, contender: Contender, load: &Load) -> Result<Sample, Failure> {
        let brokers = contender.start_three(&self.paths, &[])?;
        let bootstrap = self.create_replicated_topic(&brokers, load.partitions)?;
        let write = |records| {
            let target = Target::Broker(&bootstrap);
            self.librdkafka.produce(target, load, records)
        };
        write(scaled(load.records / 10, self.scale))?;
        self.measure_usage(&brokers, || write(scaled(load.records, self.scale)))
    }

    pub(super) fn fail_over(
        &self,
        contender: Contender,
        partitions: u32,
        end: FailoverKind,
        client: Client,
    ) -> Result<Sample, Failure> {
        let mut brokers = contender.start_three(&self.paths, &[])?;
        let bootstrap = self.create_replicated_topic(&brokers, partitions)?;
        let name = "fail-over";
        let producer = self.start_producer(client, name, &bootstrap, partitions, RATE)?;
        run(Command::new("sleep").arg(BEFORE_SECONDS))?;
        // The index of the failed broker, and how long the cluster had no active controller.
        let (mut failed, mut controller_downtime) = (0, None);
        match end {
            FailoverKind::Killed => brokers[failed].kill(),
            FailoverKind::Stopped => drop(brokers[failed].end().map_err(Failure::Found)?),
            FailoverKind::LeadersMoved => rotate_leaders(&bootstrap, partitions)?,
            FailoverKind::ControllerKilled => {
                failed = controller::active_index(&brokers)?;
                controller_downtime = Some(controller::kill(&mut brokers, failed)?);
            }
        }
        run(Command::new("sleep").arg(AFTER_SECONDS))?;
        producer.end()?;
        let stalls = stalls_ms(&self.history(name)?);
        let stall = stalls.last().copied().unwrap_or_default();
        let survivor = &brokers[(failed + 1) % brokers.len()];
        let mut sample = Sample::of(controller_downtime.unwrap_or(stall), survivor);
        sample.also = match (controller_downtime, end) {
            (Some(_), _) => vec![("longest partition stall", stall)],
            // Every partition changes its leader, so the worst one says little about a typical
            // change. Report the median too.
            (None, FailoverKind::LeadersMoved) => {
                let median = stalls.get(stalls.len() / 2);
                vec![(
                    "median partition stall",
                    median.copied().unwrap_or_default(),
                )]
            }
            (None, _) => Vec::new(),
        };
        Ok(sample)
    }

    /// Measures the producer's stall while a restarted broker catches up. Ideally there is none.
    pub(super) fn catch_up(&self, contender: Contender, load: &Load) -> Result<Sample, Failure> {
        let mut brokers = contender.start_three(&self.paths, &[])?;
        let bootstrap = self.create_replicated_topic(&brokers, load.partitions)?;
        brokers[0].kill();
        let target = Target::Broker(&bootstrap);
        let records = scaled(load.records, self.scale);
        self.librdkafka.produce(target, load, records)?;
        let name = "return";
        let producer =
            self.start_producer(Client::Librdkafka, name, &bootstrap, load.partitions, RATE)?;
        run(Command::new("sleep").arg(BEFORE_SECONDS))?;
        let start_time = Instant::now();
        let _restarted = brokers[0].respawn()?;
        let mut cluster = Cluster::of(&brokers[1]);
        cluster.topics.push(TOPIC.into());
        let in_sync = cluster.wait(start_time, |_, in_sync| in_sync == 3)?;
        producer.end()?;
        let stall = longest_stall_ms(&self.history(name)?);
        let mut sample = Sample::of(stall, &brokers[1]);
        sample.also = vec![("back in the ISR", in_sync)];
        Ok(sample)
    }

    /// Returns the launcher for clients that record a history.
    pub(super) fn clients(&self) -> Clients<'_> {
        Clients {
            paths: &self.paths,
            host: None,
            dir: self.paths.installed(),
        }
    }

    /// Reads the history that the client `name` recorded.
    pub(super) fn history(&self, name: &str) -> Result<String, Failure> {
        let history = fs::read_to_string(self.clients().history(name));
        history.map_err(|error| Failure::Start(name.into(), error))
    }

    /// Starts a producer that sends `rate` records per second, round-robin over all partitions.
    pub(super) fn start_producer(
        &self,
        client: Client,
        name: &str,
        bootstrap: &str,
        partitions: u32,
        rate: &str,
    ) -> Result<ClientProcess, Failure> {
        let partitions = partitions.to_string();
        let args = ["produce", bootstrap, TOPIC, &partitions, "1"];
        let clients = self.clients();
        clients.start(client, name, &args, &[rate, "0"])
    }

    /// Creates the topic with three replicas, and returns the bootstrap addresses.
    pub(super) fn create_replicated_topic(
        &self,
        brokers: &[Broker],
        partitions: u32,
    ) -> Result<String, Failure> {
        let addresses: Vec<&str> = brokers.iter().map(|broker| &*broker.address).collect();
        let bootstrap = addresses.join(",");
        run(Command::new(self.paths.kafka())
            .args(["topics", "--bootstrap-server", &bootstrap, "--create"])
            .args(["--topic", TOPIC, "--replication-factor", "3"])
            .args(["--partitions", &partitions.to_string()])
            .stdout(Stdio::null()))?;
        Ok(bootstrap)
    }
}

/// Moves partition leadership with the operator's commands: reassign, then elect the preferred
/// replica.
fn rotate_leaders(bootstrap: &str, partitions: u32) -> Result<(), Failure> {
    let address = bootstrap.split(',').next_back().unwrap_or(bootstrap);
    let ottla = |args: &[&str], partitions: Vec<String>| {
        run(program()
            .args(["partition", "--bootstrap-server", address])
            .args(args)
            .args(partitions)
            .stdout(Stdio::null()))
    };
    // Each broker becomes the preferred replica in turn, so every partition changes its leader.
    for first in 1..=3_u32 {
        let replicas = [first, first % 3 + 1, (first + 1) % 3 + 1].map(|id| id.to_string());
        let moves =
            (0..partitions).map(|partition| format!("{TOPIC}:{partition}={}", replicas.join(",")));
        ottla(&["reassign"], moves.collect())?;
        ottla(&["elect"], Vec::new())?;
        run(Command::new("sleep").arg("2"))?;
    }
    Ok(())
}
