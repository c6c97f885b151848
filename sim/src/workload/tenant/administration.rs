//! Compares a broker's decisions on offsets and on the administration of a topic with the model's.
//! The requests only validate, or name no existing member or partition, so they have no effect.

use ottla_core::security::acl::{Operation, ResourceType};
use ottla_wire::messages::*;

use super::{Abandon, Tenant, model::GROUP, requests::NO_PARTITION};
use crate::workload::raw::RawClient;

/// The type of a topic's configuration.
const TOPIC_CONFIG: i8 = 2;

impl Tenant {
    fn may_on_group(&self, operation: Operation) -> bool {
        self.model.allows(operation, ResourceType::GROUP, GROUP)
    }

    pub(super) async fn probe_offsets(&self, session: &mut RawClient) -> Result<(), Abandon> {
        let name = || self.plan.topic.as_str().into();
        let request = OffsetCommitRequest {
            group_id: GROUP.into(),
            generation_id_or_member_epoch: 1,
            member_id: "unknown".into(),
            topics: vec![offset_commit_request::OffsetCommitRequestTopic {
                name: name(),
                partitions: vec![Default::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let topics = self.call(session, &request, 8).await?.topics;
        let mut partitions = topics.iter().flat_map(|it| &it.partitions);
        let code = partitions.next().map(|it| it.error_code);
        let is_allowed = self.may_join() && self.may_on_topic(Operation::READ);
        self.compare("OffsetCommit", Ok((is_allowed, code)))?;

        let request = OffsetFetchRequest {
            group_id: GROUP.into(),
            topics: Some(vec![offset_fetch_request::OffsetFetchRequestTopic {
                name: name(),
                partition_indexes: vec![0],
                ..Default::default()
            }]),
            ..Default::default()
        };
        let response = self.call(session, &request, 7).await?;
        let may_describe = self.may_on_group(Operation::DESCRIBE);
        self.compare("OffsetFetch", Ok((may_describe, Some(response.error_code))))?;
        // Only the coordinator responds for each partition.
        if response.error_code == 0 {
            let mut partitions = response.topics.iter().flat_map(|it| &it.partitions);
            let code = partitions.next().map(|it| it.error_code);
            let is_allowed = self.may_on_topic(Operation::DESCRIBE);
            self.compare("OffsetFetch of a topic", Ok((is_allowed, code)))?;
        }

        let request = JoinGroupRequest {
            group_id: GROUP.into(),
            member_id: "unknown".into(),
            ..Default::default()
        };
        let code = self.call(session, &request, 9).await?.error_code;
        self.compare("JoinGroup", Ok((self.may_join(), Some(code))))?;

        let request = DeleteGroupsRequest {
            groups_names: vec![GROUP.into()],
            ..Default::default()
        };
        let results = self.call(session, &request, 2).await?.results;
        let code = results.first().map(|it| it.error_code);
        let is_allowed = self.may_on_group(Operation::DELETE);
        self.compare("DeleteGroups", Ok((is_allowed, code)))
    }

    pub(super) async fn probe_topic(&self, session: &mut RawClient) -> Result<(), Abandon> {
        let name = || self.plan.topic.as_str().into();
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![list_offsets_request::ListOffsetsTopic {
                name: name(),
                partitions: vec![list_offsets_request::ListOffsetsPartition {
                    partition_index: NO_PARTITION,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        let topics = self.call(session, &request, 7).await?.topics;
        let mut partitions = topics.iter().flat_map(|it| &it.partitions);
        let code = partitions.next().map(|it| it.error_code);
        self.compare_on_topic("ListOffsets", Operation::DESCRIBE, code)?;

        let request = DeleteRecordsRequest {
            topics: vec![delete_records_request::DeleteRecordsTopic {
                name: name(),
                partitions: vec![delete_records_request::DeleteRecordsPartition {
                    partition_index: NO_PARTITION,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            timeout_ms: 1000,
            ..Default::default()
        };
        let topics = self.call(session, &request, 2).await?.topics;
        let mut partitions = topics.iter().flat_map(|it| &it.partitions);
        let code = partitions.next().map(|it| it.error_code);
        self.compare_on_topic("DeleteRecords", Operation::DELETE, code)?;

        let request = CreatePartitionsRequest {
            topics: vec![create_partitions_request::CreatePartitionsTopic {
                name: name(),
                count: 1,
                assignments: None,
                ..Default::default()
            }],
            timeout_ms: 1000,
            validate_only: true,
            ..Default::default()
        };
        let results = self.call(session, &request, 3).await?.results;
        let code = results.first().map(|it| it.error_code);
        self.compare_on_topic("CreatePartitions", Operation::ALTER, code)?;
        self.probe_configs(session).await
    }

    async fn probe_configs(&self, session: &mut RawClient) -> Result<(), Abandon> {
        let name = || self.plan.topic.as_str().into();
        let request = DescribeConfigsRequest {
            resources: vec![describe_configs_request::DescribeConfigsResource {
                resource_type: TOPIC_CONFIG,
                resource_name: name(),
                configuration_keys: Some(vec!["retention.ms".into()]),
                ..Default::default()
            }],
            ..Default::default()
        };
        let results = self.call(session, &request, 4).await?.results;
        let code = results.first().map(|it| it.error_code);
        self.compare_on_topic("DescribeConfigs", Operation::DESCRIBE_CONFIGS, code)?;

        let request = IncrementalAlterConfigsRequest {
            resources: vec![incremental_alter_configs_request::AlterConfigsResource {
                resource_type: TOPIC_CONFIG,
                resource_name: name(),
                ..Default::default()
            }],
            validate_only: true,
            ..Default::default()
        };
        let results = self.call(session, &request, 1).await?.responses;
        let code = results.first().map(|it| it.error_code);
        self.compare_on_topic("IncrementalAlterConfigs", Operation::ALTER_CONFIGS, code)
    }

    fn compare_on_topic(
        &self,
        api: &str,
        operation: Operation,
        code: Option<i16>,
    ) -> Result<(), Abandon> {
        self.compare(api, Ok((self.may_on_topic(operation), code)))
    }
}
