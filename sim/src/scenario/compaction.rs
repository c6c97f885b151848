//! Adds a compacted topic to a generated scenario.

use std::collections::BTreeMap;

use super::{Scenario, Topic, focus};
use crate::random::SimRandom;

/// One run in this many has a compacted topic.
const COMPACTED_ONE_IN: u64 = 4;

impl Scenario {
    pub(super) fn maybe_compact(&mut self, seed: u64) {
        let mut random = SimRandom::new(seed, "compaction");
        // The offsets topic is compacted in any run in which it has small segments.
        self.cluster
            .config
            .extend(random_cleaner_config(&mut random));
        if !random.chance(1, COMPACTED_ONE_IN) {
            return;
        }
        let mut config = random_topic_config(&mut random);
        let is_shared =
            |key: &str| ["min.insync.replicas", "unclean.leader.election.enable"].contains(&key);
        config.extend(
            self.topics[0]
                .config
                .clone()
                .into_iter()
                .filter(|(key, _)| is_shared(key)),
        );
        self.topics.push(Topic {
            name: "table".to_owned(),
            partitions: random.pick(&[1, 1, 2]),
            replicas: None,
            config,
        });
        self.workload.keyed_clients = random.pick(&[1, 2]);
        if self.chaos.is_none() && self.expect.outage_max.is_none() && random.chance(1, 2) {
            let event = random
                .pick(&["partition:swapping", "partition:Cleaner"])
                .parse()
                .ok();
            self.add_aim(&focus::STORAGE, event, &mut random);
        }
    }
}

/// Each key gets one of its values. An empty value leaves the default.
pub(super) fn choose(
    choices: &[(&str, &[&str])],
    random: &mut SimRandom,
) -> BTreeMap<String, String> {
    let chosen = choices
        .iter()
        .map(|(key, values)| ((*key).to_owned(), random.pick(values).to_owned()));
    chosen.filter(|(_, value)| !value.is_empty()).collect()
}

fn random_cleaner_config(random: &mut SimRandom) -> BTreeMap<String, String> {
    let choices: [(_, &[_]); 6] = [
        ("log.cleaner.backoff.ms", &["200", "500", "1000"]),
        ("log.cleaner.threads", &["", "", "2"]),
        ("log.cleaner.io.buffer.load.factor", &["", "", "0.00001"]),
        ("log.cleaner.io.buffer.size", &["", "1024"]),
        (
            "log.cleaner.io.max.bytes.per.second",
            &["", "", "", "50000"],
        ),
        ("log.cleaner.delete.retention.ms", &["", "500"]),
    ];
    choose(&choices, random)
}

fn random_topic_config(random: &mut SimRandom) -> BTreeMap<String, String> {
    let choices: [(_, &[_]); 10] = [
        (
            "cleanup.policy",
            &["compact", "compact", "compact", "compact,delete"],
        ),
        ("retention.ms", &["", "4000"]),
        ("internal.segment.bytes", &["1024", "1024", "2048", "8192"]),
        ("index.interval.bytes", &["", "64"]),
        ("segment.ms", &["", "", "500"]),
        ("delete.retention.ms", &["0", "100", "500", "3000"]),
        ("min.cleanable.dirty.ratio", &["0", "0", "0.2", ""]),
        ("min.compaction.lag.ms", &["", "", "", "500"]),
        ("max.compaction.lag.ms", &["", "", "", "1000"]),
        ("file.delete.delay.ms", &["", "0"]),
    ];
    choose(&choices, random)
}
