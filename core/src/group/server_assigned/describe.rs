//! ConsumerGroupDescribe, ShareGroupDescribe and StreamsGroupDescribe.

use alloc::vec::Vec;

use ottla_wire::{
    Str,
    group::streams_group_topology_value::TopicInfo,
    messages::{
        consumer_group_describe_response as consumer, share_group_describe_response as share,
        streams_group_describe_response as streams,
    },
};

use super::{
    GroupType, ModernGroup, Reply,
    member::Member,
    state::Context,
    tasks::{Role, Task, task_list, topic_list},
};

/// An assignment with the names of its topics. Deleted topics are omitted.
macro_rules! named_assignment {
    ($schema:ident, $tasks:expr, $topics:expr) => {{
        let mut topic_partitions = topic_list!($schema::TopicPartitions, $tasks);
        topic_partitions.retain_mut(|it| {
            it.topic_name = $topics.name(it.topic_id).cloned().unwrap_or_default();
            !it.topic_name.is_empty()
        });
        $schema::Assignment {
            topic_partitions,
            ..Default::default()
        }
    }};
}

impl ModernGroup {
    pub(super) fn describe(&self, id: &Str, context: &Context<'_>) -> Reply {
        match self.kind {
            GroupType::Consumer => Reply::ConsumerGroup(self.describe_consumers(id, context)),
            GroupType::Share => Reply::ShareGroup(self.describe_share(id, context)),
            GroupType::Streams => Reply::StreamsGroup(self.describe_streams(id)),
        }
    }

    fn describe_consumers(&self, id: &Str, context: &Context<'_>) -> consumer::DescribedGroup {
        let members = self.members.iter().map(
            |(
                id,
                member @ Member {
                    profile, current, ..
                },
            )| consumer::Member {
                member_id: id.clone(),
                instance_id: profile.instance_id.clone(),
                rack_id: profile.rack_id.clone(),
                member_epoch: current.epoch,
                client_id: profile.client_id.clone(),
                client_host: profile.client_host.clone(),
                subscribed_topic_names: profile.subscription.topics.iter().cloned().collect(),
                subscribed_topic_regex: Some(
                    profile.subscription.regex.clone().unwrap_or_default(),
                ),
                assignment: named_assignment!(consumer, current.held(), context.topics),
                target_assignment: named_assignment!(consumer, &member.target, context.topics),
                member_type: (!member.is_classic()).into(),
                ..consumer::Member::default()
            },
        );
        consumer::DescribedGroup {
            group_id: id.clone(),
            group_state: self.state_name().into(),
            group_epoch: self.epoch,
            assignment_epoch: self.assignment_epoch,
            assignor_name: self.preferred_assignor(context.settings).name().into(),
            members: members.collect(),
            ..consumer::DescribedGroup::default()
        }
    }

    fn describe_share(&self, id: &Str, context: &Context<'_>) -> share::DescribedGroup {
        let members = self.members.iter().map(
            |(
                id,
                Member {
                    profile, current, ..
                },
            )| share::Member {
                member_id: id.clone(),
                rack_id: profile.rack_id.clone(),
                member_epoch: current.epoch,
                client_id: profile.client_id.clone(),
                client_host: profile.client_host.clone(),
                subscribed_topic_names: profile.subscription.topics.iter().cloned().collect(),
                assignment: named_assignment!(share, current.assigned.keys(), context.topics),
                ..share::Member::default()
            },
        );
        share::DescribedGroup {
            group_id: id.clone(),
            group_state: self.state_name().into(),
            group_epoch: self.epoch,
            assignment_epoch: self.assignment_epoch,
            assignor_name: "simple".into(),
            members: members.collect(),
            ..share::DescribedGroup::default()
        }
    }

    fn describe_streams(&self, id: &Str) -> streams::DescribedGroup {
        let members = self.members.iter().map(
            |(
                id,
                Member {
                    profile,
                    current,
                    target,
                    ..
                },
            )| streams::Member {
                member_id: id.clone(),
                member_epoch: current.epoch,
                instance_id: profile.instance_id.clone(),
                rack_id: profile.rack_id.clone(),
                client_id: profile.client_id.clone(),
                client_host: profile.client_host.clone(),
                topology_epoch: profile.process.topology_epoch,
                process_id: profile.process.id.clone(),
                user_endpoint: profile.process.endpoint.clone().map(|(host, port)| {
                    streams::Endpoint {
                        host,
                        port,
                        ..streams::Endpoint::default()
                    }
                }),
                client_tags: profile
                    .process
                    .tags
                    .iter()
                    .map(|(key, value)| key_value(key, value))
                    .collect(),
                assignment: tasks(current.assigned.keys()),
                target_assignment: tasks(target.iter()),
                ..streams::Member::default()
            },
        );
        streams::DescribedGroup {
            group_id: id.clone(),
            group_state: self.state_name().into(),
            group_epoch: self.epoch,
            assignment_epoch: self.assignment_epoch,
            topology: Some(self.describe_topology()),
            members: members.collect(),
            ..streams::DescribedGroup::default()
        }
    }

    fn describe_topology(&self) -> streams::Topology {
        let topic = |it: &TopicInfo| streams::TopicInfo {
            name: it.name.clone(),
            partitions: *self
                .streams
                .configured
                .partitions
                .get(&it.name)
                .unwrap_or(&it.partitions),
            replication_factor: it.replication_factor,
            topic_configs: it
                .topic_configs
                .iter()
                .map(|it| key_value(&it.key, &it.value))
                .collect(),
            ..streams::TopicInfo::default()
        };
        let subtopologies = self
            .streams
            .subtopologies()
            .iter()
            .map(|it| streams::Subtopology {
                subtopology_id: it.subtopology_id.clone(),
                source_topics: it.source_topics.clone(),
                repartition_sink_topics: it.repartition_sink_topics.clone(),
                state_changelog_topics: it.state_changelog_topics.iter().map(topic).collect(),
                repartition_source_topics: it.repartition_source_topics.iter().map(topic).collect(),
                ..streams::Subtopology::default()
            });
        streams::Topology {
            epoch: self.streams.topology.as_ref().map_or(0, |it| it.epoch),
            subtopologies: Some(subtopologies.collect::<Vec<_>>()),
            ..streams::Topology::default()
        }
    }
}

fn key_value(key: &Str, value: &Str) -> streams::KeyValue {
    streams::KeyValue {
        key: key.clone(),
        value: value.clone(),
        ..streams::KeyValue::default()
    }
}

fn tasks<'a>(tasks: impl Iterator<Item = &'a Task> + Clone) -> streams::Assignment {
    streams::Assignment {
        active_tasks: task_list!(streams::TaskIds, tasks.clone(), Role::Active),
        standby_tasks: task_list!(streams::TaskIds, tasks.clone(), Role::Standby),
        warmup_tasks: task_list!(streams::TaskIds, tasks, Role::Warmup),
        ..streams::Assignment::default()
    }
}
