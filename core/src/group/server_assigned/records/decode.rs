//! Restores a modern group from the values of its records.

use alloc::vec::Vec;

use bytes::Bytes;
use ottla_wire::group::{share_group_state_partition_metadata_value::TopicPartitionsInfo, *};

use super::{Consumer, Part, STANDBY_REPLICAS, Share, Streams, first_state};
use crate::{
    coordinator::unversioned,
    group::{
        request::Protocol,
        server_assigned::{
            ModernGroup,
            member::{ClassicProfile, Current, MemberState, Process, Profile, Subscription},
            state::Resolved,
            tasks::{Held, Listed, Tasks, listed_tasks, listed_topics},
        },
    },
    time::Timestamp,
};

/// The assignment epoch of each partition in a list. Kafka before 4.3 wrote none.
macro_rules! epochs {
    ($list:expr, $default:expr) => {
        $list.iter().flat_map(|item| {
            let stored = item.assignment_epochs.iter().flatten().copied();
            stored
                .chain(core::iter::repeat($default))
                .take(item.partitions.len())
        })
    };
}

fn held(tasks: &Listed<'_>, epochs: impl Iterator<Item = i32>, default: i32) -> Held {
    tasks
        .tasks()
        .zip(epochs.chain(core::iter::repeat(default)))
        .collect()
}

impl ModernGroup {
    /// Applies a record's value. Returns `None` if it does not parse.
    pub(in crate::group::server_assigned) fn restore(
        &mut self,
        part: &Part,
        bytes: &Bytes,
    ) -> Option<()> {
        match part {
            Part::Epoch => self.restore_epoch(bytes)?,
            // The three types have the same schema.
            Part::AssignmentEpoch => {
                let value: ConsumerGroupTargetAssignmentMetadataValue = unversioned(bytes)?;
                self.assignment_epoch = value.assignment_epoch.max(1);
                self.assignment_timestamp = Timestamp(value.assignment_timestamp);
            }
            Part::Member(id) => {
                self.members.entry(id.clone()).or_default().profile = self.decode_profile(bytes)?
            }
            Part::Target(id) => {
                self.members.entry(id.clone()).or_default().target = self.decode_target(bytes)?
            }
            Part::Current(id) => {
                self.members.entry(id.clone()).or_default().current = self.decode_current(bytes)?
            }
            Part::Regex(regex) => {
                let value: ConsumerGroupRegularExpressionValue = unversioned(bytes)?;
                let resolved = Resolved {
                    topics: value.topics.into_iter().collect(),
                    timestamp: Timestamp(value.timestamp),
                    checked: None,
                };
                self.regexes.insert(regex.clone(), resolved);
            }
            Part::SharePartitions => {
                let value: ShareGroupStatePartitionMetadataValue = unversioned(bytes)?;
                let entry = |it: TopicPartitionsInfo| {
                    (
                        it.topic_id,
                        (it.topic_name, it.partitions.into_iter().collect()),
                    )
                };
                self.share.initializing =
                    value.initializing_topics.into_iter().map(entry).collect();
                self.share.initialized = value.initialized_topics.into_iter().map(entry).collect();
                self.share.deleting = value
                    .deleting_topics
                    .into_iter()
                    .map(|it| (it.topic_id, it.topic_name))
                    .collect();
            }
            Part::Topology => {
                let topology = self.streams.topology.insert(unversioned(bytes)?);
                topology
                    .subtopologies
                    .sort_by(|a, b| a.subtopology_id.cmp(&b.subtopology_id));
            }
            Part::PartitionMetadata => {}
        }
        Some(())
    }

    fn restore_epoch(&mut self, bytes: &Bytes) -> Option<()> {
        (self.epoch, self.metadata_hash) = match self.kind {
            Consumer => unversioned(bytes)
                .map(|it: ConsumerGroupMetadataValue| (it.epoch, it.metadata_hash))?,
            Share => unversioned(bytes)
                .map(|it: ShareGroupMetadataValue| (it.epoch, it.metadata_hash))?,
            Streams => {
                let value: StreamsGroupMetadataValue = unversioned(bytes)?;
                let replicas = value
                    .last_assignment_configs
                    .iter()
                    .flatten()
                    .find(|it| it.key == STANDBY_REPLICAS);
                self.streams.standby_replicas = replicas.and_then(|it| it.value.parse().ok());
                self.streams.is_ready = value.validated_topology_epoch >= 0;
                (value.epoch, value.metadata_hash)
            }
        };
        Some(())
    }

    fn decode_profile(&self, bytes: &Bytes) -> Option<Profile> {
        match self.kind {
            Consumer => unversioned(bytes).map(|it| self.consumer_profile(it)),
            Share => unversioned(bytes).map(|it: ShareGroupMemberMetadataValue| Profile {
                rack_id: it.rack_id,
                client_id: it.client_id,
                client_host: it.client_host,
                subscription: Subscription {
                    topics: self.intern(&it.subscribed_topic_names),
                    ..Subscription::default()
                },
                ..Profile::default()
            }),
            Streams => unversioned(bytes).map(|it: StreamsGroupMemberMetadataValue| {
                let mut tags: Vec<_> = it
                    .client_tags
                    .into_iter()
                    .map(|it| (it.key, it.value))
                    .collect();
                tags.sort();
                Profile {
                    instance_id: it.instance_id,
                    rack_id: it.rack_id,
                    client_id: it.client_id,
                    client_host: it.client_host,
                    rebalance_timeout_ms: it.rebalance_timeout_ms,
                    process: Process {
                        id: it.process_id,
                        topology_epoch: it.topology_epoch,
                        endpoint: it.user_endpoint.map(|it| (it.host, it.port)),
                        tags,
                    },
                    ..Profile::default()
                }
            }),
        }
    }

    fn consumer_profile(&self, value: ConsumerGroupMemberMetadataValue) -> Profile {
        let classic = value
            .classic_member_metadata
            .filter(|it| !it.supported_protocols.is_empty());
        Profile {
            instance_id: value.instance_id,
            rack_id: value.rack_id,
            client_id: value.client_id,
            client_host: value.client_host,
            rebalance_timeout_ms: value.rebalance_timeout_ms,
            subscription: Subscription {
                topics: self.intern(&value.subscribed_topic_names),
                regex: value.subscribed_topic_regex.filter(|it| !it.is_empty()),
                assignor: value.server_assignor,
            },
            classic: classic.map(|it| ClassicProfile {
                session_timeout_ms: it.session_timeout_ms,
                protocols: it
                    .supported_protocols
                    .into_iter()
                    .map(|it| Protocol {
                        name: it.name,
                        metadata: it.metadata,
                    })
                    .collect(),
            }),
            process: Process::default(),
        }
    }

    fn decode_target(&self, bytes: &Bytes) -> Option<Tasks> {
        if self.kind == Streams {
            let it: StreamsGroupTargetAssignmentMemberValue = unversioned(bytes)?;
            return Some(
                listed_tasks!([&it.active_tasks, &it.standby_tasks, &it.warmup_tasks])
                    .tasks()
                    .collect(),
            );
        }
        // A share group's record has the same schema.
        let value: ConsumerGroupTargetAssignmentMemberValue = unversioned(bytes)?;
        Some(listed_topics!(value.topic_partitions).tasks().collect())
    }

    fn decode_current(&self, bytes: &Bytes) -> Option<Current> {
        let current =
            |(epoch, previous_epoch, state): (i32, i32, i8), assigned, revoking| Current {
                epoch,
                previous_epoch,
                state: match state.wrapping_sub(first_state(self.kind)) {
                    0 => MemberState::Stable,
                    1 => MemberState::Unrevoked,
                    _ => MemberState::Unreleased,
                },
                assigned,
                revoking,
            };
        Some(match self.kind {
            Consumer => {
                let it: ConsumerGroupCurrentMemberAssignmentValue = unversioned(bytes)?;
                let since = it.member_epoch.max(0);
                let [assigned, revoking] =
                    [&it.assigned_partitions, &it.partitions_pending_revocation]
                        .map(|list| held(&listed_topics!(list), epochs!(list, since), since));
                current(
                    (it.member_epoch, it.previous_member_epoch, it.state),
                    assigned,
                    revoking,
                )
            }
            Share => {
                let it: ShareGroupCurrentMemberAssignmentValue = unversioned(bytes)?;
                let assigned = held(
                    &listed_topics!(it.assigned_partitions),
                    core::iter::empty(),
                    it.member_epoch,
                );
                current(
                    (it.member_epoch, it.previous_member_epoch, it.state),
                    assigned,
                    Held::new(),
                )
            }
            Streams => {
                let it: StreamsGroupCurrentMemberAssignmentValue = unversioned(bytes)?;
                let since = it.member_epoch.max(0);
                let [assigned, revoking] = [
                    [&it.active_tasks, &it.standby_tasks, &it.warmup_tasks],
                    [
                        &it.active_tasks_pending_revocation,
                        &it.standby_tasks_pending_revocation,
                        &it.warmup_tasks_pending_revocation,
                    ],
                ]
                .map(|lists| held(&listed_tasks!(lists), epochs!(lists[0], since), since));
                current(
                    (it.member_epoch, it.previous_member_epoch, it.state),
                    assigned,
                    revoking,
                )
            }
        })
    }
}
