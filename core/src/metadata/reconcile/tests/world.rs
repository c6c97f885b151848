//! One broker that follows a random metadata history by deltas, snapshots and restarts.
//!
//! Invariants:
//! * `AssignedReplicaStays`: a replica that the image assigns to the broker is never removed;
//! * `NoDeletionWithoutEvidence`: startup deletes only replicas of topics in the image, and a
//!   snapshot deletes none;
//! * `Convergence`: after each plan, the broker stores exactly what the image assigns to it, in the
//!   state that a new broker reaches from that image alone.

use proptest::prelude::*;

use super::*;

const TOPICS: [&str; 2] = ["a", "b"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn replicas_converge_on_the_image_and_assigned_ones_are_never_removed(
        batches in proptest::collection::vec(
            (proptest::collection::vec(change(), 1..6), delivery()),
            1..15,
        ),
    ) {
        let (mut image, mut broker, mut topic_count) = (MetadataImage::new(), Broker::default(), 0);
        for (changes, delivery) in batches {
            let (before, mut delta) = (image.clone(), MetadataDelta::default());
            for change in changes {
                for record in change.records(&image, &mut topic_count) {
                    image.replay(&record, &mut delta).unwrap();
                }
            }
            match delivery {
                Delivery::Delta => broker.apply(&image, &delta),
                Delivery::Snapshot => broker.skip_to(&image, &before),
                Delivery::Restart => broker.start(&image),
            }
            broker.assert_matches(&image);
            let mut new_broker = Broker::default();
            new_broker.start(&image);
            prop_assert_eq!(&broker, &new_broker, "Convergence");
        }
    }
}

/// How the broker learns of a batch of changes.
#[derive(Clone, Copy, Debug)]
enum Delivery {
    Delta,
    Snapshot,
    Restart,
}

fn delivery() -> impl Strategy<Value = Delivery> {
    prop_oneof![
        3 => Just(Delivery::Delta),
        1 => Just(Delivery::Snapshot),
        1 => Just(Delivery::Restart),
    ]
}

#[derive(Clone, Debug)]
enum Change {
    /// Changes the replicas and leader of a partition. Creates the topic if it does not exist, and
    /// adds a partition if the index does not.
    Assign {
        topic: &'static str,
        index: i32,
        replicas: Vec<i32>,
        leader: usize,
    },
    DeleteTopic(&'static str),
    SetMinIsr(ConfigResource, Option<usize>),
}

fn change() -> impl Strategy<Value = Change> {
    let topic = || proptest::sample::select(&TOPICS[..]);
    let replicas = proptest::sample::subsequence(vec![1, 2, 3], 1..=3);
    let resource = prop_oneof![
        topic().prop_map(ConfigResource::topic),
        (1..=2).prop_map(ConfigResource::broker),
        Just(ConfigResource::broker_default()),
    ];
    prop_oneof![
        6 => (topic(), 0..3, replicas, 0..3_usize).prop_map(|(topic, index, replicas, leader)| {
            Change::Assign { topic, index, replicas, leader }
        }),
        1 => topic().prop_map(Change::DeleteTopic),
        2 => (resource, proptest::option::of(1..5_usize))
            .prop_map(|(resource, value)| Change::SetMinIsr(resource, value)),
    ]
}

impl Change {
    fn records(self, image: &MetadataImage, topic_count: &mut u64) -> Vec<MetadataRecord> {
        match self {
            Self::Assign {
                topic: name,
                index,
                replicas,
                leader,
            } => {
                let leader = replicas.get(leader).copied().unwrap_or(-1);
                let Some(existing) = image.topic(name) else {
                    *topic_count += 1;
                    // Vary the order of the ids, by which a delta is sorted.
                    let id = Uuid::from_parts(*topic_count % 3 + 1, *topic_count);
                    return vec![topic(name, id), partition(id, 0, &replicas, leader)];
                };
                let count = existing.partition_count();
                vec![match index < count {
                    true => reassign(existing.id, index, &replicas, leader),
                    false => partition(existing.id, count, &replicas, leader),
                }]
            }
            Self::DeleteTopic(name) => image.topic_id(name).map(remove_topic).into_iter().collect(),
            Self::SetMinIsr(resource, value) => vec![min_isr(resource, value)],
        }
    }
}

#[derive(Debug, PartialEq)]
struct Replica {
    topic_id: Uuid,
    role: Role,
    config: PartitionConfig,
}

/// A model of storage.
#[derive(Debug, Default, PartialEq)]
struct Broker(BTreeMap<TopicPartition, Replica>);

impl Broker {
    fn stored(&self) -> Stored {
        let replicas = self.0.iter();
        replicas
            .map(|(name, replica)| open(&name.topic, name.partition, replica.topic_id))
            .collect()
    }

    fn start(&mut self, image: &MetadataImage) {
        let plan = reconciler(image).plan_startup(&self.stored());
        for action in &plan.removals {
            if let Action::Delete { name } | Action::Retire { name } = action {
                let topic = image.topic_by_id(self.0[name].topic_id);
                assert!(topic.is_some(), "NoDeletionWithoutEvidence: {name}");
            }
        }
        self.execute(image, plan);
    }

    fn apply(&mut self, image: &MetadataImage, delta: &MetadataDelta) {
        let stored = self.stored();
        self.execute(
            image,
            reconciler(image).plan_delta(delta, |name| stored.get(name).copied()),
        );
    }

    fn skip_to(&mut self, image: &MetadataImage, before: &MetadataImage) {
        let (stored, delta) = (self.stored(), MetadataDelta::between(before, image));
        let mut plan = reconciler(image).plan_delta(&delta, |name| stored.get(name).copied());
        plan.keep_records();
        let deletes = |action| matches!(action, &Action::Delete { .. } | &Action::Retire { .. });
        assert!(
            !plan.removals.iter().any(deletes),
            "NoDeletionWithoutEvidence"
        );
        self.execute(image, plan);
    }

    fn execute(&mut self, image: &MetadataImage, plan: Plan) {
        for action in plan.removals {
            self.perform(image, action);
        }
        for action in plan.updates {
            if let Action::Open { name, .. } = &action {
                assert!(self.0.contains_key(name), "an update creates {name}");
            }
            self.perform(image, action);
        }
        for action in plan.creations {
            self.perform(image, action);
        }
    }

    fn perform(&mut self, image: &MetadataImage, action: Action) {
        match action {
            Action::Open {
                name,
                topic_id,
                role,
                config,
                ..
            } => {
                let old = self.0.insert(
                    name,
                    Replica {
                        topic_id,
                        role,
                        config,
                    },
                );
                assert!(
                    old.is_none_or(|old| old.topic_id == topic_id),
                    "an old topic remains"
                );
            }
            Action::Delete { name } | Action::Retire { name } | Action::RenameAsStray { name } => {
                let removed = self.0.remove(&name);
                let partition =
                    removed.and_then(|it| image.partition_by_id(it.topic_id, name.partition));
                let is_assigned = partition.is_some_and(|it| it.replicas.contains(&NODE));
                assert!(!is_assigned, "AssignedReplicaStays: {name}");
            }
            Action::Configure { name, config } => {
                if let Some(replica) = self.0.get_mut(&name) {
                    replica.config = config;
                }
            }
        }
    }

    /// Compares each replica's topic id, leader, leader epoch and `min.insync.replicas` with the
    /// image.
    fn assert_matches(&self, image: &MetadataImage) {
        let mut expected = Vec::new();
        for topic in image.topics() {
            let layers = [
                ConfigResource::topic(topic.name.clone()),
                ConfigResource::broker(NODE),
                ConfigResource::broker_default(),
            ];
            let min_isr = layers
                .iter()
                .find_map(|it| image.config(it, "min.insync.replicas"));
            let min_isr: usize = min_isr.unwrap_or("1").parse().unwrap();
            for (&index, it) in topic
                .partitions
                .iter()
                .filter(|(_, it)| it.replicas.contains(&NODE))
            {
                expected.push((topic.id, index, (it.leader, it.leader_epoch), min_isr));
            }
        }
        let actual = self.0.iter().map(|(name, replica)| {
            let leader = match replica.role {
                Role::SoleLeader { epoch } | Role::Leader { epoch, .. } => (NODE, epoch),
                Role::Follower { epoch, leader } => (leader, epoch),
                Role::Leaderless { epoch } => (-1, epoch),
            };
            assert_eq!(replica.config.leader_epoch, Some(leader.1));
            (
                replica.topic_id,
                name.partition,
                leader,
                replica.config.min_insync_replicas,
            )
        });
        assert_eq!(actual.collect::<Vec<_>>(), expected, "Convergence");
    }
}
