//! The topic of the consumer, share and streams groups, and their part in generated scenarios.

use ottla_core::share::dead_letters::TOPIC_ENABLE;
use ottla_wire::messages::ApiKey;

use super::{
    Fault, FaultKind, Parameters, ProtocolEvent, Scenario, Span, Topic, compaction::choose, target,
};
use crate::{
    random::SimRandom,
    settings::{DEAD_LETTER_PARTITIONS, DEAD_LETTERS, QUEUE, QUEUE_PARTITIONS},
};

impl Scenario {
    /// The topic that a run with such groups has in addition to the listed ones.
    pub(crate) fn queue_topic(&self) -> Option<Topic> {
        let workload = &self.workload;
        (workload.subscribers + workload.sharers + workload.streamers > 0).then(|| Topic {
            name: QUEUE.to_owned(),
            partitions: QUEUE_PARTITIONS,
            replicas: None,
            config: self
                .tiered_topic_config()
                .into_iter()
                .chain([("retention.ms".to_owned(), "-1".to_owned())])
                .collect(),
        })
    }

    /// The share group's dead-letter topic. Its batches hold only a few dead letters.
    pub(crate) fn dead_letter_topic(&self) -> Option<Topic> {
        let config = [
            (TOPIC_ENABLE, "true"),
            ("retention.ms", "-1"),
            ("max.message.bytes", "1000"),
        ];
        (self.workload.sharers > 0 && self.workload.dead_letters).then(|| Topic {
            name: DEAD_LETTERS.to_owned(),
            partitions: DEAD_LETTER_PARTITIONS,
            replicas: None,
            config: config.map(|(key, value)| (key.into(), value.into())).into(),
        })
    }

    /// Drops Produce requests, which also carry dead letters to the broker that leads their topic.
    pub(super) fn maybe_lose_dead_letters(&mut self, seed: u64) {
        let is_drawn = SimRandom::new(seed, "lost dead letters").chance(2, 3);
        if is_drawn && self.workload.dead_letters && self.expect.outage_max.is_none() {
            self.faults.push(Fault {
                at: Span::default(),
                fault: FaultKind::DropMessage,
                node: target::SERVERS.to_owned(),
                lasts: self.workload.duration,
                with: Parameters {
                    message: Some(ProtocolEvent::Request(ApiKey::Produce)),
                    per_10000: Some(2_000),
                    ..Parameters::default()
                },
                when: None,
            });
        }
    }

    pub(super) fn add_modern_groups(&mut self, random: &mut SimRandom) {
        let workload = &mut self.workload;
        (workload.subscribers, workload.sharers, workload.streamers) = random.pick(&[
            (3, 0, 0),
            (2, 2, 0),
            (0, 2, 0),
            (0, 3, 0),
            (0, 0, 2),
            (3, 1, 2),
        ]);
        let choices: [(_, &[_]); 6] = [
            ("group.consumer.assignment.interval.ms", &["0", "0", "1000"]),
            ("group.consumer.migration.policy", &["", "", "", "upgrade"]),
            (
                "share.coordinator.snapshot.update.records.per.snapshot",
                &["", "0", "5"],
            ),
            (
                "share.coordinator.state.topic.prune.interval.ms",
                &["", "700"],
            ),
            (
                "share.coordinator.cold.partition.snapshot.interval.ms",
                &["1000"],
            ),
            ("share.coordinator.state.topic.segment.bytes", &["", "2000"]),
        ];
        self.cluster.config.extend(choose(&choices, random));
    }
}
