//! Looks up offsets and sizes. What a broker does not return is absent from the result, so that a
//! page still renders while a broker is down.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use ottla_client::{
    IsolationLevel, OffsetSpec, Partition, Topic, TopicPartition,
    admin::{AdminError, LogDir},
};

use crate::{error::ApiError, identity::Identity};

pub(crate) type PerPartition = BTreeMap<TopicPartition, i64>;

pub(crate) async fn describe_topic(identity: &Identity, name: &str) -> Result<Topic, ApiError> {
    let described = identity.reader.describe_topic(name).await;
    described.map_err(|error| ApiError::from(error).about(format_args!("topic {name}")))
}

/// All partitions of `topic`, or only the one selected.
pub(crate) fn select_partitions(
    topic: &Topic,
    only: Option<i32>,
) -> Result<Vec<TopicPartition>, ApiError> {
    let all = topic.partitions.iter().map(|it| key(topic, it));
    let selected = Vec::from_iter(all.filter(|it| only.is_none_or(|only| only == it.partition)));
    match only {
        Some(only) if selected.is_empty() => Err(ApiError::invalid(format!(
            "topic {} has no partition {only}",
            topic.name
        ))),
        _ => Ok(selected),
    }
}

pub(super) fn key(topic: &Topic, partition: &Partition) -> TopicPartition {
    TopicPartition::new(topic.name.clone(), partition.index)
}

/// The partitions that have a leader. Requests for the others would be retried in vain.
pub(crate) fn online(topics: &[Topic]) -> Vec<TopicPartition> {
    let mut online = Vec::new();
    for topic in topics {
        let led = topic.partitions.iter().filter(|it| it.leader.is_some());
        online.extend(led.map(|it| key(topic, it)));
    }
    online
}

pub(crate) async fn offsets(
    identity: &Identity,
    partitions: &[TopicPartition],
    spec: OffsetSpec,
) -> PerPartition {
    isolated_offsets(identity, partitions, spec, IsolationLevel::ReadUncommitted).await
}

pub(crate) async fn isolated_offsets(
    identity: &Identity,
    partitions: &[TopicPartition],
    spec: OffsetSpec,
    isolation: IsolationLevel,
) -> PerPartition {
    let requested = partitions.iter().map(|it| (it.clone(), spec)).collect();
    let found = identity.reader.list_offsets(&requested, isolation).await;
    let found = found.into_iter();
    found
        .filter_map(|(partition, result)| Some((partition, result.ok()?.offset)))
        .collect()
}

/// The log directories of each broker, requested concurrently.
pub(super) async fn log_dirs(
    identity: &Identity,
    brokers: BTreeSet<i32>,
) -> BTreeMap<i32, Result<Vec<LogDir>, AdminError>> {
    let of_broker = |id: i32| async move {
        let described = identity.reader.describe_log_dirs(&[id]).await;
        described.unwrap_or_else(|error| BTreeMap::from([(id, Err(error))]))
    };
    let results = join_all(brokers.into_iter().map(of_broker)).await;
    results.into_iter().flatten().collect()
}

/// The size in bytes of each partition's largest replica on the leaders of `topics`.
pub(super) async fn sizes(identity: &Identity, topics: &[Topic]) -> PerPartition {
    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let leaders = partitions.filter_map(|it| it.leader).collect();
    let dirs = log_dirs(identity, leaders).await.into_values();
    let mut sizes = PerPartition::new();
    for (partition, replica) in dirs.flatten().flatten().flat_map(|dir| dir.replicas) {
        let size = sizes.entry(partition).or_default();
        *size = replica.size.max(*size);
    }
    sizes
}
