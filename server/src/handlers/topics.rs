//! Which topic a request means: by name, or by id (KIP-516).

use std::{collections::BTreeSet, sync::Arc};

use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, Uuid};

use crate::{
    broker::Broker,
    storage::{PartitionHandle, TopicPartition},
};

/// The name of the topic that a request names, or the code that says why not. The metadata log is no
/// topic to clients.
pub(super) fn resolve<I: Io>(
    broker: &Arc<Broker<I>>,
    name: &Str,
    id: Uuid,
    by_id: bool,
) -> Result<Arc<str>, ErrorCode> {
    if by_id {
        // A topic whose partitions could not be opened is in the image alone.
        let known = broker.storage.topic_name(id).or_else(|| {
            let image = broker.metadata.image();
            image.topic_name(id).map(|name| Arc::from(name.as_str()))
        });
        return known
            .filter(|name| !is_metadata(name))
            .ok_or(ErrorCode::UnknownTopicId);
    }
    if is_metadata(name) {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }
    Ok(Arc::from(name.as_str()))
}

/// The partition that a request names.
pub(super) fn find<I: Io>(
    broker: &Arc<Broker<I>>,
    topic: &Str,
    partition: i32,
) -> Result<PartitionHandle<I>, ErrorCode> {
    let topic = resolve(broker, topic, Uuid::ZERO, false)?;
    held(broker, &TopicPartition::new(topic, partition), Uuid::ZERO)
}

/// The partition of that name. One that this node should hold and does not is still to be opened, or lies in a directory
/// that is lost: its clients are to look for its leader again, not to forget it.
///
/// Who asks for a topic by its `id` (zero: by its name) is given nothing of another one that had the name before, or has it now:
/// for a while this node may hold the one while its metadata has the other. A name stands for what has it in the metadata.
pub(super) fn held<I: Io>(
    broker: &Arc<Broker<I>>,
    name: &TopicPartition,
    id: Uuid,
) -> Result<PartitionHandle<I>, ErrorCode> {
    let meant = match id.is_zero() {
        true => broker.metadata.image().topic_id(&name.topic),
        false => Some(id),
    };
    let is_meant = |held: &PartitionHandle<I>| {
        let of = held.topic_id();
        // One whose folder cannot say so is offline, which its clients are told.
        of.is_zero() || meant.is_none_or(|id| id == of)
    };
    broker.storage.get(name).filter(is_meant).ok_or_else(|| {
        let image = broker.metadata.image();
        let topic = image.topic(&name.topic);
        if !id.is_zero() && topic.is_some_and(|topic| topic.id != id) {
            return ErrorCode::UnknownTopicId;
        }
        let known = topic.and_then(|topic| topic.partition(name.partition));
        match known {
            None => ErrorCode::UnknownTopicOrPartition,
            Some(_) if broker.storage.is_replica_offline(name) => ErrorCode::KafkaStorageError,
            Some(_) => ErrorCode::NotLeaderOrFollower,
        }
    })
}

/// Partitions that this node cannot serve though the metadata may say that it leads them: nobody else can where there is no
/// other replica. A client that is shown a leader asks it again and again, without a pause; one that is shown none waits.
pub(super) struct Unserved {
    node_id: i32,
    replicas: BTreeSet<TopicPartition>,
}

impl Unserved {
    pub(super) fn by<I: Io>(broker: &Broker<I>) -> Self {
        Self {
            node_id: broker.metadata.node_id(),
            replicas: broker.storage.offline_replicas(),
        }
    }

    /// Whether it is this broker that cannot serve the partition.
    pub(super) fn has(&self, broker: i32, topic: &str, partition: i32) -> bool {
        let is_lost = || {
            let name = TopicPartition::new(topic, partition);
            self.replicas.contains(&name)
        };
        broker == self.node_id && !self.replicas.is_empty() && is_lost()
    }
}

/// What a request names more than once.
pub(super) fn twice<T: Ord>(named: impl Iterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    let mut twice = BTreeSet::new();
    for name in named {
        if let Some(name) = seen.replace(name) {
            twice.insert(name);
        }
    }
    twice
}

fn is_metadata(name: &str) -> bool {
    name == "__cluster_metadata"
}
