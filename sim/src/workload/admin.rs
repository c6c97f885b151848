//! An admin client that runs during the workload. It creates, deletes and recreates topics, adds
//! and reassigns partitions, deletes records, alters configurations and describes the cluster.
//!
//! A recreated topic is a different topic. Each record identifies its topic's incarnation, so a
//! record of the old topic that appears in the new one is reported as corrupt (KAFKA-12257).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use ottla_client::{
    TopicPartition as ClientPartition,
    admin::{Admin, AdminError, ConfigAlteration, ConfigResource, NewTopic},
};
use ottla_io::Clock;
use ottla_wire::{ErrorCode, Uuid};
use tokio::sync::watch;

use super::{
    consumer,
    producer::{self, Burst},
    raw::{EARLIEST, LATEST, RawClient},
};
use crate::{
    event::{NodeId, Recorder, TopicPartition, WorkloadEvent},
    ground_truth,
    io::SimIo,
    random::SimRandom,
};

/// The offsets topic. `OFFSETS_PARTITIONS` lists its partitions in simulated clusters.
const OFFSETS_TOPIC: &str = "__consumer_offsets";
const OFFSETS_PARTITIONS: [i32; 3] = [0, 1, 2];
/// The DeleteRecords offset that stands for the high watermark (KIP-107).
const HIGH_WATERMARK: i64 = -1;

/// The configuration of an admin client.
#[derive(Clone, Debug)]
pub struct AdminPlan {
    /// Identifies the client in events. It changes with every restart of the node.
    pub number: u32,
    /// The first producer number. Each burst of records uses a new one.
    pub producers_from: u32,
    /// The node name, from which the name of the client's own topic is derived.
    pub name: String,
    /// Comma-separated broker addresses.
    pub bootstrap: String,
    /// The partitions of the shared topics.
    pub partitions: Vec<TopicPartition>,
    /// Whether the client may delete records from the shared topics.
    pub deletes_records: bool,
    /// The replication factor of the client's own topic.
    pub replicas: i16,
    /// Whether the client may remove voters from the quorum.
    pub removes_voters: bool,
    /// Whether the quorum is static, so that `kraft.version` must be upgraded before a voter can be
    /// removed.
    pub writes_voters_down: bool,
    /// Whether the client's own topic uses tiered storage.
    pub is_tiered: bool,
}

/// The known state of the topics that admin clients create for themselves. Clones share the same
/// state.
#[derive(Clone, Debug, Default)]
pub struct OwnTopics {
    topics: Arc<Mutex<BTreeMap<String, OwnTopic>>>,
}

/// The state of one admin client's topic. It outlives the client's process.
#[derive(Clone, Debug, Default)]
struct OwnTopic {
    /// The number of times that the topic has been created.
    incarnation: u32,
    /// Whether the topic is being deleted.
    is_deleting: bool,
    /// The number of bursts so far. Each uses a new producer.
    bursts: u32,
    /// The current topic id, if the topic is known to exist.
    id: Option<Uuid>,
    /// The ids of the earlier topics with this name.
    deleted_ids: BTreeSet<Uuid>,
}

impl OwnTopics {
    /// The partitions that are known to exist.
    #[must_use]
    pub fn partitions(&self) -> Vec<TopicPartition> {
        let topics = self.topics.lock().unwrap_or_else(PoisonError::into_inner);
        let existing = topics
            .iter()
            .filter(|(_, own)| own.id.is_some() && !own.is_deleting);
        existing
            .map(|(name, own)| partition(name, own.incarnation))
            .collect()
    }

    fn of(&self, name: &str) -> OwnTopic {
        self.with(name, |own| own.clone())
    }

    fn with<T>(&self, name: &str, act: impl FnOnce(&mut OwnTopic) -> T) -> T {
        let mut topics = self.topics.lock().unwrap_or_else(PoisonError::into_inner);
        act(topics.entry(name.to_owned()).or_default())
    }
}

fn partition(name: &str, incarnation: u32) -> TopicPartition {
    TopicPartition {
        topic: format!("{name}@{incarnation}").into(),
        partition: 0,
    }
}

/// Performs random admin operations until `stop` is set.
pub async fn administer(
    io: SimIo,
    recorder: Recorder,
    plan: AdminPlan,
    own: OwnTopics,
    mut random: SimRandom,
    stop: watch::Receiver<bool>,
) {
    let Some(admin) = consumer::admin(io.clone(), &plan.bootstrap) else {
        return;
    };
    let own_name = format!("own-{}", plan.name);
    let mut administrator = Administrator {
        raw: RawClient::new(io.clone(), plan.bootstrap.clone()),
        node: io.process().node(),
        admin,
        io,
        recorder,
        plan,
        own,
        own_name,
    };
    while !*stop.borrow() {
        administrator.act(&mut random).await;
        let pause = random.micros(10_000..=1_500_000);
        administrator.io.sleep(pause).await;
    }
}

struct Administrator {
    io: SimIo,
    raw: RawClient,
    admin: Admin<SimIo>,
    node: NodeId,
    recorder: Recorder,
    plan: AdminPlan,
    own: OwnTopics,
    own_name: String,
}

impl Administrator {
    async fn act(&mut self, random: &mut SimRandom) {
        if self.plan.replicas > 1 && random.chance(1, 8) {
            return self.reassign_partition(random).await;
        }
        match random.within(0..=9) {
            0..=3 => self.step_own_topic(random).await,
            4 | 5 if self.plan.deletes_records => self.delete_records(random).await,
            4..=6 => self.alter_config(random).await,
            7 => self.add_partition().await,
            _ => self.describe_and_change_cluster(random).await,
        }
    }

    /// Creates, writes, reads or deletes the client's own topic, depending on its state.
    async fn step_own_topic(&mut self, random: &mut SimRandom) {
        let own = self.own.of(&self.own_name);
        if own.is_deleting {
            self.delete_own(own).await;
        } else if own.id.is_none() {
            self.create_own(random).await;
        } else if random.chance(1, 3) {
            self.own.with(&self.own_name, |own| own.is_deleting = true);
        } else if random.chance(1, 2) {
            self.write_own(own.incarnation, random).await;
        } else {
            self.read_own(own.incarnation).await;
        }
    }

    async fn create_own(&mut self, random: &mut SimRandom) {
        let segment = (random.within(6..=60) * 1024).to_string();
        let mut request = NewTopic::new(self.own_name.as_str(), 1, self.plan.replicas)
            .config("internal.segment.bytes", segment.as_str());
        if self.plan.is_tiered {
            request = request
                .config("remote.storage.enable", "true")
                .config("local.retention.ms", "500");
        }
        let id = match self.admin.create_topic(request).await {
            Ok(created) => Some(created.id),
            // An earlier request created the topic but its response was lost. The topic is still
            // empty.
            Err(error) if has_code(&error, ErrorCode::TopicAlreadyExists) => self.find_own().await,
            Err(_) => None,
        };
        if id.is_some() {
            self.own.with(&self.own_name, |own| {
                own.incarnation += 1;
                own.id = id;
            });
        }
    }

    /// The id of the current topic. A deposed controller or a lagging broker may still return the
    /// previous topic, as in Kafka.
    async fn find_own(&self) -> Option<Uuid> {
        let deleted_ids = self.own.of(&self.own_name).deleted_ids;
        let topic = self.admin.describe_topic(self.own_name.as_str()).await;
        let id = topic.ok()?.id;
        (!deleted_ids.contains(&id)).then_some(id)
    }

    /// Deletes by topic id, so that a delayed request cannot delete the next topic with the same
    /// name.
    async fn delete_own(&mut self, own: OwnTopic) {
        let Some(id) = own.id else { return };
        let deleted = self.raw.delete_topic(id).await;
        if deleted.is_ok_and(|code| matches!(code, ErrorCode::None | ErrorCode::UnknownTopicId)) {
            self.own.with(&self.own_name, |now| {
                if now.incarnation == own.incarnation {
                    (now.id, now.is_deleting) = (None, false);
                    now.deleted_ids.insert(id);
                }
            });
        }
    }

    /// Whether all brokers know the current topic id. A lagging broker would accept writes for the
    /// previous topic and serve its records, as in Kafka.
    async fn all_brokers_know_own_topic(&self) -> bool {
        let brokers: Vec<_> = self.plan.bootstrap.split(',').collect();
        if brokers.len() == 1 {
            return true;
        }
        let newest = self.own.of(&self.own_name).id;
        for broker in brokers {
            let mut raw = RawClient::new(self.io.clone(), broker.to_owned());
            let known = raw.topic_id(&self.own_name).await;
            if newest.is_none() || known != Ok(newest) {
                return false;
            }
        }
        true
    }

    async fn write_own(&mut self, incarnation: u32, random: &mut SimRandom) {
        if !self.all_brokers_know_own_topic().await {
            return;
        }
        let bursts = self.own.with(&self.own_name, |own| {
            own.bursts += 1;
            own.bursts
        });
        let burst = Burst {
            producer: self.plan.producers_from + bursts,
            partition: partition(&self.own_name, incarnation),
            records: random.within(1..=30),
        };
        producer::burst(
            &self.io,
            &self.recorder,
            &self.plan.bootstrap,
            burst,
            random,
        )
        .await;
    }

    async fn read_own(&mut self, incarnation: u32) {
        if !self.all_brokers_know_own_topic().await {
            return;
        }
        let partition = partition(&self.own_name, incarnation);
        let mut offset = 0;
        self.work(WorkloadEvent::Positioned {
            consumer: self.plan.number,
            partition: partition.clone(),
            offset,
        });
        while let Ok(page) = self.raw.fetch(&partition, offset, Duration::ZERO).await {
            for fetched in &page.records {
                self.work(WorkloadEvent::Read {
                    consumer: self.plan.number,
                    partition: partition.clone(),
                    offset: fetched.offset,
                    contents: fetched.contents,
                });
            }
            if page.next_offset == offset {
                break;
            }
            offset = page.next_offset;
        }
    }

    async fn delete_records(&mut self, random: &mut SimRandom) {
        let partition = self.random_partition(random);
        let start = self.raw.list_offset(&partition, EARLIEST).await;
        let end = self.raw.list_offset(&partition, LATEST).await;
        let (Ok((start, _)), Ok((end, _))) = (start, end) else {
            return;
        };
        let record_count = u64::try_from(end - start).unwrap_or(0);
        let before = start + random.within(0..=record_count).cast_signed();
        let all = random.chance(1, 6);
        let (dir, most) = (partition.to_string(), if all { i64::MAX } else { before });
        ground_truth::with(|it| it.on_deletion_request(dir.clone(), most));
        self.work(WorkloadEvent::DeletionAsked {
            partition: partition.clone(),
            before: most,
        });
        let target = ClientPartition::new(partition.name(), partition.partition);
        let request = BTreeMap::from([(target.clone(), if all { HIGH_WATERMARK } else { before })]);
        if let Some(Ok(log_start)) = self.admin.delete_records(&request).await.get(&target) {
            // Deleting up to the high watermark must cover the end offset seen before.
            let known_end = self.raw.has_one_broker()
                || ground_truth::with(|it| it.losses().is_intact(&dir)) == Some(true);
            let least = if all && known_end { end } else { 0 };
            let log_start = least.max(*log_start);
            self.work(WorkloadEvent::Deleted {
                partition,
                log_start,
            });
        }
    }

    async fn alter_config(&mut self, random: &mut SimRandom) {
        let topic = self.random_partition(random).name().to_owned();
        let (key, values) = random.pick(&[
            (
                "compression.type",
                &["producer", "zstd", "lz4", "gzip", "snappy", "uncompressed"][..],
            ),
            ("index.interval.bytes", &["64", "1000", "4096"]),
            ("segment.ms", &["500", "3000", "604800000"]),
            ("internal.segment.bytes", &["20000", "60000", "200000"]),
            ("message.timestamp.type", &["CreateTime", "LogAppendTime"]),
            ("max.message.bytes", &["2000", "20000", "1048588"]),
        ]);
        // Without a size limit a segment would never roll, and retention would stall.
        let may_delete = key != "internal.segment.bytes";
        let alteration = match may_delete && random.chance(1, 4) {
            true => ConfigAlteration::delete(key),
            false => ConfigAlteration::set(key, random.pick(values)),
        };
        let resource = ConfigResource::topic(topic.as_str());
        // Ignore errors, because a later step tries again.
        let _ = self
            .admin
            .alter_configs(&resource, &[alteration], random.chance(1, 5))
            .await;
    }

    async fn add_partition(&mut self) {
        let Some(first) = self.plan.partitions.first() else {
            return;
        };
        let own = self.plan.partitions.iter();
        let planned = own.filter(|one| one.topic == first.topic).count() as i32;
        if let Ok(topic) = self.admin.describe_topic(first.name()).await {
            let now = topic.partitions.len() as i32;
            if now < planned + 2 {
                let name = first.name();
                let _ = self.admin.create_partitions(name, now + 1, None).await;
            }
        }
    }

    /// Reassigns a partition to random brokers with the same replication factor, or cancels its
    /// reassignment.
    async fn reassign_partition(&mut self, random: &mut SimRandom) {
        let partition = self.partition_to_reassign(random);
        let name = ClientPartition::new(partition.name(), partition.partition);
        let Ok(topic) = self.admin.describe_topic(partition.name()).await else {
            return;
        };
        let Ok(cluster) = self.admin.describe_cluster().await else {
            return;
        };
        let mut partitions = topic.partitions.iter();
        let now = partitions.find(|one| one.index == partition.partition);
        let count = now.map_or(0, |one| one.replicas.len());
        let mut brokers: Vec<i32> = cluster.brokers.iter().map(|broker| broker.id).collect();
        let mut replicas = Vec::new();
        while replicas.len() < count && !brokers.is_empty() {
            replicas.push(brokers.swap_remove(random.index(brokers.len())));
        }
        if replicas.len() < count {
            // Too few brokers have registered so far. The reassignment would reduce the replication
            // factor.
            return;
        }
        let cancels = random.chance(1, 4);
        let to = (!cancels).then_some(replicas);
        ground_truth::with(|it| it.reassignments.on_request(name.to_string(), to.clone()));
        // Ignore errors, because a later step tries again.
        let _ = self.admin.reassign_partitions(&[(name, to)].into()).await;
    }

    /// Removes a random voter, possibly the leader. It rejoins automatically (KIP-853).
    async fn remove_random_voter(&mut self, mut random: SimRandom) {
        let Ok(quorum) = self.admin.describe_quorum().await else {
            return;
        };
        // With two voters, the permanent loss of one would leave no majority.
        if quorum.voters.len() > 2 {
            let voter = &quorum.voters[random.index(quorum.voters.len())];
            // Ignore errors, because a later step tries again.
            let _ = self.raw.remove_voter(voter).await;
        }
    }

    async fn describe_and_change_cluster(&mut self, random: &mut SimRandom) {
        let mut voters = random.branch("voters");
        if self.plan.removes_voters && voters.chance(1, 2) {
            // Upgrade only sometimes, so that some quorums stay static.
            if self.plan.writes_voters_down && voters.chance(1, 4) {
                let _ = self.raw.upgrade_feature("kraft.version", 1).await;
            }
            self.remove_random_voter(voters).await;
        }
        // These requests only exercise the handlers. They may fail while faults are active.
        let _ = self.admin.list_topics().await;
        let _ = self.admin.describe_cluster().await;
        let _ = self.admin.list_groups().await;
        self.move_between_directories(random).await;
        let _ = self
            .admin
            .describe_configs(&ConfigResource::broker(1), None)
            .await;
    }

    /// If the first broker has several log directories, moves a random replica to a random one.
    async fn move_between_directories(&self, random: &mut SimRandom) {
        let Ok(responses) = self.admin.describe_log_dirs(&[1]).await else {
            return;
        };
        let dirs: Vec<_> = responses.into_values().flatten().flatten().collect();
        let partitions: Vec<_> = dirs.iter().flat_map(|dir| dir.replicas.keys()).collect();
        if dirs.len() < 2 || partitions.is_empty() {
            return;
        }
        let request = [partitions[random.index(partitions.len())].clone()];
        let path = &dirs[random.index(dirs.len())].path;
        // Ignore errors, because a later step tries again.
        let _ = self.admin.alter_replica_log_dirs(1, path, &request).await;
    }

    /// Picks a partition to reassign. If there are spare brokers, half of the picks are offsets
    /// topic partitions, which moves a group coordinator.
    fn partition_to_reassign(&self, random: &mut SimRandom) -> TopicPartition {
        let mut own = random.branch("moves of commits");
        let partition = self.random_partition(random);
        let brokers = self.plan.bootstrap.split(',').count();
        let has_others =
            usize::try_from(self.plan.replicas).is_ok_and(|replicas| replicas < brokers);
        match has_others && own.chance(1, 2) {
            true => TopicPartition {
                topic: OFFSETS_TOPIC.into(),
                partition: own.pick(&OFFSETS_PARTITIONS),
            },
            false => partition,
        }
    }

    fn random_partition(&self, random: &mut SimRandom) -> TopicPartition {
        self.plan.partitions[random.index(self.plan.partitions.len())].clone()
    }

    fn work(&self, work: WorkloadEvent) {
        self.recorder.work(self.node, work);
    }
}

fn has_code(error: &AdminError, code: ErrorCode) -> bool {
    matches!(error, AdminError::Broker(broker) if broker.code == code)
}
