//! Describes consumer, share and streams groups, and administers the offsets of share groups.

use std::collections::BTreeMap;

use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, messages::*};

use super::{Admin, AdminError, GroupDescription, MemberDescription};
use crate::{
    error::{BrokerError, RequestError},
    types::{TopicPartition, by_topic},
};

/// A share group's progress in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareOffset {
    /// Every earlier record is done. `None` until a member has fetched from the partition.
    pub start_offset: Option<i64>,
    /// The number of records that are not done, if it is known.
    pub lag: Option<i64>,
}

/// Calls one of the three describe APIs. `None` if the group has another type, or if the broker
/// lacks the API.
macro_rules! describe {
    ($admin:expr, $id:expr, $request:ident, $kind:literal, |$group:ident| $assignor:expr, |$member:ident| $instance:expr, $assignment:expr) => {{
        let build = |_| $request {
            group_ids: vec![$id.clone()],
            ..Default::default()
        };
        match $admin
            .call_coordinator($id, build, |it| {
                it.groups.first().map_or(0, |it| it.error_code)
            })
            .await
        {
            Err(AdminError::Request(RequestError::UnsupportedVersion { .. })) => None,
            Err(error) => return Err(error),
            Ok((coordinator, response)) => match response.groups.first() {
                Some($group)
                    if !matches!(
                        $group.error_code.into(),
                        ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion
                    ) =>
                {
                    BrokerError::check($group.error_code, $group.error_message.as_deref())?;
                    let members = $group.members.iter().map(|$member| MemberDescription {
                        member_id: $member.member_id.detach(),
                        group_instance_id: $instance,
                        client_id: $member.client_id.detach(),
                        host: $member.client_host.detach(),
                        assignment: $assignment
                            .flat_map(|(topic, partitions)| named(topic, partitions))
                            .collect(),
                    });
                    Some(GroupDescription {
                        group_id: $id.clone(),
                        state: $group.group_state.detach(),
                        protocol_type: $kind.into(),
                        protocol: $assignor,
                        coordinator,
                        members: members.collect(),
                    })
                }
                _ => None,
            },
        }
    }};
}

fn named(topic: &Str, partitions: &[i32]) -> Vec<TopicPartition> {
    let topic = topic.detach();
    partitions
        .iter()
        .map(|index| TopicPartition::new(topic.clone(), *index))
        .collect()
}

/// The topics that a subtopology of a streams group consumes.
fn inputs<'a>(
    group: &'a streams_group_describe_response::DescribedGroup,
    id: &'a Str,
) -> impl Iterator<Item = &'a Str> {
    let subtopologies = group
        .topology
        .iter()
        .flat_map(|it| it.subtopologies.iter().flatten());
    let own = subtopologies.filter(move |it| it.subtopology_id == *id);
    own.flat_map(|it| {
        it.source_topics
            .iter()
            .chain(it.repartition_source_topics.iter().map(|it| &it.name))
    })
}

impl<I: Io> Admin<I> {
    /// Describes a group that is not classic. A streams member's assignment is the input of its
    /// active tasks.
    pub(super) async fn describe_server_assigned_group(
        &self,
        id: &Str,
    ) -> Result<Option<GroupDescription>, AdminError> {
        let mut found = describe!(
            self,
            id,
            ConsumerGroupDescribeRequest,
            "consumer",
            |group| group.assignor_name.detach(),
            |member| member.instance_id.as_ref().map(Str::detach),
            member
                .assignment
                .topic_partitions
                .iter()
                .map(|it| (&it.topic_name, &it.partitions))
        );
        if found.is_none() {
            found = describe!(
                self,
                id,
                ShareGroupDescribeRequest,
                "share",
                |group| group.assignor_name.detach(),
                |member| None,
                member
                    .assignment
                    .topic_partitions
                    .iter()
                    .map(|it| (&it.topic_name, &it.partitions))
            );
        }
        if found.is_none() {
            found = describe!(
                self,
                id,
                StreamsGroupDescribeRequest,
                "streams",
                |group| "sticky".into(),
                |member| member.instance_id.as_ref().map(Str::detach),
                member.assignment.active_tasks.iter().flat_map(|it| {
                    inputs(group, &it.subtopology_id).map(|topic| (topic, &it.partitions))
                })
            );
        }
        Ok(found)
    }

    /// The progress of a share group in each partition for which it has state.
    ///
    /// # Errors
    /// If the coordinator cannot be reached, or reports an error for the group or a partition.
    pub async fn list_share_offsets(
        &self,
        group: impl Into<Str>,
    ) -> Result<BTreeMap<TopicPartition, ShareOffset>, AdminError> {
        use describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as Group;
        let group = group.into();
        let build = |_| DescribeShareGroupOffsetsRequest {
            groups: vec![Group {
                group_id: group.clone(),
                topics: None,
                ..Default::default()
            }],
            ..Default::default()
        };
        let (_, response) = self
            .call_coordinator(&group, build, |it| {
                it.groups.first().map_or(0, |it| it.error_code)
            })
            .await?;
        let (mut offsets, known) = (BTreeMap::new(), |value: i64| (value >= 0).then_some(value));
        for group in &response.groups {
            BrokerError::check(group.error_code, group.error_message.as_deref())?;
            for topic in &group.topics {
                for it in &topic.partitions {
                    BrokerError::check(it.error_code, it.error_message.as_deref())?;
                    let offset = ShareOffset {
                        start_offset: known(it.start_offset),
                        lag: known(it.lag),
                    };
                    offsets.insert(
                        TopicPartition::new(topic.topic_name.detach(), it.partition_index),
                        offset,
                    );
                }
            }
        }
        Ok(offsets)
    }

    /// Sets the start offsets of an empty share group, and discards its delivery counts there.
    ///
    /// # Errors
    /// If the coordinator cannot be reached, or reports an error for the group or a partition.
    pub async fn alter_share_offsets(
        &self,
        group: impl Into<Str>,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<(), AdminError> {
        use alter_share_group_offsets_request::{
            AlterShareGroupOffsetsRequestPartition as Partition,
            AlterShareGroupOffsetsRequestTopic as Topic,
        };
        let group = group.into();
        let topics = by_topic(offsets, |it, &start_offset| Partition {
            partition_index: it.partition,
            start_offset,
            ..Default::default()
        });
        let topics = topics.into_iter().map(|(topic_name, partitions)| Topic {
            topic_name,
            partitions,
            ..Default::default()
        });
        let request = AlterShareGroupOffsetsRequest {
            group_id: group.clone(),
            topics: topics.collect(),
            ..Default::default()
        };
        let (_, response) = self
            .call_coordinator(&group, |_| request.clone(), |it| it.error_code)
            .await?;
        BrokerError::check(response.error_code, response.error_message.as_deref())?;
        let mut partitions = response.responses.iter().flat_map(|it| &it.partitions);
        Ok(partitions
            .try_for_each(|it| BrokerError::check(it.error_code, it.error_message.as_deref()))?)
    }
}
