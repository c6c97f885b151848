//! Cuts the power of all three brokers under load, and counts the acknowledged records that are
//! lost.
//!
//! The disks and the client are those of `cargo xtask chaos`. This benchmark only counts losses.
//! That command checks the full guarantees with the simulator's checkers.

use std::{fs, process::Command, rc::Rc, time::Instant};

use super::{
    clients::TOPIC,
    contenders::Contender,
    history::{RecordCounts, count_losses},
    many_partitions::Cluster,
    report::Sample,
    run::Bench,
};
use crate::{
    broker::Broker,
    chaos::Client,
    host::Host,
    paths::InteropPaths,
    process::{Failure, run},
};

/// Records per second.
const RATE: &str = "5000";
/// How long the producer runs first. This exceeds the 5 s for which ext4 may lose file names and
/// lengths.
const BEFORE_SECONDS: &str = "10";

/// The reason that this machine cannot simulate a power loss, if any.
pub(super) fn skip_reason(paths: &InteropPaths) -> Option<&'static str> {
    let is_unavailable = host(paths, 1).is_none();
    is_unavailable.then_some("requires root, loop devices and mkfs.ext4")
}

/// Creates a host with an empty disk.
fn host(paths: &InteropPaths, number: usize) -> Option<Rc<Host>> {
    let dir = paths.installed().join(format!("power{number}"));
    // Remove the directory of an earlier run.
    let _ = fs::remove_dir_all(&dir);
    Host::with_disk(&dir).map(Rc::new)
}

impl Bench {
    pub(super) fn lose_power(
        &self,
        contender: Contender,
        partitions: u32,
    ) -> Result<Sample, Failure> {
        let hosts = (1..=3).map(|number| host(&self.paths, number));
        let hosts: Option<Vec<_>> = hosts.collect();
        let hosts =
            hosts.ok_or_else(|| Failure::Found("failed to create hosts with disks".into()))?;
        let mut brokers = contender.start_three(&self.paths, &hosts)?;
        let bootstrap = self.create_replicated_topic(&brokers, partitions)?;
        // Kafka's format tool does not sync its files, and a broker cannot start if they are lost.
        run(&mut Command::new("sync"))?;
        let (written, read) = ("power-written", "power-read");
        let mut producer =
            self.start_producer(Client::Librdkafka, written, &bootstrap, partitions, RATE)?;
        run(Command::new("sleep").arg(BEFORE_SECONDS))?;
        // Kill all brokers with one command. Otherwise two could briefly continue, and acknowledge
        // records that the third never received.
        let all = brokers.iter().map(|broker| broker.pid().to_string());
        run(Command::new("kill").arg("-9").args(all))?;
        producer.request_stop();
        brokers.iter_mut().for_each(Broker::kill);
        hosts.iter().try_for_each(|host| host.lose_power())?;
        let start_time = Instant::now();
        let brokers = Broker::respawn_all(&brokers)?;
        let mut cluster = Cluster::of(&brokers[0]);
        cluster.topics.push(TOPIC.into());
        let in_sync = cluster.wait(start_time, |_, in_sync| in_sync == 3)?;
        producer.end()?;
        let args = ["final", &bootstrap, TOPIC];
        let consumer = self.clients().start(Client::Librdkafka, read, &args, &[])?;
        consumer.end()?;
        let (written, read) = (self.history(written)?, self.history(read)?);
        let RecordCounts { acknowledged, lost } = count_losses(&written, &read, partitions)
            .ok_or_else(|| {
                Failure::Found("some partitions are unreadable after the restart".into())
            })?;
        let mut sample = Sample::of(lost as f64, &brokers[0]);
        sample.also = vec![
            ("ms until all ISRs are full", in_sync),
            ("acknowledged", acknowledged as f64),
        ];
        Ok(sample)
    }
}
