//! The topics of the transactional clients, and their part in generated scenarios.

use super::{Scenario, Topic, compaction::choose};
use crate::{
    random::SimRandom,
    settings::{INPUT, OUTPUT, TABLE},
};

impl Scenario {
    /// The topics that a run with transactional clients has in addition to the listed ones.
    pub(crate) fn transaction_topics(&self) -> Vec<Topic> {
        let small = ("internal.segment.bytes", "2048");
        let compacted = [
            small,
            ("cleanup.policy", "compact"),
            ("delete.retention.ms", "300"),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        let topics = [
            (INPUT, 2, &[small][..]),
            (OUTPUT, 2, &[]),
            (TABLE, 1, &compacted),
        ];
        let topics = topics
            .into_iter()
            .filter(|_| self.workload.transactors + self.workload.copiers > 0);
        let topic = |(name, partitions, config): (&str, i32, &[(&str, &str)])| Topic {
            name: name.to_owned(),
            partitions,
            replicas: None,
            config: config
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .chain(
                    self.tiered_topic_config()
                        .into_iter()
                        .filter(|_| name != TABLE),
                )
                .collect(),
        };
        topics.map(topic).collect()
    }

    pub(super) fn add_transactions(&mut self, random: &mut SimRandom) {
        self.workload.transactors = random.pick(&[1, 2, 2]);
        self.workload.copiers = random.pick(&[0, 1, 2]);
        let choices: [(_, &[_]); 4] = [
            ("transactional.id.expiration.ms", &["", "", "3000"]),
            (
                "transaction.remove.expired.transaction.cleanup.interval.ms",
                &["1000"],
            ),
            ("transaction.state.log.segment.bytes", &["", "2000"]),
            ("transaction.state.log.load.buffer.size", &["", "", "1"]),
        ];
        self.cluster.config.extend(choose(&choices, random));
    }
}
