//! Starts Apache Kafka's own tests. They run after the other suites, because many have short
//! timeouts.

use std::process::Command;

use super::{KAFKA_TESTS, Tally};
use crate::{
    paths::InteropPaths,
    process::{Failure, root},
};

impl InteropPaths {
    pub(super) fn kafka_tests_script(&self) -> Command {
        let mut command = Command::new("python3");
        command.arg(self.sources.join("python/kafka_tests.py"));
        command
    }

    pub(super) fn kafka_tests(&self, tenth: Option<u64>, tally: &mut Tally) -> Result<(), Failure> {
        let mut command = self.kafka_tests_script();
        command.arg(root().join("target/release/ottla"));
        command.arg(self.installed.join("kafka-tests-data"));
        match tenth {
            Some(tenth) => {
                tally.print(format_args!("-- {KAFKA_TESTS}, with TENTH={tenth}"));
                command.env("TENTH", tenth.to_string());
            }
            None => tally.print(format_args!("-- {KAFKA_TESTS}")),
        }
        self.watch(KAFKA_TESTS, command, tally)
    }
}
