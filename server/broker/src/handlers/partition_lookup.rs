//! Resolves the topics and partitions of a request, by name or by id (KIP-516).

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::security::acl::Operation;
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, Uuid};

use crate::{
    broker::Broker,
    security::Access,
    storage::{PartitionHandle, TopicPartition},
};

/// Returns the name of a requested topic. The metadata log is hidden from clients.
pub(super) fn resolve<I: Io>(
    broker: &Arc<Broker<I>>,
    name: &Str,
    id: Uuid,
    by_id: bool,
) -> Result<Arc<str>, ErrorCode> {
    if by_id {
        // A topic whose partitions failed to open exists only in the image.
        let known = broker.storage.topic_name(id).or_else(|| {
            let image = broker.metadata.cache.image();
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

/// Like [`resolve`], if the caller may perform an operation on the topic.
pub(super) fn resolve_for<I: Io>(
    broker: &Arc<Broker<I>>,
    (access, operation): (&Access<'_>, Operation),
    (name, id, by_id): (&Str, Uuid, bool),
) -> Result<Arc<str>, ErrorCode> {
    let name = resolve(broker, name, id, by_id)?;
    match access.allows_topic(operation, &name) {
        true => Ok(name),
        false => Err(ErrorCode::TopicAuthorizationFailed),
    }
}

/// Looks up a hosted partition by topic name.
pub(super) fn find<I: Io>(
    broker: &Arc<Broker<I>>,
    topic: &Str,
    partition: i32,
) -> Result<PartitionHandle<I>, ErrorCode> {
    let topic = resolve(broker, topic, Uuid::ZERO, false)?;
    find_hosted(broker, &TopicPartition::new(topic, partition), Uuid::ZERO)
}

/// Looks up a hosted partition. If the partition exists but is not open yet or its directory is
/// offline, the error makes clients refresh its leader instead of treating it as deleted.
///
/// The partition must belong to the topic `id`, or for a zero id to the topic that has the name in
/// the metadata. After a topic is recreated, storage and metadata may briefly disagree about which
/// topic has the name.
pub(super) fn find_hosted<I: Io>(
    broker: &Arc<Broker<I>>,
    name: &TopicPartition,
    id: Uuid,
) -> Result<PartitionHandle<I>, ErrorCode> {
    let expected_id = match id.is_zero() {
        true => broker.metadata.cache.image().topic_id(&name.topic),
        false => Some(id),
    };
    let has_expected_id = |partition: &PartitionHandle<I>| {
        let actual_id = partition.topic_id();
        // A partition without a readable topic id is offline, and reports that to its clients.
        actual_id.is_zero() || expected_id.is_none_or(|id| id == actual_id)
    };
    broker
        .storage
        .get(name)
        .filter(has_expected_id)
        .ok_or_else(|| {
            let image = broker.metadata.cache.image();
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

/// This broker's offline replicas. The metadata may still list the broker as their leader, if they
/// have no other replica. Clients retry a listed leader in a tight loop, but back off if there is
/// none.
pub(super) struct OfflineReplicas {
    node_id: i32,
    replicas: BTreeSet<TopicPartition>,
}

impl OfflineReplicas {
    pub(super) fn of<I: Io>(broker: &Broker<I>) -> Self {
        Self {
            node_id: broker.metadata.cache.node_id(),
            replicas: broker.storage.offline_replicas(),
        }
    }

    /// Whether `broker` is this broker and its replica of the partition is offline.
    pub(super) fn has(&self, broker: i32, topic: &str, partition: i32) -> bool {
        let is_offline = || {
            let name = TopicPartition::new(topic, partition);
            self.replicas.contains(&name)
        };
        broker == self.node_id && !self.replicas.is_empty() && is_offline()
    }
}

/// The items that occur more than once.
pub(super) fn duplicates<T: Ord>(named: impl Iterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    let mut duplicates = BTreeSet::new();
    for name in named {
        if let Some(name) = seen.replace(name) {
            duplicates.insert(name);
        }
    }
    duplicates
}

fn is_metadata(name: &str) -> bool {
    name == "__cluster_metadata"
}
