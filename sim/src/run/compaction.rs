//! Checks that the cleaner catches up after the faults end.

use std::time::Duration;

use super::harness::Harness;
use crate::{
    event::{RecordLog, TopicPartition, batches},
    scenario::FaultKind,
    server::Server,
};

/// Covers the back-off after passes that failed during the faults.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(120);

impl Harness {
    fn has_compaction_lag(&self, partition: &TopicPartition) -> bool {
        self.scenario().topics.iter().any(|it| {
            let lag = it.config.get("min.compaction.lag.ms");
            it.name == partition.name() && lag.is_some_and(|it| it != "0")
        })
    }

    /// A jump is permanent, so this broker finds the records too young for longer than the check.
    fn has_jumped_back(&self, server: &Server) -> bool {
        let now = self.world().clock().now();
        let behind = self.checker_node().wall().at(now) - server.node().wall().at(now);
        behind >= COMPACTION_TIMEOUT.as_millis() as i64
    }

    /// How much later `min.compaction.lag.ms` can end. A broker that starts with a slow clock takes
    /// its correction for a jump, and keeps counting from the earlier time (`core/src/expiry.rs`).
    fn lag_from_slow_clocks(&self, partition: &TopicPartition) -> Duration {
        let has_lag = self.has_compaction_lag(partition);
        let skews = self.scenario().faults.iter().filter(|it| {
            let is_target = |server: &Server| **server.node().name() == *it.node;
            has_lag && it.fault == FaultKind::ClockSkew && self.servers().iter().any(is_target)
        });
        let behind = skews.filter_map(|it| Some(it.with.ahead_ms?.min(0).unsigned_abs()));
        Duration::from_millis(behind.sum())
    }

    /// Waits until no key occurs twice in the sealed segments of a log that is cleaned at any
    /// dirty ratio.
    pub(super) async fn wait_for_compaction(&self) {
        let is_eager = |partition: &TopicPartition| {
            let mut topics = self
                .scenario()
                .topics
                .iter()
                .filter(|it| it.name == partition.name());
            topics.any(|it| {
                it.config
                    .get("min.cleanable.dirty.ratio")
                    .is_some_and(|it| it == "0")
            })
        };
        let clock = self.world().clock();
        let deadline = clock.now() + COMPACTION_TIMEOUT.as_nanos() as u64;
        let mut partitions = self.keyed_partitions();
        partitions.retain(|it| is_eager(it) && !self.has_damaged_files(it));
        for partition in partitions {
            let deadline = deadline + self.lag_from_slow_clocks(&partition).as_nanos() as u64;
            let has_lag = self.has_compaction_lag(&partition);
            for server in self
                .servers()
                .iter()
                .filter(|it| !(has_lag && self.has_jumped_back(it)))
            {
                while let Some(offset) = first_superseded(server, &partition) {
                    if clock.now() > deadline {
                        let node = server.node().name();
                        return self.report_stuck(format!(
                            "{node} has not compacted offset {offset} of {partition} within {COMPACTION_TIMEOUT:?}"
                        ));
                    }
                    clock.sleep(Duration::from_millis(500)).await;
                }
            }
        }
    }
}

fn first_superseded(server: &Server, partition: &TopicPartition) -> Option<i64> {
    let (mut sealed, mut last) = (RecordLog::default(), Vec::new());
    server
        .node()
        .disk()
        .visit_segments(&partition.to_string(), 0, |segment| {
            batches(&last).for_each(|(header, batch)| sealed.push(&header, batch));
            segment.clone_into(&mut last);
        });
    let offsets = sealed.records.keys();
    offsets
        .copied()
        .find(|offset| sealed.is_superseded(*offset))
}
