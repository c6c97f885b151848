//! OffsetFetch (9): one group in versions 1 to 7, several from version 8 on.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use ottla_core::{
    group::{
        Request, Response,
        request::{FetchedOffset, FetchedTopic, OffsetFetch, TopicName},
    },
    security::acl::{Operation, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        OffsetFetchRequest, OffsetFetchResponse,
        offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics},
        offset_fetch_response::{
            OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
            OffsetFetchResponseTopic, OffsetFetchResponseTopics,
        },
    },
};

use super::shared::{call_coordinator, code_of, resolve};
use crate::{
    broker::Broker, context::RequestContext, handlers::listing::Listing, security::Access,
};

/// Returns the committed offsets of the requested partitions, or of all for a null topic list.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    if context.api_version < 8 {
        return one_group(broker, context, request).await;
    }
    let mut response = OffsetFetchResponse::default();
    let (access, mut seen) = (broker.access(context), BTreeSet::new());
    let mut listing = Listing::default();
    for group in request.groups {
        // Duplicate group ids get one result.
        if !seen.insert(group.group_id.clone()) {
            continue;
        }
        let fetched = match listing.is_full() {
            false => fetch(broker, &access, group, request.require_stable).await,
            true => OffsetFetchResponseGroup {
                group_id: group.group_id,
                error_code: ErrorCode::InvalidRequest as i16,
                ..Default::default()
            },
        };
        listing.add::<OffsetFetchResponseTopics>(fetched.topics.len());
        for topic in &fetched.topics {
            listing.add::<OffsetFetchResponsePartitions>(topic.partitions.len());
            let metadata = topic.partitions.iter().flat_map(|it| &it.metadata);
            listing.add_texts(metadata.chain([&topic.name]));
        }
        response.groups.push(fetched);
    }
    response
}

/// Fetches one group's offsets, in the format of version 8 and later.
async fn fetch<I: Io>(
    broker: &Arc<Broker<I>>,
    access: &Access<'_>,
    group: OffsetFetchRequestGroup,
    require_stable: bool,
) -> OffsetFetchResponseGroup {
    let context = access.context;
    let by_id = context.api_version >= 10;
    let mut group_response = OffsetFetchResponseGroup {
        group_id: group.group_id.clone(),
        ..Default::default()
    };
    if !access.allows(Operation::DESCRIBE, (ResourceType::GROUP, &group.group_id)) {
        group_response.error_code = ErrorCode::GroupAuthorizationFailed as i16;
        return group_response;
    }
    let topics = group
        .topics
        .map(|topics| resolve_all(access, topics, by_id, &mut group_response));
    let all = topics.is_none();
    let requested = OffsetFetch {
        group_id: group.group_id.clone(),
        topics,
        require_stable,
        member: Some((group.member_id.unwrap_or_default(), group.member_epoch))
            .filter(|(id, epoch)| !id.is_empty() || *epoch >= 0),
    };
    let requested = Request::OffsetFetch(requested);
    match call_coordinator(broker, context, &group.group_id, requested).await {
        Response::OffsetFetch(Ok(topics)) => {
            let image = broker.metadata.cache.image();
            let failed = group_response.topics.len();
            for mut topic in topics {
                let id = if all {
                    let id = image.topic_id(&topic.topic.name).unwrap_or(Uuid::ZERO);
                    remove_stale_offsets(&mut topic, id);
                    id
                } else {
                    topic.topic.id
                };
                let name = (ResourceType::TOPIC, &*topic.topic.name);
                if all
                    && (topic.partitions.is_empty()
                        || !access.has_in(&image, Operation::DESCRIBE, name))
                {
                    continue;
                }
                // A response with topic ids cannot represent a deleted topic.
                if !by_id || id != Uuid::ZERO {
                    group_response
                        .topics
                        .push(newer_topic(topic, if by_id { id } else { Uuid::ZERO }));
                }
            }
            // Kafka lists the unknown and the forbidden topics last.
            group_response.topics.rotate_left(failed);
        }
        Response::OffsetFetch(Err(error)) => {
            group_response.error_code = error.code();
            group_response.topics.clear();
        }
        _ => unreachable!("the response type matches the request"),
    }
    group_response
}

/// The topics to look up. The others get their errors in `response`.
fn resolve_all(
    access: &Access<'_>,
    topics: Vec<OffsetFetchRequestTopics>,
    by_id: bool,
    response: &mut OffsetFetchResponseGroup,
) -> Vec<(TopicName, Vec<i32>)> {
    let (image, mut known) = (access.cache().image(), Vec::with_capacity(topics.len()));
    for topic in deduplicate(topics) {
        match resolve(
            &image,
            (access, Operation::DESCRIBE),
            &topic.name,
            topic.topic_id,
            by_id,
        ) {
            Ok(name) => known.push((name, topic.partition_indexes)),
            // An offset may outlive its topic's metadata, so an unknown name is still looked up. An
            // unknown id cannot be.
            Err(ErrorCode::UnknownTopicOrPartition) => {
                let (name, id) = (topic.name, Uuid::ZERO);
                known.push((TopicName { name, id }, topic.partition_indexes));
            }
            Err(error) => response.topics.push(unknown(topic, error)),
        }
    }
    known
}

/// Removes duplicate partitions, preserving order. An offset's metadata can be a thousand times
/// larger than its request entry, and clients keep only one offset per partition.
fn deduplicate(topics: Vec<OffsetFetchRequestTopics>) -> Vec<OffsetFetchRequestTopics> {
    let mut positions = BTreeMap::new();
    let mut merged: Vec<OffsetFetchRequestTopics> = Vec::with_capacity(topics.len());
    for topic in topics {
        match positions.entry((topic.name.clone(), topic.topic_id)) {
            Entry::Vacant(position) => {
                position.insert(merged.len());
                merged.push(topic);
            }
            Entry::Occupied(position) => {
                let partitions = &mut merged[*position.get()].partition_indexes;
                partitions.extend(topic.partition_indexes);
            }
        }
    }
    for topic in &mut merged {
        let mut seen = BTreeSet::new();
        topic.partition_indexes.retain(|index| seen.insert(*index));
    }
    merged
}

/// Removes offsets that were committed for an earlier topic with the same name.
fn remove_stale_offsets(topic: &mut FetchedTopic, id: Uuid) {
    let is_unknown = |id| id == Uuid::ZERO;
    topic
        .partitions
        .retain(|p| is_unknown(id) || is_unknown(p.topic_id) || p.topic_id == id);
}

fn unknown(topic: OffsetFetchRequestTopics, error: ErrorCode) -> OffsetFetchResponseTopics {
    let partitions =
        topic
            .partition_indexes
            .into_iter()
            .map(|partition_index| OffsetFetchResponsePartitions {
                partition_index,
                committed_offset: -1,
                committed_leader_epoch: -1,
                metadata: Some(Str::new()),
                error_code: error as i16,
                ..Default::default()
            });
    OffsetFetchResponseTopics {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
        ..Default::default()
    }
}

fn newer_topic(topic: FetchedTopic, topic_id: Uuid) -> OffsetFetchResponseTopics {
    let partitions =
        topic
            .partitions
            .into_iter()
            .map(|p: FetchedOffset| OffsetFetchResponsePartitions {
                partition_index: p.partition,
                committed_offset: p.offset,
                committed_leader_epoch: p.leader_epoch,
                metadata: Some(p.metadata),
                error_code: code_of(p.error),
                ..Default::default()
            });
    OffsetFetchResponseTopics {
        name: topic.topic.name,
        topic_id,
        partitions: partitions.collect(),
        ..Default::default()
    }
}

/// Handles versions 1 to 7, which have a single group.
async fn one_group<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let requested: Option<Vec<(Str, Vec<i32>)>> = request.topics.map(|topics| {
        topics
            .into_iter()
            .map(|t| (t.name, t.partition_indexes))
            .collect()
    });
    let group = OffsetFetchRequestGroup {
        group_id: request.group_id,
        topics: requested.clone().map(|topics| {
            topics
                .into_iter()
                .map(|(name, partition_indexes)| OffsetFetchRequestTopics {
                    name,
                    partition_indexes,
                    ..Default::default()
                })
                .collect()
        }),
        ..Default::default()
    };
    let group_response = fetch(
        broker,
        &broker.access(context),
        group,
        request.require_stable,
    )
    .await;
    // Version 1 has no group-level error, so each partition carries it.
    let topics = if group_response.error_code != 0 && context.api_version < 2 {
        failed_topics(requested.unwrap_or_default(), group_response.error_code)
    } else {
        group_response.topics.into_iter().map(older_topic).collect()
    };
    OffsetFetchResponse {
        topics,
        error_code: group_response.error_code,
        ..Default::default()
    }
}

fn failed_topics(topics: Vec<(Str, Vec<i32>)>, error_code: i16) -> Vec<OffsetFetchResponseTopic> {
    let failed = |partition_index| OffsetFetchResponsePartition {
        partition_index,
        committed_offset: -1,
        metadata: Some(Str::new()),
        error_code,
        ..Default::default()
    };
    topics
        .into_iter()
        .map(|(name, partitions)| OffsetFetchResponseTopic {
            name,
            partitions: partitions.into_iter().map(failed).collect(),
            ..Default::default()
        })
        .collect()
}

fn older_topic(topic: OffsetFetchResponseTopics) -> OffsetFetchResponseTopic {
    let partitions = topic
        .partitions
        .into_iter()
        .map(|p| OffsetFetchResponsePartition {
            partition_index: p.partition_index,
            committed_offset: p.committed_offset,
            committed_leader_epoch: p.committed_leader_epoch,
            metadata: p.metadata,
            error_code: p.error_code,
            ..Default::default()
        });
    OffsetFetchResponseTopic {
        name: topic.name,
        partitions: partitions.collect(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_partitions_are_removed_across_repeated_topics() {
        let topic = |name: &str, id, partitions: &[i32]| OffsetFetchRequestTopics {
            name: name.into(),
            topic_id: Uuid::from_parts(0, id),
            partition_indexes: partitions.to_vec(),
            ..Default::default()
        };
        let requested = vec![
            topic("b", 0, &[2, 0, 2]),
            topic("a", 0, &[]),
            topic("b", 0, &[0, 1]),
            topic("", 7, &[1]),
            topic("", 8, &[1]),
        ];
        let expected = [
            topic("b", 0, &[2, 0, 1]),
            topic("a", 0, &[]),
            topic("", 7, &[1]),
            topic("", 8, &[1]),
        ];
        assert_eq!(deduplicate(requested), expected);
    }

    #[test]
    fn offsets_of_an_earlier_topic_with_the_same_name_are_omitted() {
        let [old, new] = [1, 2].map(|n| Uuid::from_parts(0, n));
        let stored = |partition, topic_id| FetchedOffset {
            partition,
            offset: 5,
            leader_epoch: -1,
            metadata: Str::new(),
            topic_id,
            error: None,
        };
        let topic = FetchedTopic {
            topic: TopicName::default(),
            partitions: vec![stored(0, old), stored(1, new), stored(2, Uuid::ZERO)],
        };
        for (id, left) in [(new, vec![1, 2]), (Uuid::ZERO, vec![0, 1, 2])] {
            let mut topic = topic.clone();
            remove_stale_offsets(&mut topic, id);
            let partitions: Vec<i32> = topic.partitions.iter().map(|p| p.partition).collect();
            assert_eq!(partitions, left);
        }
    }
}
