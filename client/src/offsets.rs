//! ListOffsets (KIP-79), shared by the consumer and the admin client.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream::FuturesUnordered};
use ottla_core::time::Instant;
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        ListOffsetsRequest, ListOffsetsResponse,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    },
};

use crate::{
    client::{Client, ConnectionKind, Retry, TopicError},
    error::{BrokerError, RequestError},
    types::{IsolationLevel, OffsetAndTimestamp, OffsetSpec, TopicPartition, by_topic},
};

/// Why a request to a partition leader failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PartitionError {
    /// The broker returned an error.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The request got no usable response.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The partition's leader is not known.
    #[error("the partition has no leader")]
    NoLeader,
}

impl PartitionError {
    pub(crate) fn is_retriable(&self) -> bool {
        match self {
            Self::Broker(error) => error.code.is_retriable(),
            Self::Request(error) => error.is_retriable(),
            Self::NoLeader => true,
        }
    }
}

impl From<TopicError> for PartitionError {
    fn from(error: TopicError) -> Self {
        match error {
            TopicError::Request(error) => Self::Request(error),
            TopicError::Broker(error) => Self::Broker(error),
            TopicError::TimedOut => Self::NoLeader,
        }
    }
}

/// A result for each requested partition.
pub type PerPartition<T> = BTreeMap<TopicPartition, Result<T, PartitionError>>;

/// Whether `partition` has failed with a retriable error.
pub(crate) fn should_retry<T>(results: &PerPartition<T>, partition: &TopicPartition) -> bool {
    matches!(results.get(partition), Some(Err(error)) if error.is_retriable())
}

impl<I: Io> Client<I> {
    /// Groups partitions by leader. A partition without a known leader gets an error in `results`.
    pub(crate) async fn by_leader<V: Clone, T>(
        &self,
        requested: &BTreeMap<TopicPartition, V>,
        deadline: Instant,
        results: &mut PerPartition<T>,
    ) -> BTreeMap<i32, BTreeMap<TopicPartition, V>> {
        let mut metadata = self.metadata();
        let mut failure = None;
        for partition in requested.keys() {
            self.watch_topic(&partition.topic);
        }
        // Refresh after a non-retriable error too. Access may have been granted since, and an admin
        // client has no background refresh.
        let is_known = |topic: &Str| {
            let error = metadata.topic_errors.get(topic);
            metadata.topics.contains_key(topic) || error.is_some_and(|code| code.is_retriable())
        };
        if !requested.keys().all(|p| is_known(&p.topic)) {
            let left = deadline.since(self.io.now().monotonic);
            let refreshed = self.refresh_metadata(metadata.version);
            match self.io.timeout(left, refreshed).await {
                Some(Ok(refreshed)) => metadata = refreshed,
                Some(Err(error)) => failure = Some(PartitionError::Request(error)),
                None => failure = Some(PartitionError::NoLeader),
            }
        }
        let mut by_leader: BTreeMap<i32, BTreeMap<TopicPartition, V>> = BTreeMap::new();
        for (partition, value) in requested {
            let known = metadata.partition(&partition.topic, partition.partition);
            match known.map(|known| known.leader) {
                Some(Some(leader)) => {
                    let of_leader = by_leader.entry(leader).or_default();
                    of_leader.insert(partition.clone(), value.clone());
                }
                Some(None) => {
                    results.insert(partition.clone(), Err(PartitionError::NoLeader));
                }
                None => {
                    let code = metadata.topic_errors.get(&partition.topic).copied();
                    let code = code.unwrap_or(ErrorCode::UnknownTopicOrPartition);
                    let missing = || PartitionError::Broker(BrokerError::new(code));
                    let error = failure.clone().unwrap_or_else(missing);
                    results.insert(partition.clone(), Err(error));
                }
            }
        }
        by_leader
    }

    /// Requests offsets from the leaders, and retries retriable errors until `deadline`.
    pub(crate) async fn list_offsets(
        &self,
        requested: &BTreeMap<TopicPartition, OffsetSpec>,
        isolation: IsolationLevel,
        deadline: Instant,
    ) -> PerPartition<OffsetAndTimestamp> {
        let mut results = PerPartition::new();
        let mut remaining = requested.clone();
        let mut retry = Retry::until(self, deadline);
        loop {
            let seen = self.metadata().version;
            self.list_offsets_once(&remaining, isolation, deadline, |round| {
                results.extend(round)
            })
            .await;
            remaining.retain(|partition, _| should_retry(&results, partition));
            if remaining.is_empty() || !retry.backoff().await {
                return results;
            }
            // A failed refresh is ignored: the next attempt reports the error.
            let _ = self
                .refresh_metadata(seen.max(self.metadata().version))
                .await;
        }
    }

    /// Sends one request to each leader concurrently. `on_results` is called as each response
    /// arrives, so an unresponsive leader does not delay the others.
    pub(crate) async fn list_offsets_once(
        &self,
        requested: &BTreeMap<TopicPartition, OffsetSpec>,
        isolation: IsolationLevel,
        deadline: Instant,
        mut on_results: impl FnMut(PerPartition<OffsetAndTimestamp>) + Send,
    ) {
        let mut without_leader = PerPartition::new();
        let by_leader = self
            .by_leader(requested, deadline, &mut without_leader)
            .await;
        on_results(without_leader);
        let mut in_flight: FuturesUnordered<_> = by_leader
            .iter()
            .map(|(leader, partitions)| self.list_offsets_of(*leader, partitions, isolation))
            .collect();
        while let Some(results) = in_flight.next().await {
            on_results(results);
        }
    }

    async fn list_offsets_of(
        &self,
        leader: i32,
        requested: &BTreeMap<TopicPartition, OffsetSpec>,
        isolation: IsolationLevel,
    ) -> PerPartition<OffsetAndTimestamp> {
        let metadata = self.metadata();
        let topics = by_topic(requested, |partition, spec| {
            let epoch = metadata
                .leader(&partition.topic, partition.partition)
                .map_or(-1, |(_, e)| e);
            ListOffsetsPartition {
                partition_index: partition.partition,
                current_leader_epoch: epoch,
                timestamp: spec.timestamp(),
                ..Default::default()
            }
        });
        let timeout_ms =
            i32::try_from(self.config().request_timeout.as_millis()).unwrap_or(i32::MAX);
        let build = move |version: i16| ListOffsetsRequest {
            replica_id: -1,
            isolation_level: if version >= 2 { isolation.code() } else { 0 },
            topics: topics
                .into_iter()
                .map(|(name, partitions)| ListOffsetsTopic {
                    name,
                    partitions,
                    ..Default::default()
                })
                .collect(),
            timeout_ms,
            ..Default::default()
        };
        match self
            .call(leader, ConnectionKind::Main, i16::MAX, build)
            .await
        {
            Ok((version, response)) => parse_response(version, &response, requested),
            Err(error) => {
                let failed = |p: &TopicPartition| (p.clone(), Err(error.clone().into()));
                requested.keys().map(failed).collect()
            }
        }
    }
}

/// The first ListOffsets version that supports `MAX_TIMESTAMP` (KIP-734). An older leader treats
/// the sentinel as a time before all records and returns the first offset.
const MAX_TIMESTAMP: i16 = 7;

fn parse_response(
    version: i16,
    response: &ListOffsetsResponse,
    requested: &BTreeMap<TopicPartition, OffsetSpec>,
) -> PerPartition<OffsetAndTimestamp> {
    let missing = || Err(BrokerError::new(ErrorCode::UnknownServerError).into());
    let mut results: PerPartition<_> = requested.keys().map(|p| (p.clone(), missing())).collect();
    for topic in &response.topics {
        for entry in &topic.partitions {
            let partition = TopicPartition::new(topic.name.detach(), entry.partition_index);
            if let Some(slot) = results.get_mut(&partition) {
                *slot = BrokerError::check(entry.error_code, None)
                    .map(|()| OffsetAndTimestamp {
                        offset: entry.offset,
                        timestamp: entry.timestamp,
                        leader_epoch: entry.leader_epoch,
                    })
                    .map_err(PartitionError::Broker);
            }
        }
    }
    for (partition, spec) in requested {
        if *spec == OffsetSpec::MaxTimestamp && version < MAX_TIMESTAMP {
            let error = BrokerError::new(ErrorCode::UnsupportedVersion);
            results.insert(partition.clone(), Err(error.into()));
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use ottla_wire::messages::list_offsets_response::{
        ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
    };

    use super::*;

    #[test]
    fn max_timestamp_is_unsupported_before_list_offsets_v7() {
        let partition = TopicPartition::new("t", 0);
        let requested = BTreeMap::from([(partition.clone(), OffsetSpec::MaxTimestamp)]);
        let response = ListOffsetsResponse {
            topics: vec![ListOffsetsTopicResponse {
                name: "t".into(),
                partitions: vec![ListOffsetsPartitionResponse::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let result = |version| parse_response(version, &response, &requested).remove(&partition);
        assert!(result(7).is_some_and(|result| result.is_ok()));
        let unknown = BrokerError::new(ErrorCode::UnsupportedVersion);
        assert_eq!(result(6), Some(Err(unknown.into())));
    }
}
