//! Adds tiered storage to a generated scenario.

use std::{collections::BTreeMap, time::Duration};

use super::{
    Fault, FaultKind, Parameters, Scenario, Span, Topic, compaction::choose, focus,
    generate::short_sessions, motif::millis, parameters, target,
};
use crate::random::SimRandom;

pub(super) const SYSTEM_ENABLE: &str = "remote.log.storage.system.enable";
const TOPIC_ENABLE: &str = "remote.storage.enable";

/// One run in this many has tiered storage.
const TIERED_ONE_IN: u64 = 4;

/// One cluster in this many starts from [`TWO_UNCLEAN_REPLICAS`].
const DIVERGED_ONE_IN: u64 = 20;

/// A tiered topic whose two replicas can each lead alone.
const TWO_UNCLEAN_REPLICAS: &str = r#"
    expect = { idle_checks = false }

    [cluster]
    brokers = 2
    voters = 0
    controllers = 1

    [cluster.config]
    "remote.log.storage.system.enable" = "true"
    "remote.log.manager.task.interval.ms" = "200"
    "log.retention.check.interval.ms" = "200"
    "replica.lag.time.max.ms" = "1000"

    [[topics]]
    name = "events"
    partitions = 2

    [topics.config]
    "remote.storage.enable" = "true"
    "internal.segment.bytes" = "4096"
    "min.insync.replicas" = "1"
    "unclean.leader.election.enable" = "true"

    [workload]
    payload_bytes_max = 100
    pause_max = "150ms"
    producers = 2
    consumers = 1
    members = 1
    duration = "16s"
"#;

impl Topic {
    pub(crate) fn is_tiered(&self) -> bool {
        self.config.get(TOPIC_ENABLE).is_some_and(|it| it == "true")
    }
}

impl Scenario {
    pub(crate) fn has_tiered_storage(&self) -> bool {
        self.cluster
            .config
            .get(SYSTEM_ENABLE)
            .is_some_and(|it| it == "true")
    }

    /// The keys that make a topic of the built-in clients tiered, if the cluster has a store.
    pub(crate) fn tiered_topic_config(&self) -> BTreeMap<String, String> {
        let config = [
            (TOPIC_ENABLE, "true"),
            ("local.retention.bytes", "1"),
            ("internal.segment.bytes", "2048"),
        ];
        let config = config.into_iter().filter(|_| self.has_tiered_storage());
        config
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    /// Two brokers that run in turns. Each returns with records that it never uploaded, at offsets
    /// that the other has uploaded since. Random faults almost never cause two such elections.
    pub(super) fn maybe_diverged_tiers(seed: u64) -> Option<Self> {
        let random = &mut SimRandom::new(seed, "diverged tiers");
        if !random.chance(1, DIVERGED_ONE_IN) {
            return None;
        }
        let mut scenario = Self::from_toml(TWO_UNCLEAN_REPLICAS).expect("the scenario is valid");
        scenario.cluster.config.extend(short_sessions(random));
        let retention = choose(&[("local.retention.bytes", &["1", "8192", ""])], random);
        scenario.topics[0].config.extend(retention);
        let mut at = random.within(1_000..=3_000);
        for node in ["broker1", "broker2", "broker1"] {
            let turn = random.within(3_000..=5_000);
            scenario.faults.push(Fault {
                at: millis(at),
                fault: random.pick(&[FaultKind::Kill, FaultKind::Stop, FaultKind::PowerLoss]),
                node: node.to_owned(),
                // The outages overlap, so that neither broker fetches from the other.
                lasts: millis(turn + 1_000),
                with: Parameters::default(),
                when: None,
            });
            at += turn;
        }
        scenario.workload.duration = millis(at + 2_000);
        scenario.workload.inspectors = random.chance(1, 2).into();
        Some(scenario)
    }

    pub(super) fn maybe_tier(&mut self, seed: u64) {
        let random = &mut SimRandom::new(seed, "tiering");
        if !random.chance(1, TIERED_ONE_IN) {
            return;
        }
        let broker_choices: [(_, &[_]); 7] = [
            (SYSTEM_ENABLE, &["true"]),
            (
                "remote.log.manager.task.interval.ms",
                &["100", "300", "1000"],
            ),
            ("log.retention.check.interval.ms", &["200", "1000"]),
            ("remote.log.manager.copier.thread.pool.size", &["", "1"]),
            ("remote.log.reader.threads", &["", "", "2"]),
            (
                "remote.log.manager.copy.max.bytes.per.second",
                &["", "", "", "100000"],
            ),
            ("ottla.remote.cache.bytes", &["", "1000000"]),
        ];
        self.cluster.config.extend(choose(&broker_choices, random));
        // A segment holds the largest batch.
        let small_segments = match self.workload.payload_bytes_max {
            ..=300 => &["4096", "4096", "8192"][..],
            _ => &["32768"],
        };
        let topic_choices: [(_, &[_]); 5] = [
            (TOPIC_ENABLE, &["true"]),
            ("local.retention.bytes", &["1", "1", "4096", ""]),
            ("local.retention.ms", &["1000", "300"]),
            ("internal.segment.bytes", small_segments),
            ("segment.ms", &["", "300", "1000"]),
        ];
        self.topics[0].config.extend(choose(&topic_choices, random));
        let end = self.workload.duration.0.as_millis() as u64;
        for _ in 0..random.within(0..=5) {
            let (kind, names) = (random.pick(&FaultKind::OF_STORE), self.cluster.names());
            let one = names[random.index(names.len())].as_str();
            self.faults.push(Fault {
                at: Span(Duration::from_millis(random.within(0..=end * 3 / 4))),
                fault: kind,
                node: random.pick(&[one, target::SERVERS]).to_owned(),
                lasts: Span(Duration::from_millis(random.within(200..=4_000))),
                with: parameters::random(kind, random),
                when: None,
            });
        }
        if self.chaos.is_none() && self.expect.outage_max.is_none() {
            self.aim_at_tiering(random);
            self.add_store_mistakes(end, random);
        }
    }

    fn add_store_mistakes(&mut self, end: u64, random: &mut SimRandom) {
        let mut brokers = self.cluster.members();
        brokers.retain(|it| it.is_broker);
        for _ in 0..random.within(0..=3) {
            let fault = match random.pick(&FaultKind::STORE_MISTAKES) {
                FaultKind::CloneCluster if self.is_cluster() => FaultKind::RestoreManifest,
                kind => kind,
            };
            self.faults.push(Fault {
                at: Span(Duration::from_millis(random.within(0..=end * 3 / 4))),
                fault,
                node: brokers[random.index(brokers.len())].name.clone(),
                lasts: Span(Duration::from_millis(random.within(500..=5_000))),
                with: Parameters::default(),
                when: None,
            });
        }
    }

    fn aim_at_tiering(&mut self, random: &mut SimRandom) {
        let focus = if self.is_cluster() {
            &focus::REPLICATION
        } else {
            &focus::STORAGE
        };
        let event = random.pick(&[
            "store:upload",
            "store:commit",
            "store:commit",
            "store:delete",
            "remote:announcing",
        ]);
        if random.chance(2, 3) {
            self.add_aim(focus, event.parse().ok(), random);
        }
        if self.is_cluster() && random.chance(1, 6) {
            let unclean = [
                ("min.insync.replicas", "1"),
                ("unclean.leader.election.enable", "true"),
            ];
            self.topics[0]
                .config
                .extend(unclean.map(|(key, value)| (key.to_owned(), value.to_owned())));
        }
    }
}
