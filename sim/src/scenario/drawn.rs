//! Scenarios drawn from a seed.
//!
//! Swarm testing: each seed draws which faults, workloads and settings take part at all, so that rare
//! combinations are common.

use std::{collections::BTreeMap, time::Duration};

use super::{
    AssignorKind, Chaos, Cluster, Expect, Fault, FaultKind, Parameters, Scenario, Span, Topic,
    Workload,
};
use crate::random::SimRandom;

/// All producers of a run write about so many batches. More of them take the time of a dozen other seeds, and what they
/// meet are more of the same records, not more faults.
const BATCHES_MAX: u64 = 600;

/// One run in so many may write more.
const HEAVY_ONE_IN: u64 = 20;

/// One cluster in so many has a single fault, so that it can be said how long writes may wait.
const ONE_FAULT_ONE_IN: u64 = 12;

/// So long after a single fault at the latest all partitions are written to again. Bytes that a cut has held come up to 3.5 s late.
const RESUMED_WITHIN: Duration = Duration::from_secs(5);

impl Scenario {
    /// A scenario drawn from a seed. Which kinds of fault take part is drawn too (swarm testing),
    /// so that rare combinations are common.
    #[must_use]
    pub fn drawn(seed: u64) -> Self {
        use FaultKind as K;
        let mut random = SimRandom::new(seed, "scenario");
        let all = K::SURVIVED.into_iter().chain([K::PowerLoss]);
        // Each a third of the time, so that few kinds meet often enough to matter.
        let mut kinds: Vec<K> = all.filter(|_| random.chance(1, 3)).collect();
        if kinds.is_empty() {
            kinds.push(K::PowerLoss);
        }
        let config = drawn_topic_config(&mut random);
        let cluster = Cluster {
            config: drawn_broker_config(&mut random),
            syncs_alone: SimRandom::new(seed, "syncs").chance(1, 2),
            ..Cluster::default()
        };
        let partitions = i32::try_from(random.within(1..=4)).unwrap_or(1);
        let mut scenario = Self {
            seed: None,
            cluster,
            topics: vec![Topic {
                name: "events".to_owned(),
                partitions,
                replicas: None,
                config,
            }],
            workload: match SimRandom::new(seed, "load").chance(1, HEAVY_ONE_IN) {
                true => drawn_workload(&mut random),
                false => lightened(drawn_workload(&mut random)),
            },
            faults: Vec::new(),
            chaos: Some(Chaos {
                kinds,
                every: Span(Duration::from_millis(random.within(800..=5000))),
            }),
            expect: Expect::default(),
            applications: Vec::new(),
        };
        if random.chance(1, 3) {
            scenario.faults = scenario.wrong_clocks(&mut random);
        }
        scenario.draw_more(&mut SimRandom::new(seed, "more"));
        scenario
    }

    /// Some brokers have two log directories, or keep room in reserve, as they do where people run them; and some producers
    /// write what happened a day ago, longer than they are remembered by their records' times. Some members keep their place
    /// while they are away.
    fn draw_more(&mut self, random: &mut SimRandom) {
        let mut set = |key: &str, value: &str| {
            let config = &mut self.cluster.config;
            config.insert(key.to_owned(), value.to_owned());
        };
        if random.chance(1, 6) {
            set("log.dirs", "/data,/more");
        }
        if random.chance(1, 6) {
            set("ottla.reserve.bytes", "100000");
        }
        if random.chance(1, 12) {
            self.workload.late_max = Span(Duration::from_secs(25 * 3600));
        }
        if random.chance(1, 3) {
            self.workload.instances = self.workload.members;
        }
    }

    /// A cluster of two to seven nodes in any mix of roles, drawn from a seed, in the same kinds of trouble.
    #[must_use]
    pub fn drawn_cluster(seed: u64) -> Self {
        let mut random = SimRandom::new(seed, "cluster");
        let mut scenario = Self::drawn(seed);
        scenario.cluster = Cluster {
            config: scenario.cluster.config,
            syncs_alone: scenario.cluster.syncs_alone,
            ..drawn_members(&mut random)
        };
        // Runs end before Kafka's half a minute: replicas that lag would never leave the set in sync.
        let mut lag = SimRandom::new(seed, "lag");
        if lag.chance(1, 2) {
            let longest = lag.pick(&["1000", "2000", "5000"]).to_owned();
            let key = "replica.lag.time.max.ms".to_owned();
            scenario.cluster.config.insert(key, longest);
        }
        // And Kafka's five minutes: preferred leaders would never lead again.
        if SimRandom::new(seed, "imbalance").chance(1, 2) {
            let key = "leader.imbalance.check.interval.seconds".to_owned();
            scenario.cluster.config.insert(key, "2".to_owned());
        }
        scenario.cluster.config.extend(short_sessions(seed));
        // They ask one broker for all partitions.
        scenario.workload.session_readers = 0;
        // What a disk had that is gone is copied from the others.
        let members = scenario.cluster.members().into_iter();
        // A quorum of two does not survive the loss of one's memory.
        let voters = members.clone().filter(|member| member.is_controller);
        let may_go = voters.count() > 2;
        let brokers = members.filter(|member| may_go || !member.is_controller);
        let brokers: Vec<String> = brokers.map(|member| member.name).collect();
        let loses_a_disk = scenario.cluster.dynamic_quorum && random.chance(1, 4);
        if loses_a_disk && !brokers.is_empty() {
            scenario.faults = vec![Fault {
                at: Span(Duration::from_millis(random.within(1_000..=6_000))),
                fault: FaultKind::Wipe,
                node: brokers[random.index(brokers.len())].clone(),
                lasts: Span(Duration::from_millis(random.within(50..=3_000))),
                with: Parameters {
                    unregisters: SimRandom::new(seed, "unregisters").chance(1, 2),
                    ..Parameters::default()
                },
            }];
        } else if random.chance(1, 3) {
            scenario.faults = scenario.wrong_clocks(&mut random);
        } else {
            scenario.faults = Vec::new();
        }
        // One that is older has other kinds of records, and before 4.1 no eligible leader replicas: there nobody can take the place of
        // who was in sync last and has lost its disk.
        let mut release = SimRandom::new(seed, "release");
        if !loses_a_disk && release.chance(1, 4) {
            let release = release.pick(&["3.9", "4.0", "4.0", "4.2"]);
            scenario.cluster.release = Some(release.to_owned());
        }
        let mut alone = SimRandom::new(seed, "one fault");
        if alone.chance(1, ONE_FAULT_ONE_IN) {
            scenario.leave_one_fault(&mut alone);
        }
        scenario
    }

    /// One node is killed, cut off or stands still, and nothing else happens.
    fn leave_one_fault(&mut self, random: &mut SimRandom) {
        let nodes = self.cluster.names();
        let lasts = Duration::from_millis(random.within(200..=3_000));
        self.faults = vec![Fault {
            at: Span(Duration::from_millis(random.within(2_000..=5_000))),
            fault: random.pick(&[FaultKind::Kill, FaultKind::Cut, FaultKind::Pause]),
            node: nodes[random.index(nodes.len())].clone(),
            lasts: Span(lasts),
            with: Parameters::default(),
        }];
        self.chaos = None;
        // To move partitions and to remove voters is trouble as well.
        self.workload.admins = 0;
        self.expect.outage_max = Some(Span(lasts + RESUMED_WITHIN));
    }

    /// Wall clocks that are wrong from beginning to end, each in its own way.
    fn wrong_clocks(&self, random: &mut SimRandom) -> Vec<Fault> {
        let nodes = self.node_names().into_iter();
        let kinds = nodes.flat_map(|node| {
            [FaultKind::ClockSkew, FaultKind::ClockDrift].map(|fault| (node.clone(), fault))
        });
        kinds
            .map(|(node, fault)| Fault {
                at: Span::default(),
                fault,
                node,
                lasts: self.workload.duration,
                with: Parameters::drawn(fault, random),
            })
            .collect()
    }
}

/// Most clusters have three brokers that are controllers as well.
fn drawn_members(random: &mut SimRandom) -> Cluster {
    let brokers = random.pick(&[2, 3, 3, 3, 3, 3, 4, 5]);
    let controllers = random.pick(&[0, 0, 0, 1, 2, 3]).min(7 - brokers);
    let voters = match controllers {
        0 => random.pick(&[None, None, None, Some(1), Some(2)]),
        _ => random.pick(&[Some(0), Some(0), Some(1), None]),
    };
    Cluster {
        brokers,
        voters,
        controllers,
        racks: random.pick(&[0, 0, 2, 3]),
        dynamic_quorum: random.chance(1, 2),
        ..Cluster::default()
    }
}

/// In one cluster of four, sessions of brokers that end while most faults last. A controller whom nobody follows any more renews them
/// until it notices, and has to notice before one could have ended elsewhere: the quorum is as quick.
fn short_sessions(seed: u64) -> BTreeMap<String, String> {
    let mut random = SimRandom::new(seed, "sessions");
    if !random.chance(1, 4) {
        return BTreeMap::new();
    }
    let session = random.pick(&["1500", "2000", "3000"]);
    let config = [
        ("broker.session.timeout.ms", session),
        ("broker.heartbeat.interval.ms", "500"),
        ("controller.quorum.fetch.timeout.ms", "500"),
        ("controller.quorum.election.timeout.ms", "300"),
    ];
    let config = config.map(|(key, value)| (key.to_owned(), value.to_owned()));
    config.into()
}

fn drawn_workload(random: &mut SimRandom) -> Workload {
    let millis = |millis| Span(Duration::from_millis(millis));
    Workload {
        producers: random.within(1..=3) as u32,
        plain_producers: random.pick(&[0, 0, 0, 1, 2]),
        consumers: random.within(1..=2) as u32,
        members: random.pick(&[0, 1, 2, 3]),
        session_readers: random.pick(&[0, 0, 1, 2]),
        timers: random.pick(&[0, 0, 0, 1]),
        admins: random.pick(&[0, 0, 1, 2]),
        deletes_records: random.chance(1, 3),
        hostiles: random.pick(&[0, 0, 0, 1]),
        assignor: random.pick(&[
            AssignorKind::Range,
            AssignorKind::CooperativeSticky,
            AssignorKind::Both,
        ]),
        instances: 0,
        duration: Span(Duration::from_secs(random.within(6..=20))),
        payload_bytes_max: random.pick(&[40, 300, 3000]),
        pause_max: millis(random.pick(&[10, 40, 40, 40, 100, 100, 100, 100, 100, 100, 400, 400])),
        late_max: millis(random.pick(&[0, 0, 0, 50, 5000])),
        reader_pause_max: millis(random.pick(&[0, 0, 200, 3000])),
    }
}

/// The same workload with producers that pause for longer if they would write too much.
fn lightened(workload: Workload) -> Workload {
    // From sending a batch to the next one on a network and a disk without faults.
    const TRIP: u64 = 6;
    let millis = |span: Span| u64::try_from(span.0.as_millis()).unwrap_or(u64::MAX);
    let producers = u64::from(workload.producers + workload.plain_producers);
    let interval = producers * millis(workload.duration) / BATCHES_MAX;
    let pause_max = Duration::from_millis(2 * interval.saturating_sub(TRIP));
    Workload {
        pause_max: workload.pause_max.max(Span(pause_max)),
        ..workload
    }
}

/// Small segments and dense indexes make common what a large log meets once a day, and short
/// retention deletes under its readers.
fn drawn_topic_config(random: &mut SimRandom) -> BTreeMap<String, String> {
    let mut config = BTreeMap::new();
    let mut set = |key: &str, value: &dyn std::fmt::Display| {
        config.insert(key.to_owned(), value.to_string());
    };
    let (by_time, by_size) = (random.chance(1, 6), random.chance(1, 6));
    if by_time {
        set("retention.ms", &random.within(1500..=8000));
    }
    if by_size {
        set("retention.bytes", &random.within(20_000..=200_000));
    }
    if by_time || by_size || random.chance(1, 2) {
        set("internal.segment.bytes", &(random.within(6..=200) * 1024));
    }
    if random.chance(1, 2) {
        set("index.interval.bytes", &random.pick(&[64, 512, 4096]));
    }
    if random.chance(1, 6) {
        set("segment.index.bytes", &random.within(48..=400));
    }
    if random.chance(1, 4) {
        set("segment.ms", &random.within(300..=4000));
    }
    if random.chance(1, 2) {
        set("file.delete.delay.ms", &random.within(0..=2000));
    }
    if random.chance(1, 8) {
        set("max.message.bytes", &random.pick(&[2000, 20_000]));
    }
    if random.chance(1, 8) {
        set("message.timestamp.type", &"LogAppendTime");
    }
    if random.chance(1, 6) {
        let codecs = ["zstd", "lz4", "gzip", "snappy", "uncompressed"];
        set("compression.type", &random.pick(&codecs));
    }
    config
}

/// Checkpoints, snapshots and retention within the run, and tiny limits.
fn drawn_broker_config(random: &mut SimRandom) -> BTreeMap<String, String> {
    let mut config = BTreeMap::new();
    let mut set = |key: &str, value: u64| config.insert(key.to_owned(), value.to_string());
    // Often; once a minute, and when a recovery could begin later; or hardly ever, so that much is recovered.
    let interval = match random.within(0..=3) {
        0 | 1 => Some(random.within(200..=5000)),
        2 => None,
        _ => Some(3_600_000),
    };
    if let Some(interval) = interval {
        set("log.flush.offset.checkpoint.interval.ms", interval);
        set("log.flush.start.offset.checkpoint.interval.ms", interval);
    }
    set("log.retention.check.interval.ms", random.within(200..=1500));
    if random.chance(1, 6) {
        set("fetch.max.bytes", random.within(1024..=20_000));
    }
    if random.chance(1, 3) {
        let slots = random.within(0..=2);
        set("max.incremental.fetch.session.cache.slots", slots);
    }
    if random.chance(1, 6) {
        set("connections.max.idle.ms", random.within(500..=3000));
    }
    if random.chance(1, 3) {
        let bytes = random.within(500..=20_000);
        set("metadata.log.max.record.bytes.between.snapshots", bytes);
    }
    if random.chance(1, 3) {
        set("num.recovery.threads.per.data.dir", random.within(1..=3));
    }
    let mut groups = random.branch("the groups' log");
    if groups.chance(1, 3) {
        // Their state is written anew whenever the log has a segment's size and several times its own.
        set("offsets.topic.segment.bytes", groups.within(2_000..=40_000));
    }
    config
}
