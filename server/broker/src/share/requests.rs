//! The requests that this node sends to other brokers for share groups.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use ottla_core::share::{ShareKey, StateBatch, StoredState, dead_letters::Destination};
use ottla_wire::{ApiRequest, ErrorCode, Str, Uuid, messages::*};

use crate::channel::Entry;

/// Defines the entry of one share state API. A request is for one group.
macro_rules! entry {
    ($name:ident($argument:ty): $request:ident, $schema:ident::$topic:ident,
     |$sent:pat_param| { $($field:ident: $value:expr),* }, |$result:pat_param| $state:expr) => {
        pub(super) struct $name(pub(super) ShareKey, pub(super) $argument);

        impl Entry for $name {
            type Request = $request;
            type Key = (Uuid, i32);
            type Outcome = Option<Result<StoredState, ErrorCode>>;

            fn key(&self) -> Self::Key {
                (self.0.topic_id, self.0.partition)
            }

            fn may_join(&self, first: &Self) -> bool {
                self.0.group == first.0.group
            }

            fn request(entries: Vec<Self>) -> $request {
                let (mut group_id, mut topics) = (Str::new(), BTreeMap::<Uuid, Vec<_>>::new());
                for Self(key, $sent) in entries {
                    let data = $schema::PartitionData { partition: key.partition, $($field: $value,)* ..Default::default() };
                    topics.entry(key.topic_id).or_default().push(data);
                    group_id = key.group;
                }
                let topics = topics.into_iter().map(|(topic_id, partitions)| $schema::$topic { topic_id, partitions, ..Default::default() });
                $request { group_id, topics: topics.collect(), ..Default::default() }
            }

            fn results(response: <$request as ApiRequest>::Response) -> BTreeMap<Self::Key, Self::Outcome> {
                let mut results = BTreeMap::new();
                for topic in response.results {
                    for partition in topic.partitions {
                        let (key, code) = ((topic.topic_id, partition.partition), ErrorCode::from(partition.error_code));
                        let $result = partition;
                        results.insert(key, Some(if code.is_none() { Ok($state) } else { Err(code) }));
                    }
                }
                results
            }
        }
    };
}

entry! {
    Initialize((i32, i64)): InitializeShareGroupStateRequest, initialize_share_group_state_request::InitializeStateData,
    |(state_epoch, start_offset)| { state_epoch: state_epoch, start_offset: start_offset },
    |_| StoredState::default()
}

entry! {
    Read(i32): ReadShareGroupStateRequest, read_share_group_state_request::ReadStateData,
    |epoch| { leader_epoch: epoch },
    |it| StoredState {
        state_epoch: it.state_epoch,
        start_offset: it.start_offset,
        batches: it.state_batches.iter().filter_map(|it| {
            StateBatch::parse((it.first_offset, it.last_offset), it.delivery_state, it.delivery_count)
        }).collect(),
        ..StoredState::default()
    }
}

entry! {
    Write(StoredState): WriteShareGroupStateRequest, write_share_group_state_request::WriteStateData,
    |change| {
        state_epoch: change.state_epoch,
        leader_epoch: change.leader_epoch,
        start_offset: change.start_offset,
        delivery_complete_count: change.complete_count,
        state_batches: change.batches.iter().map(|it| write_share_group_state_request::StateBatch {
            first_offset: it.first,
            last_offset: it.last,
            delivery_state: it.state as i8,
            delivery_count: it.delivery_count,
            ..Default::default()
        }).collect()
    },
    |_| StoredState::default()
}

entry! {
    Delete(()): DeleteShareGroupStateRequest, delete_share_group_state_request::DeleteStateData,
    |()| {}, |_| StoredState::default()
}

entry! {
    Summary(()): ReadShareGroupStateSummaryRequest, read_share_group_state_summary_request::ReadStateSummaryData,
    |()| {},
    |it| StoredState {
        state_epoch: it.state_epoch,
        leader_epoch: it.leader_epoch,
        start_offset: it.start_offset,
        complete_count: it.delivery_complete_count,
        batches: Vec::new(),
    }
}

/// A ListOffsets entry for the end of a partition.
pub(super) struct EndOffset(pub(super) Str, pub(super) i32);

impl Entry for EndOffset {
    type Request = ListOffsetsRequest;
    type Key = (Str, i32);
    type Outcome = Option<i64>;

    fn key(&self) -> Self::Key {
        (self.0.clone(), self.1)
    }

    fn request(entries: Vec<Self>) -> ListOffsetsRequest {
        use list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
        let mut topics = BTreeMap::<Str, Vec<_>>::new();
        for Self(topic, partition_index) in entries {
            topics.entry(topic).or_default().push(ListOffsetsPartition {
                partition_index,
                timestamp: -1,
                ..Default::default()
            });
        }
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| ListOffsetsTopic {
                name,
                partitions,
                ..Default::default()
            });
        ListOffsetsRequest {
            replica_id: -1,
            topics: topics.collect(),
            ..Default::default()
        }
    }

    fn results(response: ListOffsetsResponse) -> BTreeMap<Self::Key, Option<i64>> {
        let results = response.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions.map(|it| {
                (
                    (topic.name.clone(), it.partition_index),
                    (it.error_code == 0).then_some(it.offset),
                )
            })
        });
        results.collect()
    }
}

/// How long a batch of dead letters waits for its commit. A channel waits longer for its response.
pub(super) const APPEND_TIMEOUT: Duration = Duration::from_secs(5);

/// A batch of dead letters. Every broker that has the feature identifies its topic by id.
pub(super) struct Append(pub(super) Destination, pub(super) Bytes);

impl Entry for Append {
    type Request = ProduceRequest;
    type Key = (Uuid, i32);
    type Outcome = Option<Result<(), String>>;

    fn key(&self) -> Self::Key {
        (self.0.topic_id, self.0.partition)
    }

    /// Counts each KiB, which bounds the size of a request.
    fn partitions(&self) -> usize {
        1 + (self.1.len() >> 10)
    }

    fn request(entries: Vec<Self>) -> ProduceRequest {
        use produce_request::{PartitionProduceData, TopicProduceData};
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for Self(to, batch) in entries {
            let partitions = topics.entry((to.topic_id, to.topic)).or_default();
            partitions.push(PartitionProduceData {
                index: to.partition,
                records: Some(batch),
                ..Default::default()
            });
        }
        let topic = |((topic_id, name), partition_data)| TopicProduceData {
            name,
            topic_id,
            partition_data,
            ..Default::default()
        };
        ProduceRequest {
            acks: -1,
            timeout_ms: APPEND_TIMEOUT.as_millis() as i32,
            topic_data: topics.into_iter().map(topic).collect(),
            ..Default::default()
        }
    }

    fn results(response: ProduceResponse) -> BTreeMap<Self::Key, Self::Outcome> {
        let results = response.responses.iter().flat_map(|topic| {
            topic.partition_responses.iter().map(|it| {
                let outcome = match (ErrorCode::from(it.error_code), &it.error_message) {
                    (ErrorCode::None, _) => Ok(()),
                    (code, None) => Err(code.to_string()),
                    (code, Some(message)) => Err(format!("{code}: {message}")),
                };
                ((topic.topic_id, it.index), Some(outcome))
            })
        });
        results.collect()
    }
}
