//! Encodes the current value of a modern group's record.

use alloc::{string::ToString, vec, vec::Vec};

use bytes::Bytes;
use ottla_wire::{
    EncodeError, Str,
    group::{
        consumer_group_current_member_assignment_value as consumer_current,
        consumer_group_member_metadata_value::{ClassicMemberMetadata, ClassicProtocol},
        consumer_group_target_assignment_member_value as consumer_target,
        share_group_current_member_assignment_value as share_current,
        share_group_state_partition_metadata_value::{TopicInfo, TopicPartitionsInfo},
        share_group_target_assignment_member_value as share_target,
        streams_group_current_member_assignment_value as streams_current,
        streams_group_member_metadata_value::{Endpoint, KeyValue},
        streams_group_metadata_value::LastAssignmentConfig,
        streams_group_target_assignment_member_value as streams_target, *,
    },
};

use super::{Consumer, Part, STANDBY_REPLICAS, Share, Streams, first_state};
use crate::{
    coordinator::versioned,
    group::server_assigned::{
        ModernGroup, PartitionSets,
        member::{Current, Profile},
        tasks::{Held, Role, Tasks, task_list, topic_list},
    },
};

type Encoded = Result<Bytes, EncodeError>;

/// Encodes a value whose other fields have their defaults. All these records have version 0.
macro_rules! value {
    ($schema:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        versioned(&$schema { $($field $(: $value)?,)* ..Default::default() }, 0)
    };
}

/// Adds the assignment epochs to a list of the active tasks in `held`.
macro_rules! with_epochs {
    ($list:expr, $held:expr) => {{
        let (mut list, mut epochs) = ($list, $held.values().copied());
        for item in &mut list {
            item.assignment_epochs = Some(epochs.by_ref().take(item.partitions.len()).collect());
        }
        list
    }};
}

impl ModernGroup {
    /// The records that the group has.
    pub(in crate::group::server_assigned) fn parts(&self) -> Vec<Part> {
        let own = match self.kind {
            Consumer => Part::PartitionMetadata,
            Share => Part::SharePartitions,
            Streams => Part::Topology,
        };
        let members = self.members.keys().flat_map(Part::of_member);
        let regexes = self.regexes.keys().cloned().map(Part::Regex);
        [Part::Epoch, Part::AssignmentEpoch, own]
            .into_iter()
            .chain(members)
            .chain(regexes)
            .collect()
    }

    /// Whether the record has a value, as opposed to a tombstone.
    pub(in crate::group::server_assigned) fn has(&self, part: &Part) -> bool {
        match part {
            Part::Current(id) | Part::Target(id) | Part::Member(id) => {
                self.members.contains_key(id)
            }
            Part::Regex(regex) => self.regexes.contains_key(regex),
            Part::Topology => self.streams.topology.is_some(),
            Part::PartitionMetadata => false,
            Part::Epoch | Part::AssignmentEpoch | Part::SharePartitions => true,
        }
    }

    /// The value of a record, or `None` for a tombstone.
    pub(in crate::group::server_assigned) fn encode(&self, part: &Part) -> Option<Encoded> {
        let (assignment_epoch, assignment_timestamp) =
            (self.assignment_epoch, self.assignment_timestamp.0);
        Some(match (part, self.kind) {
            (Part::Epoch, _) => self.encode_epoch(),
            (Part::Member(id), _) => self.encode_profile(&self.members.get(id)?.profile),
            (Part::Target(id), _) => self.encode_target(&self.members.get(id)?.target),
            (Part::Current(id), _) => self.encode_current(&self.members.get(id)?.current),
            (Part::AssignmentEpoch, Consumer) => {
                value!(ConsumerGroupTargetAssignmentMetadataValue {
                    assignment_epoch,
                    assignment_timestamp
                })
            }
            (Part::AssignmentEpoch, Share) => value!(ShareGroupTargetAssignmentMetadataValue {
                assignment_epoch,
                assignment_timestamp
            }),
            (Part::AssignmentEpoch, Streams) => value!(StreamsGroupTargetAssignmentMetadataValue {
                assignment_epoch,
                assignment_timestamp
            }),
            (Part::Regex(regex), _) => {
                let resolved = self.regexes.get(regex)?;
                // Version 0 makes a Kafka coordinator match the expression again.
                value!(ConsumerGroupRegularExpressionValue {
                    topics: resolved.topics.iter().cloned().collect(),
                    timestamp: resolved.timestamp.0
                })
            }
            (Part::SharePartitions, _) => self.encode_share_partitions(),
            (Part::Topology, _) => versioned(self.streams.topology.as_ref()?, 0),
            (Part::PartitionMetadata, _) => return None,
        })
    }

    fn encode_epoch(&self) -> Encoded {
        let (epoch, metadata_hash, streams) = (self.epoch, self.metadata_hash, &self.streams);
        let validated = streams.topology.as_ref().filter(|_| streams.is_ready);
        let configs = vec![LastAssignmentConfig {
            key: STANDBY_REPLICAS.into(),
            value: streams.standby_replicas.unwrap_or(0).to_string().into(),
            ..LastAssignmentConfig::default()
        }];
        match self.kind {
            Consumer => value!(ConsumerGroupMetadataValue {
                epoch,
                metadata_hash
            }),
            Share => value!(ShareGroupMetadataValue {
                epoch,
                metadata_hash
            }),
            Streams => value!(StreamsGroupMetadataValue {
                epoch,
                metadata_hash,
                validated_topology_epoch: validated.map_or(-1, |it| it.epoch),
                last_assignment_configs: Some(configs),
            }),
        }
    }

    fn encode_profile(&self, profile: &Profile) -> Encoded {
        let Profile {
            instance_id,
            rack_id,
            client_id,
            client_host,
            rebalance_timeout_ms,
            subscription,
            classic,
            process,
        } = profile.clone();
        let subscribed_topic_names: Vec<Str> = subscription.topics.iter().cloned().collect();
        let classic_member_metadata = classic.map(|classic| ClassicMemberMetadata {
            session_timeout_ms: classic.session_timeout_ms,
            supported_protocols: classic
                .protocols
                .into_iter()
                .map(|it| ClassicProtocol {
                    name: it.name,
                    metadata: it.metadata,
                    ..ClassicProtocol::default()
                })
                .collect(),
            ..ClassicMemberMetadata::default()
        });
        let user_endpoint = process.endpoint.map(|(host, port)| Endpoint {
            host,
            port,
            ..Endpoint::default()
        });
        let tags = process.tags.into_iter().map(|(key, value)| KeyValue {
            key,
            value,
            ..KeyValue::default()
        });
        match self.kind {
            Consumer => value!(ConsumerGroupMemberMetadataValue {
                instance_id,
                rack_id,
                client_id,
                client_host,
                subscribed_topic_names,
                subscribed_topic_regex: Some(subscription.regex.unwrap_or_default()),
                rebalance_timeout_ms,
                server_assignor: subscription.assignor,
                classic_member_metadata,
            }),
            Share => value!(ShareGroupMemberMetadataValue {
                rack_id,
                client_id,
                client_host,
                subscribed_topic_names
            }),
            Streams => value!(StreamsGroupMemberMetadataValue {
                instance_id,
                rack_id,
                client_id,
                client_host,
                rebalance_timeout_ms,
                topology_epoch: process.topology_epoch,
                process_id: process.id,
                user_endpoint,
                client_tags: tags.collect(),
            }),
        }
    }

    fn encode_target(&self, target: &Tasks) -> Encoded {
        match self.kind {
            Consumer => value!(ConsumerGroupTargetAssignmentMemberValue {
                topic_partitions: topic_list!(consumer_target::TopicPartition, target)
            }),
            Share => value!(ShareGroupTargetAssignmentMemberValue {
                topic_partitions: topic_list!(share_target::TopicPartition, target)
            }),
            Streams => value!(StreamsGroupTargetAssignmentMemberValue {
                active_tasks: task_list!(streams_target::TaskIds, target, Role::Active),
                standby_tasks: task_list!(streams_target::TaskIds, target, Role::Standby),
                warmup_tasks: task_list!(streams_target::TaskIds, target, Role::Warmup),
            }),
        }
    }

    fn encode_current(&self, current: &Current) -> Encoded {
        let Current {
            assigned, revoking, ..
        } = current;
        let (member_epoch, previous_member_epoch) = (current.epoch, current.previous_epoch);
        let state = first_state(self.kind) + current.state as i8;
        let partitions = |held: &Held| {
            with_epochs!(
                topic_list!(consumer_current::TopicPartitions, held.keys()),
                held
            )
        };
        let tasks = |held: &Held, role| task_list!(streams_current::TaskIds, held.keys(), role);
        match self.kind {
            Consumer => value!(ConsumerGroupCurrentMemberAssignmentValue {
                member_epoch,
                previous_member_epoch,
                state,
                assigned_partitions: partitions(assigned),
                partitions_pending_revocation: partitions(revoking),
            }),
            Share => value!(ShareGroupCurrentMemberAssignmentValue {
                member_epoch,
                previous_member_epoch,
                state,
                assigned_partitions: topic_list!(share_current::TopicPartitions, assigned.keys()),
            }),
            Streams => value!(StreamsGroupCurrentMemberAssignmentValue {
                member_epoch,
                previous_member_epoch,
                state,
                active_tasks: with_epochs!(tasks(assigned, Role::Active), assigned),
                standby_tasks: tasks(assigned, Role::Standby),
                warmup_tasks: tasks(assigned, Role::Warmup),
                active_tasks_pending_revocation: with_epochs!(
                    tasks(revoking, Role::Active),
                    revoking
                ),
                standby_tasks_pending_revocation: tasks(revoking, Role::Standby),
                warmup_tasks_pending_revocation: tasks(revoking, Role::Warmup),
            }),
        }
    }

    fn encode_share_partitions(&self) -> Encoded {
        let list = |sets: &PartitionSets| {
            let items = sets
                .iter()
                .map(|(id, (name, partitions))| TopicPartitionsInfo {
                    topic_id: *id,
                    topic_name: name.clone(),
                    partitions: partitions.iter().copied().collect(),
                    ..TopicPartitionsInfo::default()
                });
            items.collect()
        };
        let deleting = self.share.deleting.iter().map(|(id, name)| TopicInfo {
            topic_id: *id,
            topic_name: name.clone(),
            ..TopicInfo::default()
        });
        value!(ShareGroupStatePartitionMetadataValue {
            initializing_topics: list(&self.share.initializing),
            initialized_topics: list(&self.share.initialized),
            deleting_topics: deleting.collect(),
        })
    }
}
