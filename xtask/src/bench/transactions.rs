//! Measures the commits per second of transactional producers, with franz-go.

use std::process::Command;

use super::{
    clients::TOPIC,
    contenders::Contender,
    report::Sample,
    run::{Bench, Measurement},
};
use crate::process::{Failure, output};

pub(super) const PARTITIONS: u32 = 16;
/// Long enough for the JVM to compile the transaction paths.
const WARM_UP_SECONDS: f64 = 30.0;
const MEASURED_SECONDS: f64 = 10.0;

impl Bench {
    pub(super) fn commits(
        &self,
        contender: Contender,
        nodes: u32,
        producers: u32,
    ) -> Result<Sample, Failure> {
        self.paths.install(&["franz"])?;
        let (bootstrap, brokers) = if nodes == 1 {
            let broker = contender.start(&self.paths, PARTITIONS)?;
            self.create_topic(contender, &broker, PARTITIONS)?;
            (broker.address.clone(), vec![broker])
        } else {
            let brokers = contender.start_three(&self.paths, &[])?;
            (self.create_replicated_topic(&brokers, PARTITIONS)?, brokers)
        };
        let commit = |seconds: f64| {
            let mut client = Command::new(self.paths.installed().join("commits"));
            let duration = format!("{}s", seconds * self.scale);
            output(client.args([&bootstrap, TOPIC, &producers.to_string(), &duration]))
        };
        commit(WARM_UP_SECONDS)?;
        self.measure_usage(&brokers, || {
            let printed = commit(MEASURED_SECONDS)?;
            let numbers: Vec<f64> = printed.split_whitespace().flat_map(str::parse).collect();
            match numbers[..] {
                [figure, p50, p99] => Ok(Measurement {
                    figure,
                    also: vec![("p50", p50), ("p99", p99)],
                }),
                _ => Err(Failure::Found(format!("expected three numbers: {printed}"))),
            }
        })
    }
}
