//! The part of the metadata that a round decides on.

use alloc::{collections::BTreeMap, vec::Vec};

use ottla_core::metadata::{MetadataImage, PartitionImage};
use ottla_wire::{Str, Uuid};

#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    /// By id. It has every broker that a replica is assigned to.
    pub(crate) brokers: BTreeMap<i32, Broker>,
    /// By name.
    pub(crate) topics: BTreeMap<Str, Topic>,
}

/// The default is a broker that is not registered.
#[derive(Clone, Debug, Default)]
pub(crate) struct Broker {
    pub(crate) is_registered: bool,
    pub(crate) epoch: i64,
    pub(crate) rack: Option<Str>,
    /// Unfenced, and not in controlled shutdown.
    pub(crate) is_active: bool,
    /// Whether all of its log directories are cordoned.
    pub(crate) is_cordoned: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Topic {
    pub(crate) id: Uuid,
    /// By index.
    pub(crate) partitions: Vec<Partition>,
}

#[derive(Clone, Debug)]
pub(crate) struct Partition {
    /// The preferred leader is first.
    pub(crate) replicas: Vec<Replica>,
    /// Whether it has a leader that followers can copy from.
    pub(crate) is_online: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Replica {
    pub(crate) broker: i32,
    pub(crate) directory: Uuid,
    pub(crate) is_in_sync: bool,
    pub(crate) role: Role,
}

/// A replica's part in its partition's reassignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Staying,
    Adding,
    Removing,
}

impl Cluster {
    pub(crate) fn of(image: &MetadataImage) -> Self {
        let mut cluster = Self::default();
        for broker in image.brokers() {
            let described = Broker {
                is_registered: true,
                epoch: broker.epoch,
                rack: broker.rack.clone(),
                is_active: broker.is_active(),
                is_cordoned: !broker.accepts_new_replicas(),
            };
            cluster.brokers.insert(broker.id, described);
        }
        for topic in image.topics() {
            let partitions = (0..).map_while(|index| topic.partition(index));
            let partitions = Vec::from_iter(partitions.map(Partition::of));
            for replica in partitions.iter().flat_map(|it| &it.replicas) {
                cluster.brokers.entry(replica.broker).or_default();
            }
            let (name, id) = (topic.name.clone(), topic.id);
            cluster.topics.insert(name, Topic { id, partitions });
        }
        cluster
    }

    /// A partition, and the id of its topic.
    pub(crate) fn partition(&self, topic: &str, index: i32) -> Option<(Uuid, &Partition)> {
        let topic = self.topics.get(topic)?;
        Some((
            topic.id,
            topic.partitions.get(usize::try_from(index).ok()?)?,
        ))
    }
}

impl Partition {
    pub(crate) fn of(image: &PartitionImage) -> Self {
        let replica = |&broker: &i32| Replica {
            broker,
            directory: image.directory(broker).unwrap_or_default(),
            is_in_sync: image.is_in_sync(broker),
            role: match &broker {
                it if image.adding_replicas.contains(it) => Role::Adding,
                it if image.removing_replicas.contains(it) => Role::Removing,
                _ => Role::Staying,
            },
        };
        Self {
            replicas: image.replicas.iter().map(replica).collect(),
            is_online: image.leader().is_some() && !image.recovering,
        }
    }

    pub(crate) fn replica(&self, broker: i32) -> Option<&Replica> {
        self.replicas.iter().find(|it| it.broker == broker)
    }

    pub(crate) fn role(&self, broker: i32) -> Option<Role> {
        self.replica(broker).map(|it| it.role)
    }

    pub(crate) fn is_reassigning(&self) -> bool {
        self.replicas.iter().any(|it| it.role != Role::Staying)
    }

    /// The replicas that it has once its reassignment is complete.
    pub(crate) fn target(&self) -> impl Iterator<Item = &Replica> + Clone {
        self.replicas.iter().filter(|it| it.role != Role::Removing)
    }
}
